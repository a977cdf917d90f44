"""Reports the state of one listener (the listening socket of a load balancer) for its task, `listener.py`.

The listener has a row in the node's status. Its problems also lower this node's fitness, so that the groups that it
serves can move to a node whose listener works.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip._contract.backend_check import BackendCheck
from kubevip._contract.health import Health, Level, ListenerHealth
from kubevip._contract.snapshot import ListenerStatus

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip._contract.desired import LoadBalancer
    from kubevip._contract.scalars import IPAddress
    from kubevip._contract.toolbox.latest import Latest
    from kubevip._runtime.status_store import StatusStore

#: How much later other nodes may notice a fault that affects all nodes, in addition to one check of the backends.
SETTLE_SECONDS = 2.0


class ListenerReports:
    """Writes one listener's row of the status, and passes its health to `report_health`, until `close`."""

    def __init__(
        self,
        balancer: Latest[LoadBalancer],
        address: IPAddress | None,
        store: StatusStore,
        report_health: Callable[[Health], None],
    ) -> None:
        self.endpoint = f"{_format_host(address)}:{balancer.value.port}"
        self.proxy_health = ListenerHealth()
        """The proxy's last report."""
        self._balancer = balancer
        self._store = store
        self._report_health = report_health
        self._is_closed = False

    def close(self) -> None:
        """Remove the row, and ignore all further calls."""
        self.remove_status()
        self._is_closed = True

    def update_status(self, health: ListenerHealth, *, is_listening: bool) -> None:
        """Write the listener's row."""
        if self._is_closed:
            return
        balancer = self._balancer.value
        check = balancer.health_check
        self._store.listeners[balancer.name, self.endpoint] = ListenerStatus(
            name=balancer.name,
            on=self.endpoint,
            proxy=balancer.proxy,
            is_listening=is_listening,
            health=health,
            expect_healthy=check.expect_healthy if isinstance(check, BackendCheck) else None,
        )
        self._store.touch()

    def remove_status(self) -> None:
        """Remove the listener's row."""
        if not self._is_closed:
            self._store.listeners.remove((self._balancer.value.name, self.endpoint))
            self._store.touch()

    def report_proxy_health(self) -> None:
        """Update the fitness from `proxy_health`."""
        health = self.proxy_health
        problem = health.problem
        if not problem and health.shortfall:
            # `shortfall` is the share of routes that refuse their clients.
            problem = "some of its routes have no backend that is up"
        level = Level.FAILED if health.is_broken else Level.DEGRADED
        self.update_fitness(problem, level, lost=health.is_unusable or health.shortfall)

    def update_fitness(self, problem: str, level: Level = Level.DEGRADED, *, lost: float = 0.0) -> None:
        """Report a problem, or "" for none; `lost` is the share of the clients that the listener cannot serve."""
        if self._is_closed:
            return
        check = self._balancer.value.health_check
        seconds = SETTLE_SECONDS + (check.interval + check.timeout if isinstance(check, BackendCheck) else 0)
        health = Health(level=level, reason=problem, shortfall=float(lost), settle_seconds=seconds if lost else 0.0)
        self._report_health(health if problem else Health())


def _format_host(address: IPAddress | None) -> str:
    if address is None:
        return "*"
    return f"[{address}]" if address.version == 6 else str(address)
