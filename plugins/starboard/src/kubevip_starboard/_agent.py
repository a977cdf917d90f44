"""Keeps the firewall rules that let virtual IPs bypass kube-proxy in sync with this machine's addresses.

kube-proxy translates connections to a Service's address before kubevip's own load balancer can see them. The agent
"starboard" prevents that for chosen address ranges. Its loop has two timers. One reads the machine's addresses, and
computes which ranges should bypass kube-proxy. The other makes the `Backend` (nftables or iptables) check its rules,
and repair them if another program has changed them.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, create_task_group, current_time, move_on_after, to_thread

from kubevip import Health, Latest, Level, Severity
from kubevip.errors import AgentError
from kubevip_starboard._rules.ranges import held_in, without_own

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip import Machine
    from kubevip_k8s import PoolMaps
    from kubevip_k8s.pools import Pools
    from kubevip_starboard._backends.backend import Backend
    from kubevip_starboard._rules.ranges import Ranges

log = logging.getLogger("kubevip.starboard")

#: How often the machine's addresses are polled. After a failover, kube-proxy serves the address until the next poll has
#: updated the rules.
POLL_SECONDS = 1.0
#: With thousands of addresses polling is slow, so the interval grows to this multiple of the time that a poll took.
PAUSE_PER_WORK = 50


class Starboard:
    """Maintains the rules that let address ranges bypass kube-proxy.

    :param machine: reads the addresses of this machine.
    :param pools: the address pools. A pool address bypasses kube-proxy while a kubevip instance holds it on this
        machine. If `pools` is None, all of `ranges` bypass kube-proxy, except the machine's own addresses.
    """

    def __init__(
        self,
        backend: Backend,
        machine: Callable[[], Machine],
        *,
        pools: PoolMaps | None = None,
        ranges: Ranges | None = None,
    ) -> None:
        self._backend = backend
        self._machine = machine
        self._pools = pools
        self._ranges: Latest[Ranges | None] = Latest(ranges if pools is None else None)
        self._choose = without_own if pools is None else held_in
        self._limiter = CapacityLimiter(1)  # a backend is used by one thread at a time
        self._kept: Ranges | None = None  # the ranges that the backend was last given
        self._problem = ""
        self._pool_problems: tuple[str, ...] = ()
        self._is_removed = False  # an earlier process may have left rules

    async def run(self, report: Callable[[Health], None]) -> None:
        """Reconcile the rules until cancelled. Report each failure, and retry."""
        async with create_task_group() as tg:
            if self._pools is not None:
                tg.start_soon(self._pools.run, self._on_pools)
            check_at = read_at = -math.inf
            last_ranges: Ranges | None = None
            wanted: Ranges = {}
            while True:
                ranges = await self._ranges.wait_until(lambda ranges: ranges is not None)
                began = current_time()
                if began >= read_at or ranges is not last_ranges:
                    wanted = await to_thread.run_sync(self._read_wanted, ranges, limiter=self._limiter)
                    last_ranges = ranges
                    read_at = began + max(POLL_SECONDS, PAUSE_PER_WORK * (current_time() - began))
                if wanted != self._kept or current_time() >= check_at:
                    await self._keep(wanted, report)
                    self._kept = wanted
                    check_at = current_time() + self._backend.look_seconds
                with move_on_after(min(read_at, check_at) - current_time()):
                    await self._ranges.wait_for_change(ranges)

    def status(self) -> Mapping[str, object]:
        """Return the agent's fields for `kubevip status`."""
        ranges = self._ranges.value
        unread = [self._pools.problem] if self._pools is not None and self._pools.problem else []
        return {
            "backend": self._backend.name,
            "networks": None if ranges is None else sum(map(len, ranges.values())),
            "problems": [*unread, *self._pool_problems],
        }

    def _on_pools(self, pools: Pools) -> None:
        self._pool_problems = tuple(str(problem) for problem in pools.problems if problem.severity is Severity.ERROR)
        ranges = {key: pool.networks for key, pool in pools.pools.items()}
        if ranges != self._ranges.value:
            self._ranges.set(ranges)

    def _read_wanted(self, ranges: Ranges | None) -> Ranges:
        return self._choose(ranges or {}, self._machine())

    async def remove(self) -> None:
        """Remove all rules, even when cancelled. A failure is only logged."""
        with CancelScope(shield=True):  # bounded by the backend's own timeouts
            try:
                if await to_thread.run_sync(self._backend.remove, limiter=self._limiter):
                    log.info("removed the rules backend=%s", self._backend.name)
            except AgentError as error:
                log.error("the rules are not removed: %s", error)

    async def _keep(self, ranges: Ranges, report: Callable[[Health], None]) -> None:
        """Write the rules for `ranges`, or remove all rules if there are no ranges. Report a failure once."""

        def work() -> bool:
            if any(ranges.values()):
                self._is_removed = False
                return self._backend.keep(ranges)
            has_changed = not self._is_removed and self._backend.remove()
            self._is_removed = True
            return has_changed

        before = self._backend.name
        try:
            has_changed = await to_thread.run_sync(work, limiter=self._limiter)
        except AgentError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                log.warning("the ranges cannot be kept: %s", error)
                report(Health(level=Level.DEGRADED, reason=self._problem))
            return
        if has_changed or before != self._backend.name:
            log.info("keeps networks=%d backend=%s", sum(map(len, ranges.values())), self._backend.name)
        if self._problem:
            self._problem = ""
            report(Health())
