"""Reads the names of a certificate: `ssl` gives them only for a peer's."""

from __future__ import annotations

from binascii import Error, a2b_base64
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

_BEGIN, _END = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"

#: The extension subjectAltName (RFC 5280 4.2.1.6) as an object identifier, and a DNS name in it.
_SUBJECT_ALT_NAME = bytes((0x06, 0x03, 0x55, 0x1D, 0x11))
_DNS_NAME = 0x82
_CRITICAL = bytes((0x01, 0x01, 0xFF))


def names_in(pem: str) -> list[str]:
    """Return the DNS names of the first certificate in a PEM file, in lower case; "*.example.org" stands for itself."""
    try:
        der = a2b_base64(pem.partition(_BEGIN)[2].partition(_END)[0])
    except (Error, ValueError):
        return []
    at = der.find(_SUBJECT_ALT_NAME)
    if at < 0:
        return []
    at += len(_SUBJECT_ALT_NAME)
    if der.startswith(_CRITICAL, at):
        at += len(_CRITICAL)
    ((_, octets),) = list(_values(der, at))[:1]
    ((_, names),) = list(_values(octets, 0))[:1]
    return [name.decode("ascii", "replace").lower() for tag, name in _values(names, 0) if tag == _DNS_NAME]


def _values(der: bytes, at: int) -> Iterator[tuple[int, bytes]]:
    """Yield tag and content of the values that stand one after the other (X.690 8.1)."""
    while at + 2 <= len(der):
        tag, length = der[at], der[at + 1]
        at += 2
        if length & 0x80:
            size = length & 0x7F
            length = int.from_bytes(der[at : at + size], "big")
            at += size
        yield tag, der[at : at + length]
        at += length
