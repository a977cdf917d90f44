"""Selects a listener's server certificate by the name that a client asks for (SNI), and builds the TLS contexts.

Worker processes use `Certificates` to terminate TLS. `kubevip check` uses the same selection to warn about a
certificate that no client can get.

Standard library only; imported only where something is encrypted, because `ssl` takes 6 MB.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from kubevip_dataplane.pem import AUTOMATIC, DIRECTORY, key_of, opened, pair_up
from kubevip_keeper.tls import make_tls_context, normalize_host_name
from kubevip_keeper.x509 import read_certificates

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.pem import Contents
    from kubevip_dataplane.tls import TlsSocket

__all__ = ["Certificates", "Identity", "assign_names", "read_identity"]

#: The texts of the certificates that serve one name, each with its key.
_Pairs = tuple[tuple[str, ...], ...]


class Identity(NamedTuple):
    """What the server selects a certificate by: its DNS names in lower case, and the OID of its key algorithm."""

    names: Sequence[str]
    key_type: bytes


def assign_names(identities: Sequence[Identity]) -> dict[str, tuple[int, ...]]:
    """Return the indexes of the certificates that serve each name; under "", those for all other names.

    A name gets its first certificate of each key type, and the client's ciphers decide among these. All other names get
    the first certificate, together with those that serve its first name.
    """
    by_name: dict[str, dict[bytes, int]] = {}
    for index, identity in enumerate(identities):
        for name in identity.names:
            by_name.setdefault(name, {}).setdefault(identity.key_type, index)

    assigned: dict[str, tuple[int, ...]] = {}
    for name, by_key_type in by_name.items():
        of_wildcard = by_name.get(_wildcard_of(name), {})  # these add the key types that the name lacks
        assigned[name] = tuple((of_wildcard | by_key_type).values())
    if identities:
        default_names = identities[0].names
        assigned[""] = assigned[default_names[0]] if default_names else (0,)
    return assigned


def _wildcard_of(name: str) -> str:
    return "*." + name.partition(".")[2]


class _Callback:
    """OpenSSL calls this on a ClientHello.

    All TLS contexts of a listener share one, so that none keeps the listener's previous certificates in memory.
    """

    certificates: Certificates

    def __call__(self, connection: TlsSocket, name: str | None, _context: ssl.SSLContext) -> int | None:
        return self.certificates.choose(connection, name)


class Certificates:
    """The server certificates, selected by the name that a client asks for (SNI). The first is the default.

    A certificate whose files have never been valid is skipped. If the client CA file is invalid, no client is served.

    :param wire: `certificates`, each a pair of files, and the other keys of `tls`.
    :param before: the previous certificates. Unchanged ones keep their TLS contexts, so clients can resume sessions.
    :param is_http: whether clients speak HTTP/1.1. With any other protocol they may end without close_notify.
    """

    def __init__(self, wire: Message, contents: Contents, before: Certificates | None, *, is_http: bool) -> None:
        self._ca_file: str | None = wire["clientCaFile"]
        self._requires_client_certificate = bool(wire["isClientCertificateNeeded"])
        self._is_http = is_http
        self._min_version = wire["leastVersion"]
        self._ciphers = wire["ciphers"]
        self._alpn: tuple[str, ...] = ("http/1.1",) if is_http else tuple(wire.get("alpn", ()))
        self._contents = contents

        ca_bundle = None if self._ca_file is None else tuple(contents.get(key_of([self._ca_file]), ()))
        pairs = [tuple(texts) for files in wire["certificates"] if (texts := contents.get(key_of(files)))]
        pairs += pair_up(contents.get(key_of((DIRECTORY, wire["folder"] or "")), []))
        pairs += pair_up(contents.get(key_of(AUTOMATIC), []))  # `contents` has them only if this listener uses them
        if ca_bundle == ():
            pairs = []

        assigned = assign_names([read_identity(text) for text, _ in pairs])
        self._by_name = {name: tuple(pairs[index] for index in indexes) for name, indexes in assigned.items()}

        self._settings = (ca_bundle, self._requires_client_certificate, self._min_version, self._ciphers, self._alpn)
        self._contexts: dict[_Pairs, ssl.SSLContext] = {}
        if before is not None and before._settings == self._settings:
            self._contexts = {it: before._contexts[it] for it in before._contexts.keys() & self._by_name.values()}
        self._callback: _Callback = _Callback() if before is None else before._callback
        self._callback.certificates = self
        self.context = self._find_context(self._by_name[""]) if self._by_name else None
        """The TLS context that a handshake begins with; None: there is no usable certificate."""

    def _find_context(self, pairs: _Pairs) -> ssl.SSLContext:
        """Return the context of some certificates. It is built on demand, because a thousand would take seconds."""
        if pairs not in self._contexts:
            context = self._load(pairs, self._contents)
            context.sni_callback = self._callback  # type: ignore[assignment]  # it gets the owner of the connection
            self._contexts[pairs] = context
        return self._contexts[pairs]

    def _load(self, pairs: Sequence[Sequence[str]], contents: Contents) -> ssl.SSLContext:
        """Build a TLS context from the texts of certificates and their keys."""
        if self._ca_file is None:
            context = make_tls_context(is_server=True)
        else:
            with opened([self._ca_file], contents) as (ca_bundle,):
                context = make_tls_context(ca_file=ca_bundle, is_server=True)
            context.verify_mode = ssl.CERT_REQUIRED if self._requires_client_certificate else ssl.CERT_OPTIONAL
        if self._min_version == "1.3":
            context.minimum_version = ssl.TLSVersion.TLSv1_3
        if self._ciphers is not None:
            with suppress(ssl.SSLError):  # `kubevip check` has refused unknown ones; a worker must not end for them
                context.set_ciphers(self._ciphers)
        for texts in pairs:  # OpenSSL keeps one chain for each key type
            with opened(["pair"], {"pair": texts}) as (cert_file, key_file):
                context.load_cert_chain(cert_file, key_file)
        if self._alpn:
            context.set_alpn_protocols(self._alpn)
        if not self._is_http:
            context.options |= getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)  # OpenSSL 3 has it
        return context

    def choose(self, connection: TlsSocket, name: str | None) -> int | None:
        """Switch a handshake to the context for the server name, or return an alert."""
        if name:
            connection.server_name = name = normalize_host_name(name)
            found = self._by_name.get(name) or self._by_name.get(_wildcard_of(name))
            if found is not None:
                try:
                    connection.context = self._find_context(found)
                except OSError:  # no descriptor is free
                    return ssl.ALERT_DESCRIPTION_INTERNAL_ERROR
        return None


def read_identity(pem: str) -> Identity:
    """Return the identity of the first certificate in a PEM file. Wildcard names are returned unchanged."""
    first, end, _ = pem.partition("-----END CERTIFICATE-----")
    return _parse_identity(first + end)


@lru_cache(maxsize=4096)  # each listener needs all of them again after each change
def _parse_identity(pem: str) -> Identity:
    certificates = read_certificates(pem)
    if not certificates:
        return Identity((), b"")
    return Identity(list(certificates[0].names), certificates[0].key_type)
