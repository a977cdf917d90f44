"""Finds the certificates that a configuration uses, and reports those that expire or do not fit their use.

`kubevip check` prints these problems, and the daemon polls for them. The certificate files are found by the types of
the configuration keys (`_contract/roles.py`), so this works for every plugin.

A file that is missing or damaged is skipped, because the plugin that loads it reports that.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import TYPE_CHECKING, Literal

from kubevip._contract.places import Problem, Severity
from kubevip._contract.roles import CertificateSource, Role
from kubevip._structuring.roles import find_marked
from kubevip.status import CertificateRow, list_some
from kubevip_daemon._config.review.sections import list_sections
from kubevip_keeper.host_names import normalize_host_name
from kubevip_keeper.tls import AUTOMATIC_DIRECTORY
from kubevip_keeper.x509 import read_certificates

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence
    from pathlib import Path as FilePath

    from kubevip._contract.places import Path, Place, Places
    from kubevip._runtime.resolved import Resolved
    from kubevip_keeper.x509 import Certificate

#: A certificate expires soon within this time, or within this share of its life if that is shorter. Tools that renew
#: certificates do so when a third is left.
SOON_SECONDS = 30 * 86400
SOON_SHARE = 0.2

MAX_FILE_BYTES = 1 << 20

_USES: Mapping[Role, Literal["ca", "server", "client"]] = {
    Role.CA_FILE: "ca",
    Role.SERVER_CERTIFICATE: "server",
    Role.CLIENT_CERTIFICATE: "client",
}


def find_certificate_problems(resolved: Resolved, *, has_errors: bool = False) -> list[Problem]:
    """Return a warning for each problem. It is no error, because the rest of the node has to run. Blocks.

    :param has_errors: whether sections are left out. Automatic certificates may then only seem to be missing.
    """
    return [
        Problem(place=place, message=f"{row.file}: {row.problem}", severity=Severity.WARNING)
        for row, place in examine_certificates(resolved).items()
        if row.problem and not (has_errors and row.expires_at is None)
    ]


def examine_certificates(resolved: Resolved) -> dict[CertificateRow, Place]:
    """Return the state of each certificate file, with the first place that uses it. Blocks."""
    now = time.time()  # noqa: TID251 -- certificates have wall-clock times
    found: dict[tuple[str, str], tuple[CertificateRow, Place]] = {}
    marked = (it for instance in resolved.instances for it in find_marked(instance.config))
    certified = [normalize_host_name(it.value) for it in marked if it.role is Role.CERTIFIED_NAME]
    for section, places in list_sections(resolved):
        for row, place in _examine_section(section, places, certified, now):
            known_row, _ = found.setdefault((row.file, row.use), (row, place))
            if row.problem and not known_row.problem:
                found[row.file, row.use] = row, place
    return dict(found.values())


def examine_automatic_certificates(resolved: Resolved, state_dir: FilePath) -> Iterator[CertificateRow]:
    """Yield the state of each automatic certificate, if a listener uses them. Blocks."""
    files = sorted((state_dir / AUTOMATIC_DIRECTORY).glob("*.pem"))
    if not files or not any(_find_automatic_key(section) for section, _ in list_sections(resolved)):
        return
    now = time.time()  # noqa: TID251 -- certificates have wall-clock times
    for file in files:
        chain = _read(CertificateSource(file=file, use="server"))
        if chain:
            expiring = find_expiring(chain, "server")
            yield CertificateRow(str(file), "server", expiring.not_after, describe_dates(expiring, now))


def _find_automatic_key(section: object) -> Path:
    """Return the path of the key with which a section serves the automatic certificates; empty if it does not."""
    return next((it.path for it in find_marked(section) if it.role is Role.AUTOMATIC_CERTIFICATES and it.value), ())


def _examine_section(
    section: object, places: Places, certified: Sequence[str], now: float
) -> Iterator[tuple[CertificateRow, Place]]:
    """Yield the state and the place of each certificate file that one section of the configuration names.

    :param certified: the names that get automatic certificates.
    """
    found = [(source, path, _read(source)) for source, path in _find_sources(section)]
    read = [(source, path, chain) for source, path, chain in found if chain]
    names = {name for source, _, chain in read if source.use == "server" for name in chain[0].names}
    automatic_key = _find_automatic_key(section)
    if automatic_key:
        names.update(certified)
    hosts = dict.fromkeys(it.value for it in find_marked(section) if it.role is Role.SERVED_NAME)
    uncovered = [host for host in hosts if host and names and not is_covered(host, names)]
    if any(source.use == "server" and not chain for source, _, chain in found):
        uncovered = []  # a file that cannot be read may be the one for these hosts
    if automatic_key and (uncovered or not certified):
        yield _describe_missing_names(uncovered), places.at(*automatic_key)
        uncovered = []
    for source, path, chain in read:
        expiring = find_expiring(chain, source.use)
        problem = describe_dates(expiring, now) or describe_misuse(chain, source.use)
        if uncovered and source.use == "server":  # clients get the first certificate for such a name
            problem = problem or f"no certificate is valid for the host {list_some(uncovered)}; add one"
            uncovered = []
        yield CertificateRow(str(source.file), source.use, expiring.not_after, problem), places.at(*path)


def _describe_missing_names(hosts: Sequence[str]) -> CertificateRow:
    """Return a row, without a file and an expiry, for hosts that get no automatic certificate; none: no host does."""
    if hosts:
        problem = f"no agent gets one for the host {list_some(hosts)}; add it to the `names` of the agent"
    else:
        problem = "no agent gets any; add one under `agents`, and list your sites in its `names`"
    return CertificateRow("automatic certificates", "server", None, problem)


def _find_sources(section: object) -> Iterator[tuple[CertificateSource, Path]]:
    """Yield each certificate file of a section, with the path of its key."""
    for role, file, path in find_marked(section):
        if role in _USES:
            is_directory = role is Role.SERVER_CERTIFICATE and os.path.isdir(file)
            files = sorted((*file.glob("[!.]*.pem"), *file.glob("[!.]*.crt"))) if is_directory else [file]
            yield from ((CertificateSource(file=it, use=_USES[role]), path) for it in files)
    find = getattr(section, "find_certificates", None)
    if find is not None:
        yield from ((it, ()) for it in find())


def _read(source: CertificateSource) -> Sequence[Certificate]:
    if source.pem is not None:
        return read_certificates(source.pem)
    with suppress(OSError):
        if source.file.is_file():  # a pipe would block
            status = source.file.stat()
            return _read_file(str(source.file), (status.st_ino, status.st_ctime_ns, status.st_size))
    return ()


@lru_cache(maxsize=32768)
def _read_file(file: str, version: object) -> Sequence[Certificate]:
    """Return the certificates of a file. `version` is only part of the cache key, so a changed file is read again."""
    with open(file, "rb") as opened:
        return read_certificates(opened.read(MAX_FILE_BYTES).decode(errors="replace"))


def find_expiring(certificates: Sequence[Certificate], use: str) -> Certificate:
    """Return the certificate whose expiry makes the file useless: the earliest of a chain, or the latest of CAs."""
    by_end = sorted(certificates, key=lambda it: it.not_after)
    return by_end[-1] if use == "ca" else by_end[0]


def describe_dates(certificate: Certificate, now: float) -> str:
    """Say that a certificate is not valid at `now`, or soon expires; else return ""."""
    if now < certificate.not_before:
        return f"the certificate is not valid before {_write_date(certificate.not_before)}; check this machine's clock"
    if now > certificate.not_after:
        return f"the certificate expired on {_write_date(certificate.not_after)}; renew it"
    if certificate.not_after - now < min(SOON_SECONDS, SOON_SHARE * (certificate.not_after - certificate.not_before)):
        return f"the certificate expires on {_write_date(certificate.not_after)}; renew it"
    return ""


def describe_misuse(certificates: Sequence[Certificate], use: str) -> str:
    """Say why the certificates of a file do not fit their use; else return ""."""
    if use == "ca":
        has_ca = any(it.is_ca or it.is_self_issued for it in certificates)
        return "" if has_ca else "the file has no certificate of a CA; use the certificate of the issuer"
    uses = certificates[0].uses
    if uses is not None and use not in uses:
        return f"the certificate is not for a TLS {use}; issue one with the extended key usage {use}Auth"
    return ""


def is_covered(host: str, names: Collection[str]) -> bool:
    """Return whether one of a certificate's `names` is valid for `host`; for "*.NAME", for any host below NAME."""
    host = normalize_host_name(host)
    if host.startswith("*"):
        return any(name.endswith(host[1:]) for name in names)
    is_address = ":" in host or host.replace(".", "").isdigit()
    return is_address or host in names or f"*.{host.partition('.')[2]}" in names


def _write_date(seconds: float) -> str:
    return f"{datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds):%Y-%m-%d %H:%M} UTC"
