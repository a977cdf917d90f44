"""Converts the `bind` lines of haproxy.cfg for `kubevip import`: addresses, ports, and TLS towards clients.

A `Proxy` is a frontend section, a `Statement` is one line or one option, and a `Section` is a mapping of the YAML
output. The `Draft` is the configuration under construction, which also collects a remark for each changed or lost line.
"""

from __future__ import annotations

import itertools
import os
import posixpath
import re
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_import._draft import RemarkKind, find_typo, parse_address, without_empty
from kubevip_import._haproxy.keywords import KEYWORDS
from kubevip_import._haproxy.syntax import read_options
from kubevip_import._statement import Statement
from kubevip_keeper.tls import list_ciphers

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import IPAddress
    from kubevip_import._draft import Draft, Section
    from kubevip_import._haproxy.proxies import Proxy

#: The options of `bind` that the import accepts, with the number of their arguments.
BIND_OPTIONS = {
    **dict.fromkeys(("ssl", "v4v6", "v6only", "transparent", "defer-accept", "tfo", "prefer-client-ciphers"), 0),
    **dict.fromkeys(("no-sslv3", "no-tlsv10", "no-tlsv11", "no-tlsv12", "no-tls-tickets", "force-tlsv13"), 0),
    **dict.fromkeys(("crt", "ca-file", "verify", "alpn", "ciphers", "ciphersuites", "ssl-min-ver", "name"), 1),
    **dict.fromkeys(("process", "thread"), 1),
}
_WILDCARD_IPV4 = "0.0.0.0"
_WILDCARD_IPV6 = "::"
_MAX_PORTS = 1000  # of a range
#: The endings of the files that kubevip loads from a directory, and of those that HAProxy skips.
_CERTIFICATES = (".pem", ".crt")
_NO_CERTIFICATES = (".key", ".issuer", ".ocsp", ".sctl")


@frozen
class Bind:
    """The `bind` lines that share a port and TLS settings. `bind_to` is the value of the key `bindTo`."""

    line: Statement
    port: int
    tls: Section
    bind_to: str | list[str]


def read_binds(frontend: Proxy, settings: Statement, draft: Draft, *, is_http: bool) -> list[Bind]:
    """Return one bind for each combination of port and TLS settings. `settings` has the lines of `global`.

    An example is `bind 10.0.0.1:443,10.0.0.2:443 ssl crt /etc/ssl/site.pem`.
    """
    section = frontend.section
    lines = frontend.settings.take("bind")
    if ":" in section.word(2):  # before HAProxy 1.6 the address could follow the name
        lines.append(Statement(("bind", section.word(2)), section.file, section.line))
    found: dict[tuple[int, str], tuple[Statement, Section, list[IPAddress]]] = {}
    for line in lines:
        options = read_options(line, 2, BIND_OPTIONS)
        tls = _read_tls(options, settings, draft, is_http=is_http)
        if tls is None:
            continue
        for port, address in (it for part in line.word(1).split(",") for it in _read_ports(options, part, draft)):
            _, _, addresses = found.setdefault((port, str(tls)), (line, tls, []))
            addresses.append(address)
    return [
        Bind(line, port, tls, bind_to)
        for (port, _), (line, tls, addresses) in found.items()
        for bind_to in _list_bind_targets(addresses, draft)
    ]


def _list_bind_targets(addresses: list[IPAddress], draft: Draft) -> list[str | list[str]]:
    """Return the `bindTo` values for some addresses. Virtual IPs share one, and each other address has its own."""
    every = {it.version for it in addresses if it.is_unspecified}
    if len(every) == 2:
        return ["all"]
    names = {it: draft.find_vip(it) for it in addresses if it.is_unspecified or it.version not in every}
    vips = [name for name in names.values() if name]
    return [*([vips] if vips else []), *(str(address) for address, name in names.items() if not name)]


def _read_ports(bind: Statement, text: str, draft: Draft) -> Iterator[tuple[int, IPAddress]]:
    """Yield each port with each address. `*` means IPv4 alone, and `::` both families unless the line says `v6only`.

    `text` is one address of a `bind` line, such as `*:80`, `:::443` or `10.0.0.1:8000-8010`.
    """
    found = re.fullmatch(r"(ipv[46]@)?(.*):([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    _, host, first_port, last_port = found.groups() if found else ("", "", "", "")
    ports = range(int(first_port), int(last_port or first_port) + 1) if found else range(0)
    wildcard = _WILDCARD_IPV6 if text.startswith("ipv6@") else _WILDCARD_IPV4
    address = parse_address(wildcard if host in ("", "*") else host)
    if address is None or not ports or len(ports) > _MAX_PORTS or not 1 <= ports[0] <= ports[-1] <= 65535:
        draft.remark(RemarkKind.LOST, bind, f"expected an IP address and a port, or up to {_MAX_PORTS} ports")
        return
    is_dual = str(address) == _WILDCARD_IPV6 and (bind.last("v4v6") or not bind.last("v6only"))
    yield from itertools.product(ports, [address, IPv4Address(_WILDCARD_IPV4)] if is_dual else [address])


def _read_tls(bind: Statement, settings: Statement, draft: Draft, *, is_http: bool) -> Section | None:
    """Return the key `tls`, or None if the port must be dropped because an option cannot be converted.

    Example options are `ssl crt /etc/ssl/site.pem verify required ca-file /etc/ssl/ca.pem`. Return {} for a port
    without `ssl`.
    """
    line = Statement(bind.words, bind.file, bind.line)
    is_tls = bind.last("ssl") is not None
    if is_tls:
        defaults = [read_options(it, 1, BIND_OPTIONS) for it in settings.take("ssl-default-bind-options")]
        bind.children[:0] = [option for it in defaults for option in it.children]
    unknown = next((it.word(0) for it in bind.children if it.word(0) not in BIND_OPTIONS), "")
    if unknown:
        advice = "see `tls`"
        if unknown == "accept-proxy":  # HAProxy believes every peer, and kubevip only the listed ones
            advice = "add the port by hand, and list only the networks of your proxies in `proxyProtocolFrom`"
        lack = f"kubevip lacks the option {unknown}; {advice}"
        draft.remark_lost(line, f"this port is left out: {find_typo(unknown, KEYWORDS, 'HAProxy') or lack}")
        return None
    if not is_tls:
        return {}
    paths = [posixpath.join(settings.value("crt-base"), it.word(1)) for it in bind.take("crt")]
    directories = [it for it in paths if it.endswith("/") or os.path.isdir(it) or not _may_be_file(it)]
    if not paths or not all(it.startswith("/") for it in paths) or directories not in ([], paths[-1:]):
        draft.remark_lost(
            line, "this port is left out: kubevip takes certificate files and then one directory, by full paths"
        )
        return None
    files = [path for path in paths if path not in directories]
    tls = _read_directory(directories[0], line, draft) if directories else {}
    listed = tls.pop("certificates", [])
    tls = {"certificates": [*map(_read_certificate, files), *listed], **tls}
    verify = bind.value("verify")
    if verify in ("optional", "required"):
        ca_file = posixpath.join(settings.value("ca-base"), bind.value("ca-file"))
        tls |= {"clientCaFile": ca_file, "clientCertificate": verify}
    return without_empty(tls | _read_protocol(bind, line, settings, draft, is_http=is_http))


def _read_directory(directory: str, line: Statement, draft: Draft) -> Section:
    """Return the keys for `crt DIRECTORY`. HAProxy loads files of any name, so those of other names are listed."""
    try:
        names = sorted(entry.name for entry in os.scandir(directory) if entry.is_file())
    except OSError:
        reason = "this directory cannot be read here; kubevip loads only its files *.pem and *.crt, so rename others"
        draft.remark(RemarkKind.CHANGED, line, reason)
        return {"certificateDirectory": directory}
    loaded = [name for name in names if not name.startswith(".") and not name.endswith(_NO_CERTIFICATES)]
    unusual = [name for name in loaded if not name.endswith(_CERTIFICATES)]
    if not unusual:
        return {"certificateDirectory": directory}
    reason = "kubevip finds only new files *.pem and *.crt in this directory; add others to `certificates`"
    draft.remark(RemarkKind.CHANGED, line, reason)
    # Listed certificates come first, and the order decides between two for one name. So earlier files are listed too.
    listed = [_read_certificate(posixpath.join(directory, name)) for name in loaded if name <= unusual[-1]]
    return {"certificates": listed, "certificateDirectory": directory if loaded != unusual else None}


def _may_be_file(path: str) -> bool:
    """Return whether `path` exists or looks like a file name. The import may run on another machine."""
    return os.path.exists(path) or "." in posixpath.basename(path).removesuffix(".d")


def _read_certificate(path: str) -> Section:
    """Return the entry for `crt PATH`. Like HAProxy, take the key from `PATH.key` if that file exists."""
    return {"certFile": path, **({"keyFile": f"{path}.key"} if os.path.exists(f"{path}.key") else {})}


def _read_protocol(bind: Statement, line: Statement, settings: Statement, draft: Draft, *, is_http: bool) -> Section:
    """Return the keys for the version of TLS, the ciphers and ALPN.

    Example options are `ssl-min-ver TLSv1.2 ciphers HIGH alpn http/1.1`.
    """
    min_version = bind.value("ssl-min-ver")
    offered = bind.value("alpn")
    if min_version not in ("", "TLSv1.2", "TLSv1.3"):
        draft.remark_lost(line, "kubevip lets in no clients with less than TLS 1.2")
    if is_http and offered and offered != "http/1.1":
        draft.remark(RemarkKind.CHANGED if "http/1.1" in offered else RemarkKind.LOST, line, "clients get HTTP/1.1")
    if bind.last("ciphersuites"):
        draft.remark(RemarkKind.CHANGED, line, "TLS 1.3 has OpenSSL's ciphers")
    ciphers = bind.value("ciphers") or settings.value("ssl-default-bind-ciphers")
    if ciphers and not list_ciphers(ciphers):
        draft.remark(RemarkKind.CHANGED, line, "OpenSSL refuses its list of ciphers here, so clients get kubevip's")
        ciphers = ""
    needs_tls_1_3 = min_version == "TLSv1.3" or (not min_version and bind.last("no-tlsv12", "force-tlsv13"))
    keys: Section = {"minVersion": "1.3"} if needs_tls_1_3 else {"ciphers": ciphers}
    return keys if is_http else keys | {"alpn": [name for name in offered.split(",") if name]}
