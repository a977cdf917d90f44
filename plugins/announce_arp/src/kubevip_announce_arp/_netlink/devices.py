"""A cache of this machine's network interfaces ("devices") and addresses, kept up to date by netlink events.

The plugins that assign and announce virtual IPs use it to find the interface of an address without a system call, and
to learn when a link or an address changes.
"""

from __future__ import annotations

import errno
import socket
from ipaddress import IPv6Network
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, Lock, move_on_after, sleep, to_thread, wait_readable
from attrs import evolve

from kubevip import Machine, in_turns
from kubevip.errors import AnnounceError
from kubevip_netfilter.devices import (
    ADDRESS_EVENTS,
    NETLINK_ROUTE,
    AddressEvent,
    Device,
    Routes,
    events,
    on_link,
    read_devices,
    read_routes,
)
from kubevip_netfilter.machine import make_machine
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from kubevip import IPAddress, VirtualIP


_READS = 32  # messages to read before other tasks get to run
#: How long to delay reading events. The kernel sends its reply to a change and the event at the same moment. In a
#: failover a task waits for the reply, so the reply goes first. _READS or more changes mean that many addresses are
#: moving, and the longer delay lets their announcements go first too. A link event ends that delay.
_DELAY_SECONDS = 0.005
_MANY_DELAY_SECONDS = 0.4
_MAX_CHUNKS = 400  # listeners are called after this many chunks, even if events never stop coming
_RTMGRP_LINK = 0x1
_BUFFER_BYTES = 8 << 20  # for events of thousands of addresses: each takes up to two kilobytes there

_PUBLIC_IPV6 = IPv6Network("2000::/3")
_AGGREGATE_KINDS = ("bridge", "bond", "team")  # a port of such an interface cannot have addresses that work


def placed(vip: VirtualIP, device: Device) -> VirtualIP:
    """Return the virtual IP with the interface as its scope if it is link-local, as netlink events report it."""
    address = on_link(vip.address, device.ifindex)
    return vip if address is vip.address else evolve(vip, address=address)


class Devices:
    """A cache of this machine's interfaces and addresses, updated by netlink events. Event-loop thread only.

    Listeners are called for each event, but only after all events that arrived together have been applied. An event of
    None means that anything may have changed.
    """

    def __init__(self) -> None:
        self._links: dict[int, Device] = {}
        self._addresses: dict[IPAddress, dict[tuple[int, int], AddressEvent]] = {}  # by interface and prefix length
        self._own_public_ipv6: set[IPAddress] = set()
        self._routes: Routes | None = None  # read when asked for, forgotten like `_machine`
        self._reading_routes = Lock(fast_acquire=True)
        self._machine: Machine | None = None  # made when asked for, forgotten when an interface or subnet changes
        self._listeners: set[Callable[[AddressEvent | Device | None], None]] = set()
        self._limiter = CapacityLimiter(1)
        self._events: NetlinkSocket | None = None
        # Readable when an event of a link waits in `_events`, behind any number of others.
        self._link_events: NetlinkSocket | None = None
        self.readings = 0
        """How often the event queue was drained. The cache includes everything that happened before the last time."""

    async def open(self) -> None:
        """Subscribe to the kernel's events, then read all interfaces and addresses.

        :raises AnnounceError: where netlink does not work.
        """
        try:
            self._events = open_event_socket()  # first, so that nothing is missed while reading
            self._link_events = open_event_socket(_RTMGRP_LINK)
            await self._read()
        except OSError as error:
            raise AnnounceError(f"the interfaces of this machine cannot be read: {error.strerror}") from error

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
            had_public_ipv6 = bool(self._own_public_ipv6)
            changes = await self._apply_waiting(self._events, self._link_events)
            if changes is None:
                known = set(self._all_addresses())
                self._events.discard_waiting()  # the socket overflowed, so the remaining events may be outdated
                self.readings += 1
                await self._read()
                self._notify_listeners(None)
                for entry in [entry for entry in self._all_addresses() if entry not in known]:
                    self._notify_listeners(entry)
                continue
            async for event in in_turns(changes, _READS):
                self._notify_listeners(event)
            if had_public_ipv6 != bool(self._own_public_ipv6):  # see `needs_as_source`, which concerns all interfaces
                self._notify_listeners(None)

    async def _apply_waiting(
        self, opened: NetlinkSocket, link_events: NetlinkSocket
    ) -> list[AddressEvent | Device] | None:
        """Apply all events that wait, and return the changes among them; None if some are lost.

        Listeners are called only afterwards, so that they do not act on an event that a newer one has undone.
        """
        changes: list[AddressEvent | Device] = []
        is_urgent = link_events.discard_waiting()
        for chunk in range(_MAX_CHUNKS):
            received = self._receive(opened)
            if received is None:
                return None
            changes += filter(self.apply_event, received)
            if len(received) < _READS:
                self.readings += 1
                break
            delay = _MANY_DELAY_SECONDS if chunk == 0 and len(changes) >= _READS else _DELAY_SECONDS
            with move_on_after(0 if is_urgent else delay):
                await wait_readable(link_events)
                is_urgent = link_events.discard_waiting()
        return changes

    def listen(self, listener: Callable[[AddressEvent | Device | None], None]) -> Callable[[], None]:
        """Call `listener` for every event. Return a function that unsubscribes it."""
        self._listeners.add(listener)
        return lambda: self._listeners.discard(listener)

    def apply_event(self, event: AddressEvent | Device) -> bool:
        """Apply one event. Return False if it changes nothing, as when an address was only renewed."""
        if not isinstance(event, AddressEvent) or event.has_own_subnet:
            self._machine = None
            self._routes = None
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
        """Return all interfaces."""
        return self._links.values()

    def device(self, index: int) -> Device | None:
        """Return the interface of that index."""
        return self._links.get(index)

    def device_named(self, name: str) -> Device | None:
        """Return the interface of that name."""
        return next((device for device in self._links.values() if device.name == name), None)

    def with_hardware_address(self, hardware_address: bytes) -> str:
        """Return the name of the interface that has a hardware address; "" if none of this machine has it."""
        found = (device.name for device in self._links.values() if device.hardware_address == hardware_address)
        return next(found, "")

    def where(self, address: IPAddress) -> tuple[AddressEvent, ...]:
        """Return an entry for each interface and prefix length with which the machine has `address`."""
        entries = self._addresses.get(address)
        return tuple(entries.values()) if entries else ()

    def has(self, index: int, address: IPAddress) -> bool:
        """Return whether `address` is on the interface of that index, in the form of a virtual IP."""
        return any(entry.ifindex == index and not entry.has_own_subnet for entry in self.where(address))

    def needs_as_source(self, address: IPAddress) -> bool:
        """Return whether a virtual IP is a public IPv6 address, and the machine has none of its own."""
        return not self._own_public_ipv6 and address in _PUBLIC_IPV6

    def machine(self) -> Machine:
        """Return the interfaces with their own subnets as a value; virtual IPs, which may be many, are left out."""
        if self._machine is None:
            with_subnets = (entry for entry in self._all_addresses() if entry.has_own_subnet)
            self._machine = make_machine(self._links.values(), with_subnets, self._routes or Routes())
        return self._machine

    async def machine_with_routes(self) -> Machine:
        """Return the machine with its routes.

        Reading a large routing table is slow, so call this only where the routes matter.
        """
        async with self._reading_routes:
            if self._routes is None:
                self._routes = await to_thread.run_sync(read_routes, limiter=self._limiter)
                self._machine = None
        return self.machine()

    async def find(self, vip: VirtualIP) -> Device:
        """Return the interface that a virtual IP belongs on.

        :raises AnnounceError: when there is none, it is a member of a bridge or bond, or the address is a subnet's
            broadcast address.
        """
        broadcasts = self.machine().broadcast_on(vip.address)
        if broadcasts:
            raise AnnounceError(
                f"virtual IP {vip.name}: {vip.address} is the broadcast address of the subnet of {broadcasts}; choose "
                "another one"
            )
        name = self.machine().device_for(vip.address, vip.interface)
        if vip.interface == "auto" and self._needs_routes(vip.address):
            name = (await self.machine_with_routes()).device_for(vip.address)
        device = self.device_named(name) if name else None
        if device is None:
            if vip.interface == "auto":
                self._routes = None  # no event tells of a new route, so the next attempt reads them again
                raise AnnounceError(
                    f"virtual IP {vip.name}: no interface has a subnet that holds {vip.address}, and there is no "
                    "default route; set its `interface`"
                )
            raise AnnounceError(f"virtual IP {vip.name}: this machine has no interface {vip.interface}")
        master = self._links.get(device.master)
        if master is not None and master.kind in _AGGREGATE_KINDS:
            raise AnnounceError(
                f"virtual IP {vip.name}: {device.name} is a member of the {master.kind} {master.name}; set its "
                f"`interface` to {master.name}"
            )
        return device

    def _needs_routes(self, address: IPAddress) -> bool:
        """Return whether the routes decide the interface of an address, because no single interface has its subnet."""
        interfaces = self.machine().interfaces
        return sum(any(address in own.network for own in nic.addresses) for nic in interfaces) != 1

    @staticmethod
    def _receive(opened: NetlinkSocket) -> list[AddressEvent | Device] | None:
        """Return up to _READS waiting events; None if the kernel has dropped events."""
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
        self._own_public_ipv6.clear()
        for entry in addresses:
            self._apply_address(entry)
        self._machine = None
        self._routes = None

    def _apply_address(self, event: AddressEvent) -> bool:
        entries = self._addresses.setdefault(event.address, {})
        key = event.ifindex, event.prefix_length
        if entries.get(key) == event:
            return False
        if event.is_gone:
            entries.pop(key, None)
        else:
            entries[key] = event
        if not entries:
            del self._addresses[event.address]
        if event.address in _PUBLIC_IPV6:
            self._own_public_ipv6.discard(event.address)
            self._own_public_ipv6.update(entry.address for entry in entries.values() if not entry.is_marked)
        return True

    def _all_addresses(self) -> Iterator[AddressEvent]:
        for entries in self._addresses.values():
            yield from entries.values()


def open_event_socket(groups: int = _RTMGRP_LINK | ADDRESS_EVENTS) -> NetlinkSocket:
    """Open a non-blocking socket for the kernel's events of links and addresses; `events` decodes them."""
    opened = NetlinkSocket(NETLINK_ROUTE, groups=groups, timeout_seconds=0)
    opened.enlarge_buffer(socket.SO_RCVBUF, _BUFFER_BYTES)
    return opened
