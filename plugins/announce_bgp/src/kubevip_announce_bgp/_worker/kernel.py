"""The worker of the announcer "route": keeps exactly the routes with a valid lease in a kernel routing table."""

from __future__ import annotations

import errno
import os
import select
import socket
import time
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from pyroute2 import IPRoute, NetlinkError

from kubevip_announce_bgp._protocol.table import RouteTable
from kubevip_announce_bgp._worker.confinement import die_with_parent
from kubevip_announce_bgp._worker.leftovers import Owner, find_routes
from kubevip_announce_bgp._worker.link import connect

if TYPE_CHECKING:
    from collections.abc import Mapping

#: The kernel's table is compared this often, to put back routes that others have deleted.
_REPAIR_SECONDS = 2.0

#: The worker checks for new messages after writing this many routes.
_ROUTES_PER_CHUNK = 50

#: The scope of each type of route, as `ip route` chooses it: link, host, universe.
_SCOPES = {"unicast": 253, "local": 254, "blackhole": 0}


class _Written(NamedTuple):
    """A route in the kernel, without its prefix."""

    owner: Owner
    type: str
    device: str


class KernelWriter:
    """Writes the routes, and reports those that the kernel refuses as {prefix: reason}."""

    def __init__(self, netlink: Any) -> None:  # Any: pyroute2 has no annotations
        self._netlink = netlink
        self._link = connect()
        self._table = RouteTable()
        # set by the first "configure" message
        self._owner = Owner(0, 0, 0)
        self._type = ""
        self._written: dict[str, _Written] = {}  # by prefix
        self._changed: dict[str, None] = {}
        self._refused: dict[str, str] = {}
        self._repair_at = time.monotonic() + _REPAIR_SECONDS
        self._sync: int | None = None

    def run(self) -> None:
        """Run until the control process is gone. The keeper then deletes the routes.

        :raises EOFError: when the control process is gone.
        """
        while True:
            due = 0 if self._changed else min(self._table.next_expiry, self._repair_at)
            writers = [self._link.socket] if self._link.unsent else []
            select.select([self._link.socket], writers, [], max(due - time.monotonic(), 0))
            self._link.flush()
            now = time.monotonic()
            for order in self._link.receive():
                self._apply_order(order, now)
            self._changed.update(dict.fromkeys(self._table.take_changes(now)))
            if now >= self._repair_at:
                self._find_missing()
                self._repair_at = now + _REPAIR_SECONDS
            for prefix in tuple(islice(self._changed, _ROUTES_PER_CHUNK)):
                del self._changed[prefix]
                self._write(prefix)
            if self._sync is not None and not self._changed:
                self._link.send({"status": self._refused, "synced": self._sync})
                self._sync = None

    def _apply_order(self, order: Mapping[str, Any], now: float) -> None:
        match order["do"]:
            case "ping":
                self._link.send({"status": self._refused})
            case "sync":
                self._sync = order["number"]
            case "configure":
                self._owner = Owner(*order["owner"])
                self._type = order["type"]
                self._changed.update(dict.fromkeys(self._written))
            case _:
                self._table.apply_order(order, now)

    def _find_missing(self) -> None:
        found = {owner: find_routes(owner) for owner in {it.owner for it in self._written.values()}}
        missing = [prefix for prefix, it in self._written.items() if prefix not in found[it.owner]]
        for prefix in missing:
            del self._written[prefix]
        self._changed.update(dict.fromkeys((*missing, *self._refused)))

    def _write(self, prefix: str) -> None:
        """Bring one route up to date. After an edit the new route is there before the old one goes."""
        wanted = next((_Written(self._owner, self._type, it.device) for it, _ in self._table.wanted(prefix)), None)
        before = self._written.get(prefix)
        self._refused.pop(prefix, None)
        if wanted == before or (wanted is not None and not self._request("replace", prefix, wanted)):
            return
        if wanted is not None:
            self._written[prefix] = wanted
        if before is None or (
            wanted is not None
            and (wanted.owner.table, wanted.owner.metric) == (before.owner.table, before.owner.metric)
        ):
            return  # the same table and metric: the kernel has replaced it
        if self._request("del", prefix, before) and wanted is None:
            del self._written[prefix]

    def _request(self, verb: str, prefix: str, route: _Written) -> bool:
        """Replace or delete a route; return whether the kernel agrees."""
        table, protocol, metric = route.owner
        fields = {"table": table, "proto": protocol, "priority": metric, "type": route.type}
        fields |= {"dst": prefix, "scope": _SCOPES[route.type]}
        try:
            if verb == "replace" and route.type != "blackhole":
                fields["oif"] = socket.if_nametoindex(route.device)
            self._netlink.route(verb, **fields)
        except (NetlinkError, OSError) as error:
            number = getattr(error, "code", errno.ENODEV)
            if verb == "replace" or number != errno.ESRCH:
                self._refused[prefix] = f"the kernel refuses its route on {route.device}: {os.strerror(number)}"
                return False
        return True


def main() -> None:
    """Run the worker."""
    die_with_parent()
    make: Any = IPRoute
    with make(groups=0) as netlink, suppress(EOFError):  # no events: this process would not read them
        KernelWriter(netlink).run()


if __name__ == "__main__":
    main()
