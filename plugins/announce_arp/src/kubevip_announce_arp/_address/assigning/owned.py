"""Tracks which addresses this kubevip daemon has assigned, so that they can be removed after a crash.

There are two lists:

- The record on disk is written before an address is added, and keeps the address afterwards. At startup, it
  identifies the leftovers.
- The cleanup action (`will.py`) is what the keeper runs if this process dies. It lists only the addresses that may be
  assigned now, because another program may take an address once kubevip has removed it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import CapacityLimiter, to_thread

from kubevip_announce_arp._address.assigning import will
from kubevip_announce_arp._address.assigning.batches import Batches
from kubevip_announce_arp._address.assigning.records import Ownership, write_owned

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from kubevip import Host, IPAddress
    from kubevip_announce_arp._address.assigning.addresses import Placement
    from kubevip_netfilter.devices import AddressEvent


class OwnedAddresses:
    """The addresses of this daemon. In the event-loop thread only.

    :param table: the name of the fence that the cleanup action closes; "" without a fence.
    """

    def __init__(self, host: Host, table: str) -> None:
        self._host = host
        self._table = table
        self._limiter = CapacityLimiter(1)
        self._recording = Batches(self._write_record)
        self._owned: set[Ownership] = set()  # what the next write of the record will contain
        self._recorded: frozenset[Ownership] = frozenset()  # what the record contains
        self._in_cleanup: dict[str, int] = {}  # the interface index of each address in the cleanup action
        self._places: set[tuple[str, int]] = set()  # where this process has ever put an address, as `Placement.key`

    def owns(self, entry: AddressEvent) -> bool:
        """Return whether this process added the address that a kernel event or listing describes.

        The address may have been removed since, by an event that has not been read yet. An assigned address is ours
        even if another program made it permanent, because the next renewal reverts that.
        """
        if entry.has_own_subnet:
            return False
        text = str(entry.address)
        if self._in_cleanup.get(text) == entry.ifindex:
            return True
        return not entry.is_permanent and (text, entry.ifindex) in self._places

    async def run(self) -> None:
        """Write the records that `record` asks for, until cancelled."""
        await self._recording.run()

    async def record(self, place: Placement) -> None:
        """Record that this daemon is to own an address.

        Each write replaces the whole record, so concurrent calls share one write.
        """
        address_text, _ = place.key
        new = Ownership(address_text, place.device)
        if new not in self._recorded:
            await self._recording.submit(new)

    async def _write_record(self, new: Collection[Ownership]) -> None:
        self._owned.update(new)
        owned = frozenset(self._owned)
        await to_thread.run_sync(write_owned, self._host.state_dir, owned, limiter=self._limiter)
        self._recorded = owned

    def add(self, places: Iterable[Placement]) -> frozenset[Ownership] | None:
        """Add addresses to the cleanup action. Return the ownerships to record first, or None if all are recorded."""
        devices = {place.key: place.device for place in places}
        self._places.update(devices)
        self._update_cleanup(dict(devices.keys()))  # each key is a pair of address and interface index
        new = {Ownership(text, name) for (text, _), name in devices.items() if (text, name) not in self._recorded}
        if not new:
            return None
        self._owned |= new
        self._recorded = frozenset(self._owned)
        return self._recorded

    def remove(self, removed: Iterable[IPAddress], held: Collection[IPAddress]) -> None:
        """Drop removed addresses from the cleanup action, unless they are held again."""
        gone = {str(address): None for address in removed if address not in held}
        self._update_cleanup(gone)

    def _update_cleanup(self, changes: Mapping[str, int | None]) -> None:
        """Update the interface index of addresses in the cleanup action. None drops the address."""
        if all(self._in_cleanup.get(address) == index for address, index in changes.items()):
            return
        for address, index in changes.items():
            if index is None:
                self._in_cleanup.pop(address, None)
            else:
                self._in_cleanup[address] = index
        self._host.will(will.ORDER, will.FUNCTION, will.make(self._table, self._in_cleanup))
