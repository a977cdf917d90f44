"""Lists the files with which the check of the API server can log in if the configuration names none."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from attrs import frozen

from kubevip import CertificateSource
from kubevip_control_plane._installers import CLIENT_DIRECTORY, INSTALLERS, Installer

_SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


@frozen(kw_only=True)
class TlsFiles:
    """The files of one installer, or the configured files."""

    ca: Path
    cert: Path | None = None
    key: Path | None = None
    token: Path | None = None

    @property
    def paths(self) -> tuple[Path, ...]:
        """The files that a TLS context is made of."""
        return tuple(path for path in (self.ca, self.cert, self.key) if path is not None)


def list_default_files() -> tuple[TlsFiles, ...]:
    """Return the files of each installer and of a Pod's service account, best first."""
    of_installers = (files for installer in INSTALLERS.values() for files in _files_of(installer))
    return (*of_installers, TlsFiles(ca=_SERVICE_ACCOUNT / "ca.crt", token=_SERVICE_ACCOUNT / "token"))


def find_default_certificates() -> list[CertificateSource]:
    """Return the certificates of the first default files that exist."""
    found = next((files for files in list_default_files() if all(map(os.path.exists, files.paths))), None)
    if found is None:
        return []
    client = [] if found.cert is None else [CertificateSource(file=found.cert, use="client")]
    return [CertificateSource(file=found.ca, use="ca"), *client]


def _files_of(installer: Installer) -> Iterator[TlsFiles]:
    """Yield the files that a service of systemd sees, then the files that a static Pod sees."""
    ca = Path(installer.ca_cert)
    if installer.client is None:
        yield TlsFiles(ca=ca)
        return
    yield TlsFiles(ca=ca, cert=Path(installer.client.admin_cert), key=Path(installer.client.admin_key))
    yield TlsFiles(ca=ca, cert=Path(CLIENT_DIRECTORY, "tls.crt"), key=Path(CLIENT_DIRECTORY, "tls.key"))
