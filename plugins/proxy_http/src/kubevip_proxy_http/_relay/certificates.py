"""The server certificates: chooses one for each client, and reloads them when their files have changed."""

from __future__ import annotations

import os
import ssl
from binascii import Error, a2b_base64
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip_dataplane.worker import Message

_BEGIN, _END = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"

#: The extension subjectAltName (RFC 5280 4.2.1.6) as an object identifier, and a DNS name in it.
_SUBJECT_ALT_NAME = bytes((0x06, 0x03, 0x55, 0x1D, 0x11))
_DNS_NAME = 0x82
_CRITICAL = bytes((0x01, 0x01, 0xFF))


class Certificates:
    """The server certificates, by the name that a client asks for (SNI); the first one is for all others.

    When a file cannot be used, the previous certificates stay in force, and `problem` names the file.

    :param wire: `certificates`, each a pair of files, `clientCaFile` and `isClientCertificateNeeded`.
    """

    def __init__(self, wire: Message) -> None:
        self._files: Sequence[tuple[str, str]] = [(str(cert), str(key)) for cert, key in wire["certificates"]]
        self._ca_file: str | None = wire["clientCaFile"]
        self._is_needed = bool(wire["isClientCertificateNeeded"])
        self._stamps: list[tuple[int, int, int]] | None = None
        self._by_name: Mapping[str, ssl.SSLContext] = {}
        self.context: ssl.SSLContext | None = None
        """The TLS context that a handshake begins with; None: there is no usable certificate."""
        self.problem = ""
        self.refresh()

    def refresh(self) -> bool:
        """Read the files again if any of them has changed; return whether that changed `problem`."""
        before = self.problem
        try:
            stamps = [_stamp(file) for files in self._files for file in files]
            if self._ca_file is not None:
                stamps.append(_stamp(self._ca_file))
            if stamps == self._stamps:
                return False
            self._load()
            self._stamps, self.problem = stamps, ""
        except OSError as error:
            what = error.filename or "a certificate"
            reason = error.reason if isinstance(error, ssl.SSLError) and error.reason else error.strerror
            kept = "the one before stays in use" if self.context is not None else "new clients are turned away"
            self.problem = f"tls: {what} cannot be used ({reason}): {kept}"
        return self.problem != before

    def _load(self) -> None:
        by_name: dict[str, ssl.SSLContext] = {}
        contexts: list[ssl.SSLContext] = []
        for cert, key in self._files:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=self._ca_file)
            try:
                context.load_cert_chain(cert, key)
            except ssl.SSLError as error:
                error.filename = cert
                raise
            context.set_alpn_protocols(["http/1.1"])
            if self._ca_file is not None:
                context.verify_mode = ssl.CERT_REQUIRED if self._is_needed else ssl.CERT_OPTIONAL
            with open(cert, encoding="ascii", errors="replace") as file:
                for name in names_in(file.read()):
                    by_name.setdefault(name, context)
            contexts.append(context)
        contexts[0].sni_callback = self._choose
        self.context, self._by_name = contexts[0], by_name

    def _choose(self, connection: ssl.SSLObject, name: str | None, _context: ssl.SSLContext) -> None:
        if name:
            name = name.lower()
            found = self._by_name.get(name) or self._by_name.get("*." + name.partition(".")[2])
            if found is not None:
                connection.context = found


def _stamp(file: str) -> tuple[int, int, int]:
    status = os.stat(file)
    return status.st_ino, status.st_size, status.st_mtime_ns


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
