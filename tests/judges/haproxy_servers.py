"""Servers for every address of loopback, in threads. They tell what they saw; those in `failing` fail their checks.

They are as choosy as real ones: SMTP refuses a client that talks first, and NAMED a handshake without its name.
"""

from __future__ import annotations

import json
import select
import socket
import ssl
import struct
import threading  # noqa: TID251 -- servers beside clients that block
import time
from collections import defaultdict
from contextlib import suppress

from tests.support.certificates import Authority

HTTP, HTTP_TOO, HTTPS, HELLO, SMTP, MYSQL, POSTGRES, REDIS, NAMED, CLOSED = range(8000, 8010)
SLOW_SECONDS = 2.0
SEEN_FIELDS = (
    "x-one",
    "x-two",
    "x-real-ip",
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-port",
    "x-forwarded-host",
)

_GREETING = b"\n8.0.0\0" + bytes(4) + b"12345678\0\xff\xff\x21\2\0\xff\xff\x15" + bytes(10) + b"123456789012\0"
#: By port: what a server says first, what it answers when it is well, and what when it is not.
_DIALOGUES = {
    SMTP: (b"220 here\r\n", b"250 well\r\n", b""),
    MYSQL: (struct.pack("<I", len(_GREETING)) + _GREETING, b"\7\0\0\2\0\0\0\2\0\0\0", b""),
    POSTGRES: (b"", b"R\0\0\0\x08\0\0\0\0", b"E\0\0\0\x0cSFATAL\0\0"),
    REDIS: (b"", b"+PONG\r\n", b"-LOADING\r\n"),
}


def prepare(folder) -> Authority:
    """Write the files that the configurations name."""
    authority = Authority(folder)
    (folder / "certificates").mkdir()
    for name in ("shop.example.org", "other.test", "inside.example", "client.example"):
        authority.issue(name)
    for name in ("www.example.net", "shop.example.org"):
        (folder / "certificates" / f"{name}.pem").write_bytes(authority.issue(name).read_bytes())
    (folder / "sources").write_text("# the office\n127.0.1.3\n\n  192.0.2.0/24\n")
    for status in (200, 403, 503):
        body = f"text-of {status}\n"
        head = f"HTTP/1.1 {status} Own\r\nContent-Type: text/plain\r\nContent-Length: {len(body)}\r\n\r\n"
        (folder / f"{status}.http").write_text(head + body)
    return authority


def start(authority: Authority, failing: set[str]) -> dict[str, list[tuple[float, str]]]:
    """Serve in this network namespace until the process ends. Return the time and bytes of each check, by address."""
    context, named, checks = authority.server("inside.example"), authority.server("inside.example"), defaultdict(list)
    named.sni_callback = lambda _, name, __: (
        None if name == "inside.example" else ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
    )

    def serve(sock, port):
        address, began = sock.getsockname()[0], time.monotonic()

        def note(sent):
            checks[address].append((began, f"{port} {sent!r}"))

        with suppress(OSError, ValueError), sock:
            if port in _DIALOGUES:
                note(_converse(sock, *_DIALOGUES[port], is_well=address not in failing))
            elif port != HELLO or address not in failing:
                proxied = _read_proxy_header(sock)
                if (hello := sock.recv(512, socket.MSG_PEEK)).startswith(b"\x16\3\0"):
                    note(hello[:11] + hello[15:])  # without its time
                tls = {HTTPS: context, HELLO: context, NAMED: named}.get(port)
                with tls.wrap_socket(sock.dup(), True) if tls else sock as stream:
                    _answer(stream, address, proxied, failing, note)

    def accept(listening, port):
        while True:
            threading.Thread(target=serve, args=(listening.accept()[0], port), daemon=True).start()

    for port in range(HTTP, CLOSED):
        threading.Thread(
            target=accept, args=(socket.create_server(("", port), backlog=1024), port), daemon=True
        ).start()
    return checks


def _converse(sock, first, good, bad, *, is_well) -> bytes:
    """Return all that the client has sent."""
    received = b""
    if first.startswith(b"220") and select.select([sock], [], [], 0.05)[0] and sock.recv(1, socket.MSG_PEEK):
        return b"before the greeting"
    if first and not is_well:
        return received
    with suppress(OSError):
        sock.sendall(first)
        while data := sock.recv(4096):
            received += data
            sock.sendall(good if is_well else bad)
            if good.startswith((b"R", b"\7")):
                time.sleep(0.1)  # noqa: TID251 -- a close with unread bytes would reset the answer
                break
    return received


def _read_proxy_header(sock) -> str:
    """Return the version of a PROXY header and the last four bytes of its client; "" without one."""
    start = sock.recv(256, socket.MSG_PEEK)
    if start.startswith(b"PROXY "):
        words = sock.recv(start.index(b"\n") + 1).decode().split()
        return " ".join(["v1", *(it.removeprefix("::ffff:") for it in words[2:3])])
    if start.startswith(b"\r\n\r\n\0"):
        header = sock.recv(16 + int.from_bytes(start[14:16]))
        return f"v2 {(header[16:20] if header[13] == 0x11 else header[28:32]).hex()}"
    return ""


def _answer(stream: socket.socket | ssl.SSLSocket, address: str, proxied: str, failing: set[str], note) -> None:
    with stream.makefile("rb") as lines:
        while first := lines.readline().decode():
            method, target, _ = first.split()
            fields: dict[str, list[str]] = {}
            while (line := lines.readline().decode()).strip():
                first += line
                fields.setdefault(line.partition(":")[0].lower(), []).append(line.partition(":")[2].strip())
            if is_check := "x-client" not in fields:
                note(first.encode() + lines.read(int(fields.get("content-length", [0])[0])))
            status = _judge_check(method, target, fields, address in failing) if is_check else 200
            time.sleep(SLOW_SECONDS * target.endswith("slow"))  # noqa: TID251
            seen = {name: ", ".join(fields[name]) for name in SEEN_FIELDS if name in fields}
            seen |= {"server": address, "request": f"{method} {target}", "host": fields.get("host"), "proxy": proxied}
            seen["backend is to close"] = fields.get("connection") == ["close"]
            body = b"sick" if status == 503 else b"well"
            stream.sendall(
                f"HTTP/1.1 {status} Seen\r\nX-Seen: {json.dumps(seen)}\r\nX-Served: own\r\nSet-Cookie: session=1\r\n"
                f"Content-Length: {len(body)}\r\n\r\n".encode()
                + (b"" if method == "HEAD" else body)
            )
            if is_check:
                return


def _judge_check(method: str, target: str, fields: dict[str, list[str]], is_failing: bool) -> int:
    if is_failing:
        return 503
    if target.startswith("/only-") and target != f"/only-{method.lower()}":
        return 405
    return 404 if target == "/missing" or (target == "/by-host" and fields.get("host") != ["inside.example"]) else 200
