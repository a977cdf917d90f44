"""The objects by which the core controls a proxy, which is a plugin that relays the traffic of load balancers.

The core passes a `Listener` to the proxy, and gets a `Serving` or a `Standby` back; see `kubevip.abc.Proxy`. A tenure
is one unbroken period in which this node holds a group of virtual IPs.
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
    """One socket to listen on and relay from.

    `address` None means every address of the machine, IPv4 and IPv6; 0.0.0.0 and :: mean every address of that family.
    `tenure` is set if `address` is a virtual IP. It is the period in which this node holds that address. The proxy must
    check that the tenure is still valid before it binds the socket, because another node may have taken over.
    `options` has the item's structured options for the provider, or None.
    `health_check` says how to check the backends; it is set only for a provider that `checks_backends`.
    After an upgrade the connections from before it may continue for `upgrade_drain_seconds`.
    """

    name: str
    protocol: str
    address: IPAddress | None
    port: int
    backends: tuple[Backend, ...] = ()
    drain_seconds: float = 10.0
    tenure: Tenure | None = None
    options: object | None = None
    health_check: BackendCheck | None = None
    upgrade_drain_seconds: float = 3600.0

    @property
    def is_bound(self) -> bool:
        """Whether the listener belongs to a virtual IP, and moves with the address."""
        return self.tenure is not None


class Serving(Protocol):
    """The handle by which the core controls a listener while it listens."""

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections, except backends of weight 0; connections to removed backends drain.

        Returns at once.
        """

    def set_drain(self, seconds: float) -> None:
        """Set how long open connections may continue after the listener has stopped listening.

        0 resets them at once, which is the default on a virtual IP. Other listeners start with `drain_seconds`.
        """


class Standby(Serving, Protocol):
    """A listener on a virtual IP, ready to listen at once in each tenure; it has the duties of `Proxy.serve`.

    While it listens, `set_drain` and `set_backends` apply at once; before that, they apply when it listens.
    """

    def listen(self, tenure: Tenure) -> None:
        """Listen at once, while the address is not there yet; clients may wait until `relay`.

        :raises ProxyError: when that is refused, or `tenure` is over.
        """

    def relay(self) -> None:
        """Start serving clients, because the address is now assigned. Returns at once."""

    async def close(self) -> None:
        """Stop listening, reset the connections or let them drain; returns when that is done, even when cancelled."""
