"""How a load balancer checks its backends."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Literal

from attrs import field, frozen

from kubevip._contract.roles import CaFile, Secret
from kubevip._contract.scalars import Duration

if TYPE_CHECKING:
    from collections.abc import Iterator

#: The longest text that a check sends or expects, in bytes.
MAX_TEXT_BYTES = 4096

#: The types of check that each of these keys is for.
_TYPES = {
    "path": ("http", "https"),
    "method": ("http", "https"),
    "status": ("http", "https"),
    "host": ("tls", "http", "https"),
    "caFile": ("tls", "https"),
    "then": ("tcp", "tls"),
}


@frozen(kw_only=True)
class CheckStep:
    """A further step of a check's dialogue: it sends, then it expects. The keys are those of `BackendCheck`."""

    send: Secret | None = field(default=None, repr=False)  # it may hold a password
    """Text to send. A step that sends nothing tests the same answer as the step before it."""
    send_hex: Secret | None = field(default=None, repr=False)
    """Bytes to send instead of text."""
    expect: str | None = None
    """Text that a good answer contains."""
    expect_hex: str | None = None
    """Bytes to expect instead of text."""
    expect_pattern: str | None = None
    """A regular expression to expect instead of text."""

    @property
    def sent_bytes(self) -> bytes:
        """The bytes of `send` or `send_hex`; empty without either."""
        return _bytes_of(self.send, self.send_hex)

    @property
    def expected_bytes(self) -> bytes:
        """The bytes of `expect` or `expect_hex`; empty without either."""
        return _bytes_of(self.expect, self.expect_hex)

    def __attrs_post_init__(self) -> None:
        if problems := [*_step_problems(self)]:
            raise ValueError("; ".join(problems))
        if not (self.sent_bytes or self.expected_bytes or self.expect_pattern):
            raise ValueError("a step needs something to send or to expect")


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
    send: Secret | None = field(default=None, repr=False)  # it may hold a password
    """Text to send. With `http` and `https` it is the whole request, in which `${backend}` stands for HOST:PORT."""
    send_hex: Secret | None = field(default=None, repr=False)
    """Bytes to send instead of text, as pairs of hexadecimal digits; blanks between pairs are ignored."""
    expect: str | None = None
    """Text that the first 64 KiB of a good answer contain; with `http` and `https`, of its body."""
    expect_hex: str | None = None
    """Bytes to expect instead of text, written like `sendHex`."""
    expect_pattern: str | None = None
    """A regular expression to expect instead of text. It is searched in the bytes of the answer."""
    then: tuple[CheckStep, ...] = ()
    """Further steps of `tcp` and `tls`. Each begins when the step before it has got its expected answer."""
    close_connections: bool = False
    """Whether the connections of a backend are reset when it goes down, so that their clients connect again."""
    ca_file: CaFile | None = None
    """CAs (PEM) that must have signed the certificate, with `tls` and `https`; None: any certificate is accepted."""
    interval: Duration = field(default=Duration(2.0))
    """The time from one probe to the next, in seconds."""
    retry_interval: Duration | None = None
    """The pause after a result that counts towards `rise` or `fall`, in seconds; None: `interval` applies."""
    down_interval: Duration | None = None
    """The pause after any other result of a backend that is down, in seconds; None: `interval` applies."""
    timeout: Duration = field(default=Duration(1.0))
    """How long an answer may take, in seconds."""
    connect_timeout: Duration | None = None
    """How long a backend may take to accept, in seconds; `timeout` begins after that. None: `timeout` covers both."""
    rise: int = 2
    """Good answers in a row after which a backend that was down is used again."""
    fall: int = 3
    """Bad answers in a row after which a backend is down. The first answer after a start counts by itself."""
    expect_healthy: int | None = None
    """How many backends pass when nothing is wrong, such as 1 for a primary; the others are no problem. None: all."""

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
        problems = [*self._misplaced_keys(), *_step_problems(self), *self._time_problems()]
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
        for key, count in (("rise", self.rise), ("fall", self.fall)):
            if not 1 <= count <= 100:
                problems.append(f"expected {key} of 1-100, got {count}")
        if self.expect_healthy is not None and self.expect_healthy < 1:
            problems.append(f"expected expectHealthy of at least 1, got {self.expect_healthy}")
        if problems:
            raise ValueError("; ".join(problems))

    def _time_problems(self) -> Iterator[str]:
        if not 0.1 <= self.interval <= 3600:
            yield f"expected an interval of 100ms-1h, got {self.interval:g} s"
        if not 0.01 <= self.timeout <= 3600:
            yield f"expected a timeout of 10ms-1h, got {self.timeout:g} s"
        for key, seconds, min_seconds in (
            ("retryInterval", self.retry_interval, 0.1),
            ("downInterval", self.down_interval, 0.1),
            ("connectTimeout", self.connect_timeout, 0.01),
        ):
            if seconds is not None and not min_seconds <= seconds <= 3600:
                yield f"{key}: expected {min_seconds * 1000:g}ms-1h, got {seconds:g} s"

    def _misplaced_keys(self) -> Iterator[str]:
        path = None if self.path == "/" else self.path
        method = None if self.method == "GET" else self.method
        values = (path, method, self.status, self.host, self.ca_file, self.then or None)
        for (key, types), value in zip(_TYPES.items(), values, strict=True):
            if value is not None and self.type not in types:
                yield f"{key} is for {', '.join(types[:-1])} and {types[-1]}, not for {self.type}"
        if self.type in ("http", "https") and (self.send or self.send_hex):
            if path or method:
                yield "send is the whole request, so it excludes path and method"
            if self.send is not None and not re.match(r"\S+ \S+ HTTP/1\.[01]\r\n(.+\r\n)*\r\n", self.send):
                yield f'send: expected a whole request for {self.type}, like "GET / HTTP/1.0\\r\\n\\r\\n"'


def _step_problems(step: BackendCheck | CheckStep) -> Iterator[str]:
    yield from _text_problems("send", step.send, step.send_hex)
    yield from _text_problems("expect", step.expect, step.expect_hex)
    if step.expect_pattern is None:
        return
    if step.expect is not None or step.expect_hex is not None:
        yield "expectPattern excludes expect and expectHex"
    try:
        re.compile(step.expect_pattern.encode())
    except (re.error, ValueError, OverflowError, RecursionError) as error:
        yield f"expectPattern: expected a regular expression: {error}"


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
            if not 1 <= size <= MAX_TEXT_BYTES:
                yield f"{key}: expected 1-{MAX_TEXT_BYTES} bytes, got {size}"
