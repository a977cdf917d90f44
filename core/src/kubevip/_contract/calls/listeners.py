"""The objects by which the core controls a proxy, which is a plugin that relays the traffic of load balancers.

The core passes a `Listener` to the proxy, and gets a `Serving` or a `Standby` back; see `kubevip.abc.Proxy`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip._contract.backend_check import BackendCheck
    from kubevip._contract.desired import Backend
    from kubevip._contract.scalars import IPAddress
    from kubevip._contract.tenure import Tenure


@frozen(kw_only=True, eq=False)
class Listener:
    """Describes one socket on which a proxy should listen, and the backends to which it should relay the clients."""

    name: str
    protocol: str
    address: IPAddress | None
    """The address to listen on.

    None means every address of the machine, both IPv4 and IPv6. 0.0.0.0 means every IPv4 address, and :: means every
    IPv6 address.
    """
    port: int
    backends: tuple[Backend, ...] = ()
    drain_seconds: float = 10.0
    tenure: Tenure | None = None
    """If `address` is a virtual IP: the period in which this node holds that address.

    Before the proxy binds the socket, it must check that the tenure is still valid, because another node may have taken
    over.
    """
    options: object | None = None
    """The load balancer's settings for this proxy, as an object of the class `Provider.options`, or None."""
    health_check: BackendCheck | None = None
    """How the proxy should check the backends. The core sets this only if `Provider.checks_backends` is true."""
    upgrade_drain_seconds: float = 3600.0
    """How long the connections that were open before an upgrade of kubevip may continue after the upgrade."""

    @property
    def is_bound(self) -> bool:
        """Whether the listener belongs to a virtual IP, and moves with the address."""
        return self.tenure is not None


class Serving(Protocol):
    """The handle by which the core controls a listener while it listens."""

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Send new connections to `backends` from now on, except to backends of weight 0.

        Open connections to a backend that is no longer in the list may continue for `Listener.drain_seconds`. The
        method must return at once.
        """

    def set_drain(self, seconds: float) -> None:
        """Set how long open connections may continue after the listener has stopped listening.

        If `seconds` is 0, the proxy resets the open connections as soon as it stops listening. Until the core first
        calls `set_drain`, the proxy uses a default: 0 for a listener on a virtual IP, and `Listener.drain_seconds` for
        any other listener.
        """


class Standby(Serving, Protocol):
    """The handle for a listener on a virtual IP that is ready to listen as soon as this node takes the address over.

    Between `listen` and `close`, a `Standby` serves clients like a listener that `Proxy.serve` has opened. It must
    follow the rules that `Proxy.serve` lists for opening and closing the socket.

    The core may call `set_drain` and `set_backends` at any time. While the `Standby` listens, the new values apply at
    once. While it does not listen, it stores the values, and applies them when the core calls `listen`.
    """

    def listen(self, tenure: Tenure) -> None:
        """Start listening at once, although the address is not assigned to this node yet.

        The proxy may keep clients waiting until the core calls `relay`.

        :raises ProxyError: if the proxy cannot listen, or if `tenure` has already ended.
        """

    def relay(self) -> None:
        """Start serving clients, because the address is now assigned. Returns at once."""

    async def close(self) -> None:
        """Stop listening, and reset the open connections or let them drain.

        The method returns only when the connections have ended, even if its task is cancelled.
        """
