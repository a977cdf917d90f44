"""Converts a backend of haproxy.cfg for `kubevip import`: its servers, its balancing algorithm and its limits.

HAProxy has many settings for each server, but kubevip has them once for all backends of a load balancer. The first
server's settings are therefore used. A `Proxy` is a frontend or backend section, a `Statement` is one line, and a
`Section` is a mapping of the YAML output. The `Draft` collects a remark for each line that is changed or lost.
"""

from __future__ import annotations

import posixpath
import re
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_import._draft import RemarkKind, find_typo, parse_address, without_empty, write_duration
from kubevip_import._haproxy.checks import read_check
from kubevip_import._haproxy.keywords import KEYWORDS, SERVER_ARGUMENTS
from kubevip_import._haproxy.server_tls import read_server_tls, remark_on_tls, use_own_names
from kubevip_import._haproxy.syntax import read_options, read_seconds, read_timeout
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._haproxy.binds import Bind
    from kubevip_import._haproxy.proxies import Proxy

#: The keys that kubevip refuses if a route has backends.
SWITCHING_KEYS = ("singleBackend", "closeBackupConnections")
#: The options of `server` that the import accepts.
SERVER_OPTIONS = (
    *("check", "no-check", "backup", "disabled", "ssl", "check-ssl", "send-proxy", "send-proxy-v2", "weight", "port"),
    *("inter", "rise", "fall", "maxconn", "maxqueue", "slowstart", "verify", "ca-file", "verifyhost", "on-marked-down"),
    *("cookie", "id", "init-addr", "resolve-prefer", "resolvers", "check-sni", "downinter", "fastinter", "minconn"),
    *("on-marked-up", "source", "sni", "ciphers", "tfo"),
)
BALANCES = {"roundrobin": None, "static-rr": None, "source": None, "random": None, "leastconn": "leastConnections"}
_MODES = ("http-keep-alive", "http-server-close", "httpclose")
#: The options of `cookie` that kubevip's cookie lacks, and whose loss browsers or servers would notice.
_LOST_COOKIE_OPTIONS = ("secure", "attr", "maxidle", "maxlife", "postonly", "preserve")
_SHARED_KEY = re.compile(r"dst|dst_port|be_id|fe_id|be_name|always_true|(?:int|str)\(\w+\)")
_LOCAL_RESOLVERS = {"127.0.0.11", "127.0.0.53"}  # of Docker and of systemd-resolved
_HOST_NAME = re.compile(r"(?:\w[\w-]{0,62}\.){0,16}[A-Za-z_][\w-]{0,62}\.?", re.ASCII)


@frozen(kw_only=True)
class Pool:
    """The servers of one backend by HOST:PORT, and its keys: those of the proxy, and `healthCheck`."""

    servers: dict[str, Section]
    keys: Section


def read_pool(backend: Proxy, frontend: Proxy, bind: Bind, settings: Statement, draft: Draft) -> Pool:
    """Return the servers of a backend, for clients that come to `bind`. `settings` has the lines of `global`.

    Each server comes from a line such as `server web1 10.0.0.5:8080 check weight 2`.
    """
    is_http = frontend.is_http or backend.is_http
    resolvers = settings.take("resolvers")
    servers: dict[str, Section] = {}
    first: Section = {}  # the settings of the first server, which all servers get
    check: Section | None = None  # the first health check of any server
    unchecked: list[str] = []  # the servers without `check`
    cookies: list[str] = []
    closes_backups = False
    lines = [*_list_servers(backend, settings, draft)]
    has_own_name = use_own_names(lines)
    for server in lines:
        endpoint = _read_endpoint(server, bind.port)
        if endpoint is None or (server.last("ssl") and not is_http):
            _remark_on_server(
                server, "only HTTP is encrypted to servers" if endpoint else "expected a host and a port", draft
            )
            continue
        host, own_port = endpoint
        if parse_address(host) is None and _needs_own_resolvers(server, resolvers):
            _remark_on_server(server, "kubevip asks this machine's name servers; see that they know this name", draft)
        keys = _read_server_keys(backend.settings, server, own_port, draft, is_http=is_http)
        own_check = keys.pop("healthCheck")
        keys["backendTls"] = read_server_tls(
            server, own_check, draft, has_own_name=has_own_name, is_behind_tls=bool(bind.tls)
        )
        check = check or own_check
        if not servers:
            first = keys
        if keys != first or own_check not in (None, check):
            _remark_on_server(server, "all servers get the check and the limits of the first one", draft)

        name = f"[{host}]:{own_port}" if ":" in host else f"{host}:{own_port}"
        weight = 0 if server.last("disabled") else draft.read_integer(server.last("weight"), 0, 256)
        if name in servers:
            _remark_on_server(server, "an earlier server has this address; give that one more weight", draft)
            continue
        servers[name] = _write_server(server, name, endpoint, weight)
        cookies.append(server.value("cookie"))
        closes_backups |= server.value("on-marked-up") == "shutdown-backup-sessions" and not server.last("backup")
        if not own_check:
            unchecked.append(name)
        if server.last("ssl", "check-ssl"):
            remark_on_tls(server, settings, draft)

    if check:
        for name in unchecked:
            servers[name]["check"] = False

    keys = first | _read_balance(backend.settings, draft) | _read_limits(frontend, backend, draft)
    keys["healthCheck"] = check
    keys["closeBackupConnections"] = closes_backups and bool(check)
    keys["singleBackend"] = _read_single_backend(backend.settings, draft, has_check=bool(check))
    if sum("backup" in it for it in servers.values()) > 1:
        keys["backups"] = "all" if backend.settings.last("option allbackups") else "first"
    keys["cookieAffinity"] = is_http and _read_cookie(backend.settings, cookies, draft)
    if not keys["clientAffinity"] and not keys["cookieAffinity"]:
        for line in backend.settings.take("ignore-persist"):
            draft.remark(RemarkKind.LEFT_OUT, line, "no client is bound to a server here")
    reuse = _read_reuse(frontend, backend, draft) if is_http else {}
    return Pool(servers=servers, keys=without_empty(keys) | reuse)


def _write_server(server: Statement, name: str, endpoint: tuple[str, int], weight: int | None) -> Section:
    """Return the entry of `backends` for a `server` line. `name` is its HOST:PORT."""
    host, port = endpoint
    location = {"url": f"https://{name}"} if server.last("ssl") else {"address": host, "port": port}
    is_backup = server.last("backup") is not None
    return without_empty({**location, "weight": None if weight == 1 else weight, "backup": is_backup})


def read_connection_mode(proxy: Statement) -> str:
    """Return a proxy's HTTP connection mode, such as "http-keep-alive". The last option wins.

    Example lines are `option http-server-close` and `no option httpclose`.
    """
    mode = "http-keep-alive"
    for line in proxy.take(*(f"{start} {it}" for start in ("option", "no option") for it in _MODES)):
        if line.begins("option"):
            mode = line.word(1)
        elif line.word(2) == mode:
            mode = "http-keep-alive"
    return mode


def _read_reuse(frontend: Proxy, backend: Proxy, draft: Draft) -> Section:
    """Return the key `reuseConnections`, from `http-reuse` or `option httpclose`. Its default is `http-reuse safe`."""
    modes = {read_connection_mode(it.settings) for it in (frontend, backend)}
    line = backend.settings.last("http-reuse")
    if line and line.word(1) == "never":
        draft.remark(RemarkKind.CHANGED, line, "each request gets a new connection, so no two clients share one")
        return {"reuseConnections": False}
    if modes != {"http-keep-alive"}:
        return {"reuseConnections": False}
    return {"reuseConnections": True} if line and line.word(1) == "always" else {}


def _list_servers(backend: Proxy, settings: Statement, draft: Draft) -> Iterator[Statement]:
    """Yield each `server` line, with its options as children. The options of `default-server` come first.

    For example, after `default-server inter 5s`, the line `server web1 10.0.0.5:80 check` gets the children `inter 5s`
    and `check`.
    """
    defaults = [Statement(("verify", "none"))] if settings.value("ssl-server-verify") == "none" else []
    # Not marked as handled yet, because the line has no effect unless a server uses TLS.
    defaults += [
        Statement(("ciphers", it.word(1))) for it in settings.children if it.begins("ssl-default-server-ciphers")
    ]
    base = settings.value("ca-base")
    for line in backend.servers:
        line.is_handled = True
        server = read_options(line, 3 if line.word(0) == "server" else 1, SERVER_ARGUMENTS)
        for lacking in (option.word(0) for option in server.children if option.word(0) not in SERVER_OPTIONS):
            name = lacking.partition("(")[0]
            reason = find_typo(name, KEYWORDS, "HAProxy") or f"kubevip lacks the option {name}"
            draft.remark(RemarkKind.LOST, line, f"the server is kept without one of its options: {reason}")
            if name not in SERVER_ARGUMENTS:  # the words after it may be its arguments
                break
        for option in server.children:
            if option.word(0) == "ca-file":
                option.words = (
                    "ca-file",
                    "" if option.word(1) == "@system-ca" else posixpath.join(base, option.word(1)),
                )
        server.children[:0] = defaults
        if line.word(0) == "server":
            yield server
        else:
            defaults = server.children


def _needs_own_resolvers(server: Statement, resolvers: Sequence[Statement]) -> bool:
    """Return whether a server's host name may be known only to HAProxy's own name servers.

    An example is `server app app.internal:80 resolvers dns init-addr none`. With the default `init-addr`, HAProxy
    resolves the name through the system at startup, so kubevip can resolve it too.
    """
    own = [line for it in resolvers if it.word(1) == server.value("resolvers") for line in it.children]
    addresses = {it.word(2).removesuffix(":53") for it in own if it.begins("nameserver")}
    methods = set(server.value("init-addr").split(","))
    return not addresses <= _LOCAL_RESOLVERS and not methods <= {"", "last", "libc"}


def _remark_on_server(server: Statement, reason: str, draft: Draft) -> None:
    """Report a `server` line as lost, once. Its children are options on the same line, and need no remarks."""
    draft.remark(RemarkKind.LOST, server, reason)


def _read_endpoint(server: Statement, port: int) -> tuple[str, int] | None:
    """Return a server's host and port. A missing port or an offset is relative to the client's port.

    For clients of port 80, `server a 10.0.0.5` gives port 80, `server a 10.0.0.5:+1` gives 81, and `server a
    10.0.0.5:8080` gives 8080. Return None if the host or the port is invalid.
    """
    found = re.fullmatch(r"(?:ipv[46]@)?(.+?)(?::([-+]?)([0-9]{1,5}))?", server.word(2))
    if found is None:
        return None
    host, sign, digits = found.groups()
    if sign:
        port += int(sign + digits)
    elif digits:
        port = int(digits)

    address = parse_address(host)
    is_host = _HOST_NAME.fullmatch(host) if address is None else not (address.is_unspecified or address.is_multicast)
    return (str(address or host), port) if is_host and 1 <= port <= 65535 else None


def _read_server_keys(backend: Statement, server: Statement, port: int, draft: Draft, *, is_http: bool) -> Section:
    """Return the settings that HAProxy has for each server, but kubevip has once for all backends.

    They come from options such as `check maxconn 100 slowstart 30s send-proxy`.
    """
    check = read_check(backend, server, draft)
    keys: Section = {"healthCheck": check}
    if check and check.get("port") == port:
        del check["port"]
        if server.last("send-proxy", "send-proxy-v2") or (server.last("ssl") and check["type"] in ("tcp", "http")):
            _remark_on_server(server, "a check of the server's own port connects as clients do", draft)
    connections = draft.read_integer(server.last("maxconn"), 0, 10**6)
    if connections:
        waiting = draft.read_integer(server.last("maxqueue"), 0, 10**6) or 10**6
        timeout = write_duration(read_timeout(backend, ("queue", "connect"), draft))
        keys["backendLimit"] = {"connections": connections, "waiting": waiting, "timeout": timeout}
    if server.value("minconn") not in ("", "0", server.value("maxconn")):
        _remark_on_server(
            server, "kubevip has no minconn, so the server may get `maxconn` connections at any load", draft
        )
    seconds = read_seconds(server.last("slowstart"), draft)
    if seconds:
        keys["slowStart"] = write_duration(seconds)
    header = server.last("send-proxy", "send-proxy-v2")
    if header and is_http:
        _remark_on_server(server, "only TCP sends a PROXY header; HTTP sends X-Forwarded-For", draft)
    elif header:
        keys["proxyProtocol"] = "v2" if header.begins("send-proxy-v2") else "v1"
    keys["sourceAddress"] = _read_source(backend, server, draft)
    return keys


def _read_source(backend: Statement, server: Statement, draft: Draft) -> str | None:
    """Return `sourceAddress`, from a line `source 10.0.0.9` or from that option of a server."""
    inherited = backend.last("source")
    line = server.last("source") or inherited
    if line is None:
        return None
    address = parse_address(line.word(1).removesuffix(":0")) or parse_address(line.word(1))
    if address is None or line.words[2:]:
        reason = "kubevip can choose the source address, but not its port or interface, nor use the client's address"
        draft.remark(RemarkKind.LOST, line, reason)
        return None
    return None if address.is_unspecified else str(address)


def read_idle_seconds(frontend: Proxy, backend: Proxy, draft: Draft) -> float:
    """Return how long a TCP connection or a WebSocket may be idle."""
    client = read_timeout(frontend.settings, ["client"], draft)
    server = read_timeout(backend.settings, ["server"], draft)
    return read_seconds(backend.settings.last("timeout tunnel"), draft) or min(client, server)


def _read_limits(frontend: Proxy, backend: Proxy, draft: Draft) -> Section:
    """Return the timeouts and the number of attempts, from lines such as `timeout server 30s` and `retries 3`."""
    tunnel = read_idle_seconds(frontend, backend, draft)
    times = {"connectTimeout": min(read_timeout(backend.settings, ["connect"], draft), 120), "idleTimeout": tunnel}
    if frontend.is_http or backend.is_http:  # idleTimeout covers both responses and WebSockets
        server = read_timeout(backend.settings, ["server"], draft)
        times |= {"responseTimeout": server, "idleTimeout": max(tunnel, server)}
    retries = draft.read_integer(backend.settings.last("retries"), 0, 1000)
    # 3 is HAProxy's default, and only kubevip's default waits for a restarting backend as that does.
    tries = None if retries is None or retries == 3 else min(retries + 1, 16)
    return {**{key: write_duration(seconds) for key, seconds in times.items()}, "tries": tries}


def _read_balance(backend: Statement, draft: Draft) -> Section:
    """Return the keys for the balancing algorithm, and for sticky sessions by source address.

    Example lines are `balance leastconn` and `stick on src`.
    """
    balance = backend.last("balance")
    algorithm = (balance and balance.word(1)) or "roundrobin"
    if balance and (algorithm == "random" or algorithm not in BALANCES):
        draft.remark(
            RemarkKind.CHANGED if algorithm in BALANCES else RemarkKind.LOST, balance, "the backends take turns instead"
        )
    sticks = {it.word(1): it for it in backend.children if it.word(0) == "stick" and it.words[2:] == ("src",)}
    is_sticky = "on" in sticks or len(sticks) == 2
    for line in sticks.values():
        if is_sticky:
            draft.remark(RemarkKind.CHANGED, line, "a client's address is hashed, and needs no table")
        else:
            draft.remark(
                RemarkKind.LEFT_OUT, line, "a table binds clients only if one rule fills it and another reads it"
            )
    return {"balance": BALANCES.get(algorithm), "clientAffinity": is_sticky or algorithm == "source"}


def _read_single_backend(backend: Statement, draft: Draft, *, has_check: bool) -> bool:
    """Return whether a rule such as `stick on dst` binds all clients to one server, by a key that they all share."""
    rules = (line for line in backend.children if line.begins("stick on") and len(line.words) == 3)
    line = next((rule for rule in rules if _SHARED_KEY.fullmatch(rule.word(2))), None)
    if line is None:
        return False
    if has_check:
        reason = "the first server that is up gets all clients until it fails; its connections are then closed"
        draft.remark(RemarkKind.CHANGED, line, reason)
    else:
        draft.remark_lost(line, "`singleBackend` needs a health check; add `check` to the servers")
    return has_check


def _read_cookie(backend: Statement, values: list[str], draft: Draft) -> str:
    """Return the name of the sticky-session cookie, or "" if there is none. `values` has each server's value.

    An example is `cookie SERVERID insert indirect`, and a server's value is its option `cookie web1`.
    """
    line = backend.last("cookie")
    if line is None:
        return ""
    options = set(line.words[2:])
    if not any(values) and "dynamic" not in options:
        draft.remark(RemarkKind.LEFT_OUT, line, "no server has a value for this cookie, so it binds no client")
    elif "insert" in options and "domain" not in options and re.fullmatch(r"[\w-]{1,64}", line.word(1), re.ASCII):
        _remark_on_cookie(line, draft)
        return line.word(1)
    elif len(values) == 1:
        draft.remark(
            RemarkKind.CHANGED, line, "one server needs no cookie; clients of a changed cookie may have to sign in"
        )
    else:
        draft.remark_lost(line, "kubevip only inserts a cookie of its own, for one host; see `cookieAffinity`")
    return ""


def _remark_on_cookie(line: Statement, draft: Draft) -> None:
    """Report how kubevip's cookie differs from that of a line such as `cookie SERVERID insert secure`."""
    options = line.words[2:]
    attributes = "kubevip's cookie always has `Path=/; HttpOnly; SameSite=Lax`"
    lost = [it for it in _LOST_COOKIE_OPTIONS if it in options]
    if lost:
        draft.remark_lost(line, f"the cookie is kept without `{'`, `'.join(lost)}`: {attributes}")
        return
    reason = f"the cookie gets new values, so each client may change its backend once; {attributes}"
    if "indirect" in options:
        reason += "; servers see it despite `indirect`"
    if "nocache" in options:
        reason += "; `nocache` is dropped, so a shared cache may store it"
    draft.remark(RemarkKind.CHANGED, line, reason)
