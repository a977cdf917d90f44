"""The order in which backends get connections: in turn, or by the client's address."""

from __future__ import annotations

import math
from array import array
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache

from kubevip_dataplane.pool import Rendezvous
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
    shares = Counter(share_out([target.weight for target in targets]))
    # Each backend spreads its turns evenly over one round, which lasts from 0 to 1.
    times = sorted(((turn + 0.5) / count, index) for index, count in shares.items() for turn in range(count))
    return [index for _, index in times]


def order_by_client(targets: Sequence[Target]) -> list[int]:
    """Return the backend for the clients of each turn.

    The number of turns is fixed, so only the clients of a backend that comes or goes get another one.
    """
    by_turn = zip(*map(_scores_of, targets), strict=True)
    return [scores.index(max(scores)) for scores in by_turn]


@lru_cache(maxsize=4096)  # 2 KiB each
def _scores_of(target: Target) -> Sequence[float]:
    """Return a backend's score for each turn. They are kept, because hashing for 1,000 backends takes 0.2 s."""
    key = f"{target.address} {target.port}"
    return array("d", [Rendezvous.score(key, target.weight, str(turn)) for turn in range(MOST_TURNS)])


#: The order for each value of `Balanced.draws`.
ORDERS: Mapping[str, Callable[[Sequence[Target]], list[int]]] = {
    "random": order_at_random,
    "turns": order_in_turns,
    "source": order_by_client,
}
