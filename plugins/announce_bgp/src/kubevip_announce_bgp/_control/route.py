"""The announcer "route": writes routes into a kernel routing table, for a routing daemon on the node to export.

The worker deletes a route at its deadline. If the worker dies, the control process deletes all routes. If the control
process dies, the keeper deletes them. If all three die, the next start deletes them.
"""

from __future__ import annotations

import logging
import zlib
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import Event, create_task_group, move_on_after

from kubevip import Health, Level, in_background
from kubevip.errors import AnnounceError, NotPermittedError
from kubevip_announce_bgp._control.announcer import RouteAnnouncer
from kubevip_announce_bgp._control.process import WorkerProcess
from kubevip_announce_bgp._protocol.table import Route
from kubevip_announce_bgp._worker.leftovers import Owner, delete_recorded, delete_routes

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping, Sequence
    from pathlib import Path

    from kubevip import Host, VirtualIP
    from kubevip_announce_bgp._config import RouteConfig
    from kubevip_announce_bgp._control.announcer import Address

logger = logging.getLogger("kubevip.routes")

#: After the fence is closed, and before other nodes are notified.
_CLEANUP_ORDER = 20
_CLEANUP_FUNCTION = "kubevip_announce_bgp._worker.leftovers:delete_recorded"

#: How long startup waits for the worker, so that the node takes no address that it cannot announce.
_START_SECONDS = 10.0


def find_owner(config: RouteConfig, instance: str) -> Owner:
    """Return what identifies an instance's routes. The metric is equal on all nodes, and below FRR's limit of 2**24."""
    return Owner(config.table, config.protocol, config.metric or 1 + zlib.crc32(instance.encode()) % 0xFFFF)


class KernelAnnouncer(RouteAnnouncer):
    """Announces routes to the kernel."""

    def __init__(self, config: RouteConfig, host: Host) -> None:
        super().__init__(WorkerProcess("the worker of announcer route", "kubevip_announce_bgp._worker.kernel", host))
        self.has_started = Event()
        self.watchdog_seconds = config.watchdog
        self._type = config.route_type
        self._owner = find_owner(config, host.instance)
        self._refused: Mapping[str, str] | None = None
        self._instance = host.instance
        self._records = _find_records(host.state_dir)
        self._owners = {self._owner}  # also those before an edit

    def reconfigure(self, config: RouteConfig) -> bool:
        """Apply a changed configuration. The worker writes each new route before it deletes the old one."""
        owner = find_owner(config, self._instance)
        try:
            (self._records / owner.file_name).touch()
        except OSError:
            return False  # the next start reports why
        self.watchdog_seconds = config.watchdog
        if (config.route_type, owner) != (self._type, self._owner):
            self._type = config.route_type
            self._owner = owner
            self._owners.add(owner)
            self._worker.require_newest()
            self.send_settings()
        return True

    def status(self) -> Mapping[str, object]:
        """Return the table and the number of routes; see `kubevip.abc.SupportsStatus`."""
        routes = sum(it.held is not None for it in self._addresses.values())
        problems = [it._asdict() for it in self._worker.describe_problems()]
        return {"table": self._owner.table, "routes": routes, "problem_details": problems}

    def find_routes(self, vip: VirtualIP) -> Sequence[Route]:
        """Return the host route to an address, on its interface or on `lo`."""
        device = "lo" if vip.interface == "auto" else vip.interface
        return [Route(f"{vip.address}/{vip.address.max_prefixlen}", device=device)]

    def find_health(self, address: Address) -> Health:
        """Return a failure while there is no worker, or the kernel refuses the route."""
        why = self._worker.problem or (self._refused or {}).get(address.routes[0].prefix)
        return Health(level=Level.FAILED, reason=why) if why else Health()

    def send_settings(self) -> None:
        """Send the worker the table, protocol, metric and type of its routes."""
        self._worker.send({"do": "configure", "owner": self._owner, "type": self._type.value})

    def apply_status(self, status: Mapping[str, Any] | None) -> None:  # Any: JSON
        """Note the routes that the kernel refuses."""
        self.has_started.set()
        if status is None or status != self._refused:
            self._refused = status
            self._health_changed.set()

    async def clean_up(self) -> None:
        """Delete all routes of this announcer."""
        for owner in tuple(self._owners):
            try:
                await in_background(partial(delete_routes, owner))
            except OSError as error:
                logger.error("routes stay in table %d: %s", owner.table, error.strerror)


@asynccontextmanager
async def open_announcer(config: RouteConfig, host: Host) -> AsyncGenerator[KernelAnnouncer]:
    """Run the announcer while the body runs; it leaves no route behind."""
    announcer = KernelAnnouncer(config, host)
    owner = find_owner(config, host.instance)
    records = _find_records(host.state_dir)
    try:
        records.mkdir(mode=0o700, parents=True, exist_ok=True)
        (records / owner.file_name).touch()
        host.will(_CLEANUP_ORDER, _CLEANUP_FUNCTION, bytes(records))
        if host.handed_over is None or not await announcer.adopt(host.handed_over):
            await in_background(partial(delete_routes, owner._replace(metric=None) if config.clean else owner))
    except OSError as error:
        raise AnnounceError(f"announcer route: {error.filename or f'table {owner.table}'}: {error.strerror}") from error
    async with create_task_group() as tg:
        tg.start_soon(announcer.run)
        with move_on_after(_START_SECONDS):
            await announcer.has_started.wait()
        host.on_reconfigure(announcer.reconfigure)
        yield announcer
        tg.cancel_scope.cancel()


def clean_up(state_dir: Path) -> Sequence[str]:
    """Delete the routes that a dead process left; return one line for each.

    :raises NotPermittedError: when the kernel refuses.
    """
    try:
        return delete_recorded(bytes(_find_records(state_dir)))
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise NotPermittedError(f"announcer route: routes cannot be deleted: {error.strerror}") from error


def _find_records(state_dir: Path) -> Path:
    return state_dir / "routes" / "tables"
