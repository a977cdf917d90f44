"""Maintains what a virtual IP needs if it brings its subnet along: a route, and `promote_secondaries`.

A virtual IP that is configured with a prefix (192.168.0.75/24) may be on an interface that has no address in that
subnet. The machine then needs a route. Otherwise its replies leave by another interface, and `rp_filter` drops probes.
kubevip adds that route itself, because the kernel's own prefix route would not come back after somebody deleted it, and
for IPv6 it would outlive the address.

The kernel deletes routes without an event when their link goes down, so `kernel.py` calls `restore` periodically.
"""

from __future__ import annotations

import errno
import logging
import os
from ipaddress import IPv4Network, IPv6Network
from typing import TYPE_CHECKING

from kubevip_announce_arp._netlink.promotion import promote_secondaries
from kubevip_announce_arp._netlink.route import delete_route, set_route

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip_announce_arp._address.assigning.addresses import Placement
    from kubevip_netfilter.netlink_socket import NetlinkSocket

_logger = logging.getLogger("kubevip.address")

#: A subnet, and the index of its interface.
_Route = tuple[IPv4Network | IPv6Network, int]

#: Results that need no warning. A link that is down or gone is reported as a problem of the address.
_EXPECTED = (0, errno.EEXIST, errno.ENETDOWN, errno.ENODEV)


class Subnets:
    """The routes and settings for the subnets of assigned addresses. Used by one thread at a time."""

    def __init__(self, netlink: NetlinkSocket) -> None:
        self._netlink = netlink
        self._problems: set[str] = set()  # of the last `restore`, so that each is logged once

    def restore(self, assigned: Iterable[Placement], lifetime_seconds: int) -> None:
        """Add the routes and settings that the addresses lack, and renew the lifetime of IPv6 routes."""
        routes = _find_routes(assigned)
        problems = {*self._add_routes(routes, lifetime_seconds), *self._promote_secondaries(routes.values())}
        for problem in problems - self._problems:
            _logger.warning("%s", problem)
        self._problems = problems

    def remove(self, removed: Iterable[Placement], assigned: Iterable[Placement]) -> None:
        """Delete the IPv6 routes that only removed addresses needed. A route that stays expires later."""
        unused = _find_routes(removed).keys() - _find_routes(assigned).keys()
        self._netlink.apply(
            [delete_route(subnet, index) for subnet, index in unused if isinstance(subnet, IPv6Network)]
        )

    def _add_routes(self, routes: dict[_Route, Placement], seconds: int) -> Iterator[str]:
        """Add routes, and yield a message for each failure."""
        changes = [
            set_route(subnet, place.address, index, lifetime_seconds=seconds)
            for (subnet, index), place in routes.items()
        ]
        errors = self._netlink.apply(changes) if changes else []
        for place, error in zip(routes.values(), errors, strict=True):
            if error not in _EXPECTED:
                route = f"subnet={place.subnet} by device={place.device}"
                yield f"no route to {route}, so replies may leave through another interface: {os.strerror(error)}"

    def _promote_secondaries(self, places: Iterable[Placement]) -> Iterator[str]:
        """Keep the other addresses of an IPv4 subnet from leaving with the first; yield a message for each failure."""
        devices = {place.index: place.device for place in places if place.has_prefix and place.address.version == 4}
        for index, name in devices.items():
            try:
                promote_secondaries(self._netlink, index)
            except OSError as error:
                if error.errno not in _EXPECTED:
                    yield f"promote_secondaries cannot be set on device={name}: {error.strerror}"


def _find_routes(places: Iterable[Placement]) -> dict[_Route, Placement]:
    """Return the routes that addresses need, each with the first of its addresses."""
    routes: dict[_Route, Placement] = {}
    for place in places:
        if place.subnet is not None:
            routes.setdefault((place.subnet, place.index), place)
    return routes
