"""Converts a backend: its servers, its way to balance, and its health check."""

from __future__ import annotations

import re
import struct
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_import._draft import Fate, parse_address, without_empty, write_duration, write_pace
from kubevip_import._haproxy.syntax import read_seconds
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from kubevip_import._draft import Draft, Section

_HOST_NAME = re.compile(r"(?:\w[\w-]{0,62}\.){0,16}[A-Za-z_][\w-]{0,62}\.?", re.ASCII)
_FLAGS = {"check", "no-check", "backup", "disabled", "ssl", "check-ssl", "send-proxy", "send-proxy-v2", "tfo"}
_VALUES = {
    *("weight", "port", "inter", "rise", "fall", "maxconn", "maxqueue", "slowstart", "verify", "ca-file"),
    *("on-marked-down", "verifyhost", "cookie", "id", "resolvers", "resolve-prefer", "init-addr"),
}
_PACES = {"downinter", "fastinter", "minconn"}
_KINDS = ("httpchk", "tcp-check", "ssl-hello-chk", "smtpchk", "mysql-check", "pgsql-check", "redis-check")
_CHECKS = tuple(f"option {kind}" for kind in _KINDS)


@frozen(kw_only=True)
class Pool:
    """The servers of one backend. `endpoints` has each as HOST:PORT; `options` are keys of the proxy."""

    origin: Statement
    backends: list[Section]
    endpoints: list[str]
    check: Section | None
    options: Section


def read_pool(backend: Statement, port: int, draft: Draft, *, is_http: bool) -> Pool:
    """Return the servers of a backend, for clients that come to `port`."""
    backends: list[Section] = []
    endpoints: list[str] = []
    settings: list[tuple[Statement, Section | None, Section]] = []  # of each server: its check, and keys of the proxy
    defaults: list[Statement] = []
    for line in backend.take("default-server", "server"):
        if line.begins("default-server"):
            defaults += _read_options(line, 1, draft)
            continue
        server = Statement(line.words, line.file, line.line, [*defaults, *_read_options(line, 3, draft)])
        if (endpoint := _read_endpoint(server, port)) is None or (server.last("ssl") and not is_http):
            draft.lose(line, "only HTTP is encrypted to servers" if endpoint else "expected a host and a port")
            continue
        host, own_port = endpoint
        weight = 0 if server.last("disabled") else draft.read_integer(server.last("weight"), 0, 256)
        is_backup = server.last("backup") is not None
        if is_backup and any(it.get("backup") for it in backends) and not backend.last("option allbackups"):
            draft.remark(
                Fate.LOST, line, "kubevip uses all backups at once, so later ones get weight 0 and never serve"
            )
            weight = 0
        if is_http and server.last("send-proxy", "send-proxy-v2"):
            draft.remark(Fate.LOST, line, "only TCP sends a PROXY header; HTTP sends X-Forwarded-For")
            server.children = [it for it in server.children if not it.word(0).startswith("send-proxy")]
        endpoints.append(f"[{host}]:{own_port}" if ":" in host else f"{host}:{own_port}")
        place = {"url": f"https://{endpoints[-1]}"} if server.last("ssl") else {"address": host, "port": own_port}
        backends.append(without_empty({**place, "weight": None if weight == 1 else weight, "backup": is_backup}))
        settings.append(
            (line, _read_check(backend, server, own_port, draft), _read_server_keys(backend, server, draft))
        )
    _, check, options = settings[0] if settings else (backend, None, {})
    for line, *own in settings:
        if own != [check, options]:
            draft.remark(Fate.LOST, line, "all servers get the check and the limits of the first one")
    options = options | _read_balance(backend, draft, is_http=is_http)
    return Pool(origin=backend, backends=backends, endpoints=endpoints, check=check, options=options)


def _read_options(line: Statement, start: int, draft: Draft) -> list[Statement]:
    """Return the options of a server, each as a line of its own."""
    options: list[Statement] = []
    words = iter(line.words[start:])
    for word in words:
        if word in _PACES:
            draft.remark(Fate.CHANGED, line, f"kubevip has no {word}")
        elif word not in _FLAGS | _VALUES:
            draft.remark(Fate.LOST, line, "kubevip lacks one of these options; the server is kept without it")
        option = (word, next(words, "")) if word in _VALUES | _PACES else (word,)
        options.append(Statement(option, line.file, line.line))
    return options


def _read_endpoint(server: Statement, port: int) -> tuple[str, int] | None:
    """Return host and port of a server; one without a port, or with an offset, follows the client's."""
    found = re.fullmatch(r"(?:ipv[46]@)?(.+?)(?::([-+]?)([0-9]{1,5}))?", server.word(2))
    if found is None:
        return None
    host, address = found[1], parse_address(found[1])
    port = (port if found[2] != "" else 0) + int(f"{found[2] or ''}{found[3] or 0}")
    is_host = _HOST_NAME.fullmatch(host) if address is None else not (address.is_unspecified or address.is_multicast)
    return (str(address or host), port) if is_host and 1 <= port <= 65535 else None


def _read_server_keys(backend: Statement, server: Statement, draft: Draft) -> Section:
    keys: Section = {}
    if connections := draft.read_integer(server.last("maxconn"), 0, 10**6):
        waiting, timeout_line = draft.read_integer(server.last("maxqueue"), 0, 10**6), backend.last("timeout queue")
        timeout = (seconds := read_seconds(timeout_line, draft)) and write_duration(seconds)
        keys["backendLimit"] = without_empty(
            {"connections": connections, "waiting": waiting or None, "timeout": timeout}
        )
    if seconds := read_seconds(server.last("slowstart"), draft):
        keys["slowStart"] = write_duration(seconds)
    if header := server.last("send-proxy", "send-proxy-v2"):
        keys["proxyProtocol"] = "v2" if header.begins("send-proxy-v2") else "v1"
    if server.last("ssl"):
        trust = without_empty({"caFile": server.value("ca-file"), "serverName": server.value("verifyhost")})
        keys["backendTls"] = {"verify": False} if server.value("verify") == "none" else trust
    return keys


def _read_balance(backend: Statement, draft: Draft, *, is_http: bool) -> Section:
    balance, keys = backend.last("balance"), dict[str, object]()
    algorithm = balance.word(1) if balance else ""
    if algorithm == "leastconn":
        keys["balance"] = "leastConnections"
    elif balance and algorithm not in ("", "roundrobin", "static-rr", "source"):
        draft.remark(Fate.CHANGED if algorithm == "random" else Fate.LOST, balance, "the backends take turns instead")
    if stick := backend.last("stick on src"):
        draft.remark(Fate.CHANGED, stick, "a client's address is hashed, and needs no table")
    if stick or algorithm == "source":
        keys["clientAffinity"] = True
    if is_http and (cookie := backend.last("cookie")):
        if "insert" in cookie.words and re.fullmatch(r"[\w-]{1,64}", cookie.word(1), re.ASCII):
            keys["cookieAffinity"] = cookie.word(1)
            draft.remark(Fate.CHANGED, cookie, "the cookie gets new values, so each client may change its backend once")
        else:
            draft.lose(cookie, "kubevip only inserts a cookie of its own; see `cookieAffinity`")
    return keys


def _read_check(backend: Statement, server: Statement, port: int, draft: Draft) -> Section | None:
    option, switch = backend.last(*_CHECKS), server.last("check", "no-check")
    steps = backend.take("http-check", "tcp-check")
    if switch is None or switch.begins("no-check"):
        for unused in (*([option] if option else []), *steps):
            draft.remark(Fate.LEFT_OUT, unused, "HAProxy checks only servers that have `check`")
        return None
    kind = option.word(1) if option else ""
    for unused in (*backend.take(*_CHECKS)[:-1], *steps):
        if unused.word(0) != {"httpchk": "http-check", "tcp-check": "tcp-check"}.get(kind):
            draft.remark(Fate.LEFT_OUT, unused, "HAProxy runs only the last kind of check that a backend names")
            steps = [it for it in steps if it is not unused]
    own_port = draft.read_integer(server.last("port"), 1, 65535)
    is_tls = bool(server.last("check-ssl") or (server.last("ssl") and not own_port)) or kind == "ssl-hello-chk"
    if option and kind == "httpchk":
        check = {"type": "https" if is_tls else "http", **_read_request(option, steps, draft)}
    else:
        check = {"type": "tls" if is_tls else "tcp", **(_read_dialogue(option, steps, draft) if option else {})}
    check |= {"port": None if own_port == port else own_port}
    check |= {"closeConnections": server.value("on-marked-down") == "shutdown-sessions"}
    check |= {"caFile": is_tls and server.value("verify") != "none" and server.value("ca-file")}
    interval, timeout_line = read_seconds(server.last("inter"), draft) or 2, backend.last("timeout check")
    timeout = draft.limit_timeout(timeout_line, read_seconds(timeout_line, draft), interval)
    rise, fall = (draft.read_integer(server.last(key), 1, 100) for key in ("rise", "fall"))
    return without_empty(check) | write_pace(interval, timeout, rise=rise or 2, fall=fall or 3)


def _read_request(option: Statement, steps: list[Statement], draft: Draft) -> Section:
    """Return the keys of a check by HTTP."""
    words = option.words[2:]
    method, path = words[:2] if len(words) > 1 else ("OPTIONS", words[0] if words else "/")
    found = re.search(r"\nHost: ?([\w.:-]+)", option.word(4), re.IGNORECASE | re.ASCII)
    keys: Section = {"path": path, "host": found and found[1]}
    for step in steps:
        said = dict(zip(step.words[2:], step.words[3:], strict=False))
        has_host = "Host" in said or "host" in said
        if step.begins("http-check send") and "body" not in said and step.words.count("hdr") <= has_host:
            method, keys["path"] = said.get("meth", method), said.get("uri") or keys["path"]
            keys["host"] = said.get("Host") or said.get("host") or keys["host"]
        elif step.begins("http-check expect status") and re.fullmatch(r"[2-5][0-9][0-9]", step.word(3)):
            keys["status"] = int(step.word(3))
        elif step.begins("http-check expect string"):
            keys["expect"] = step.word(3)
        elif step.words != ("http-check", "connect"):
            draft.lose(step, "a check requests one path, and expects one status or text")
    if re.search("authorization|cookie", option.word(4), re.IGNORECASE):
        draft.remark(Fate.LOST, option, "a check cannot sign in")
    elif method != "GET" or option.word(4).count("\n") > bool(found):
        draft.remark(Fate.CHANGED, option, "the check asks by GET, with no other field than Host")
    return keys


def _read_dialogue(option: Statement, steps: list[Statement], draft: Draft) -> Section:
    """Return the keys of a check that sends some bytes and expects others."""
    kind, user = option.word(1), option.word(3).encode() if option.word(2) == "user" else b""
    if kind == "mysql-check" and user:  # logs in without a password, and quits
        login = struct.pack("<IIB23x", 0x88200, 1 << 24, 33) + user + b"\0\0caching_sha2_password\0"
        sent = struct.pack("<I", len(login) | 1 << 24) + login + b"\1\0\0\0\1"
        return {"sendHex": sent.hex(), "expectHex": "0700000200"}
    if kind == "pgsql-check" and user:  # begins to log in, and expects the request for authentication
        login = b"\0\3\0\0user\0" + user + b"\0\0"
        return {"sendHex": (struct.pack("!I", len(login) + 4) + login).hex(), "expectHex": "52000000"}
    if kind in ("mysql-check", "pgsql-check"):
        draft.remark(Fate.CHANGED, option, "without a user, servers only have to accept a connection")
    keys: Section = {"redis-check": {"send": "PING\r\n", "expect": "+PONG"}, "smtpchk": {"expect": "220"}}.get(kind, {})
    expected: list[Statement] = []
    for step in steps:
        if step.begins("tcp-check send"):
            keys["send"] = keys.get("send", "") + step.word(2)
        elif step.begins("tcp-check expect string"):
            expected.append(step)
        elif step.words != ("tcp-check", "connect") and not step.begins("tcp-check comment"):
            draft.lose(step, "a check sends one text, and expects one")
    telling = [it for it in expected if it.word(3) not in ("+OK", "+PONG")] or expected
    for step in expected:
        if step is not telling[-1]:
            draft.remark(
                Fate.LOST if step in telling else Fate.CHANGED, step, "a check expects one text: the most telling"
            )
    return keys | ({"expect": telling[-1].word(3)} if telling else {})
