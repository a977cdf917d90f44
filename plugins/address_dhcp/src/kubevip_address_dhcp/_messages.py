"""Builds the Ethernet frames of a DHCP client, and parses the answers of servers (RFC 2131). No I/O.

`_network.py` sends and receives these frames on a packet socket. pyroute2 encodes the DHCP messages. It takes 16 MB,
and most clusters have no Service that asks for a lease, so the functions import it only when they are called. `Network`
has already loaded it in a thread by then.
"""

from __future__ import annotations

import enum
import logging
import struct
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, Any

from attrs import frozen

from kubevip import why_unusable

if TYPE_CHECKING:
    from kubevip_address_dhcp._lease import Identity, Lease

SERVER_PORT = 67
CLIENT_PORT = 68
ETHERTYPE_IP = 0x0800

_UNSPECIFIED = IPv4Address("0.0.0.0")
_BROADCAST = IPv4Address("255.255.255.255")
_BOOT_REPLY = 2
_BROADCAST_FLAG = 0x8000
_UDP = 17
_ETHERNET_BYTES = 14
_UDP_BYTES = 8
#: Relays may drop a shorter message (RFC 1542 2.1).
_MIN_MESSAGE_BYTES = 300
#: The subnet mask, and the times of lease and renewal (RFC 2132).
_PARAMETERS = [1, 51, 58]
#: A shorter lease would keep the client busy.
_MIN_LEASE_SECONDS = 4

# The library logs each malformed option, which any machine of the network could send without end.
logging.getLogger("pyroute2.dhcp").addFilter(lambda record: False)


class Kind(enum.IntEnum):
    """The type of a message (RFC 2132 9.6)."""

    DISCOVER = 1
    OFFER = 2
    REQUEST = 3
    ACK = 5
    NAK = 6
    RELEASE = 7


@frozen(kw_only=True)
class Request:
    """A DISCOVER or a REQUEST. `address` is the wanted one; `server` names the server whose offer is taken."""

    kind: Kind
    identity: Identity
    address: IPv4Address | None = None
    server: IPv4Address | None = None
    leased_by: IPv4Address | None = None
    """In a renewal: the only server whose NAK is accepted."""


@frozen(kw_only=True)
class Reply:
    """An OFFER, an ACK or a NAK for the client `hardware_address`; `via` is the MAC address that sent it."""

    kind: Kind
    xid: int
    hardware_address: str
    address: IPv4Address
    server: IPv4Address
    via: str
    lease_seconds: int = 0
    renewal_seconds: float = 0.0

    def answers(self, request: Request) -> bool:
        """Return whether this answers a request of the same transaction."""
        if self.hardware_address != request.identity.hardware_address or request.server not in (None, self.server):
            return False
        if request.kind is Kind.DISCOVER:
            return self.kind is Kind.OFFER
        if self.kind is Kind.NAK:
            return request.leased_by in (None, self.server)
        return self.kind is Kind.ACK and self.address == request.address


def build_request(request: Request, xid: int, sender: bytes) -> bytes:
    """Return the broadcast frame of a request. It asks for a broadcast answer, which every node can receive.

    :param sender: the MAC address of the interface.
    """
    identity = request.identity
    given = {"requested_ip": request.address, "server_id": request.server, "host_name": identity.host_name}
    options = {"parameter_list": _PARAMETERS, **{name: str(value) for name, value in given.items() if value}}
    message = _encode(request.kind, identity, {"xid": xid, "flags": _BROADCAST_FLAG}, options)
    return b"\xff" * 6 + sender + _wrap(message, _UNSPECIFIED, _BROADCAST)


def build_release(lease: Lease, xid: int, sender: bytes) -> bytes:
    """Return the frame that gives a lease back to its server (RFC 2131 4.4.6)."""
    header = {"xid": xid, "ciaddr": str(lease.address)}
    message = _encode(Kind.RELEASE, lease, header, {"server_id": str(lease.server)})
    return bytes.fromhex(lease.via.replace(":", "")) + sender + _wrap(message, lease.address, lease.server)


def _encode(kind: Kind, client: Identity | Lease, header: dict[str, Any], options: dict[str, Any]) -> bytes:
    """Return a DHCP message with these header fields and options, and with the client's identifier."""
    from pyroute2.dhcp.dhcp4msg import dhcp4msg

    hardware_address = client.hardware_address
    name = client.client_id.encode()
    # kube-vip sends the name without a type byte, so the first letter is sent as the type.
    client_id = {"type": name[0], "key": name[1:]} if name else {"type": 1, "key": hardware_address}
    options = {"message_type": int(kind), "client_id": client_id, **options}
    message: Any = dhcp4msg({"op": 1, "chaddr": hardware_address, **header, "options": options})  # Any: it has no types
    return bytes(message.encode().buf).ljust(_MIN_MESSAGE_BYTES, b"\0")


def _wrap(message: bytes, source: IPv4Address, target: IPv4Address) -> bytes:
    """Return the ether type, an IPv4 header, a UDP header without a checksum, and the message."""
    datagram = struct.pack("!4H", CLIENT_PORT, SERVER_PORT, _UDP_BYTES + len(message), 0) + message
    start = struct.pack("!BBHIBB", 0x45, 0, 20 + len(datagram), 0, 64, _UDP)
    end = source.packed + target.packed
    checksum = -sum(struct.unpack("!9H", start + end)) % 0xFFFF  # RFC 1071
    return struct.pack("!H", ETHERTYPE_IP) + start + struct.pack("!H", checksum) + end + datagram


def peek_xid(frame: bytes) -> int:
    """Return the transaction ID (xid) of a frame to the client's port, without decoding it."""
    return int.from_bytes(_payload(frame)[4:8], "big")


def _payload(frame: bytes) -> bytes:
    """Return the UDP payload of an Ethernet frame with IPv4."""
    header_bytes = 4 * (int.from_bytes(frame[_ETHERNET_BYTES : _ETHERNET_BYTES + 1], "big") & 0x0F)
    return frame[_ETHERNET_BYTES + header_bytes + _UDP_BYTES :]


def read_reply(frame: bytes) -> Reply:
    """Return the answer in a frame to the client's port.

    :raises ValueError: when it is malformed, or gives an address or a time that is unusable.
    """
    from pyroute2.dhcp.dhcp4msg import dhcp4msg

    try:
        message: Any = dhcp4msg(buf=_payload(frame)).decode()
        options = message["options"]
        kind = Kind(options["message_type"])
        address = IPv4Address(message["yiaddr"])
        server = options["server_id"]
        seconds, renewal = (int(options.get(name, 0)) % 2**32 for name in ("lease_time", "renewal_time"))
    except (struct.error, LookupError, TypeError, OSError) as error:
        raise ValueError(f"malformed DHCP message: {error!r}") from None
    if message["op"] != _BOOT_REPLY:
        raise ValueError("it is not a reply")
    if kind is not Kind.NAK and (why := why_unusable(address)):
        raise ValueError(f"{address} {why}")
    if kind is Kind.ACK and seconds < _MIN_LEASE_SECONDS:
        raise ValueError(f"a lease of {seconds} s is too short")
    return Reply(
        kind=kind,
        xid=message["xid"],
        hardware_address=message["chaddr"],
        address=address,
        server=IPv4Address(server),
        via=frame[6:12].hex(":"),
        lease_seconds=seconds,
        renewal_seconds=renewal if 0 < renewal < seconds else seconds / 2,  # RFC 2131 4.4.5
    )
