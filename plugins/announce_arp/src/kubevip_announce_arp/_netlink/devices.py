"""The devices and addresses of this machine, kept up to date by the kernel's events."""

from __future__ import annotations

import errno
import socket
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, move_on_after, sleep, to_thread, wait_readable
from attrs import evolve

from kubevip import Machine, in_turns
from kubevip.errors import AnnounceError
from kubevip_netfilter.devices import (
    NETLINK_ROUTE,
    AddressEvent,
    Device,
    events,
    on_link,
    read_default_devices,
    read_devices,
)
from kubevip_netfilter.machine import make_machine
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from kubevip import IPAddress, VirtualIP


_READS = 32  # messages in a row before others get a turn
#: The kernel sends its answer to a change and the event at the same moment. In a takeover a task waits for the answer,
#: so it goes first. More than one turn's worth means that many addresses move: their announcements go first, too.
#: An event of a link ends that delay.
_DELAY_SECONDS, _MANY_DELAY_SECONDS = 0.005, 0.4
_MOST_TURNS = 400  # before listeners are called, if events never stop coming
_GROUP_LINK, _GROUP_IPV4_ADDRESS, _GROUP_IPV6_ADDRESS = 0x1, 0x10, 0x100
_BUFFER_BYTES = 8 << 20  # for events of thousands of addresses: each takes up to two kilobytes there

_MASTERS_THAT_ANSWER = ("bridge", "bond", "team")  # a member of one has no traffic of its own


def placed(vip: VirtualIP, device: Device) -> VirtualIP:
    """Return a virtual IP with its address as the kernel's events have it on that device."""
    address = on_link(vip.address, device.ifindex)
    return vip if address is vip.address else evolve(vip, address=address)


class Devices:
    """The devices and addresses of this machine, as the kernel described them last. Event-loop thread only.

    Listeners are called for each event, after all events that arrived together were taken in. None stands for "anything
    may have changed".
    """

    def __init__(self) -> None:
        self._links: dict[int, Device] = {}
        self._addresses: dict[IPAddress, dict[tuple[int, int], AddressEvent]] = {}  # by device and prefix length
        self._defaults = ("", "")
        self._machine: Machine | None = None  # made when asked for, forgotten when a device or subnet changes
        self._listeners: set[Callable[[AddressEvent | Device | None], None]] = set()
        self._limiter = CapacityLimiter(1)
        self._events: NetlinkSocket | None = None
        # Readable when an event of a link waits in `_events`, behind any number of others.
        self._link_events: NetlinkSocket | None = None
        self.readings = 0
        """How often all events were taken in: the devices know all that happened before this last grew."""

    async def open(self) -> None:
        """Subscribe to the kernel's events, then read all devices and addresses.

        :raises AnnounceError: where netlink does not work.
        """
        try:
            self._events = open_event_socket()  # first, so that nothing is missed while reading
            self._link_events = open_event_socket(_GROUP_LINK)
            await self._read()
        except OSError as error:
            raise AnnounceError(f"the devices of this machine cannot be read: {error.strerror}") from error

    def close(self) -> None:
        """Close the sockets."""
        for opened in (self._events, self._link_events):
            if opened is not None:
                opened.close()

    async def run(self) -> None:
        """Apply the kernel's events, until cancelled."""
        assert self._events is not None, "open() comes first"
        assert self._link_events is not None
        while True:
            await wait_readable(self._events)
            await sleep(_DELAY_SECONDS)
            changes = await self._apply_waiting(self._events, self._link_events)
            if changes is None:
                known = set(self._all_addresses())
                self._events.discard_waiting()  # it overflowed; the lost events may have undone these
                self.readings += 1
                await self._read()
                self._notify_listeners(None)
                for entry in [entry for entry in self._all_addresses() if entry not in known]:
                    self._notify_listeners(entry)
                continue
            async for event in in_turns(changes, _READS):
                self._notify_listeners(event)

    async def _apply_waiting(
        self, opened: NetlinkSocket, link_events: NetlinkSocket
    ) -> list[AddressEvent | Device] | None:
        """Apply all events that wait, and return the changes among them; None if some are lost.

        Listeners are called only afterwards, so that they do not act on an event that a newer one has undone.
        """
        changes: list[AddressEvent | Device] = []
        is_urgent = link_events.discard_waiting()
        for turn in range(_MOST_TURNS):
            if (received := self._receive(opened)) is None:
                return None
            changes += filter(self.apply_event, received)
            if len(received) < _READS:
                self.readings += 1
                break
            delay = _MANY_DELAY_SECONDS if turn == 0 and len(changes) >= _READS else _DELAY_SECONDS
            with move_on_after(0 if is_urgent else delay):
                await wait_readable(link_events)
                is_urgent = link_events.discard_waiting()
        return changes

    def listen(self, listener: Callable[[AddressEvent | Device | None], None]) -> Callable[[], None]:
        """Call `listener` for every event; return how to stop that."""
        self._listeners.add(listener)
        return lambda: self._listeners.discard(listener)

    def apply_event(self, event: AddressEvent | Device) -> bool:
        """Apply one event; return False if it is no change: an address has been renewed."""
        if not isinstance(event, AddressEvent) or not event.is_host_address:
            self._machine, self._defaults = None, ("", "")
        if isinstance(event, AddressEvent):
            return self._apply_address(event)
        if event.is_gone:
            self._links.pop(event.ifindex, None)
            for entry in [entry for entry in self._all_addresses() if entry.ifindex == event.ifindex]:
                self._apply_address(entry._replace(is_gone=True))
        else:
            self._links[event.ifindex] = event
        return True

    def all(self) -> Iterable[Device]:
        """Return all devices."""
        return self._links.values()

    def device(self, index: int) -> Device | None:
        """Return the device of that index."""
        return self._links.get(index)

    def device_named(self, name: str) -> Device | None:
        """Return the device of that name."""
        return next((device for device in self._links.values() if device.name == name), None)

    def with_hardware_address(self, hardware_address: bytes) -> str:
        """Return the name of the device that has a hardware address; "" if none of this machine has it."""
        found = (device.name for device in self._links.values() if device.hardware_address == hardware_address)
        return next(found, "")

    def where(self, address: IPAddress) -> tuple[AddressEvent, ...]:
        """Return all places where the machine has `address`."""
        entries = self._addresses.get(address)
        return tuple(entries.values()) if entries else ()

    def has(self, index: int, address: IPAddress) -> bool:
        """Return whether `address` is on the device of that index, as a host address."""
        return (index, address.max_prefixlen) in self._addresses.get(address, {})

    def machine(self) -> Machine:
        """Return the devices with their subnets as a value; host addresses, which may be many, are left out."""
        if self._machine is None:
            with_subnets = (entry for entry in self._all_addresses() if not entry.is_host_address)
            self._machine = make_machine(self._links.values(), with_subnets, self._defaults)
        return self._machine

    async def machine_with_routes(self) -> Machine:
        """Return the machine with the devices of its default routes. Routes can be many: ask only where they matter."""
        if self._defaults == ("", ""):
            self._defaults = await to_thread.run_sync(read_default_devices, limiter=self._limiter)
            self._machine = None
        return self.machine()

    async def find(self, vip: VirtualIP) -> Device:
        """Return the device that a virtual IP belongs on.

        :raises AnnounceError: when there is none, it is a member of a bridge or bond, or the address is a subnet's
            broadcast address.
        """
        if broadcasts := self.machine().broadcast_on(vip.address):
            raise AnnounceError(
                f"virtual IP {vip.name}: {vip.address} is the broadcast address of the subnet of {broadcasts}; choose "
                "another one"
            )
        name = self.machine().device_for(vip.address, vip.interface)
        if not name and vip.interface == "auto":
            name = (await self.machine_with_routes()).device_for(vip.address)
        device = self.device_named(name) if name else None
        if device is None:
            if vip.interface == "auto":
                raise AnnounceError(
                    f"virtual IP {vip.name}: no device has a subnet that holds {vip.address}, and there is no default "
                    f"route; set its `interface`"
                )
            raise AnnounceError(f"virtual IP {vip.name}: this machine has no device {vip.interface}")
        master = self._links.get(device.master)
        if master is not None and master.kind in _MASTERS_THAT_ANSWER:
            raise AnnounceError(
                f"virtual IP {vip.name}: {device.name} is a member of the {master.kind} {master.name}; set its "
                f"`interface` to {master.name}"
            )
        return device

    @staticmethod
    def _receive(opened: NetlinkSocket) -> list[AddressEvent | Device] | None:
        """Return the waiting events, a turn's worth at most; None if some are lost."""
        received: list[AddressEvent | Device] = []
        for _ in range(_READS):
            try:
                received += events(opened.recv(1 << 16))
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                return None
        return received

    def _notify_listeners(self, event: AddressEvent | Device | None) -> None:
        for listener in tuple(self._listeners):
            listener(event)

    async def _read(self) -> None:
        links, addresses = await to_thread.run_sync(read_devices, limiter=self._limiter)
        self._links = {link.ifindex: link for link in links}
        self._addresses = {}
        for entry in addresses:
            self._apply_address(entry)
        self._machine, self._defaults = None, ("", "")

    def _apply_address(self, event: AddressEvent) -> bool:
        entries = self._addresses.setdefault(event.address, {})
        place = event.ifindex, event.prefix_length
        if entries.get(place) == event:
            return False
        if event.is_gone:
            entries.pop(place, None)
        else:
            entries[place] = event
        if not entries:
            del self._addresses[event.address]
        return True

    def _all_addresses(self) -> Iterator[AddressEvent]:
        for entries in self._addresses.values():
            yield from entries.values()


def open_event_socket(groups: int = _GROUP_LINK | _GROUP_IPV4_ADDRESS | _GROUP_IPV6_ADDRESS) -> NetlinkSocket:
    """Open a non-blocking socket for the kernel's events of links and addresses; `events` decodes them."""
    opened = NetlinkSocket(NETLINK_ROUTE, groups=groups, timeout_seconds=0)
    opened.enlarge_buffer(socket.SO_RCVBUF, _BUFFER_BYTES)
    return opened
