"""Detects "parked" addresses: virtual IPs that another program assigns on every node, so that each accepts packets.

kube-proxy in IPVS mode assigns each Service's address to `kube-ipvs0`, and direct server return assigns it to `lo`.
Linux answers ARP for such an address on all interfaces, so every node would claim it.

kubevip's fence normally blocks all traffic of a virtual IP on every node but its holder. For a parked address the fence
blocks only the ARP and NDP answers, as `strictARP` does for a whole cluster, and lets IP packets pass. This continues
as long as the address is parked, even if this node is no longer on standby for it.

While an edit leaves a parked address in different groups on different nodes, the holders of both groups answer ARP for
it, unless `strictARP` is set.
"""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager
from typing import TYPE_CHECKING

from kubevip_announce_arp._address.fence.tables import key_of
from kubevip_netfilter.devices import AddressEvent

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

    from kubevip import IPAddress
    from kubevip_announce_arp._address.assigning.fence_members import FenceMembers
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device

IPVS_DEVICE = "kube-ipvs0"


def is_parked(devices: Devices, entry: AddressEvent) -> bool:
    """Return whether an address is a host address on `lo` or `kube-ipvs0`."""
    device = devices.device(entry.ifindex)
    is_parking_interface = device is not None and (device.is_loopback or device.name == IPVS_DEVICE)
    return is_parking_interface and entry.is_host_address


class ParkedAddresses:
    """Reports to the fence which addresses on standby are parked. In the event-loop thread only.

    :param owns: returns whether this daemon put an address on its interface.
    """

    def __init__(self, devices: Devices, fence_members: FenceMembers, owns: Callable[[AddressEvent], bool]) -> None:
        self._devices = devices
        self._fence_members = fence_members
        self._owns = owns
        self._wanted: Counter[IPAddress] = Counter()
        self._parked: set[IPAddress] = set()

    @contextmanager
    def watching(self, address: IPAddress) -> Generator[None]:
        """Watch whether an address is parked while the body runs, and afterwards for as long as it stays parked."""
        self._wanted[address] += 1
        self._check_address(address)
        try:
            yield
        finally:
            self._wanted[address] -= 1
            if not self._wanted[address]:
                del self._wanted[address]

    def has_any(self) -> bool:
        """Return whether any address is parked."""
        return bool(self._parked)

    def on_event(self, event: AddressEvent | Device | None) -> None:
        """Check an address after a netlink event. None means that any address may have changed."""
        if event is None:
            self.check_addresses({*self._wanted, *self._parked})
        elif isinstance(event, AddressEvent) and (event.address in self._wanted or event.address in self._parked):
            self._check_address(event.address)

    def check_addresses(self, addresses: Iterable[IPAddress]) -> None:
        """Check which of these addresses are parked now."""
        for address in addresses:
            self._check_address(address)

    def _check_address(self, address: IPAddress) -> None:
        others = [entry for entry in self._devices.where(address) if not self._owns(entry)]
        is_parked_now = bool(others) and all(is_parked(self._devices, entry) for entry in others)
        if is_parked_now != (address in self._parked):
            if is_parked_now:
                self._parked.add(address)
            else:
                self._parked.discard(address)
            self._fence_members.park(key_of(address), is_parked=is_parked_now)
