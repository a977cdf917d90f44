"""An immutable snapshot of one load balancer's settings, which a thread can turn into Envoy resources.

`Balancer` makes a new snapshot in the event loop whenever the configuration, a backend's address or a certificate
changes. The resources are the JSON objects that Envoy reads: listeners, routes and a cluster (the backends).
"""

from __future__ import annotations

import socket
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from attrs import evolve, frozen

from kubevip_dataplane.options import find_pem_files
from kubevip_dataplane.pem import AUTOMATIC, key_of, pair_up
from kubevip_proxy_envoy._resources.clusters import cluster
from kubevip_proxy_envoy._resources.listeners import listener, quic_listener, tls_context
from kubevip_proxy_envoy._resources.routes import routes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip import Backend, BackendCheck, IPAddress
    from kubevip_dataplane.pem import Contents, PemFiles
    from kubevip_proxy_envoy._config import EnvoyOptions
    from kubevip_proxy_envoy._resources.names import Resource


class Resources(NamedTuple):
    """The Envoy resources of one load balancer."""

    listeners: Sequence[Resource]
    routes: Sequence[Resource]
    cluster: Resource


@frozen(kw_only=True)
class Settings:
    """The configuration of a load balancer, its resolved backends, and the content of its files."""

    address: IPAddress | None  # None means every address
    port: int
    options: EnvoyOptions
    check: BackendCheck
    backends: Sequence[Backend]
    contents: Contents  # the text of the certificate, key and CA files
    automatic: Sequence[str]  # each automatic certificate, followed by its key

    def without_broken_certificates(self) -> Settings | None:
        """Return a copy without unreadable certificates, or None if the load balancer cannot serve without a file."""
        options = self.options
        if options.tls is not None:
            usable = tuple(it for it in options.tls.certificates if key_of(it.files) in self.contents)
            if not usable and not options.tls.automatic_certificates:
                return None
            options = evolve(options, tls=evolve(options.tls, certificates=usable))
        is_complete = all(key_of(files) in self.contents for files in files_of(options, self.check))
        return evolve(self, options=options) if is_complete else None

    def listener_names(self, name: str) -> tuple[str, ...]:
        """Return the names of the listeners in Envoy: one for the workers, and one for HTTP/3."""
        return (name, f"{name}-http3") if self.options.http3 and self._has_certificate else (name,)

    @property
    def _has_certificate(self) -> bool:
        return self.options.tls is not None and bool(self.options.tls.certificates or self.automatic)

    def resources(self, name: str, ca_bundle: str, log: Path) -> Resources:
        """Return the resources of the load balancer `name`.

        :param ca_bundle: the file of the CAs that this machine trusts.
        :param log: gets a line for each response.
        """
        options = self.options
        files = {
            Path(file): text.encode()
            for pem_files in files_of(options, self.check)
            if pem_files != AUTOMATIC
            for file, text in zip(pem_files, self.contents[key_of(pem_files)], strict=True)
        }
        tls = None
        if options.tls is not None and self._has_certificate:
            tls = tls_context(options.tls, files, pair_up(self.automatic))
        listeners = [listener(name, options, tls, log)]
        if options.http3 and tls is not None:
            endpoint = str(self.address or ("" if has_ipv6() else "0.0.0.0"))
            listeners.append(quic_listener(self.listener_names(name)[1], name, endpoint, self.port, options, tls, log))
        backends_cluster = cluster(name, self.backends, options, self.check, files, ca_bundle)
        return Resources(listeners, routes(name, self.port, options), backends_cluster)


def files_of(options: EnvoyOptions, check: BackendCheck) -> list[PemFiles]:
    """Return the files that a load balancer names."""
    named = [files for _, files in find_pem_files(options.tls, options.backend_tls)]
    return named if check.ca_file is None else [*named, (str(check.ca_file),)]


def has_ipv6() -> bool:
    """Return whether this machine has IPv6."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            sock.bind(("::", 0))
    except OSError:
        return False
    return True
