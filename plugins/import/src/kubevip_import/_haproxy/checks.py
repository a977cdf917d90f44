"""Converts the health check of a backend."""

from __future__ import annotations

import re
import struct
from typing import TYPE_CHECKING

from kubevip_import._draft import Fate, without_empty, write_pace
from kubevip_import._haproxy.syntax import read_options, read_seconds
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from kubevip_import._draft import Draft, Section

_KINDS = ("httpchk", "tcp-check", "ssl-hello-chk", "smtpchk", "mysql-check", "pgsql-check", "redis-check")
_CHECKS = tuple(f"option {kind}" for kind in _KINDS)
_CONNECT_OPTIONS = {"default": 0, "ssl": 0, "linger": 0, "port": 1, "comment": 1}


def read_check(settings: Statement, server: Statement, draft: Draft) -> Section | None:
    """Return the check of a server, given the lines of its backend; without a `port` it is the server's own."""
    option, switch = settings.last(*_CHECKS), server.last("check", "no-check")
    steps = settings.take("http-check", "tcp-check")
    if switch is None or switch.begins("no-check"):
        for unused in (*([option] if option else []), *steps):
            draft.remark(Fate.LEFT_OUT, unused, "HAProxy checks only servers that have `check`")
        return None
    kind = option.word(1) if option else ""
    if option and any(_is_own(it, settings) for it in (option, *steps)):
        for unused in (it for it in steps if not _is_own(it, settings)):
            draft.remark(Fate.LEFT_OUT, unused, "a backend with a check of its own takes no step from its defaults")
        steps = [it for it in steps if _is_own(it, settings)]
        if kind == "httpchk" and not _is_own(option, settings):  # its request is such a step, too
            option = Statement(option.words[:2], option.file, option.line)
            if not any(it.word(1) == "send" for it in steps):
                draft.lose(steps[0], "HAProxy 2.6 sends no request then; write `option httpchk` into this backend")
    for unused in (*settings.take(*_CHECKS)[:-1], *steps):
        if unused.word(0) != {"httpchk": "http-check", "tcp-check": "tcp-check"}.get(kind):
            draft.remark(Fate.LEFT_OUT, unused, "HAProxy runs only the last kind of check that a backend names")
            steps = [it for it in steps if it is not unused]
    port, is_tls = _read_connection(server, steps, draft)
    steps = [it for it in steps if it.word(1) not in ("connect", "comment")]
    if option and kind == "httpchk":
        check = {"type": "https" if is_tls else "http", **_read_request(option, steps, draft)}
    else:
        dialogue = _read_dialogue(option, steps, draft) if option else {}
        check = {"type": "tls" if is_tls or kind == "ssl-hello-chk" else "tcp", **dialogue}
    check |= {"port": port, "closeConnections": server.value("on-marked-down") == "shutdown-sessions"}
    check |= {"caFile": is_tls and server.value("verify") != "none" and server.value("ca-file")}
    interval = read_seconds(server.last("inter"), draft) or 2
    timeout = read_seconds(settings.last("timeout check"), draft)
    rise, fall = (draft.read_integer(server.last(key), 1, 100) for key in ("rise", "fall"))
    return without_empty(check) | write_pace(interval, timeout, rise=rise or 2, fall=fall or 3)


def _is_own(line: Statement, proxy: Statement) -> bool:
    """Return whether a line stands in the section of a proxy, and not in its defaults."""
    return line.file == proxy.file and line.line > proxy.line


def _read_connection(server: Statement, steps: list[Statement], draft: Draft) -> tuple[int | None, bool]:
    """Return the port of a check, and whether it encrypts. Only a check of the server's own port is like a client."""
    port = draft.read_integer(server.last("port"), 1, 65535)
    is_like_client = port is None
    is_tls = bool(server.last("check-ssl") or (server.last("ssl") and is_like_client))
    for number, step in enumerate(it for it in steps if it.word(1) != "comment"):
        if step.word(1) != "connect":
            continue
        options = read_options(step, 2, _CONNECT_OPTIONS)
        if number or any(it.word(0) not in _CONNECT_OPTIONS for it in options.children):
            draft.lose(step, "a check opens one connection, to a port of the server")
            continue
        port = draft.read_integer(options.last("port"), 1, 65535) or port
        is_like_client &= options.last("default") is not None
        is_tls = bool(options.last("ssl")) or (is_tls and options.last("default") is not None)
    if not is_like_client and port is None and server.last("ssl", "send-proxy", "send-proxy-v2"):
        draft.lose(steps[0], "a check of the server's own port connects as clients do")
    return port, is_tls


def _read_request(option: Statement, steps: list[Statement], draft: Draft) -> Section:
    """Return the keys of a check by HTTP."""
    words = option.words[2:]
    method, path = words[:2] if len(words) > 1 else ("OPTIONS", words[0] if words else "/")
    found = re.search(r"\nHost: ?([\w.:-]+)", option.word(4), re.IGNORECASE | re.ASCII)
    keys: Section = {"path": path, "host": found and found[1]}
    for step in steps:
        said = dict(zip(step.words[2:], step.words[3:], strict=False))
        has_host = "Host" in said or "host" in said
        if step.word(1) == "send" and not {"body", "uri-lf"} & said.keys() and step.words.count("hdr") <= has_host:
            method, keys["path"] = said.get("meth", method), said.get("uri") or keys["path"]
            keys["host"] = said.get("Host") or said.get("host") or keys["host"]
        elif step.word(1) == "expect" and "status" not in keys and (status := _read_status(step.words[2:])):
            keys["status"] = status
        elif step.begins("http-check expect string") and "expect" not in keys:
            keys["expect"] = step.word(3)
        else:
            draft.lose(step, "a check requests one path, and expects one range of statuses and one text")
    if "expect" in keys:
        keys.setdefault("status", "200-599")
    if others := {it.lower() for it in re.findall(r"\n([\w-]+):", option.word(4))} - {"host"}:
        fate = Fate.CHANGED if others <= {"user-agent", "connection", "accept"} else Fate.LOST
        draft.remark(fate, option, "a check sends no other field than Host")
    if not keys["path"].startswith("/"):
        draft.remark(Fate.CHANGED if keys["path"] == "*" else Fate.LOST, option, "the check asks for the path /")
        keys["path"] = "/"
    if method not in ("GET", "HEAD", "OPTIONS"):
        draft.lose(option, "a check asks by GET, HEAD or OPTIONS")
        method = "GET"
    return {"method": None if method == "GET" else method, **keys}


def _read_status(words: tuple[str, ...]) -> int | str | None:
    """Return the one status or the range that a check expects; None if it expects something else."""
    if len(words) != 2 or words[0] not in ("status", "rstatus"):
        return None
    if words[0] == "status":
        found = re.fullmatch(r"([2-5][0-9][0-9])(-[2-5][0-9][0-9])?", words[1])
        return found and (words[1] if found[2] else int(words[1]))
    try:
        good = [it for it in range(200, 600) if len(words[1]) < 40 and re.search(words[1], str(it))]
    except re.error:
        return None
    return f"{good[0]}-{good[-1]}" if good and good[-1] - good[0] == len(good) - 1 else None


def _read_dialogue(option: Statement, steps: list[Statement], draft: Draft) -> Section:
    """Return the keys of a check that sends some bytes and expects others."""
    kind, user = option.word(1), option.word(3).encode() if option.word(2) == "user" else b""
    if kind == "mysql-check" and user:  # logs in without a password, and quits
        login = struct.pack("<IIB23x", 0x8200, 1 << 24, 33) + user + b"\0\0"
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
        key, other = ("sendHex", "send") if step.word(1) == "send-binary" else ("send", "sendHex")
        if step.word(1) in ("send", "send-binary") and other not in keys:
            keys[key] = keys.get(key, "") + step.word(2)
        elif step.begins("tcp-check expect string", "tcp-check expect binary"):
            expected.append(step)
        else:
            draft.lose(step, "a check sends one text, and expects one")
    telling = [it for it in expected if it.word(3) not in ("+OK", "+PONG")] or expected
    for step in expected:
        if step is not telling[-1]:
            fate = Fate.LOST if step in telling else Fate.CHANGED
            draft.remark(fate, step, "a check expects one text: the most telling")
    if telling:
        keys["expectHex" if telling[-1].word(2) == "binary" else "expect"] = telling[-1].word(3)
    return keys
