"""Reads the dates, names and uses of certificates (RFC 5280, 4.1). It verifies nothing.

The standard library cannot parse a certificate, and neither the core nor a worker depends on a library that can.
"""

from __future__ import annotations

import re
from base64 import b64decode
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

from kubevip_keeper.host_names import normalize_host_name

if TYPE_CHECKING:
    from collections.abc import Iterator

_PEM = re.compile(r"-----BEGIN CERTIFICATE-----([^-]+)-----END CERTIFICATE-----")

# Tags of DER (X.690), and the encoded object identifiers of RFC 5280, 4.2.1.
_BOOLEAN = 0x01
_UTC_TIME = 0x17
_DNS_NAME = 0x82
_VERSION = 0xA0
_EXTENSIONS = 0xA3
_ALTERNATIVE_NAMES = bytes.fromhex("551d11")
_BASIC_CONSTRAINTS = bytes.fromhex("551d13")
_EXTENDED_KEY_USAGE = bytes.fromhex("551d25")
_USES = {bytes.fromhex("2b06010505070301"): "server", bytes.fromhex("2b06010505070302"): "client"}


class Certificate(NamedTuple):
    """One certificate. Times are seconds since 1970. `uses` is None if the certificate does not limit them.

    `key_type` is the encoded identifier of the public key's algorithm. `names` are the normalized DNS names, and
    `exact_names` are the same as written.
    """

    not_before: float
    not_after: float
    names: tuple[str, ...] = ()
    uses: frozenset[str] | None = None
    is_ca: bool = False
    is_self_issued: bool = False
    key_type: bytes = b""
    exact_names: tuple[str, ...] = ()


def read_certificates(pem: str) -> list[Certificate]:
    """Return the certificates of a text in their order, without the damaged ones."""
    found: list[Certificate] = []
    for encoded in _PEM.findall(pem):
        with suppress(ValueError, IndexError):
            found.append(_parse(b64decode(encoded)))
    return found


def _parse(der: bytes) -> Certificate:
    """Parse one certificate in DER, where each element is a tag, a length and a content."""
    signed = _contents(_contents(der)[0])[0]  # Certificate.tbsCertificate
    fields = [(tag, content) for tag, content in _elements(signed) if tag != _VERSION]
    _serial, _algorithm, issuer, (_, validity), subject, (_, public_key), *optional = fields
    not_before, not_after = (_parse_time(tag, content) for tag, content in _elements(validity))
    extensions: dict[bytes, bytes] = {}  # by identifier; the content of the one sequence that is its value
    for content in (content for tag, content in optional if tag == _EXTENSIONS):
        for extension in _contents(_contents(content)[0]):
            identifier, *_, value = _contents(extension)
            if identifier in (_ALTERNATIVE_NAMES, _BASIC_CONSTRAINTS, _EXTENDED_KEY_USAGE):
                extensions[identifier] = _contents(value)[0]
    alternatives = _elements(extensions.get(_ALTERNATIVE_NAMES, b""))
    names = tuple(name.decode(errors="replace") for tag, name in alternatives if tag == _DNS_NAME)
    uses = extensions.get(_EXTENDED_KEY_USAGE)
    return Certificate(
        not_before=not_before,
        not_after=not_after,
        names=tuple(map(normalize_host_name, names)),
        exact_names=names,
        uses=None if uses is None else frozenset(_USES[it] for it in _contents(uses) if it in _USES),
        is_ca=any(tag == _BOOLEAN and any(it) for tag, it in _elements(extensions.get(_BASIC_CONSTRAINTS, b""))),
        is_self_issued=issuer == subject,
        key_type=_contents(_contents(public_key)[0])[0],
    )


def _parse_time(tag: int, content: bytes) -> float:
    """Return a UTCTime, whose year has two digits, or a GeneralizedTime, as seconds since 1970."""
    text = content.decode()
    if tag == _UTC_TIME:
        text = ("19" if text >= "50" else "20") + text
    return datetime.fromisoformat(f"{text[:8]}T{text[8:14]}").replace(tzinfo=UTC).timestamp()


def _contents(data: bytes) -> list[bytes]:
    return [content for _, content in _elements(data)]


def _elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each element in `data`."""
    position = 0
    while position < len(data):
        tag = data[position]
        length = data[position + 1]
        position += 2
        if length > 0x7F:  # the long form: the number of bytes of the length
            count = length & 0x7F
            length = int.from_bytes(data[position : position + count])
            position += count
        if position + length > len(data):
            raise ValueError("the certificate is truncated")
        yield tag, data[position : position + length]
        position += length
