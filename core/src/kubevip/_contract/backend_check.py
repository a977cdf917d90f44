"""How a load balancer checks its backends."""

from __future__ import annotations

import re
from pathlib import Path as FilePath
from typing import TYPE_CHECKING, Literal

from attrs import field, frozen

from kubevip._contract.scalars import Duration

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The longest text that a check sends or expects, in bytes.
MOST_TEXT_BYTES = 4096

#: The types of check that each of these keys is for.
_TYPES = {
    "path": ("http", "https"),
    "method": ("http", "https"),
    "status": ("http", "https"),
    "host": ("tls", "http", "https"),
    "caFile": ("tls", "https"),
    "send": ("tcp", "tls"),
    "sendHex": ("tcp", "tls"),
}


@frozen(kw_only=True)
class BackendCheck:
    """The repeated check of each backend of a load balancer: `healthCheck: {type: http, path: /healthz}`.

    A check reaches a backend as clients' traffic does: with the same PROXY header, TLS and version of HTTP.
    """

    type: Literal["tcp", "tls", "http", "https"]
    """A backend has to accept a connection, encrypt it, or answer a request, in plain or encrypted."""
    port: int | None = None
    """Another port of the backend to check. It gets no PROXY header, and TLS only if `type` says so."""
    host: str | None = None
    """The `Host` of the request, and the server name of TLS where `backendTls` has none; None: the backend's own."""
    path: str = "/"
    """The path that `http` and `https` request."""
    method: Literal["GET", "HEAD", "OPTIONS"] = "GET"
    """The method of that request."""
    status: int | str | None = None
    """The status that a good answer has, or a range like "200-404"; None: any of 200 to 399."""
    send: str | None = field(default=None, repr=False)  # it may hold a password
    """Text that `tcp` and `tls` send."""
    send_hex: str | None = field(default=None, repr=False)
    """Bytes to send instead of text, as pairs of hexadecimal digits; blanks between pairs are ignored."""
    expect: str | None = None
    """Text that the first 64 KiB of a good answer contain; with `http` and `https`, of its body."""
    expect_hex: str | None = None
    """Bytes to expect instead of text, written like `sendHex`."""
    close_connections: bool = False
    """Whether the connections of a backend are reset when it goes down, so that their clients connect again."""
    ca_file: FilePath | None = None
    """Authorities (PEM) that must have signed the certificate, with `tls` and `https`; None: any will do."""
    interval: Duration = field(default=Duration(2.0))
    """The time from one probe to the next, in seconds."""
    timeout: Duration = field(default=Duration(1.0))
    """How long an answer may take, in seconds."""
    rise: int = 2
    """Good answers in a row after which a backend that was down is used again."""
    fall: int = 3
    """Bad answers in a row after which a backend is down. The first answer after a start counts by itself."""
    expect_healthy: int | None = None
    """How many backends pass when all is well, such as 1 for a primary; the others are no problem. None: all."""

    @property
    def statuses(self) -> tuple[int, int]:
        """The lowest and the highest status of a good answer."""
        found = re.fullmatch(r"([0-9]{3})(?:-([0-9]{3}))?", "200-399" if self.status is None else str(self.status))
        return (0, 0) if found is None else (int(found[1]), int(found[2] or found[1]))

    @property
    def sent_bytes(self) -> bytes:
        """The bytes of `send` or `send_hex`; empty without either."""
        return _bytes_of(self.send, self.send_hex)

    @property
    def expected_bytes(self) -> bytes:
        """The bytes of `expect` or `expect_hex`; empty without either."""
        return _bytes_of(self.expect, self.expect_hex)

    def __attrs_post_init__(self) -> None:
        problems = [
            *self._misplaced_keys(),
            *_text_problems("send", self.send, self.send_hex),
            *_text_problems("expect", self.expect, self.expect_hex),
        ]
        if self.port is not None and not 1 <= self.port <= 65535:
            problems.append(f"expected a port of 1-65535, got {self.port}")
        if self.host is not None and not re.fullmatch(
            r"[\w-]{1,63}(?:\.[\w-]{1,63}){0,16}(?::\d{1,5})?", self.host, re.ASCII
        ):
            problems.append(f"expected a host like shop.example.org, got {self.host[:80]!r}")
        if not self.path.startswith("/") or not self.path.isascii() or not self.path.isprintable() or " " in self.path:
            problems.append(f"expected a path like /healthz, got {self.path[:80]!r}")
        if not 200 <= self.statuses[0] <= self.statuses[1] <= 599:
            problems.append(f"expected a status of 200-599, got {str(self.status)[:20]}")
        if not 0.1 <= self.interval <= 3600:
            problems.append(f"expected an interval of 100ms-1h, got {self.interval:g} s")
        if not 0.01 <= self.timeout <= 3600:
            problems.append(f"expected a timeout of 10ms-1h, got {self.timeout:g} s")
        for key, count in (("rise", self.rise), ("fall", self.fall)):
            if not 1 <= count <= 100:
                problems.append(f"expected {key} of 1-100, got {count}")
        if self.expect_healthy is not None and self.expect_healthy < 1:
            problems.append(f"expected expectHealthy of at least 1, got {self.expect_healthy}")
        if problems:
            raise ValueError("; ".join(problems))

    def _misplaced_keys(self) -> Iterator[str]:
        path = None if self.path == "/" else self.path
        values = (
            path,
            None if self.method == "GET" else self.method,
            self.status,
            self.host,
            self.ca_file,
            self.send,
            self.send_hex,
        )
        for (key, types), value in zip(_TYPES.items(), values, strict=True):
            if value is not None and self.type not in types:
                yield f"{key} is for {', '.join(types[:-1])} and {types[-1]}, not for {self.type}"


def _bytes_of(text: str | None, digits: str | None) -> bytes:
    return bytes.fromhex(digits or "") if text is None else text.encode(errors="replace")


def _text_problems(key: str, text: str | None, digits: str | None) -> Iterator[str]:
    if text is not None and digits is not None:
        yield f"set {key} or {key}Hex, not both"
    elif text is not None or digits is not None:
        try:
            size = len(_bytes_of(text, digits))
        except ValueError:
            yield f'{key}Hex: expected pairs of hexadecimal digits, like "00 0a ff"'
        else:
            if not 1 <= size <= MOST_TEXT_BYTES:
                yield f"{key}: expected 1-{MOST_TEXT_BYTES} bytes, got {size}"
