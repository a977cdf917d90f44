"""The `healthCheck` section of a load balancer, which says how to check its backends.

The core converts the user's YAML into these classes, validates it, and passes it to the proxy plugin, which runs the
checks. The docstrings of the fields are also the text of the configuration reference.
"""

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

_DNS_NAME = re.compile(r"\.|(?=.{1,253}$)[\w-]{1,63}(?:\.[\w-]{1,63})*\.?", re.ASCII)  # RFC 1035 2.3.4

#: The types of check that each of these keys is for.
_TYPES = {
    "path": ("http", "https"),
    "method": ("http", "https"),
    "status": ("http", "https"),
    "host": ("tls", "http", "https"),
    "caFile": ("tls", "https"),
    "then": ("tcp", "tls"),
    "connectTimeout": ("tcp", "tls", "http", "https"),
    "query": ("dns",),
    "queryType": ("dns",),
}


@frozen(kw_only=True)
class CheckStep:
    """A further step of a `tcp` or `tls` check, for protocols that need more than one exchange.

    A step first sends its data, and then waits for the response that it expects. It needs at least one of the two.
    """

    send: Secret | None = field(default=None, repr=False)  # it may hold a password
    """Text to send to the backend, at most 4 KiB. A step that sends nothing asks for no new response. It looks for its
    `expect` in the same response as the previous step, including any data that arrives later.
    """
    send_hex: Secret | None = field(default=None, repr=False)
    """Bytes to send instead of `send`, as pairs of hexadecimal digits such as `"00 0a ff"`."""
    expect: str | None = None
    """Text that the backend's response must contain, at most 4 KiB."""
    expect_hex: str | None = None
    """Bytes that the backend's response must contain, as pairs of hexadecimal digits. Use this key instead of `expect`.
    """
    expect_pattern: str | None = None
    """A regular expression that must match somewhere in the backend's response. Use this key instead of `expect`."""

    @property
    def sent_bytes(self) -> bytes:
        """The bytes of `send` or `send_hex`; empty without either."""
        return _bytes_of(self.send, self.send_hex)

    @property
    def expected_bytes(self) -> bytes:
        """The bytes of `expect` or `expect_hex`; empty without either."""
        return _bytes_of(self.expect, self.expect_hex)

    def __attrs_post_init__(self) -> None:
        problems = [*_step_problems(self)]
        if problems:
            raise ValueError("; ".join(problems))
        if not (self.sent_bytes or self.expected_bytes or self.expect_pattern):
            raise ValueError("a step needs something to send or to expect")


@frozen(kw_only=True)
class BackendCheck:
    """A health check of backends keeps clients away from the backends that have failed.

    An example is `healthCheck: {type: http, path: /healthz}`. Only a backend that has passed the check gets new
    connections or requests. Each check opens a new connection, and reaches the backend as client traffic does: with the
    same PROXY protocol header, TLS settings and HTTP version.

    Every node checks the backends, including the standby nodes, so a failover does not have to wait for a check.
    """

    type: Literal["tcp", "tls", "http", "https", "udp", "dns"]
    """The kind of check. With `tcp` the backend has to accept a connection, and with `tls` the backend has to complete
    a TLS handshake. With `http` and `https` the backend has to answer a request. `http` also uses TLS if the backend's
    URL begins with `https://`. With `dns` the backend has to answer a DNS query over UDP. `udp` sends one datagram,
    and the response has to match `expect`. If you expect nothing, a `udp` check fails only when the backend's machine
    reports that the port is closed, so it does not detect a machine that is down.
    """
    port: int | None = None
    """The port to check, if it is not the port that serves the clients. A check on another port sends no PROXY protocol
    header, does not use HTTP/2, and uses TLS only if `type` is `tls` or `https`.
    """
    host: str | None = None
    """The `Host` header of the check's request. The value is also the TLS server name, unless `backendTls` has a
    `serverName` or verifies the check's connection. The default is the backend's host name or address. A check of
    `type: tcp` cannot have this key.
    """
    path: str = "/"
    """The path that an `http` or `https` check requests."""
    method: Literal["GET", "HEAD", "OPTIONS"] = "GET"
    """The method of the request that an `http` or `https` check sends."""
    status: int | str | None = None
    """The HTTP status with which a backend passes an `http` or `https` check. Give one status from 200 to 599, or a
    range such as `"200-404"`. The default is `"200-399"`.
    """
    send: Secret | None = field(default=None, repr=False)  # it may hold a password
    """Text to send to the backend, at most 4 KiB. For an `http` or `https` check, the text is the whole request and
    replaces `path` and `method`. In such a request, `${backend}` stands for the backend's `HOST:PORT`.
    """
    send_hex: Secret | None = field(default=None, repr=False)
    """Bytes to send instead of `send`, as pairs of hexadecimal digits such as `"00 0a ff"`. Spaces between the pairs
    are ignored.
    """
    expect: str | None = None
    """Text of at most 4 KiB that must appear in the first 64 KiB of the backend's response. An `http` or `https` check
    searches only the body of the response.
    """
    expect_hex: str | None = None
    """Bytes that must appear in the backend's response, as pairs of hexadecimal digits. Use this key instead of
    `expect`.
    """
    expect_pattern: str | None = None
    """A regular expression, in Python's syntax, that must match somewhere in the first 64 KiB of the backend's
    response. Use this key instead of `expect`. An `http` or `https` check searches only the body of the response.
    """
    then: tuple[CheckStep, ...] = ()
    """Further steps of a `tcp` or `tls` check, each of which sends data, expects data, or both. A step begins when the
    step before it has received the response that it expects.
    """
    query: str | None = None
    """The name that a `dns` check asks for, such as `example.org`. The backend passes if it responds without an error.
    By default the check asks for the root zone, and any response passes, even a refusal.
    """
    query_type: Literal["A", "AAAA", "CNAME", "MX", "NS", "PTR", "SOA", "SRV", "TXT"] = "A"
    """The type of record that a `dns` check asks for."""
    close_connections: bool = False
    """If true, kubevip resets the open connections of a backend when the check marks it as down. The clients can then
    reconnect to a healthy backend.
    """
    ca_file: CaFile | None = None
    """A PEM file with the CAs that may sign the backend's certificate, for a `tls` or `https` check. Without this key,
    a check on the port of an `https://` backend verifies the certificate as the proxy does, by `backendTls`. Any other
    check then accepts any certificate.
    """
    interval: Duration = field(default=Duration(2.0))
    """The time from one check of a backend to the next, from `100ms` to `1h`."""
    retry_interval: Duration | None = None
    """The time until the next check after a result that contradicts the backend's state: a healthy backend has failed a
    check, or a backend that is down has passed one. A short time confirms the change sooner. The range is `100ms` to
    `1h`, and the default is `interval`.
    """
    down_interval: Duration | None = None
    """The time until the next check of a backend that is down and has failed again. The range is `100ms` to `1h`, and
    the default is `interval`.
    """
    timeout: Duration = field(default=Duration(1.0))
    """How long the backend may take to respond before the check fails, from `10ms` to `1h`."""
    connect_timeout: Duration | None = None
    """How long the backend may take to accept the check's connection, from `10ms` to `1h`. If you set this key,
    `timeout` starts when the connection is open. By default `timeout` covers both connecting and responding.
    """
    rise: int = 2
    """How many checks in a row a backend that is down has to pass before it gets clients again, from 1 to 100."""
    fall: int = 3
    """How many checks in a row a backend has to fail before it is marked as down, from 1 to 100. The first result of a
    new backend takes effect at once, without waiting for `rise` or `fall`.
    """
    expect_healthy: int | None = None
    """How many backends pass the check when all is well, such as 1 if only the primary of a database passes.
    `kubevip status` then reports a problem only when fewer backends pass. By default all backends are expected to pass.
    """

    @property
    def statuses(self) -> tuple[int, int]:
        """The lowest and the highest HTTP status with which a backend passes the check."""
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
        problems += self._datagram_problems()
        if self.port is not None and not 1 <= self.port <= 65535:
            problems.append(f"expected a port of 1-65535, got {self.port}")
        if self.host is not None and not re.fullmatch(
            r"[\w-]{1,63}(?:\.[\w-]{1,63}){0,16}(?::\d{1,5})?", self.host, re.ASCII
        ):
            problems.append(f"expected a host like shop.example.org, got {self.host[:80]!r}")
        if not self.path.startswith("/") or not self.path.isascii() or not self.path.isprintable() or " " in self.path:
            problems.append(f"expected a path like /healthz, got {self.path[:80]!r}")
        min_status, max_status = self.statuses
        if not 200 <= min_status <= max_status <= 599:
            problems.append(f"expected a status of 200-599, got {str(self.status)[:20]}")
        for key, count in (("rise", self.rise), ("fall", self.fall)):
            if not 1 <= count <= 100:
                problems.append(f"expected {key} of 1-100, got {count}")
        if self.expect_healthy is not None and self.expect_healthy < 1:
            problems.append(f"expected expectHealthy of at least 1, got {self.expect_healthy}")
        if problems:
            raise ValueError("; ".join(problems))

    def _datagram_problems(self) -> Iterator[str]:
        has_data = self.send is not None or self.send_hex is not None
        if self.type == "udp" and not has_data:
            yield "a udp check needs send or sendHex; for a name server, use `type: dns`"
        if self.type == "dns" and has_data:
            yield "a dns check makes its own query, so it excludes send and sendHex; set query, or use `type: udp`"
        if self.query is not None and not _DNS_NAME.fullmatch(self.query):
            yield f"query: expected a name like example.org, got {self.query[:80]!r}"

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
        """Yield a message for each key that does not fit the check's `type`, or conflicts with `send`."""
        path = None if self.path == "/" else self.path
        method = None if self.method == "GET" else self.method
        query_type = None if self.query_type == "A" else self.query_type
        steps = self.then or None
        values = (
            path,
            method,
            self.status,
            self.host,
            self.ca_file,
            steps,
            self.connect_timeout,
            self.query,
            query_type,
        )
        for (key, types), value in zip(_TYPES.items(), values, strict=True):
            if value is not None and self.type not in types:
                listed = " and ".join(filter(None, (", ".join(types[:-1]), types[-1])))
                yield f"{key} is for {listed}, not for {self.type}"
        if self.type in ("http", "https") and (self.send or self.send_hex):
            if path or method:
                yield "send is the whole request, so it excludes path and method"
            if self.send is not None and not re.match(r"\S+ \S+ HTTP/1\.[01]\r\n(.+\r\n)*\r\n", self.send):
                yield f'send: expected a whole request for {self.type}, like "GET / HTTP/1.0\\r\\n\\r\\n"'


def _step_problems(step: BackendCheck | CheckStep) -> Iterator[str]:
    """Yield a message for each mistake in the `send` and `expect` keys."""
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
