"""Converts haproxy.cfg: each port that a frontend binds becomes a load balancer."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from attrs import define

from kubevip_import._draft import Fate, Format, parse_address, without_empty, write_duration
from kubevip_import._haproxy.backends import read_pool
from kubevip_import._haproxy.rules import Rules
from kubevip_import._haproxy.syntax import PROXIES, read_seconds, read_sections
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._files import File
    from kubevip_import._haproxy.backends import Pool

_SIGNS = re.compile(r"^[ \t]*((global|defaults)[ \t]*(#.*)?$|(frontend|backend|listen)[ \t]+[\w.:-]+\s)", re.MULTILINE)
_MOST_PORTS = 100  # of a range

_LEFT_OUT = {
    r"(no )?(log|log-format\S*|log-tag|capture|unique-id-\w+|option (\w+log|dontlog\S*|log\S+))|http-request capture": (
        "kubevip logs changes of state; for HTTP it has `accessLog`"
    ),
    r"stats": "see `kubevip status`, and the page of observers.web",
    r"error(file|files|loc\d*)": "kubevip has its own pages for errors",
    r"(filter )?compression": "kubevip does not compress",
    r"option forwardfor": "a load balancer of type http always sends X-Forwarded-For",
    r"option (redispatch|(cli|srv)?tcpka|http-keep-alive|http-server-close|httpclose|abortonclose|splice-\S+"
    r"|contstats|socket-stats|tcp-smart-\w+)|http-reuse|hash-type|tcp-request inspect-delay|description|id|fullconn"
    r"|backlog|timeout|retries|maxconn|acl|stick-table|default-server|balance|mode|email-alert|option httpchk": (
        "kubevip needs no such setting, or it has no effect here"
    ),
    r"global|resolvers|mailers|peers|cache|ring|http-errors": "a setting of HAProxy's own process",
}
#: Options of `bind` that change nothing for clients, with the number of their arguments.
_PLAIN_OPTIONS = {"transparent": 0, "v4v6": 0, "defer-accept": 0, "tfo": 0, "name": 1, "process": 1, "thread": 1}


@define
class _Bind:
    """The lines that bind one port in one way. `vips` is empty for every address."""

    line: Statement
    port: int
    vips: list[str]
    certificates: list[str]


def convert(files: Sequence[File], draft: Draft) -> None:
    """Add the load balancers of all files, which are read as one."""
    root = read_sections(files)
    frontends, backends = _list_proxies(root, draft)
    used: set[Statement] = set()
    for frontend in frontends:
        rules = Rules(frontend, draft)
        targets = rules.list_targets(backends)
        if not targets and frontend.take("stats enable", "stats uri", "http-request use-service"):
            draft.drop(Fate.LEFT_OUT, _own_lines(frontend), _LEFT_OUT["stats"])
            continue
        used.update(backend for backend, _ in targets)
        _convert_frontend(frontend, rules, targets, draft)
    for backend in backends.values():
        if backend not in used and backend.begins("backend"):
            draft.drop(Fate.LEFT_OUT, _own_lines(backend), "no converted rule leads to this backend")
    draft.drop_the_rest(root, _LEFT_OUT)


def _list_proxies(root: Statement, draft: Draft) -> tuple[list[Statement], dict[str, Statement]]:
    """Return the frontends, and the backends by name. The lines of its defaults come first in each."""
    proxies: dict[tuple[str, ...], tuple[Statement, Statement]] = {}
    defaults = {"": Statement(())}
    for section in root.take("defaults", *PROXIES):
        parent = defaults.get(section.words[-1] if "from" in section.words else "")
        inherited = parent.children if parent and ("from" in section.words or not section.begins("defaults")) else []
        whole = Statement(section.words, section.file, section.line, [*inherited, *section.children])
        if section.begins("defaults"):
            defaults[""] = defaults[section.word(1)] = whole
        elif (first := proxies.setdefault(section.words[:2], (section, whole))[0]) is not section:
            if [it.words for it in first.walk()] == [it.words for it in section.walk()]:
                section.children = []  # the other machine's copy
            else:
                draft.lose(section, "an earlier section has this name and other lines")
    frontends = [whole for _, whole in proxies.values() if not whole.begins("backend")]
    return frontends, {whole.word(1): whole for _, whole in proxies.values() if not whole.begins("frontend")}


def _own_lines(proxy: Statement) -> Statement:
    """Return a proxy without the lines of its defaults."""
    own = [it for it in proxy.children if it.file == proxy.file and it.line > proxy.line]
    return Statement(proxy.words, proxy.file, proxy.line, own)


def _convert_frontend(
    frontend: Statement, rules: Rules, targets: list[tuple[Statement, Section]], draft: Draft
) -> None:
    is_http = any([it.value("mode") == "http" for it in (frontend, *(backend for backend, _ in targets))])
    protocol, binds = "http" if is_http else "tcp", list(_read_binds(frontend, draft, is_http=is_http))
    main = targets[-1][0] if targets else frontend  # the default backend, if there is one
    common = main if all(backend is main for backend, _ in targets) else frontend  # whose rules all requests pass
    options = _read_limits(frontend, main, draft, is_http=is_http) | rules.read_filters(common, is_http=is_http)
    for bind in binds:
        pools = [(read_pool(backend, bind.port, draft, is_http=is_http), route) for backend, route in targets]
        pools = [(pool, route) for pool, route in pools if pool.backends]
        own = options | (pools[-1][0].options if pools else {}) | {"routes": rules.make_routes(pools, is_http=is_http)}
        if bind.certificates:
            own |= {"tls": {"certificates": [{"certFile": it} for it in bind.certificates]}, "redirectToHttps": False}
        if not pools and not own.get("redirectToHttps"):
            draft.remark(Fate.LOST, bind.line, "no server is left for this port, so it has no load balancer")
            continue
        backends = {str(it): it for pool, _ in pools for it in pool.backends}
        balancer = {"type": protocol, "port": bind.port, "bindTo": bind.vips or "all", "backends": [*backends.values()]}
        balancer |= {"healthCheck": _choose_check([pool for pool, _ in pools], draft), protocol: without_empty(own)}
        name = frontend.word(1) + (f"-{bind.port}" if len(binds) > 1 else "")
        draft.add_balancer(name, without_empty(balancer), bind.line)


def _choose_check(pools: list[Pool], draft: Draft) -> Section | None:
    """Return the check for all backends of a load balancer; remark on backends that had other settings."""
    for pool in pools[:-1]:
        if pool.options != pools[-1].options:
            draft.remark(Fate.LOST, pool.origin, "one port has one way to balance: that of its last backend")
    if all(pool.check == pools[0].check for pool in pools):
        return pools[0].check if pools else None
    for pool in pools:
        draft.remark(Fate.LOST, pool.origin, "one port has one check, and these differ: servers only have to accept")
    return {"type": "tcp"}


def _read_limits(frontend: Statement, backend: Statement, draft: Draft, *, is_http: bool) -> Section:
    def read(proxy: Statement, timeout: str) -> float | None:
        return read_seconds(proxy.last(f"timeout {timeout}"), draft)

    client, server, tunnel = read(frontend, "client"), read(backend, "server"), read(backend, "tunnel")
    times = {"connectTimeout": read(backend, "connect")}
    times["idleTimeout"] = tunnel or min(filter(None, (client, server)), default=None)
    if is_http:
        times |= {"headerTimeout": read(frontend, "http-request"), "requestTimeout": client, "responseTimeout": server}
    retries = draft.read_integer(backend.last("retries"), 0, 1000)
    return {key: write_duration(seconds) for key, seconds in times.items() if seconds} | {
        "tries": None if retries is None else min(retries + 1, 16),
        "maxConnections": min(draft.read_integer(frontend.last("maxconn"), 0, 10**9) or 0, 10**6) or None,
    }


def _read_binds(frontend: Statement, draft: Draft, *, is_http: bool) -> Iterator[_Bind]:
    """Yield one bind for each port and set of certificates."""
    lines = frontend.take("bind")
    if ":" in frontend.word(2):  # before HAProxy 1.6 the address could follow the name
        lines.append(Statement(("bind", frontend.word(2)), frontend.file, frontend.line))
    if not lines:
        draft.remark(Fate.LEFT_OUT, frontend, "it binds no port")
    binds: dict[tuple[int, tuple[str, ...]], _Bind] = {}
    for line in lines:
        if (certificates := _read_certificates(line, draft, is_http=is_http)) is None:
            continue
        for port, vip in (it for part in line.word(1).split(",") for it in _read_ports(line, part, draft)):
            bind = binds.setdefault((port, tuple(certificates)), _Bind(line, port, [vip], certificates))
            bind.vips = [*dict.fromkeys((*bind.vips, vip))] if vip and bind.vips else []
    yield from binds.values()


def _read_certificates(line: Statement, draft: Draft, *, is_http: bool) -> list[str] | None:
    """Return the certificates of a `bind` line; None if serving without one of its options would be wrong."""
    options, certificates = list(line.words[2:]), list[str]()
    while options:
        option = options.pop(0)
        if option == "crt" and options and is_http and options[0].startswith("/") and not options[0].endswith("/"):
            certificates.append(options.pop(0))
        elif option in _PLAIN_OPTIONS:
            del options[: _PLAIN_OPTIONS[option]]
        elif option in ("alpn", "ciphers", "ciphersuites", "ssl-min-ver") or option.startswith(("no-ssl", "no-tls")):
            draft.remark(Fate.CHANGED, line, "clients get HTTP/1.1 and kubevip's own settings of TLS")
            del options[: not option.startswith("no-")]
        elif option != "ssl" or "crt" not in line.words:
            draft.lose(line, f"this port is left out for its option {option}; see `tls` and `proxyProtocolFrom`")
            return None
    return certificates


def _read_ports(line: Statement, text: str, draft: Draft) -> Iterator[tuple[int, str]]:
    """Yield each port of an address with the name of its virtual IP; "" for every address."""
    found = re.fullmatch(r"(?:ipv[46]@)?(.*):([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    ports = range(int(found[2]), int(found[3] or found[2]) + 1) if found else range(0)
    address = parse_address("::" if found is None or found[1] in ("", "*") else found[1])
    if not ports or len(ports) > _MOST_PORTS or not 1 <= ports[0] <= ports[-1] <= 65535:
        draft.remark(Fate.LOST, line, f"expected an address and a port, or up to {_MOST_PORTS} ports")
    elif address is None or address.is_loopback:
        draft.remark(Fate.LOST, line, "kubevip listens on virtual IPs, or on every address")
    else:
        if not (vip := draft.find_vip(address)) and not address.is_unspecified:
            draft.remark(
                Fate.CHANGED, line, "this is no virtual IP of these files, so the port is open on EVERY address"
            )
        yield from ((port, vip) for port in ports)


HAPROXY = Format(name="HAProxy", recognizes=lambda text: bool(_SIGNS.search(text)), convert=convert)
