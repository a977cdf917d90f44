"""Tracks an instance's addresses on this machine: in its record, which identifies leftovers, and in its last will.

The record comes before an address is put up, and stays: only an address that it names is ever taken for a leftover. The
will has only the addresses that may be up now, as the machine or another program may have an address once it was taken
off.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import CapacityLimiter, to_thread

from kubevip_announce_arp._upkeep import will
from kubevip_announce_arp._upkeep.batches import Batches
from kubevip_announce_arp._upkeep.records import Ownership, write_owned

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from kubevip import Host, IPAddress
    from kubevip_announce_arp._upkeep.addresses import Place
    from kubevip_netfilter.devices import AddressEvent


class OwnedAddresses:
    """The addresses of one instance. In the event-loop thread only.

    :param table: the name of the fence's tables; "" without a fence.
    """

    def __init__(self, host: Host, table: str) -> None:
        self._host, self._table = host, table
        self._limiter, self._recording = CapacityLimiter(1), Batches(self._write_record)
        self._owned: set[Ownership] = set()
        self._recorded: frozenset[Ownership] = frozenset()
        self._willed: dict[str, int] = {}  # as the will has them
        self._places: set[tuple[str, int]] = set()  # where this process has ever put an address, as `Place.key`

    def owns(self, entry: AddressEvent) -> bool:
        """Whether this process put an address where the kernel says that it is.

        The address may have been taken off again, by an event that was not read yet. While it is up it is ours also
        when another program made it permanent, since the next renewal takes that back.
        """
        if not entry.is_host_address:
            return False
        if self._willed.get(text := str(entry.address)) == entry.ifindex:
            return True
        return not entry.is_permanent and (text, entry.ifindex) in self._places

    async def run(self) -> None:
        """Write the records that `record` asks for, until cancelled."""
        await self._recording.run()

    async def record(self, place: Place) -> None:
        """Record that this instance is to own an address.

        Several are recorded at once, and each record replaces the one before: one is written for all that wait.

        :raises OSError: when it cannot be written.
        """
        new = Ownership(place.key[0], place.device)
        if new not in self._recorded and (error := await self._recording.submit(new)) is not None:
            raise OSError(error.errno, error.strerror, error.filename)

    async def _write_record(self, new: Collection[Ownership]) -> OSError | None:
        self._owned.update(new)
        owned = frozenset(self._owned)
        try:
            await to_thread.run_sync(write_owned, self._host.state_dir, owned, limiter=self._limiter)
        except OSError as error:
            self._owned -= set(new) - self._recorded
            return error
        self._recorded = owned
        return None

    def add(self, places: Iterable[Place]) -> frozenset[Ownership] | None:
        """Add places to the will; return the ownerships to record before they are put up, None if all are recorded."""
        devices = {place.key: place.device for place in places}
        self._places.update(devices)
        self._leave_will(dict(devices.keys()))
        new = {Ownership(text, name) for (text, _), name in devices.items() if (text, name) not in self._recorded}
        if not new:
            return None
        self._owned |= new
        self._recorded = frozenset(self._owned)
        return self._recorded

    def remove(self, lowered: Iterable[IPAddress], held: Collection[IPAddress]) -> None:
        """Take the lowered addresses out of the will, but not the ones that are held again."""
        gone = {str(address): None for address in lowered if address not in held}
        self._leave_will(gone)

    def _leave_will(self, changes: Mapping[str, int | None]) -> None:
        """Change the index of the device for some addresses; None: they are on none any more."""
        if all(self._willed.get(address) == index for address, index in changes.items()):
            return
        for address, index in changes.items():
            if index is None:
                self._willed.pop(address, None)
            else:
                self._willed[address] = index
        self._host.will(will.ORDER, will.FUNCTION, will.make(self._table, self._willed))
