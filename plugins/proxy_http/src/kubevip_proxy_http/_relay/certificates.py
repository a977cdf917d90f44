"""The server certificates: chooses one for each client."""

from __future__ import annotations

import ssl
from binascii import Error, a2b_base64
from contextlib import suppress
from typing import TYPE_CHECKING

from kubevip_dataplane.pem import FOLDER, key_of, opened

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_dataplane.pem import Contents
    from kubevip_dataplane.worker import Message

_BEGIN, _END = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"

#: The extension subjectAltName (RFC 5280 4.2.1.6) as an object identifier, and a DNS name in it.
_SUBJECT_ALT_NAME = bytes((0x06, 0x03, 0x55, 0x1D, 0x11))
_DNS_NAME = 0x82
_CRITICAL = bytes((0x01, 0x01, 0xFF))


class Certificates:
    """The server certificates, by the name that a client asks for (SNI); the first one is for all others.

    A certificate whose files never were usable is left out. Without the clients' authorities no client is served.

    :param wire: `certificates`, each a pair of files, and the other keys of `tls`.
    :param before: the certificates until now. Unchanged ones keep their contexts, and so their clients' sessions.
    """

    def __init__(self, wire: Message, contents: Contents, before: Certificates | None = None) -> None:
        self._ca_file: str | None = wire["clientCaFile"]
        self._is_needed = bool(wire["isClientCertificateNeeded"])
        self._least_version, self._ciphers = wire["leastVersion"], wire["ciphers"]
        self._made: dict[object, tuple[ssl.SSLContext, list[str]]] = {}  # by all that they were made of
        self._by_name: dict[str, ssl.SSLContext] = {}
        self.context: ssl.SSLContext | None = None
        """The TLS context that a handshake begins with; None: there is no usable certificate."""
        known = {} if before is None else before._made
        authorities = None if self._ca_file is None else tuple(contents.get(key_of([self._ca_file]), ()))
        pairs = [texts for files in wire["certificates"] if (texts := contents.get(key_of(files)))]
        in_folder = contents.get(key_of((FOLDER, wire["folder"] or "")), [])
        pairs += [in_folder[start : start + 2] for start in range(0, len(in_folder), 2)]
        for texts in pairs if authorities != () else ():
            basis = (*texts, authorities, self._is_needed, self._least_version, self._ciphers)
            context, names = self._made[basis] = known.get(basis) or (self._load(texts, contents), names_in(texts[0]))
            context.sni_callback = self._choose
            self.context = self.context or context
            for name in names:
                self._by_name.setdefault(name, context)

    def _load(self, texts: Sequence[str], contents: Contents) -> ssl.SSLContext:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        if self._least_version == "1.3":
            context.minimum_version = ssl.TLSVersion.TLSv1_3
        if self._ciphers is not None:
            with suppress(ssl.SSLError):  # `kubevip check` has refused unknown ones; a worker must not end for them
                context.set_ciphers(self._ciphers)
        with opened(["pair"], {"pair": texts}) as (cert_file, key_file):
            context.load_cert_chain(cert_file, key_file)
        context.set_alpn_protocols(["http/1.1"])
        if self._ca_file is not None:
            with opened([self._ca_file], contents) as (authorities,):
                context.load_verify_locations(authorities)
            context.verify_mode = ssl.CERT_REQUIRED if self._is_needed else ssl.CERT_OPTIONAL
        return context

    def _choose(self, connection: ssl.SSLObject, name: str | None, _context: ssl.SSLContext) -> None:
        if name:
            name = name.lower()
            found = self._by_name.get(name) or self._by_name.get("*." + name.partition(".")[2])
            if found is not None:
                connection.context = found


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
