"""The announcer "virtual-routes": a plugin that adds the configured routes while this node holds a virtual IP.

The core of kubevip enters `announce` for each virtual IP at the start of a tenure, and leaves it at the end. `repair`
puts missing routes back every second. If this process crashes, the keeper deletes the routes. `Host.will` registers
that cleanup action.
"""

from __future__ import annotations

import os
from collections import Counter
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from anyio import CancelScope, CapacityLimiter, Lock, create_task_group, current_time, sleep, to_thread

from kubevip import Handover, Health
from kubevip.errors import AnnounceError
from kubevip_announce_arp._config import VirtualRoutesOptions
from kubevip_announce_arp._routes import kernel
from kubevip_announce_arp._routes.kernel import Route

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence

    from kubevip import Host, Tenure, VirtualIP

#: How often the routes are added again: another program may delete one, and the kernel does when a link goes down.
REPAIR_SECONDS = 1.0

#: After an upgrade, the routes of the previous version stay this long, until their addresses are held again.
UPGRADE_SECONDS = 30.0


class _Holding(NamedTuple):
    """A virtual IP that this node holds: its routes, and the callback that reports a refused route."""

    routes: Sequence[Route]
    tenure: Tenure
    report: Callable[[Health], None]


@asynccontextmanager
async def open_announcer(host: Host) -> AsyncGenerator[VirtualRoutes]:
    """Run the announcer while the body runs."""
    announcer = VirtualRoutes(host)
    async with create_task_group() as tg:
        tg.start_soon(announcer.repair)
        try:
            yield announcer
        finally:
            tg.cancel_scope.cancel()
            await announcer.close()


class VirtualRoutes:
    """The announcer; see `kubevip.abc.Announcer`. A shared route is removed with the last address that lists it."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._lock = Lock()
        self._limiter = CapacityLimiter(1)
        self._holdings: dict[str, _Holding] = {}
        self._healths: dict[str, Health] = {}
        self._held = Counter[Route]()  # how many held addresses list each route
        inherited = cast("list[list[Any]]", (host.handed_over or Handover()).state.get("routes", []))  # Any: JSON
        self._leftovers = {Route(*it) for it in inherited}  # an earlier process may have left them in the kernel
        self._sweep_at = current_time() + (UPGRADE_SECONDS if inherited else 0)
        self._known = set(self._leftovers)  # all that may be in the kernel
        self._count_in_cleanup = 0  # how many of them the keeper knows

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[None]:
        """Have the routes of `vip` removed soon, unless it is held by then; see `kubevip.abc.SupportsPreparation`."""
        self._leftovers.update(_routes_of(vip))
        self._known.update(_routes_of(vip))
        yield

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Keep the routes of `vip` while the body runs. A route that the kernel refuses is reported, and tried again.

        :raises AnnounceError: when the tenure is over.
        """
        if tenure.remaining_seconds <= 0:
            raise AnnounceError(f"the routes of {vip.address} are not added, because this node no longer holds it")
        routes = _routes_of(vip)
        self._update_cleanup(routes)
        self._holdings[vip.name] = _Holding(routes, tenure, report)
        self._held.update(routes)
        try:
            await self._add([vip.name])
            yield
        finally:
            routes = self._holdings.pop(vip.name).routes  # an edit may have changed them
            self._healths.pop(vip.name, None)
            self._held.subtract(routes)
            await self._delete(routes)

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Return at once: `announce` adds the routes right after the batch. See `kubevip.abc.SupportsBatches`."""
        return {vip.name for vip, _ in led}

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Return at once, because a route does not make this node answer for an address."""
        return True

    def change_options(self, vip: VirtualIP) -> bool:
        """Take edited routes, which the next repair applies; see `kubevip.abc.SupportsOptions`."""
        holding = self._holdings.get(vip.name)
        if holding is not None:
            routes = _routes_of(vip)
            self._update_cleanup(routes)
            self._holdings[vip.name] = holding._replace(routes=routes)
            self._held.update(routes)
            self._held.subtract(holding.routes)
            self._leftovers.update(holding.routes)
        return True

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Pass on the routes that are in the kernel; see `kubevip.abc.SupportsHandover`."""
        yield lambda: Handover(state={"routes": [list(it) for it in {*+self._held, *self._leftovers}]})

    async def repair(self) -> None:
        """Put missing routes back, and remove those that an earlier process has left, until cancelled."""
        while True:
            await sleep(REPAIR_SECONDS)
            if self._holdings:
                await self._add([*self._holdings])
            if self._leftovers and current_time() >= self._sweep_at:
                leftovers = self._leftovers
                self._leftovers = set[Route]()
                await self._delete(leftovers)

    async def close(self) -> None:
        """Remove the last routes, and tell the keeper that there are none."""
        await self._delete(self._leftovers)
        self._host.will(kernel.WILL_ORDER, kernel.WILL_FUNCTION, None)

    def _update_cleanup(self, routes: Sequence[Route]) -> None:
        """Tell the keeper all known routes at once, so that a failover of many addresses sends one message."""
        self._known.update(routes)
        if len(self._known) != self._count_in_cleanup:
            self._count_in_cleanup = len(self._known)
            self._host.will(kernel.WILL_ORDER, kernel.WILL_FUNCTION, kernel.make_will([*self._known]))

    async def _add(self, names: Iterable[str]) -> None:
        """Add the routes of the named virtual IPs that are still held, and report the routes that are refused."""
        async with self._lock:
            found = ((name, self._holdings.get(name)) for name in names)
            valid = {name: it for name, it in found if it is not None and it.tenure.remaining_seconds > 0}
            routes = [route for it in valid.values() for route in it.routes]
            errors = await to_thread.run_sync(kernel.add_routes, routes, limiter=self._limiter)
        for name, holding in valid.items():
            reasons = (
                f"its route to {it.to} is refused: {os.strerror(errors[it])}" for it in holding.routes if it in errors
            )
            health = Health(reason=next(reasons, ""))
            if self._holdings.get(name) is holding and health != self._healths.get(name, Health()):
                self._healths[name] = health
                holding.report(health)

    async def _delete(self, routes: Iterable[Route]) -> None:
        """Delete those of the routes that no held address lists."""
        with CancelScope(shield=True):  # bounded by the timeout of the socket
            async with self._lock:
                unheld = [it for it in routes if self._held[it] <= 0]
                if unheld:
                    await to_thread.run_sync(kernel.delete_routes, unheld, limiter=self._limiter)


def _routes_of(vip: VirtualIP) -> Sequence[Route]:
    """Return the routes of a virtual IP. Those without a gateway come first, because they may lead to a gateway."""
    listed = [route for it in vip.options.values() if isinstance(it, VirtualRoutesOptions) for route in it.routes]
    return [
        Route(str(it.to), str(it.via or ""), it.interface or "", str(it.source or ""), it.table, it.metric, it.type)
        for it in sorted(listed, key=lambda it: it.via is not None)
    ]
