"""llhttp and h11 accept every message that the proxy passes on, and see the message that the proxy saw.

Messages are changed at random, from a seed: `KUBEVIP_FUZZ=1000000` for more than the test suite has time for.
"""

from __future__ import annotations

import os
from random import Random
from typing import Any

import h11
import pytest
from attrs import frozen
from tests.support.samples.http_messages import PIECES

from kubevip_proxy_http._message.bodies import Chunks
from kubevip_proxy_http._message.forwarding import Forwarding, head_of
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._message.heads import RequestReader, ResponseReader

httptools: Any = pytest.importorskip("httptools")  # has no wheel for every machine

ROUNDS = int(os.environ.get("KUBEVIP_FUZZ", "6000"))

REQUESTS = (
    b"GET /a?b=c HTTP/1.1\r\nHost: x\r\nAccept: */*\r\n\r\n",
    b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello",
    b"POST /p HTTP/1.1\r\nHost: x:80\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n3;a=b\r\nyou\r\n0\r\n\r\n",
    b"PUT /p HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nA\r\n0123456789\r\n0\r\nT: 1\r\n\r\n",
    b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
    b"OPTIONS * HTTP/1.1\r\nHost: [::1]:8080\r\nX-Empty:\r\n\r\n",
)
RESPONSES = (
    b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nServer: s\r\n\r\nhello",
    b"HTTP/1.1 404 Not Found\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    b"HTTP/1.1 200\r\nContent-Length: 0\r\n\r\n",
    b"HTTP/1.1 500 x y\r\nTransfer-Encoding: chunked\r\n\r\n10\r\n0123456789abcdef\r\n0\r\nT: 1\r\n\r\n",
)


@frozen(kw_only=True)
class Seen:
    """The first message as a parser reads it: its first line, its body, and its length."""

    line: tuple[bytes, ...]
    body: bytes
    size: int


def pass_on(data: bytes, *, is_request: bool) -> tuple[Seen, bytes] | None:
    """Return the first message as it was read and as it is passed on; None when it is refused or incomplete."""
    try:
        if is_request:
            if (request := RequestReader().read(data)) is None:
                return None
            forwarding, fields, start = Forwarding("192.0.2.1", b"http"), request.fields, request.size
            forwarding.set_fields(fields, fields.host or b"x")
            line: tuple[bytes, ...] = (b"POST", request.target)  # llhttp has a list of methods; HTTP has none
            head = forwarding.pass_on(*line, b"")
        else:
            response = ResponseReader().read(data)
            if response is None or response.status < 200 or response.status in (204, 304):
                return None  # no body, whatever the fields say; a test of its own
            line, fields, start = (str(response.status).encode(),), response, response.size
            if fields.length is None and not fields.is_chunked:
                return None  # until the end of the connection
            head = head_of(response, None, is_last=False)
        if fields.is_chunked:
            chunks = Chunks()
            passed, body = chunks.cut(data[start:])[0], Chunks(is_payload=True).cut(data[start:])[0]
            is_complete = chunks.is_complete
        else:
            passed = body = data[start : start + (fields.length or 0)]
            is_complete = len(body) == (fields.length or 0)
    except Refused:
        return None
    return (Seen(line=line, body=body, size=len(head + passed)), head + passed) if is_complete else None


def seen_by_llhttp(data: bytes, *, is_request: bool, size: int) -> Seen:
    """Return the first message, which takes `size` bytes if it is complete then and not before; raises if not."""

    class Events:
        url, body = b"", b""
        is_complete: bool = False

        def on_url(self, url: bytes) -> None:
            self.url += url

        def on_body(self, body: bytes) -> None:
            self.body += body

        def on_message_complete(self) -> None:
            self.is_complete = True

    events = Events()
    parser = httptools.HttpRequestParser(events) if is_request else httptools.HttpResponseParser(events)
    parser.feed_data(data[: size - 1])
    assert not events.is_complete, "it ends before"
    parser.feed_data(data[size - 1 : size])
    if not events.is_complete:
        raise AssertionError("it waits for more")
    line = (parser.get_method(), events.url) if is_request else (str(parser.get_status_code()).encode(),)
    return Seen(line=line, body=events.body, size=size)


def seen_by_h11(data: bytes, *, is_request: bool, size: int) -> Seen:
    """Return the first message; raises when it is refused."""
    connection = h11.Connection(h11.SERVER if is_request else h11.CLIENT)
    if not is_request:
        connection.send(h11.Request(method="GET", target="/", headers=[("Host", "x")]))
        connection.send(h11.EndOfMessage())
    connection.receive_data(data)
    head: Any = connection.next_event()
    assert isinstance(head, h11.Request | h11.Response), head
    line = (head.method, head.target) if isinstance(head, h11.Request) else (str(head.status_code).encode(),)
    body = b""
    while not isinstance(event := connection.next_event(), h11.EndOfMessage):
        assert isinstance(event, h11.Data), event
        body += event.data
    assert len(data) - len(connection.trailing_data[0]) == size, "it ends elsewhere"
    return Seen(line=line, body=body, size=size)


def changed(rng: Random, message: bytes) -> bytes:
    """Return `message` with one to three pieces inserted, removed or doubled."""
    for _ in range(rng.randint(1, 3)):
        at = rng.randrange(len(message) + 1)
        match rng.randrange(4):
            case 0 | 1:
                message = message[:at] + rng.choice(PIECES) + message[at:]
            case 2:
                message = message[:at] + message[at + rng.randint(1, 3) :]
            case _:
                until = rng.randrange(at, len(message) + 1)
                message = message[:until] + message[at:until] + message[until:]
    return message


@pytest.mark.parametrize("is_request", [True, False], ids=["requests", "responses"])
def test_parsers_agree_on_what_is_accepted(is_request: bool) -> None:
    rng, accepted = Random(20), 0
    for _ in range(ROUNDS):
        data = changed(rng, rng.choice(REQUESTS if is_request else RESPONSES))
        if (found := pass_on(data, is_request=is_request)) is None:
            continue
        seen, passed = found
        accepted += 1
        for parse in (seen_by_llhttp, seen_by_h11):
            try:
                other = parse(passed, is_request=is_request, size=seen.size)
            except Exception as error:
                raise AssertionError(f"{parse.__name__} refuses {passed!r}, from {data!r}: {error!r}") from error
            assert seen == other, f"{data!r}: {parse.__name__}"
    assert accepted > ROUNDS / 20


@pytest.mark.parametrize("data", [*REQUESTS, *RESPONSES], ids=range(len(REQUESTS) + len(RESPONSES)))
def test_parsers_accept_what_is_right(data: bytes) -> None:
    is_request = data in REQUESTS
    seen, passed = pass_on(data + b"rest", is_request=is_request)
    assert not passed.endswith(b"rest")
    assert seen == seen_by_llhttp(passed, is_request=is_request, size=seen.size)
    assert seen == seen_by_h11(passed, is_request=is_request, size=seen.size)
