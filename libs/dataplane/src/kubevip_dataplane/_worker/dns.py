"""The query of a DNS health check, and the verdict on its response (RFC 1035 4.1). No I/O."""

from __future__ import annotations

import struct

_TYPES = {"A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "PTR": 12, "MX": 15, "TXT": 16, "AAAA": 28, "SRV": 33}
_ERRORS = {1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED"}
_HEADER_BYTES = 12
_RECURSION_DESIRED = 0x0100
_IS_RESPONSE = 0x80  # in the third byte
_CLASS_INTERNET = 1


def encode_query(query_id: bytes, name: str, record_type: str) -> bytes:
    """Return a query with one question. `query_id` has two bytes."""
    labels = b"".join(bytes((len(label),)) + label for label in name.encode().split(b".") if label)
    header = query_id + struct.pack("!5H", _RECURSION_DESIRED, 1, 0, 0, 0)
    return header + labels + struct.pack("!BHH", 0, _TYPES[record_type], _CLASS_INTERNET)


def is_response_to(query: bytes, datagram: bytes) -> bool:
    """Return whether `datagram` is the response to `query`."""
    return len(datagram) >= _HEADER_BYTES and datagram[:2] == query[:2] and bool(datagram[2] & _IS_RESPONSE)


def find_error(response: bytes) -> str:
    """Return the error that a response reports, as the reason why a backend is down; "" if there is none."""
    code = response[3] & 0x0F
    return f"it answered {_ERRORS.get(code, f'the DNS error {code}')}" if code else ""
