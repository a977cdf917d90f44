"""Converts keepalived's `virtual_server` blocks, for `kubevip import`.

Each block becomes a load balancer of the proxy "nft", which works in the kernel like IPVS. A `Statement` is one line of
keepalived.conf with its block, and a `Section` is a mapping of the YAML output. The `Draft` is the configuration under
construction, which also collects a remark for each changed or lost line.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_import._draft import RemarkKind, parse_address, without_empty, write_check_timing, write_wait

if TYPE_CHECKING:
    from kubevip_import._draft import Draft, Section
    from kubevip_import._statement import Statement

_CHECKS = {
    "TCP_CHECK": "tcp",
    "SMTP_CHECK": "tcp",
    "HTTP_GET": "http",
    "SSL_GET": "https",
    "DNS_CHECK": "dns",
    "UDP_CHECK": "udp",
}
_MAX_WEIGHT = 256
_MAX_PERSISTENCE_SECONDS = 31 * 86400
_HASHED = "a client's address is hashed: it keeps its backend while that is up"


def convert_virtual_servers(root: Statement, draft: Draft) -> None:
    """Add a load balancer for each virtual server that has an address and a port.

    An example is `virtual_server 10.0.0.9 80 { ... }`, with lines such as `lb_algo wrr` and `lb_kind NAT`, and a
    `real_server` block for each backend.
    """
    for block in root.take("virtual_server"):
        address, port = _read_endpoint(block)
        protocol = (block.value("protocol") or "TCP").lower()
        if not port or protocol not in ("tcp", "udp"):
            draft.remark_lost(
                block, "kubevip balances TCP or UDP for one address and port; no firewall marks, no groups"
            )
            continue
        scheduler = block.last("lb_algo", "lvs_sched")
        algorithm = scheduler.word(1) if scheduler else "wlc"
        servers = [it for it in block.take("real_server", "sorry_server") if _is_server(it, draft)]
        if not servers:
            draft.remark_lost(block, "a virtual server needs a real_server")
            continue
        vip = draft.find_vip(parse_address(address))
        if not vip:
            draft.remark(RemarkKind.CHANGED, block, "this is no virtual IP, so the port is balanced on every address")
        elif block.words[3:]:
            draft.remark(RemarkKind.CHANGED, block, "words after the port are left out")
        method = block.last("lb_kind", "lvs_method")
        is_direct = bool(vip) and method is not None and method.word(1) == "DR"
        if is_direct:
            options = _read_dsr_options(block, scheduler or block, algorithm, draft)
        else:
            options = _read_nat_options(block, scheduler or block, algorithm, protocol, draft)
        backends = _read_backends(block, servers, algorithm, draft)
        check = _read_common_check(block, servers, draft)
        for server, backend in zip(servers, backends, strict=True):
            if check and not server.take(*_CHECKS):
                backend["check"] = False
        if is_direct:
            backends = _use_virtual_port(backends, check, port)

        balancer = {
            "type": protocol,
            "proxy": "nft",
            "port": port,
            "bindTo": [vip] if vip else "all",
            "backends": backends,
            "healthCheck": check,
            "nft": options,
        }
        draft.add_balancer(f"{vip or address}-{protocol}-{port}", without_empty(balancer), block)


def _use_virtual_port(backends: list[Section], check: Section | None, port: int) -> list[Section]:
    """Return the backends with the virtual server's port, and make `check` keep the port of the first real server.

    With direct server return, IPVS ignores the port of a real server, but keepalived still checks that port.
    """
    if check:
        checked_port = check.get("port", backends[0]["port"])
        if checked_port != port:
            check["port"] = checked_port
    return [backend | {"port": port} for backend in backends]


def _read_endpoint(statement: Statement) -> tuple[str, int]:
    """Return the address and the port of a line such as `real_server 10.0.0.5 80`; port 0 if either is invalid."""
    address = parse_address(statement.word(1))
    port = statement.word(2)
    is_valid = address is not None and port.isascii() and port.isdecimal() and len(port) <= 5 and int(port) <= 65535
    return str(address), int(port) if is_valid else 0


def _is_server(server: Statement, draft: Draft) -> bool:
    _, port = _read_endpoint(server)
    if not port:
        draft.remark_lost(server, "expected an address and a port")
    return bool(port)


def _read_backends(block: Statement, servers: list[Statement], algorithm: str, draft: Draft) -> list[Section]:
    """Return a backend for each server, with the weights scaled to kubevip's maximum.

    A server is a block such as `real_server 10.0.0.5 80 { weight 2 }`. A `sorry_server` becomes a backup.
    """
    default = block.last("weight")
    if default and default.word(1) == "0":
        draft.remark(RemarkKind.LEFT_OUT, default, "keepalived accepts the weight 0 only in a real_server")
        default = None
    found = [draft.read_integer(it.last("weight") or default, 0, 65535) for it in servers]
    weights = [1 if it is None else it for it in found]
    if algorithm in ("rr", "lc"):  # these algorithms only distinguish weight 0 from other weights
        weights = [min(it, 1) for it in weights]
    scale = min(_MAX_WEIGHT / max(*weights, 1), 1)
    backends: list[Section] = []
    for server, weight in zip(servers, weights, strict=True):
        address, port = _read_endpoint(server)
        share = weight and max(round(weight * scale), 1)
        backend = {"address": address, "port": port, "weight": None if share == 1 else share}
        backends.append(without_empty(backend | {"backup": server.begins("sorry_server")}))
    return backends


def _read_affinity(block: Statement, algorithm: str, draft: Draft) -> bool:
    """Return whether the virtual server uses sticky sessions, as with `persistence_timeout 50` or `lb_algo sh`."""
    persistence = None
    for line in block.take("persistence_timeout"):
        seconds = line.word(1)
        if not seconds or (re.fullmatch(r"\+?[0-9]{1,9}", seconds) and 1 <= int(seconds) <= _MAX_PERSISTENCE_SECONDS):
            persistence = line
        else:
            reason = f"keepalived ignores a time that is not from 1 to {_MAX_PERSISTENCE_SECONDS} seconds"
            draft.remark(RemarkKind.LEFT_OUT, line, reason)
    if persistence:
        draft.remark(RemarkKind.CHANGED, persistence, _HASHED)
    return bool(persistence) or algorithm in ("sh", "mh")


def _read_dsr_options(block: Statement, scheduler: Statement, algorithm: str, draft: Draft) -> Section:
    """Return the options for a virtual server with `lb_kind DR`."""
    if _read_affinity(block, algorithm, draft):
        return {"direct": True, "clientAffinity": True}
    draft.remark(
        RemarkKind.CHANGED, scheduler, f"a hash of the connection replaces {algorithm}, so all nodes choose alike"
    )
    return {"direct": True}


def _read_nat_options(block: Statement, scheduler: Statement, algorithm: str, protocol: str, draft: Draft) -> Section:
    """Return the options for `lb_kind NAT`, which also replaces the methods that cannot be converted."""
    method = block.last("lb_kind", "lvs_method")
    is_nat = method is None or method.word(1) == "NAT"
    if method and not is_nat:
        draft.remark_lost(
            method, "kubevip translates addresses: servers see the holder, and have to listen on their own"
        )
    if _read_affinity(block, algorithm, draft):
        return {"clientAffinity": True, "masquerade": not is_nat}
    if algorithm in ("lc", "wlc") and protocol == "tcp":
        reason = f"backends take turns by weight; `proxy: tcp` has {algorithm}, but hides the client's address"
        draft.remark(RemarkKind.CHANGED, scheduler, reason)
    elif algorithm not in ("rr", "wrr"):
        draft.remark(RemarkKind.LOST, scheduler, f"the kernel path has no {algorithm}: backends take turns by weight")
    return {"balance": "roundRobin", "masquerade": not is_nat}


def _read_common_check(block: Statement, servers: list[Statement], draft: Draft) -> Section | None:
    """Return the first check of any real server, because a load balancer has one check for all its backends."""
    checks = [(it, _read_check(block, server, it, draft)) for server in servers for it in server.take(*_CHECKS)]
    if not checks:
        for unused in block.take("delay_loop", "retry", "delay_before_retry", "connect_timeout", "virtualhost"):
            draft.remark(RemarkKind.LEFT_OUT, unused, "it sets the timing of checks, and no check is converted")
        return None
    _, first = checks[0]
    for statement, check in checks:
        if check != first:
            draft.remark_lost(statement, "all backends get the same check: the first of this virtual server")
    return first


def _read_check(block: Statement, server: Statement, check: Statement, draft: Draft) -> Section:
    """Convert one check block. A missing setting is inherited from the real server, or from the virtual server.

    Examples are `TCP_CHECK { connect_timeout 3 }` and `HTTP_GET { url { path /health } }`.
    """

    def inherit(*words: str) -> Statement | None:
        return next(filter(None, [it.last(*words) for it in (check, server, block)]), None)

    kind = _CHECKS[check.word(0)]
    port = draft.read_integer(check.last("connect_port"), 1, 65535)
    found: Section = {"type": kind, "port": None if port == _read_endpoint(server)[1] else port}
    if check.begins("SMTP_CHECK"):
        hello = f"HELO {check.value('helo_name') or 'smtpchecker.keepalived.org'}\r\n"
        found |= {"expectPattern": "^220", "then": [{"send": hello, "expectPattern": "^250"}, {"send": "QUIT\r\n"}]}
    if kind == "dns":
        found |= {"query": check.value("name") or ".", "queryType": check.value("type").upper() or "SOA"}
    if kind == "udp":
        found |= _read_datagrams(check, draft)
    if kind in ("http", "https") and (urls := check.take("url")):
        for other in urls[1:]:
            draft.remark_lost(other, "a check requests one path")
        host = urls[0].last("virtualhost") or inherit("virtualhost")
        found["send"] = _write_request(check, urls[0].value("path") or "/", host.word(1) if host else "${backend}")
        found["host"] = kind == "https" and check.last("enable_sni") and host and host.word(1)
        found["status"] = _read_status(urls[0].last("status_code"), draft)
    default_retries = 3 if kind == "dns" else 1
    default_pause = {"tcp": 1, "udp": 1, "dns": None}.get(kind, 3)  # None: as long as `delay_loop`
    retries = draft.read_integer(inherit("retry", "nb_get_retry"), 0, 99)
    interval = draft.read_number(inherit("delay_loop"), 0, 86400) or 60
    timeout = draft.read_number(inherit("connect_timeout"), 0, 86400) or 5
    pause = draft.read_number(inherit("delay_before_retry"), 0, 86400)
    found |= write_check_timing(interval, timeout, rise=1, fall=1 + (default_retries if retries is None else retries))
    found["connectTimeout"] = None if kind in ("dns", "udp") else write_wait(timeout, 0.01)
    found["retryInterval"] = write_wait(default_pause if pause is None else pause)
    return without_empty(found)


def _read_datagrams(check: Statement, draft: Draft) -> Section:
    """Return what a `UDP_CHECK` sends and expects, from lines such as `payload 0a0b` and `require_reply 0c XX 0d`."""
    payload = check.last("payload")
    if payload is None:
        draft.remark(RemarkKind.CHANGED, check, "the check sends one byte, instead of keepalived's own filler")
    keys: Section = {"sendHex": "".join(payload.words[1:]) if payload else "00"}
    reply = check.last("require_reply")
    if reply:
        pairs = re.findall("..", "".join(reply.words[1:]).lower())
        keys["expectPattern"] = "(?s)^" + "".join("." if pair == "xx" else rf"\x{pair}" for pair in pairs)
    return keys


def _write_request(check: Statement, path: str, host: str) -> str:
    """Return the request of `HTTP_GET` and `SSL_GET` (check_http.c of keepalived 2.2)."""
    protocol = check.value("http_protocol").upper()
    version = "1.1" if protocol == "1.1" else "1.0"
    closing = "Connection: close\r\n" if protocol in ("1.0C", "1.1") else ""
    return f"GET {path} HTTP/{version}\r\nUser-Agent: KeepAliveClient\r\n{closing}Host: {host}\r\n\r\n"


def _read_status(line: Statement | None, draft: Draft) -> int | str:
    """Return the expected status of a line such as `status_code 200` or `status_code 200-399`."""
    if line is None:
        return "200-299"
    found = re.fullmatch(r"[2-5][0-9][0-9](-[2-5][0-9][0-9])?", " ".join(line.words[1:]))
    if not found:
        draft.remark_lost(line, "a check expects one status or one range; it takes 200 to 299 now")
        return "200-299"
    return found[0] if found[1] else int(found[0])
