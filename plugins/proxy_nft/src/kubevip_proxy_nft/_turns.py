"""The order in which backends get connections: in turn, or by the client's address."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from kubevip_dataplane.pool import Rendezvous, RoundRobin
from kubevip_proxy_nft._rules.balanced import Target, share_by_client, share_out


def order_at_random(targets: Sequence[Target]) -> list[int]:
    """Return whose turn each one is when they are drawn: as many as the weights say."""
    return share_out([target.weight for target in targets])


def order_in_turns(targets: Sequence[Target]) -> list[int]:
    """Return the backend of each turn; the turns of a heavy backend are spread."""
    shares = share_out([target.weight for target in targets])
    turns = RoundRobin([shares.count(index) for index in range(len(targets))])
    return [chosen for _ in shares if (chosen := turns.choose(range(len(targets)))) is not None]


def order_by_client(targets: Sequence[Target]) -> list[int]:
    """Return the backend for the clients of each turn; see `share_by_client`."""
    own = Rendezvous([f"{target.address} {target.port}" for target in targets], [target.weight for target in targets])
    return share_by_client(lambda turn: own.choose(range(len(targets)), turn))


#: By what decides whose turn it is.
ORDERS: Mapping[str, Callable[[Sequence[Target]], list[int]]] = {
    "random": order_at_random,
    "turns": order_in_turns,
    "source": order_by_client,
}
