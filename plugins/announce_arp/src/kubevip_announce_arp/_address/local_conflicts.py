"""Detects local conflicts: a virtual IP that this machine, another program or another kubevip instance already has.

The announcer "address" (`announcer.py`) must refuse such an address, because its fence would cut off the other owner.
The same applies if the machine gets the address later, while this node is on standby for it. kubevip never blocks an
address that an administrator or another program gave this machine, even if another machine has it too.

Another instance is a second kubevip daemon on this machine. It is recognized by its fence, which contains both its held
and its standby addresses. A parked address, which kube-proxy keeps on every node, is no conflict (`parked.py`).
"""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple

from anyio import CancelScope, CapacityLimiter, to_thread
from attrs import define

from kubevip.errors import AddressInUse, AnnounceError
from kubevip_announce_arp._address.assigning.batches import Batches
from kubevip_announce_arp._address.fence.tables import instance_of, key_of, map_of
from kubevip_announce_arp._address.parked import is_parked
from kubevip_netfilter.devices import AddressEvent
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_socket import NftablesSocket

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Mapping

    from kubevip import IPAddress, VirtualIP
    from kubevip_announce_arp._address.assigning.owned import OwnedAddresses
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")


class OtherInstances(NamedTuple):
    """The other instances that have a fence on this machine, and the instance of each address that they fence."""

    names: frozenset[str]
    instance_by_address: Mapping[IPAddress, str]


def other_instances(own_table: str, addresses: Collection[IPAddress]) -> OtherInstances:
    """Return the other instances on this machine, and which of them fence one of the addresses.

    An instance without a fence is found only through its assigned addresses. A kernel without nf_tables has no fences.
    A kernel before Linux 4.15 cannot look up a single element.

    :param own_table: the name of this instance's tables.
    """
    others: dict[str, str] = {}
    instance_by_address: dict[IPAddress, str] = {}
    try:
        with NftablesSocket() as netlink:
            others = {name: instance for name in netlink.tables(INET) if (instance := instance_of(name))}
            others.pop(own_table, None)
            for table, instance in others.items():
                for address in addresses:
                    key = key_of(address)
                    if netlink.has_element(INET, table, map_of(key), key):
                        instance_by_address[address] = instance
    except OSError as error:
        _logger.debug("fences of other instances cannot be read: %s", error)
    return OtherInstances(frozenset(others.values()), instance_by_address)


@define(eq=False)
class _Wanted:
    """A virtual IP that is fenced or assigned here as long as nothing else on this machine has its address."""

    vip: VirtualIP
    scope: CancelScope
    refusal: AnnounceError | None = None

    def refuse(self, error: AnnounceError) -> None:
        """Cancel the body of `cancel_on_conflict`, which then raises the first such error."""
        if self.refusal is None:
            self.refusal = error
            self.scope.cancel()


class LocalConflicts:
    """Refuses virtual IPs that another owner on this machine has or gets. In the event-loop thread only.

    :param find_instances: returns the other instances, and which of them fence the given addresses; may block.
    """

    def __init__(
        self,
        devices: Devices,
        owned_addresses: OwnedAddresses,
        find_instances: Callable[[Collection[IPAddress]], OtherInstances],
    ) -> None:
        self._devices = devices
        self._owned_addresses = owned_addresses
        self._search = find_instances
        self._wanted: dict[IPAddress, list[_Wanted]] = {}
        self._limiter = CapacityLimiter(1)
        self._searches = Batches(self._find_instances)
        self.has_other_instances = False
        """Whether there was another instance on this machine at the last search."""

    async def run(self) -> None:
        """Search for other instances whenever `refuse_if_in_other_instance` is called, until cancelled."""
        await self._searches.run()

    async def _find_instances(self, addresses: Collection[IPAddress]) -> Mapping[IPAddress, str]:
        found = await to_thread.run_sync(self._search, addresses, limiter=self._limiter)
        self.has_other_instances = bool(found.names)
        return found.instance_by_address

    def refuse_if_on_interface(self, vip: VirtualIP) -> None:
        """Refuse a virtual IP that is already on an interface, unless this instance added it or it is parked.

        :raises AnnounceError: naming the interface and the remedy.
        """
        for entry in self._devices.where(vip.address):
            if self._owned_addresses.owns(entry) or is_parked(self._devices, entry):
                continue
            device = self._devices.device(entry.ifindex)
            name = device.name if device is not None else f"interface {entry.ifindex}"
            belongs_to_machine = entry.is_permanent or entry.has_own_subnet
            whose = "as an address of this machine" if belongs_to_machine else "put there by another program"
            raise AddressInUse(
                f"virtual IP {vip.name}: {vip.address} is already on {name}, {whose}; remove it there, or choose "
                "another virtual IP"
            )

    async def refuse_if_in_other_instance(self, vip: VirtualIP) -> None:
        """Refuse a virtual IP that another instance on this machine holds or stands by for.

        :raises AnnounceError: naming the instance and the remedy.
        """
        instance = (await self._searches.submit(vip.address)).get(vip.address)
        if instance:
            raise AddressInUse(
                f"virtual IP {vip.name}: {vip.address} is a virtual IP of instance {instance!r} on this machine; "
                "remove it from one of the two configurations. If that instance no longer runs: `kubevip cleanup "
                f"--instance {instance}`"
            )

    @asynccontextmanager
    async def cancel_on_conflict(self, vip: VirtualIP) -> AsyncGenerator[None]:
        """Run the body unless another owner on this machine has the address; cancel the body when one gets it.

        :raises AnnounceError: in both cases; names the owner, and the remedy.
        """
        wanted = _Wanted(vip, CancelScope())
        self._wanted.setdefault(vip.address, []).append(wanted)  # first, so that no event is missed meanwhile
        try:
            with wanted.scope:
                await self.refuse_if_in_other_instance(vip)
                self.refuse_if_on_interface(vip)
                yield
        finally:
            self._wanted[vip.address].remove(wanted)
            if not self._wanted[vip.address]:
                del self._wanted[vip.address]
        if wanted.scope.cancelled_caught and wanted.refusal is not None:
            raise wanted.refusal

    def refuse(self, address: IPAddress, error: AnnounceError) -> None:
        """End `cancel_on_conflict` for an address, because it has an owner on another machine."""
        for wanted in self._wanted.get(address, ()):
            wanted.refuse(error)

    def on_event(self, event: AddressEvent | Device | None) -> None:
        """Check for conflicts after a netlink event. None means that any address may have changed."""
        if event is None:
            for address in self._wanted:
                self._check_devices(address)
        elif isinstance(event, AddressEvent) and not event.is_gone and event.address in self._wanted:
            self._check_devices(event.address)

    def _check_devices(self, address: IPAddress) -> None:
        for wanted in self._wanted[address]:
            try:
                self.refuse_if_on_interface(wanted.vip)
            except AnnounceError as error:
                wanted.refuse(error)
