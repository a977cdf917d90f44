"""Keeps the packet filter as the pools want it, whatever happens to either."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, create_task_group, move_on_after, to_thread

from kubevip import Health, Latest, Level
from kubevip.errors import AgentError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_starboard._backends.backend import Backend
    from kubevip_starboard._pools import PoolRanges
    from kubevip_starboard._rules.ranges import Ranges

log = logging.getLogger("kubevip.starboard")


class Starboard:
    """Keeps ranges in the packet filter while it runs.

    :param pools: where the ranges come from; None: they are `ranges`, for good.
    """

    def __init__(self, backend: Backend, *, pools: PoolRanges | None = None, ranges: Ranges | None = None) -> None:
        self._backend, self._pools = backend, pools
        self._wanted = pools.ranges if pools is not None else Latest(ranges)
        self._limiter = CapacityLimiter(1)  # a backend is used by one thread at a time
        self._problem = ""
        self._is_removed = False  # an earlier process may have left rules

    async def run(self, report: Callable[[Health], None]) -> None:
        """Keep the ranges until cancelled; report each failure, and try again."""
        async with create_task_group() as tg:
            if self._pools is not None:
                tg.start_soon(self._pools.run)
            while True:
                wanted = await self._wanted.wait_until(lambda ranges: ranges is not None)
                await self._keep(wanted or {}, report)
                with move_on_after(self._backend.look_seconds):
                    await self._wanted.wait_for_change(wanted)

    def status(self) -> Mapping[str, object]:
        """Return what `kubevip status` shows of it."""
        ranges = self._wanted.value
        return {
            "backend": self._backend.name,
            "networks": None if ranges is None else sum(map(len, ranges.values())),
            "problems": [] if self._pools is None else list(self._pools.problems),
        }

    async def remove(self) -> None:
        """Take all rules back, also when cancelled; a problem is logged."""
        with CancelScope(shield=True):  # bounded by the limits of the tools
            try:
                if await to_thread.run_sync(self._backend.remove, limiter=self._limiter):
                    log.info("removed the rules backend=%s", self._backend.name)
            except AgentError as error:
                log.error("the rules are not removed: %s", error)

    async def _keep(self, ranges: Ranges, report: Callable[[Health], None]) -> None:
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
