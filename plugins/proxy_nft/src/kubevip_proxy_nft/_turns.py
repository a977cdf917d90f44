"""The order in which backends get connections: in turn, or by the client's address."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence

from kubevip_dataplane.pool import Rendezvous, RoundRobin
from kubevip_proxy_nft._rules.balanced import Target

#: So many turns are shared out at most, unless there are more backends: weights are exact up to this sum.
MOST_TURNS = 256


def share_out(weights: Sequence[int]) -> list[int]:
    """Return the backend of each turn, as an index of `weights`: each backend has as many turns as its weight says.

    Where that would be more than MOST_TURNS, shares are rounded, and each backend has one turn at least.
    """
    if not weights:
        return []
    divisor = math.gcd(*weights)
    turns = [weight // divisor for weight in weights]
    total = sum(turns)
    if total > MOST_TURNS:
        turns = [max(1, round(turn * MOST_TURNS / total)) for turn in turns]
    return [index for index, count in enumerate(turns) for _ in range(count)]


def order_at_random(targets: Sequence[Target]) -> list[int]:
    """Return the backend of each turn, for turns that are drawn at random."""
    return share_out([target.weight for target in targets])


def order_in_turns(targets: Sequence[Target]) -> list[int]:
    """Return the backend of each turn; the turns of a heavy backend are spread."""
    shares = share_out([target.weight for target in targets])
    turns = RoundRobin([shares.count(index) for index in range(len(targets))])
    return [chosen for _ in shares if (chosen := turns.choose(range(len(targets)))) is not None]


def order_by_client(targets: Sequence[Target]) -> list[int]:
    """Return the backend for the clients of each turn.

    The number of turns is fixed, so only the clients of a backend that comes or goes get another one.
    """
    own = Rendezvous([f"{target.address} {target.port}" for target in targets], [target.weight for target in targets])
    return [chosen for turn in range(MOST_TURNS) if (chosen := own.choose(range(len(targets)), str(turn))) is not None]


#: The order for each value of `Balanced.draws`.
ORDERS: Mapping[str, Callable[[Sequence[Target]], list[int]]] = {
    "random": order_at_random,
    "turns": order_in_turns,
    "source": order_by_client,
}
