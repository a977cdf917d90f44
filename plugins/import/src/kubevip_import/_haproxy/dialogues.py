"""Converts what HAProxy's health checks send and expect, for `kubevip import` (HAProxy 2.6, src/tcpcheck.c).

kubevip has no built-in checks for protocols such as SMTP or MySQL, so this module spells out their bytes as steps of
`send` and `expect`. A `Statement` is one line of haproxy.cfg, and a `Section` is a mapping of the YAML output.
`draft.remark_lost` reports a line that cannot be converted.
"""

from __future__ import annotations

import re
import struct
from typing import TYPE_CHECKING

from kubevip_import._haproxy.patterns import count_groups
from kubevip_import._haproxy.syntax import UnsupportedError, read_options

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._statement import Statement

_SEND_OPTIONS = {"meth": 1, "uri": 1, "ver": 1, "hdr": 2, "body": 1, "comment": 1}
_WITHOUT_LENGTH = ("GET", "HEAD", "OPTIONS", "DELETE")  # unless they have a body
_EXPECT_KEYS = {"string": "expect", "binary": "expectHex", "rstring": "expectPattern"}


def read_request(option: Statement, steps: Sequence[Statement], draft: Draft) -> Section:
    """Return the keys of an HTTP health check.

    `option` is a line such as `option httpchk GET /health`. `steps` are lines such as `http-check send hdr Host
    example.com` and `http-check expect status 200`.
    """
    words = option.words[2:]
    method, uri = words[:2] if len(words) > 1 else ("OPTIONS", words[0] if words else "/")
    header_text, _, body = option.word(4).partition("\r\n\r\n")
    version, *lines = header_text.split("\r\n")
    headers = [(name, value) for name, _, value in (it.partition(":") for it in lines)]
    keys: Section = {}
    for step in steps:
        options = read_options(step, 2, _SEND_OPTIONS)
        if step.word(1) == "send" and not keys and all(it.word(0) in _SEND_OPTIONS for it in options.children):
            method = options.value("meth") or method
            uri = options.value("uri") or uri
            version = options.value("ver") or version
            body = options.value("body") or body
            headers = [(it.word(1), it.word(2)) for it in options.take("hdr")] or headers
        elif step.word(1) == "expect" and "status" not in keys and (status := _read_status(_list_arguments(step))):
            keys["status"] = status
        elif step.word(1) == "expect" and keys.keys() <= {"status"} and (expected := _read_expect(step)):
            keys |= expected
        else:
            draft.remark_lost(step, "a check sends one request, and expects one range of statuses and one text")
    if keys:
        keys.setdefault("status", "200-599")
    if any("%" in value for _, value in headers) or not re.fullmatch(r"\S+ \S+", f"{method} {uri}"):
        draft.remark_lost(option, "a check sends a method, a URI, and headers of plain text")
        return keys
    is_1_0 = version in ("", "HTTP/1.0")
    return {"send": _write_request(method, uri, dict(headers), body, is_1_0=is_1_0), **keys}


def _write_request(method: str, uri: str, given: Mapping[str, str], body: str, *, is_1_0: bool) -> str:
    """Return the text of the HTTP request that HAProxy would send."""
    headers = {name.lower(): value.strip() for name, value in given.items() if value.strip()}
    is_keep_alive = headers.pop("connection", "").lower() == "keep-alive"
    for name in ("content-length", "transfer-encoding"):
        headers.pop(name, None)
    if body or method not in _WITHOUT_LENGTH:
        headers["content-length"] = str(len(body.encode()))
    if is_keep_alive == is_1_0:  # otherwise the HTTP version implies it
        headers["connection"] = "keep-alive" if is_keep_alive else "close"
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{method} {uri} HTTP/1.{0 if is_1_0 else 1}\r\n{lines}\r\n{body}"


def _list_arguments(step: Statement) -> tuple[str, ...]:
    """Return the words of a step after its verb, without its comment."""
    words = step.words[2:]
    if words[:1] == ("comment",):
        return words[2:]
    return words[:-2] if len(words) > 2 and words[-2] == "comment" else words


def _read_status(words: Sequence[str]) -> int | str | None:
    """Return the one status or the range that a check expects; None if it expects something else.

    For example, `status 200` gives 200, and `rstatus ^2` gives "200-299".
    """
    found = re.fullmatch(r"(! ?)?(r?status) (\S{1,40})", " ".join(words))
    if found is None:
        return None
    negation, keyword, value = found.groups()
    statuses = range(200, 600)
    if keyword == "status":
        ranges = [re.fullmatch(r"([0-9]{3})(?:-([0-9]{3}))?", it) for it in value.split(",")]
        named = {status for it in ranges if it for status in range(int(it[1]), int(it[2] or it[1]) + 1)}
    else:
        named = {it for it in statuses if re.search(value, str(it))} if _is_pattern(value) else set[int]()
    accepted = [it for it in statuses if named and (it in named) != bool(negation)]
    if not accepted or accepted[-1] - accepted[0] != len(accepted) - 1:  # kubevip accepts only a range without gaps
        return None
    return accepted[0] if len(accepted) == 1 else f"{accepted[0]}-{accepted[-1]}"


def _read_expect(step: Statement) -> Section:
    """Return the key for the text that a step expects; nothing if it expects something else.

    For example, `tcp-check expect string +OK` gives `{"expect": "+OK"}`.
    """
    words = _list_arguments(step)
    if len(words) != 2 or words[0] not in _EXPECT_KEYS or (words[0] == "rstring" and not _is_pattern(words[1])):
        return {}
    return {_EXPECT_KEYS[words[0]]: words[1]}


def _is_pattern(text: str) -> bool:
    try:
        count_groups(text)
    except UnsupportedError:
        return False
    return True


def read_dialogue(option: Statement, lines: Sequence[Statement], draft: Draft) -> Section:
    """Return the keys of a check that does not use HTTP. `lines` are the steps of `option tcp-check`."""
    steps = _read_steps(lines, draft) if option.word(1) == "tcp-check" else _list_protocol_steps(option, draft)
    return {**steps[0], "then": steps[1:]} if steps else {}


def _read_steps(lines: Sequence[Statement], draft: Draft) -> list[Section]:
    """Convert lines such as `tcp-check send PING` and `tcp-check expect string PONG`.

    One step of kubevip sends and then expects, so these two lines become one step.
    """
    steps: list[Section] = []
    for line in lines:
        words = _list_arguments(line)
        last_step_only_sends = bool(steps) and steps[-1].keys() <= {"send", "sendHex"}
        if line.word(1) in ("send", "send-binary") and len(words) == 1:
            key = "send" if line.word(1) == "send" else "sendHex"
            if last_step_only_sends and key in steps[-1]:
                steps[-1][key] += words[0]
            else:
                steps.append({key: words[0]})
        elif line.word(1) == "expect" and (expected := _read_expect(line)):
            steps.append(steps.pop() | expected if last_step_only_sends else expected)
        else:
            draft.remark_lost(line, "a step sends text or bytes, or expects text, bytes or a pattern")
    return steps


def _list_protocol_steps(option: Statement, draft: Draft) -> list[Section]:
    """Return the steps of a built-in check, such as `option redis-check` or `option pgsql-check user app`."""
    kind = option.word(1)
    user = option.word(3).encode() if option.word(2) == "user" else b""
    if kind == "ssl-hello-chk":  # any record of a handshake or of an alert will do
        return [{"sendHex": _make_hello().hex(), "expectPattern": r"(?s)^[\x15\x16]...."}]
    if kind == "redis-check":
        return [{"send": "*1\r\n$4\r\nPING\r\n", "expect": "+PONG\r\n"}]
    if kind == "smtpchk":
        is_given = option.word(2) in ("HELO", "EHLO") and option.word(3)
        greeting = " ".join(option.words[2:4]) if is_given else "HELO localhost"
        return [
            {"expectPattern": r"^2\d\d[ \r]"},
            {"send": f"{greeting}\r\n", "expectPattern": r"^(2\d\d-[^\r]*\r\n)*2\d\d[ \r]"},
            {"send": "QUIT\r\n", "expectPattern": r"^2\d\d[- \r]"},
        ]
    if kind == "mysql-check":
        return [_make_mysql_step(user, is_old=option.word(4) == "pre-41")]
    if not user:
        draft.remark_lost(option, "expected a user")
        return []
    login = b"\0\3\0\0user\0" + user + b"\0\0"  # PostgreSQL: begins to log in, and expects a request to authenticate
    request = r"(?s)^R\x00{3}.\x00{3}[\x00\x02-\x07\x09\x0a]"
    return [{"sendHex": (struct.pack("!I", len(login) + 4) + login).hex(), "expectPattern": request}]


def _make_hello() -> bytes:
    """Return an SSL 3.0 ClientHello without extensions (RFC 6101 5.6.1.2). HAProxy's also contains the time."""
    ciphers = b"".join(struct.pack("!H", it) for it in (*range(0x01, 0x1C), *range(0x2F, 0x3B)))
    hello = b"\3\0" + bytes(4) + 2 * b"HAPROXYSSLCHK\n" + b"\0" + struct.pack("!H", len(ciphers)) + ciphers + b"\1\0"
    message = struct.pack("!I", 1 << 24 | len(hello)) + hello
    return b"\x16\3\0" + struct.pack("!H", len(message)) + message


def _make_mysql_step(user: bytes, *, is_old: bool) -> Section:
    """Return the step that logs in without a password, and quits. A packet that begins with 0xff is an error."""
    greeting = r"(?s)^...\x00[^\xff]"
    if not user:
        return {"expectPattern": greeting}
    login = (b"\0\x80\0\0\1" if is_old else struct.pack("<IIB23x", 0x8200, 0x1008000, 33)) + user + b"\0\0"
    sent = struct.pack("<I", len(login) | 1 << 24) + login + b"\1\0\0\0\1"
    return {"sendHex": sent.hex(), "expectPattern": greeting + r".{20,}\x00.\x00\x00\x02[^\xff]"}
