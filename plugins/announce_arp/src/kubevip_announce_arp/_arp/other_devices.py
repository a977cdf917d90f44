"""Announces a virtual IP, and answers ARP and NDP for it, on interfaces that do not have it: the option `alsoOn`.

The kernel answers NDP only on the interface that has the address, and also ARP if `arp_ignore=1`. On the other
interfaces this process answers instead, through raw sockets, and only during the tenure. No nftables rule has to
enforce that, because a hung process does not answer.
"""

from __future__ import annotations

import logging
import socket
import struct
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip_announce_arp._arp.segment import Segment, Segments
from kubevip_announce_arp._config import EVERY_DEVICE
from kubevip_netfilter.devices import is_ipv6_router
from kubevip_netfilter.frames import announcement, answer, solicited_node

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from anyio.abc import TaskGroup

    from kubevip import IPAddress, Tenure
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device
    from kubevip_netfilter.frames import Claim

_logger = logging.getLogger("kubevip.arp")

#: Interfaces that lead to containers, virtual machines or an overlay, by kind and by the beginning of their name.
_INTERNAL_KINDS = ("dummy", "vxlan", "geneve", "tun", "netkit")
_INTERNAL_PREFIXES = ("veth", "cali", "lxc", "cilium", "cni", "cbr", "docker", "podman", "virbr", "flannel", "kube-")


@define(eq=False)
class _Held:
    """An address in a tenure. `listener` is the socket that joins an IPv6 address's solicited-node multicast group."""

    address: IPAddress
    tenure: Tenure
    names: tuple[str, ...]
    """The names in `alsoOn`."""
    own_index: int
    """The index of the interface that has the address. The kernel answers there."""
    marks: Sequence[bytes]
    """The bytes that identify this cluster in an announcement (`marks.py`)."""
    devices: tuple[Device, ...] = ()
    """The working interfaces that match `names`."""
    segments: list[Segment] = field(factory=list[Segment])
    listener: socket.socket | None = None


class OtherDevices:
    """Announces and answers for addresses on their `alsoOn` interfaces.

    :param tasks: the announcer's task group, which reads the sockets.
    :param keep_open: as in `Host`.
    """

    def __init__(
        self, devices: Devices, tasks: TaskGroup, rate: float, keep_open: Callable[[int], Callable[[], None]]
    ) -> None:
        self._devices = devices
        self._held: dict[IPAddress, _Held] = {}
        self._segments = Segments(
            tasks, lambda it: Segment(it, rate, partial(self._answer, it.ifindex), keep_open, hears_questions=True)
        )

    def __contains__(self, address: IPAddress) -> bool:
        return address in self._held

    def close(self) -> None:
        """Close all sockets."""
        for segment in self._segments.values():
            segment.close()

    def begin(
        self, address: IPAddress, tenure: Tenure, names: tuple[str, ...], own: Device, marks: Sequence[bytes]
    ) -> None:
        """Answer for an address on the named interfaces except `own`, until `end` or another call."""
        self.end(address)
        if names:
            held = self._held[address] = _Held(address, tenure, names, own.ifindex, marks)
            self._set_interfaces(held, self._find(names))

    def end(self, address: IPAddress) -> None:
        """Stop answering for an address."""
        held = self._held.pop(address, None)
        if held is not None:
            self._set_interfaces(held, ())

    def announce(self, address: IPAddress) -> None:
        """Announce an address on its further interfaces, if it has any."""
        held = self._held.get(address)
        if held is None:
            return
        for segment in held.segments:
            device = segment.device
            is_router = address.version == 6 and is_ipv6_router(device.name)
            for frame in announcement(address, device.hardware_address, is_router=is_router, marks=held.marks):
                _send(held, segment, frame)

    def follow_devices(self) -> list[IPAddress]:
        """Start on the interfaces that have appeared or come up, and stop on those that have gone or are down.

        :return: the addresses whose interfaces have changed. The caller announces them, after its check for a pause.
        """
        find = cache(self._find)
        changed: list[IPAddress] = []
        for held in self._held.values():
            devices = find(held.names)
            if devices != held.devices:
                self._set_interfaces(held, devices)
                changed.append(held.address)
        return changed

    def _find(self, names: tuple[str, ...]) -> tuple[Device, ...]:
        working = (it for it in self._devices.all() if not it.trouble and not it.unfit_for_arp)
        return tuple(it for it in working if it.name in names or (EVERY_DEVICE in names and _leads_outside(it)))

    def _set_interfaces(self, held: _Held, devices: tuple[Device, ...]) -> None:
        """Listen for requests for an address on exactly these interfaces."""
        address = held.address
        while held.segments:
            held.segments.pop().unwatch(address)
        if held.listener is not None:
            held.listener.close()
        held.devices = devices
        held.listener = None
        for device in (it for it in devices if it.ifindex != held.own_index):
            try:
                segment = self._segments.opened(device)
                segment.watch(address)
                held.segments.append(segment)
                if address.version == 6:  # otherwise the NIC, or a switch with MLD snooping, drops solicitations
                    held.listener = held.listener or socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
                    group = solicited_node(address.packed) + struct.pack("=I", device.ifindex)
                    held.listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, group)
            except OSError as error:  # the interface has gone meanwhile, or has no IPv6
                _logger.debug("no answers address=%s device=%s: %s", address, device.name, error)

    def _answer(self, index: int, question: Claim) -> None:
        """Answer an ARP request or a neighbour solicitation that arrived on the interface with this index."""
        held = self._held.get(question.address)
        segment = self._segments.get(index)
        if held is not None and segment is not None:
            is_router = question.address.version == 6 and is_ipv6_router(segment.device.name)
            _send(held, segment, answer(question, segment.device.hardware_address, is_router=is_router))


def _leads_outside(device: Device) -> bool:
    return not (device.master or device.kind in _INTERNAL_KINDS or device.name.startswith(_INTERNAL_PREFIXES))


def _send(held: _Held, segment: Segment, frame: bytes) -> None:
    if held.tenure.remaining_seconds > 0:
        with suppress(OSError):  # the interface went down, and an event says when it is back
            segment.send(held.address, frame)
