"""Messages of ctnetlink about the connections that the kernel tracks. Pure, standard library only.

The layouts are those of include/uapi/linux/netfilter/nfnetlink_conntrack.h. There may be a hundred thousand
connections, so this module reads the fields at the offsets that they have for TCP and UDP.
"""

from __future__ import annotations

import struct

from kubevip_netfilter.netlink import DUMP, REQUEST, attribute, message

GET = 1
DELETE = 2
TCP = 6

_NFNL_SUBSYS_CTNETLINK = 1
_CTA_STATUS = 3
_CTA_STATUS_MASK = 26
_IPS_SEEN_REPLY = 0x02
_IPS_DST_NAT = 0x20
_FAMILIES = {0: 0, 4: 2, 6: 10}
#: The end of the header of CTA_PROTOINFO_TCP, and the header of its first attribute, the state.
_STATE_FOLLOWS = struct.pack("=HHH", 1 | 0x8000, 5, 1)
#: The header of CTA_STATUS.
_STATUS_FOLLOWS = struct.pack("=HH", 8, _CTA_STATUS)
#: States of a TCP connection that is over: TIME_WAIT and CLOSE (nf_conntrack_tcp.h).
_OVER = (7, 8)


def encode(kind: int, flags: int, version: int, attributes: bytes) -> bytes:
    """Encode a request about connections of one version of IP; 0: of both."""
    return message(
        _NFNL_SUBSYS_CTNETLINK << 8 | kind, flags, 0, struct.pack("!BBH", _FAMILIES[version], 0, 0) + attributes
    )


def request_for_all(*, is_translated: bool = True) -> bytes:
    """Encode a dump request for the connections with, or without, DNAT. Before Linux 5.18 the kernel lists all."""
    return _request_by_status(_IPS_DST_NAT if is_translated else 0, _IPS_DST_NAT)


def request_for_unanswered() -> bytes:
    """Encode a dump request for the connections with DNAT that never got a reply. An old kernel lists all."""
    return _request_by_status(_IPS_DST_NAT, _IPS_DST_NAT | _IPS_SEEN_REPLY)


def _request_by_status(status: int, mask: int) -> bytes:
    attributes = attribute(_CTA_STATUS, struct.pack("!I", status))
    attributes += attribute(_CTA_STATUS_MASK, struct.pack("!I", mask))
    return encode(GET, REQUEST | DUMP, 0, attributes)


def address_size(body: bytes) -> int:
    """Return how many bytes each address of a listed connection has."""
    return 4 if body[0] == _FAMILIES[4] else 16


def transport_of(body: bytes) -> int:
    """Return the transport protocol number of a listed connection."""
    return body[28 + 2 * address_size(body)]


def ends_of(body: bytes, *, of_answers: bool = False) -> bytes:
    """Return destination address, source address and both ports, of the original or the reply direction."""
    size = address_size(body)
    # The source address of the original tuple is at offset 16. The reply tuple follows with the same layout.
    at = 16 + (44 + 2 * size) * of_answers
    ports = at + 20 + 2 * size
    addresses = body[at + 4 + size : at + 4 + 2 * size] + body[at : at + size]
    return addresses + body[ports + 8 : ports + 10] + body[ports : ports + 2]


def is_over(body: bytes) -> bool:
    """Whether both sides of a listed connection know that it has ended."""
    size = address_size(body)
    at = body.find(_STATE_FOLLOWS, 92 + 4 * size) if body[28 + 2 * size] == TCP else -1
    return at > 0 and body[at + len(_STATE_FOLLOWS)] in _OVER


def is_unanswered(body: bytes) -> bool:
    """Whether a listed connection has never had a packet in the reply direction."""
    at = body.find(_STATUS_FOLLOWS, 92 + 4 * address_size(body))  # after both tuples
    return at > 0 and not int.from_bytes(body[at + 4 : at + 8], "big") & _IPS_SEEN_REPLY
