"""Builds the frames with which this node asks and greets its neighbours on one interface. No I/O.

A request without a sender address is an address probe (RFC 5227). A machine that is starting takes a probe for its own
address as a conflict, and gives the address up. So only `Requests.ask_for_vip` ever makes a probe.
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip_announce_arp._address.watch.schedule import Turn
from kubevip_announce_arp._arp.marks import HELLO, HERE
from kubevip_netfilter import frames

if TYPE_CHECKING:
    from collections.abc import Sequence
    from ipaddress import IPv4Interface, IPv6Interface

    from kubevip import IPAddress

_NOBODY = IPv4Address("192.0.0.8")  # the dummy address of RFC 7600, which no machine has
#: The prefix of all marks, and the sender's `Turn`. The padding must be zeros, because version 0.5.0 reads it.
_SECOND_MARK = struct.Struct("!4sHH8x")


def read_greeting(claim: frames.Claim) -> Turn | None:
    """Return the sender's turn on the link if a frame is a greeting. Version 0.4.0 sends only the first mark."""
    if claim.is_probe or not claim.marks or claim.marks[0] not in (HELLO, HERE):  # `ask_for_vip` marks its probes
        return None
    if len(claim.marks) == 1:
        return Turn()
    _, offset, period = _SECOND_MARK.unpack(claim.marks[1])
    return Turn(offset, period) if offset < period else None


@frozen
class Requests:
    """The frames of an interface with these addresses of its own. An empty frame means that it cannot send one.

    A request goes to the MAC address `to`, or to all neighbours if `to` is empty.
    """

    hardware_address: bytes
    addresses: Sequence[IPv4Interface | IPv6Interface]
    is_router: bool = False
    held: IPv4Address | None = field(default=None, eq=False)
    """A virtual IP that the node answers for now. It is the sender if the interface has no IPv4 address."""

    @property
    def can_only_probe(self) -> bool:
        """Whether the node has no sender address, so that it can ask only for virtual IPs."""
        return not self.addresses and not self.held

    def greet(self, mark: bytes, turn: Turn, gateway: IPv4Address | None) -> bytes:
        """Return the broadcast that tells other kubevip nodes an address of this node. Only `gateway` replies to it."""
        marks = mark + _SECOND_MARK.pack(frames.MARK_BEGIN, *turn)
        if sender := self._source4(_NOBODY):
            return frames.arp_request(gateway or _NOBODY, self.hardware_address, sender) + marks
        if source := self._source6():
            return frames.announcement(source, self.hardware_address, is_router=self.is_router, marks=[marks])[-1]
        return b""

    def can_ask(self, address: IPAddress | None) -> bool:
        """Return whether the interface has a sender address for a request for `address`."""
        if isinstance(address, IPv4Address) and self.held:
            return True
        return address is not None and any(own.version == address.version for own in self.addresses)

    def ask_for(self, address: IPAddress | None, to: bytes = b"") -> bytes:
        """Return the ARP request or the neighbour solicitation for an address."""
        if isinstance(address, IPv6Address) and (source := self._source6()):
            return _redirect(frames.solicitation(address, self.hardware_address, source), to)
        if isinstance(address, IPv4Address) and (sender := self._source4(address) or self.held):
            return _redirect(frames.arp_request(address, self.hardware_address, sender), to)
        return b""

    def ask_for_vip(self, address: IPAddress, to: bytes = b"") -> bytes:
        """Return the request for a virtual IP. The mark on a probe says that this node does not want the address."""
        if isinstance(address, IPv4Address) and not self._source4(address):
            return _redirect(frames.probe(address, self.hardware_address, mark=HERE), to)
        return self.ask_for(address, to)

    def ping(self, to: bytes) -> bytes:
        """Return an ICMPv6 echo request, which reaches a neighbour without naming any of its addresses."""
        source = self._source6()
        return _redirect(frames.echo_request(self.hardware_address, source), to) if source and to else b""

    def _source4(self, target: IPv4Address) -> IPv4Address | None:
        own = sorted(self.addresses, key=lambda address: target not in address.network)
        return next((address.ip for address in own if isinstance(address.ip, IPv4Address)), None)

    def _source6(self) -> IPv6Address | None:
        own = sorted(self.addresses, key=lambda address: not address.is_link_local)
        return next((address.ip for address in own if isinstance(address.ip, IPv6Address)), None)


def _redirect(frame: bytes, to: bytes) -> bytes:
    """Replace the Ethernet destination. RFC 6085 allows a unicast one for IPv6 multicast."""
    return to + frame[len(to) :]
