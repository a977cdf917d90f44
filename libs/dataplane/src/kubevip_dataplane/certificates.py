"""Builds the TLS contexts with which a worker process terminates TLS, and selects one by the client's server name.

A load balancer on eight addresses has eight listeners, and may have thousands of certificates. So the listeners share
the index of the names, and the contexts of the sites. A listener owns only the context that handshakes begin with.

Standard library only; imported only where something is encrypted, because `ssl` takes 6 MB.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple
from weakref import WeakValueDictionary

from kubevip_dataplane.pem import AUTOMATIC, DIRECTORY, key_of, opened, pair_up, with_ciphers
from kubevip_dataplane.server_names import NameIndex, read_identity
from kubevip_keeper.host_names import normalize_host_name
from kubevip_keeper.tls import make_tls_context

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.pem import Contents
    from kubevip_dataplane.tls import TlsSocket

__all__ = ["Certificates"]

#: How many sites keep their TLS context in a worker. Each takes about 55 kB, and a millisecond to build again.
MAX_CONTEXTS = 2048

#: The texts of the certificates that serve one name, each with its key.
_Pairs = tuple[tuple[str, ...], ...]


class _Settings(NamedTuple):
    """All that a TLS context depends on, apart from its certificates."""

    client_cas: tuple[str, ...] | None  #: the text of the CA file; empty if it has never been valid
    requires_client_certificate: bool
    min_version: str
    ciphers: str | None
    alpn: tuple[str, ...]
    is_http: bool


class _Catalog:
    """The certificates of some files and directories, by name.

    :param sources: the texts of each, in which certificates alternate with their keys.
    """

    def __init__(self, sources: Sequence[Sequence[str]]) -> None:
        self._sources = sources  # while they exist, their ids identify this object
        self._pairs = [pair for texts in sources for pair in pair_up(texts)]
        self._index = NameIndex([read_identity(text) for text, _ in self._pairs])
        self.default: _Pairs = tuple(self._pairs[it] for it in self._index.default)
        self._contexts: dict[tuple[_Settings, _Pairs], ssl.SSLContext] = {}  # the last one that was used is last

    def inherit_contexts(self, before: _Catalog) -> None:
        """Keep the contexts of the certificates that have not changed."""
        present = set(self._pairs)
        self._contexts = {key: it for key, it in before._contexts.items() if present.issuperset(key[1])}

    def find_context(self, settings: _Settings, pairs: _Pairs) -> ssl.SSLContext:
        """Return the context of a site. It is built on demand, because a thousand would take seconds."""
        key = settings, pairs
        context = self._contexts.pop(key, None) or _build_context(settings, pairs)
        self._contexts[key] = context
        if len(self._contexts) > MAX_CONTEXTS:
            del self._contexts[next(iter(self._contexts))]
        return context

    def find(self, name: str) -> _Pairs:
        return tuple(self._pairs[it] for it in self._index.find(name))


_catalogs = WeakValueDictionary[tuple[int, ...], _Catalog]()


def _find_catalog(sources: Sequence[Sequence[str]], before: _Catalog | None) -> _Catalog:
    key = tuple(map(id, sources))
    catalog = _catalogs.get(key)
    if catalog is None:
        catalog = _Catalog(sources)
        _catalogs[key] = catalog
        if before is not None:
            catalog.inherit_contexts(before)
    return catalog


class _Callback:
    """OpenSSL calls this on a ClientHello.

    All versions of a listener's context share one, so that none keeps the listener's previous certificates in memory.
    """

    certificates: Certificates

    def __call__(self, connection: TlsSocket, name: str | None, _context: ssl.SSLContext) -> int | None:
        return self.certificates.choose(connection, name)


class Certificates:
    """The server certificates, selected by the name that a client asks for (SNI). The first is the default.

    A certificate whose files have never been valid is skipped. If the client CA file is invalid, no client is served.

    :param wire: `certificates`, each a pair of files, and the other keys of `tls`.
    :param before: the previous certificates. While the default is the same, clients can resume their sessions.
    :param is_http: whether clients speak HTTP/1.1. With any other protocol they may end without close_notify.
    """

    def __init__(self, wire: Message, contents: Contents, before: Certificates | None, *, is_http: bool) -> None:
        ca_file = wire["clientCaFile"]
        self._settings = _Settings(
            client_cas=None if ca_file is None else tuple(contents.get(key_of([ca_file]), ())),
            requires_client_certificate=bool(wire["isClientCertificateNeeded"]),
            min_version=wire["leastVersion"],
            ciphers=wire["ciphers"],
            alpn=("http/1.1",) if is_http else tuple(wire.get("alpn", ())),
            is_http=is_http,
        )
        # `contents` has the automatic certificates only if this listener uses them.
        named = (*wire["certificates"], (DIRECTORY, wire["folder"] or ""), AUTOMATIC)
        sources = [texts for files in named if (texts := contents.get(key_of(with_ciphers(files, wire["ciphers"]))))]
        if self._settings.client_cas == ():
            sources = []
        self._catalog: _Catalog = _find_catalog(sources, None if before is None else before._catalog)

        self._callback: _Callback = _Callback() if before is None else before._callback
        self._callback.certificates = self
        self.context: ssl.SSLContext | None = None
        """The TLS context that a handshake begins with; None: there is no usable certificate."""
        default = self._catalog.default
        if before is not None and (before._settings, before._catalog.default) == (self._settings, default):
            self.context = before.context
        elif default:
            try:
                self.context = _build_context(self._settings, default)
            except ssl.SSLError:  # of a large directory, only the first certificates are validated at the start
                self.context = _build_context(self._settings, default[:1])
            self.context.sni_callback = self._callback  # type: ignore[assignment]  # it gets the connection's owner

    def choose(self, connection: TlsSocket, name: str | None) -> int | None:
        """Switch a handshake to the context for the server name, or return an alert."""
        if name:
            connection.server_name = normalize_host_name(name)
            found = self._catalog.find(connection.server_name)
            if found and found != self._catalog.default:
                try:
                    connection.context = self._catalog.find_context(self._settings, found)
                except OSError:  # no descriptor is free, or the control process has yet to find the file invalid
                    return ssl.ALERT_DESCRIPTION_INTERNAL_ERROR
        return None


def _build_context(settings: _Settings, pairs: _Pairs) -> ssl.SSLContext:
    if settings.client_cas is None:
        context = make_tls_context(is_server=True)
    else:
        with opened(["cas"], {"cas": settings.client_cas}) as (ca_bundle,):
            context = make_tls_context(ca_file=ca_bundle, is_server=True)
        context.verify_mode = ssl.CERT_REQUIRED if settings.requires_client_certificate else ssl.CERT_OPTIONAL
    if settings.min_version == "1.3":
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    if settings.ciphers is not None:
        with suppress(ssl.SSLError):  # `kubevip check` has refused unknown ones; a worker must not end for them
            context.set_ciphers(settings.ciphers)
    for texts in pairs:  # OpenSSL keeps one chain for each key type
        with opened(["pair"], {"pair": texts}) as (cert_file, key_file):
            context.load_cert_chain(cert_file, key_file, password="")  # or OpenSSL would ask on the terminal
    if settings.alpn:
        context.set_alpn_protocols(settings.alpn)
    if not settings.is_http:
        context.options |= getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)  # OpenSSL 3 has it
    return context
