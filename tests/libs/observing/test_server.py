"""The server of observers, asked over loopback by good clients and by clients with bad manners."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import pytest
from anyio import Event, sleep, sleep_forever, to_thread

from kubevip.testing import free_port
from kubevip_observing import server
from kubevip_observing.server import Answer, Request

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine may keep a client of a test waiting."""
    monkeypatch.setattr(server, "REQUEST_SECONDS", 60.0)


def send(port: int, data: bytes) -> bytes:
    """Send bytes and return everything that comes until the other end closes."""
    with socket.create_connection(("127.0.0.1", port), timeout=10) as client:
        client.sendall(data)
        return b"".join(iter(lambda: client.recv(4096), b""))


def status_of(answer: bytes) -> int:
    return int(answer.split()[1])


async def aside(call: Callable[..., Any], *args: Any) -> Any:
    return await to_thread.run_sync(call, *args)


async def test_server_hands_on_the_whole_request() -> None:
    port, asked = free_port(), list[Request]()

    async def answer(request: Request) -> Answer:
        asked.append(request)
        return Answer(status=303, body=b"", headers=(("Location", "/"),))

    async with server.serving(answer, "127.0.0.1", port, name="test", methods=("GET", "POST")):
        sent = b"POST /a?b=1 HTTP/1.1\r\nHost: x\r\nAccept: a\r\nAccept: b\xa0\r\nContent-Length: 3\r\n\r\nc=2"
        assert b"\r\nLocation: /\r\n" in await aside(send, port, sent)
    headers = {"host": "x", "accept": "a, b\N{REPLACEMENT CHARACTER}", "content-length": "3"}
    assert asked == [Request(method="POST", path="/a", query="b=1", headers=headers, body=b"c=2")]


async def test_server_answers_bad_requests_shortly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another method, a head or a body that is too long, no HTTP, and a client that does not go on."""
    port = free_port()

    async def answer(request: Request) -> Answer:
        raise AssertionError(request)

    async with server.serving(answer, "127.0.0.1", port, name="test", methods=("POST",)):
        for sent, status in (
            (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", 405),
            (b"POST / HTTP/1.1\r\nHost: x\r\nX: " + b"x" * 100_000, 431),
            (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n" + b"x" * 100_000, 413),
            (b"\x16\x03\x01\r\n\r\n", 400),
        ):
            assert status_of(await aside(send, port, sent)) == status
        monkeypatch.setattr(server, "REQUEST_SECONDS", 0.1)
        for sent in (b"POST / HT", b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nhalf"):
            assert status_of(await aside(send, port, sent)) == 408


async def test_server_turns_away_too_many_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MOST_REQUESTS", 1)
    port, is_asked = free_port(), Event()

    async def answer(request: Request) -> Answer:
        is_asked.set()
        await sleep_forever()
        return Answer()

    async with server.serving(answer, "127.0.0.1", port, name="test"):
        with socket.create_connection(("127.0.0.1", port)) as first:
            first.sendall(GET)
            await is_asked.wait()
            assert status_of(await aside(send, port, GET)) == 503


async def test_silent_clients_make_room_for_one_that_asks() -> None:
    port = free_port()

    async def answer(request: Request) -> Answer:
        return Answer()

    async with server.serving(answer, "127.0.0.1", port, name="test"):
        with ExitStack() as stack:
            silent = [
                stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=10))
                for _ in range(2 * server.MOST_AWAITED)
            ]
            assert status_of(await aside(send, port, GET)) == 200
            assert await aside(silent[0].recv, 1) == b""


@pytest.mark.parametrize(("limit", "value"), [("ANSWER_SECONDS", 0.05), ("MOST_AWAITED", 1)])
async def test_server_leaves_a_client_that_reads_nothing(
    limit: str, value: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client's time is over, or another client needs its place."""
    monkeypatch.setattr(server, limit, value)
    port, is_asked, size = free_port(), Event(), 50_000_000  # more than the kernel keeps

    async def answer(request: Request) -> Answer:
        is_asked.set()
        return Answer(body=bytes(size if request.path == "/long" else 1))

    async with server.serving(answer, "127.0.0.1", port, name="test"):
        with socket.create_connection(("127.0.0.1", port), timeout=10) as client:
            client.sendall(GET.replace(b"/", b"/long", 1))
            await is_asked.wait()
            await sleep(0.1)  # by the clock of the server
            await aside(send, port, GET)
            assert await aside(lambda: sum(map(len, iter(lambda: client.recv(1 << 20), b"")))) < size


async def test_server_reads_little_of_an_endless_upload() -> None:
    """The upload is under way before the server accepts, and goes on while the answer is worked out."""
    port = free_port()

    async def answer(request: Request) -> Answer:
        await sleep(0.3)
        return Answer(status=404)

    def upload(client: socket.socket) -> int:
        for megabytes in range(300):
            try:
                client.sendall(bytes(1 << 20))
            except OSError:
                return megabytes
        return 300

    async with server.serving(answer, "127.0.0.1", port, name="test"):
        with socket.create_connection(("127.0.0.1", port), timeout=10) as client:
            client.sendall(GET)
            assert await aside(upload, client) < 64  # the dropped bytes, and the buffers of the kernel
