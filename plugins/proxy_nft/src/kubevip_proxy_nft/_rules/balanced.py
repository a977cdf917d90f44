"""The kernel's task for one listener, and how its turns are shared out among backends."""

from __future__ import annotations

import math
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import TYPE_CHECKING, Literal

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

#: The numbers of the transports that are balanced (RFC 790), by the `type` of a load balancer.
TRANSPORTS = {"tcp": 6, "udp": 17}
#: So many turns are shared out at most, unless there are more backends: weights are exact up to this sum.
MOST_TURNS = 256


@frozen(kw_only=True)
class Target:
    """A backend that new connections may get."""

    address: IPv4Address | IPv6Address
    port: int
    weight: int = 1


@frozen(kw_only=True)
class Balanced:
    """A port, at one address or at every one of this machine (None), and the backends that its connections get."""

    transport: int
    address: IPv4Address | IPv6Address | None
    port: int
    targets: tuple[Target, ...] = ()
    is_masqueraded: bool = True
    """Whether backends see this machine as the client, so that their answers come back here."""
    draws: Literal["random", "turns", "source"] = "random"
    """How a new connection gets its backend: at random, in turn, or by its client's address."""
    sources: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks whose clients are let in; empty: all clients."""
    former: frozenset[Target] = frozenset()
    """Backends that get no new connections, whose bytes still count."""

    @property
    def versions(self) -> tuple[int, ...]:
        """The versions of IP in which clients come."""
        return (4, 6) if self.address is None else (self.address.version,)


def share_out(weights: Sequence[int], most: int = MOST_TURNS) -> list[int]:
    """Return whose turn each of some turns is, as indexes of `weights`: each has as many as its weight says.

    Where that would be more than `most`, shares are rounded, and everybody has one turn at least.
    """
    if not weights:
        return []
    divisor = math.gcd(*weights)
    turns = [weight // divisor for weight in weights]
    total = sum(turns)
    if total > most:
        turns = [max(1, round(turn * most / total)) for turn in turns]
    return [index for index, count in enumerate(turns) for _ in range(count)]


def share_by_client(choose: Callable[[str], int | None], turns: int = MOST_TURNS) -> list[int]:
    """Return the backend for the clients of each turn; `choose` says which of the backends a turn has.

    As many turns, whoever the backends are: so only the clients of a backend that comes or goes get another one.
    """
    return [chosen for turn in range(turns) if (chosen := choose(str(turn))) is not None]
