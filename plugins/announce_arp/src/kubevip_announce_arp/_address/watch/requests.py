"""Builds the frames with which this node asks its neighbours on one interface. No I/O."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_announce_arp._arp.marks import HERE
from kubevip_netfilter import frames

if TYPE_CHECKING:
    from collections.abc import Sequence
    from ipaddress import IPv4Interface, IPv6Interface

    from kubevip import IPAddress

_NOBODY = IPv4Address("192.0.0.8")  # the dummy address of RFC 7600, which no machine has
_UNSPECIFIED = IPv4Address(0)


@frozen
class Requests:
    """The requests of an interface with these addresses of its own. An empty frame means that it cannot send one.

    A request goes to the MAC address `to`, or to all neighbours if `to` is empty.
    """

    hardware_address: bytes
    addresses: Sequence[IPv4Interface | IPv6Interface]

    def greet(self, mark: bytes) -> bytes:
        """Return the broadcast that tells other kubevip nodes an address of this node."""
        return frames.arp_request(_NOBODY, self.hardware_address, self._source4(_NOBODY)) + mark

    def ask_for(self, address: IPAddress, to: bytes = b"") -> bytes:
        """Return the ARP request or the neighbour solicitation for an address."""
        if isinstance(address, IPv6Address):
            source = self._source6()
            return _redirect(frames.solicitation(address, self.hardware_address, source), to) if source else b""
        sender = self._source4(address)
        request = frames.arp_request(address, self.hardware_address, sender)
        # Without a sender address the request is a probe. The mark says that this node does not want the address.
        return _redirect(request + HERE if sender.is_unspecified else request, to)

    def ping(self, to: bytes) -> bytes:
        """Return an ICMPv6 echo request, which reaches a neighbour whose addresses are not known."""
        source = self._source6()
        return _redirect(frames.echo_request(self.hardware_address, source), to) if source else b""

    def _source4(self, target: IPv4Address) -> IPv4Address:
        own = sorted(self.addresses, key=lambda address: target not in address.network)
        return next((address.ip for address in own if isinstance(address.ip, IPv4Address)), _UNSPECIFIED)

    def _source6(self) -> IPv6Address | None:
        own = sorted(self.addresses, key=lambda address: not address.is_link_local)
        return next((address.ip for address in own if isinstance(address.ip, IPv6Address)), None)


def _redirect(frame: bytes, to: bytes) -> bytes:
    """Replace the Ethernet destination. RFC 6085 allows a unicast one for IPv6 multicast."""
    return to + frame[len(to) :]
