"""The routes of a node, each with the deadline of its lease. A route is announced only until that deadline.

The table lives in a worker process, so routes expire even if kubevip's control process hangs.

An address belongs to a tenure. A tenure belongs to a lease. So one message renews, demotes or ends any number of
routes. The messages of the control process ("orders") are JSON objects that refer to tenures and leases by number.
Times are seconds of CLOCK_MONOTONIC, which all processes share.

    {"do": "hold", "tenure": 1, "lease": 2, "until": 9.5, "rank": 7, "is_draining": false, "is_demoted": false}
    {"do": "put", "tenure": 1, "routes": {"192.0.2.1": [ROUTE, ...]}}    each a `Route`, as an array
    {"do": "renew", "lease": 2, "until": 9.6}
    {"do": "configure", "communities": ["65000:1"]}
    {"do": "drop", "address": "192.0.2.1"}
    {"do": "end", "tenures": [1]}
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence


class Route(NamedTuple):
    """One route of an address. `peers` are names, empty for all; `device` is for a table of the kernel."""

    prefix: str
    communities: Sequence[str] = ()
    local_preference: int | None = None
    peers: Sequence[str] = ()
    device: str = ""
    med: int | None = None
    prepend: int = 0
    is_last_choice: bool = False


class Rank(NamedTuple):
    """How much routers should prefer the routes of a tenure to those of other nodes.

    `number` grows with each new holder of the group, and the highest wins. `is_demoted` is set on an anycast node that
    does not serve all its clients.
    """

    number: int | None = None
    is_demoted: bool = False


class _Tenure:
    def __init__(self) -> None:
        self.lease = 0
        self.rank = Rank()
        self.is_draining = False
        self.routes: dict[str, list[Route]] = {}  # by address


class _Lease:
    def __init__(self) -> None:
        self.until = -math.inf
        self.is_valid = False
        self.tenures: set[_Tenure] = set()


class RouteTable:
    """Applies the control process's messages and expires leases. Collects the prefixes that may have changed."""

    def __init__(self) -> None:
        self.next_expiry = math.inf
        """No lease ends before this time."""
        self.communities: Sequence[str] = ()
        """The communities of all routes."""
        self._leases: dict[int, _Lease] = {}
        self._tenures: dict[int, _Tenure] = {}
        self._tenure_of: dict[str, _Tenure] = {}  # by address
        self._addresses: dict[str, set[str]] = {}  # by prefix; an aggregate has many
        self._changed: dict[str, None] = {}

    @property
    def prefixes(self) -> Collection[str]:
        """All prefixes, also those whose lease is over."""
        return self._addresses.keys()

    def find_prefixes(self, tenures: Collection[int]) -> set[str]:
        """Return the prefixes of these tenures."""
        found = (self._tenures[it] for it in tenures if it in self._tenures)
        return {route.prefix for tenure in found for routes in tenure.routes.values() for route in routes}

    def apply_order(self, order: Mapping[str, Any], now: float) -> None:  # Any: JSON from the control process
        """Apply one message. Messages of other kinds are ignored."""
        match order["do"]:
            case "renew" if order["lease"] in self._leases:
                self._renew(self._leases[order["lease"]], order["until"], now)
            case "hold":
                tenure = self._tenures.setdefault(order["tenure"], _Tenure())
                self._leave_lease(tenure)
                tenure.lease = order["lease"]
                tenure.is_draining = order["is_draining"]
                tenure.rank = Rank(order["rank"], order.get("is_demoted", order["rank"] == 0))
                lease = self._leases.setdefault(tenure.lease, _Lease())
                lease.tenures.add(tenure)
                self._renew(lease, order["until"], now)
                self._mark_changed(tenure)
            case "put" if order["tenure"] in self._tenures:  # else this worker is new, and gets the routes again
                for address, routes in order["routes"].items():
                    self._put(address, self._tenures[order["tenure"]], [Route(*it) for it in routes])
            case "configure" if order["communities"] != self.communities:
                self.communities = order["communities"]
                self._changed.update(dict.fromkeys(self._addresses))
            case "drop":
                self._drop(order["address"])
            case "end":
                for tenure in [self._tenures.pop(it) for it in order["tenures"] if it in self._tenures]:
                    for address in tuple(tenure.routes):
                        self._drop(address)
                    self._leave_lease(tenure)
            case _:
                pass

    def take_changes(self, now: float) -> Collection[str]:
        """End the leases that are over, and return the prefixes that may have changed since the last call."""
        if now >= self.next_expiry:
            self.next_expiry = math.inf
            for lease in self._leases.values():
                self._renew(lease, lease.until, now)
        changed = self._changed
        self._changed = {}
        return changed

    def wanted(self, prefix: str) -> Iterator[tuple[Route, Rank]]:
        """Yield the routes to a prefix that are to be announced now, each with the rank of its tenure."""
        for address in self._addresses.get(prefix, ()):
            tenure = self._tenure_of[address]
            if self._leases[tenure.lease].is_valid and not tenure.is_draining:
                yield from ((it, tenure.rank) for it in tenure.routes[address] if it.prefix == prefix)

    def _renew(self, lease: _Lease, until: float, now: float) -> None:
        """Set the end of a lease. If a timely renewal arrives after the expiry, the routes are announced again."""
        was_valid = lease.is_valid
        lease.is_valid = until > now
        lease.until = until
        if lease.is_valid:
            self.next_expiry = min(self.next_expiry, until)
        if lease.is_valid != was_valid:
            for tenure in lease.tenures:
                self._mark_changed(tenure)

    def _leave_lease(self, tenure: _Tenure) -> None:
        if (lease := self._leases.get(tenure.lease)) is not None:
            lease.tenures.discard(tenure)
            if not lease.tenures:
                del self._leases[tenure.lease]

    def _put(self, address: str, tenure: _Tenure, routes: list[Route]) -> None:
        self._drop(address)
        self._tenure_of[address] = tenure
        tenure.routes[address] = routes
        for route in routes:
            self._addresses.setdefault(route.prefix, set()).add(address)
            self._changed[route.prefix] = None

    def _drop(self, address: str) -> None:
        if (tenure := self._tenure_of.pop(address, None)) is None:
            return
        for prefix in {route.prefix for route in tenure.routes.pop(address)}:
            self._addresses[prefix].discard(address)
            if not self._addresses[prefix]:
                del self._addresses[prefix]
            self._changed[prefix] = None

    def _mark_changed(self, tenure: _Tenure) -> None:
        self._changed.update((route.prefix, None) for routes in tenure.routes.values() for route in routes)
