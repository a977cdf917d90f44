"""Splits the desired state into independent parts, so that a change rebuilds only one part. No I/O.

The desired state lists the virtual IPs and load balancers of this node, for what may be thousands of Kubernetes
Services. A part is the desired state of a few addresses, and kubevip's core compares only the parts that have changed.
Two addresses belong to the same part if one Service has both. Nearly always a part is one Service with its address.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Desired, PersistentMap

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from kubevip import IPAddress


class Parts:
    """Keeps the parts up to date. `now` maps the first address of each part to the part.

    :param neighbours: returns the addresses that share an object with an address, perhaps including that address.
    :param desired: returns the desired state of addresses that belong together; it is empty for unclaimed addresses.
    """

    def __init__(
        self,
        neighbours: Callable[[IPAddress], Iterable[IPAddress]],
        desired: Callable[[tuple[IPAddress, ...]], Desired],
    ) -> None:
        self.now: PersistentMap[str, Desired] = PersistentMap()
        self.with_groups = 0
        """The number of parts with a group of their own."""
        self._neighbours = neighbours
        self._desired = desired
        self._dirty: dict[IPAddress, None] = {}  # the addresses whose part must be rebuilt, as an ordered set
        #: For each address, all addresses of its part.
        self._addresses_of_part: dict[IPAddress, tuple[IPAddress, ...]] = {}

    def touch(self, addresses: Iterable[IPAddress]) -> None:
        """Mark the parts of these addresses to be rebuilt."""
        self._dirty.update(dict.fromkeys(addresses))

    def work(self, max_parts: int) -> bool:
        """Rebuild up to `max_parts` parts. Return whether there is more to do."""
        for _ in range(max_parts):
            if not self._dirty:
                return False
            self._rebuild(next(iter(self._dirty)))
        return bool(self._dirty)

    def _rebuild(self, address: IPAddress) -> None:
        """Rebuild the part of `address`, which may have gained or lost addresses."""
        # Collect all addresses that are connected to `address` through shared Services.
        found = {address}
        waiting = [address]
        while waiting:
            new = set(self._neighbours(waiting.pop())) - found
            found |= new
            waiting += new

        # Dissolve the parts that these addresses belonged to.
        before = {each for one in found for each in self._addresses_of_part.get(one, ())}
        for each in before | found:
            self._addresses_of_part.pop(each, None)
            self._dirty.pop(each, None)
        self.touch(_in_order(before - found))  # these addresses no longer belong to this part

        addresses = tuple(_in_order(found))
        desired = self._desired(addresses)
        name = str(addresses[0])
        for each in before | found:
            if str(each) != name:
                self._set(str(each), None)
        self._set(name, desired if desired.vips else None)
        if desired.vips:
            self._addresses_of_part.update(dict.fromkeys(addresses, addresses))

    def _set(self, name: str, desired: Desired | None) -> None:
        before = self.now.get(name)
        if desired == before:
            return
        self.with_groups += bool(desired is not None and desired.groups) - bool(before is not None and before.groups)
        self.now = self.now.without(name) if desired is None else self.now.with_item(name, desired)


def _in_order(addresses: Iterable[IPAddress]) -> list[IPAddress]:
    return sorted(addresses, key=lambda each: (each.version, int(each)))
