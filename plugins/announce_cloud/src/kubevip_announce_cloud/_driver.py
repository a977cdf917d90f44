"""The interface between the reconciler and a driver, which knows one provider's API.

A driver decides nothing, and leaves it to the reconciler to retry a move that has failed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

from attrs import frozen

from kubevip.errors import KubevipError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence
    from ipaddress import IPv4Address

    from kubevip import Finding, IPAddress


class CloudError(KubevipError):
    """A request has failed, although it may have taken effect. The message has no secret."""


class RefusedError(CloudError):
    """The provider refuses to move this particular address, and will do so until somebody removes the cause."""


class Anchor(NamedTuple):
    """The private address to which the cloud translates a virtual IP, and the interface on which packets arrive."""

    address: IPv4Address
    interface: str


@frozen(kw_only=True)
class Location:
    """The cloud's answer about one address."""

    is_here: bool = False
    """Whether the cloud sends all packets for the address to this node."""
    is_partly_here: bool = False
    """Whether it sends some of them, as when only some route tables name this node."""
    has_worked: bool = False
    """Whether any read has shown the address at a machine, so that a `RefusedError` may concern only this node."""
    problem: str = ""
    """Why a move to this node would not make the address work, and the remedy."""
    is_node_at_fault: bool = False
    """Whether another node may be free of `problem`."""
    anchor: Anchor | None = None
    """For a translated address: where its packets arrive, or would arrive after a move."""


#: The result of reading one address.
Answer = Location | CloudError


class Intervals(NamedTuple):
    """The seconds between a node's reads while nothing changes."""

    holder: float
    standby: float


class Driver(Protocol):
    """Reads where addresses point, and points an address at this node."""

    reads_all_at_once: bool
    """Whether a read of many addresses costs as much as a read of one."""
    intervals: Intervals
    """The intervals that keep the cluster within the provider's rate limit."""
    max_seconds: float
    """The longest time that a read and a move normally take together."""

    async def read(self, addresses: Collection[IPAddress]) -> Mapping[IPAddress, Answer]:
        """Return the location of each address, or the error that concerns this address.

        A driver that `reads_all_at_once` always gets all addresses that are in use.

        :raises CloudError: if the provider gives no answer for any address.
        """
        ...

    async def move_here(self, address: IPAddress, still_holds: Callable[[], bool]) -> None:
        """Point an address that was just read at this node, and return when the provider has confirmed that.

        Calls for different addresses run concurrently. Pass `still_holds` to `require_tenure` right before each write.

        :raises CloudError: if the provider refuses, or does not confirm in time.
        """
        ...

    async def examine(self, addresses: Collection[IPAddress]) -> Sequence[Finding]:
        """Say who this node is to the provider, and test the permission to move addresses that were just read.

        :raises CloudError: if the provider gives no answer.
        """
        ...


def require_tenure(still_holds: Callable[[], bool]) -> None:
    """Raise `CloudError` instead of letting a former holder write."""
    if not still_holds():
        raise CloudError("this node no longer holds the address")
