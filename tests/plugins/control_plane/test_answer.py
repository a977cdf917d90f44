"""Reading an API server's answer: its status and its failed checks, and no more bytes than needed."""

from __future__ import annotations

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.plugins.control_plane.api_servers import ILL, WELL

from kubevip_control_plane._check.apiserver import LIMIT_BYTES, ask_server


class Server:
    """A stream that gives its answer in parts of `size` bytes, and then ends."""

    def __init__(self, answer: bytes, size: int = LIMIT_BYTES) -> None:
        self.unread = answer
        self.size = size
        self.asked = b""

    async def send(self, data: bytes) -> None:
        self.asked += data

    async def receive(self, most: int) -> bytes:
        if not self.unread:
            raise anyio.EndOfStream
        part = self.unread[: min(most, self.size)]
        self.unread = self.unread[len(part) :]
        return part


def ask(server: Server) -> str:
    return anyio.run(ask_server, server, "/readyz", "kubernetes")


def test_check_sends_one_request_that_ends_the_connection() -> None:
    ask(server := Server(WELL))
    assert server.asked == (
        b"GET /readyz HTTP/1.1\r\nHost: kubernetes\r\nAccept: */*\r\nUser-Agent: kubevip\r\nConnection: close\r\n\r\n"
    )


@pytest.mark.parametrize(
    ("received", "problem"),
    [
        (WELL, ""),
        (b"HTTP/1.1 200\r\n\r\n", ""),
        (ILL, "500: etcd failed"),
        (b"HTTP/1.1 500 x\r\n\r\n[-]a failed\n[-]b/c failed\n", "500: a, b/c failed"),
        (
            b"HTTP/1.1 500 x\r\n\r\n" + b"".join(b"[-]%d failed\n" % n for n in range(6)),
            "500: 0, 1, 2, 3 and 2 more failed",
        ),
        (b"HTTP/1.0 503 Service Unavailable\r\n\r\n<html>", "503"),
        (b"HTTP/1.1 401 Unauthorized\r\n\r\n{}", "401: it refuses anonymous requests: set certFile and keyFile"),
        (b"", "it closed the connection"),
    ],
)
def test_answer_has_status_and_reason(received: bytes, problem: str) -> None:
    assert [ask(Server(received)), ask(Server(received, size=1))] == [problem, problem]


@pytest.mark.parametrize(
    "received", [b"HTTP/1.1 2", b"SSH-2.0-OpenSSH_9.6\r\n", b"HTTP/1.1 200 " + b"x" * 300, b"\x00" * 300]
)
def test_reader_refuses_what_is_not_an_answer(received: bytes) -> None:
    assert ask(Server(received)).endswith("is not a response of an API server")


def test_reader_knows_another_protocol_by_its_first_bytes() -> None:
    assert ask(server := Server(b"SSH-2.0-OpenSSH_9.6", size=7)).endswith("is not a response of an API server")
    assert server.unread


@given(st.binary(max_size=LIMIT_BYTES))
def test_reader_takes_any_bytes(received: bytes) -> None:
    problem = ask(Server(b"HTTP/1.1 500 x\r\n" + received))
    assert problem
    assert "\n" not in problem


def test_reader_stops_an_endless_answer() -> None:
    assert ask(server := Server(b"HTTP/1.1 500 x\r\n\r\n".ljust(2 * LIMIT_BYTES, b"x"))) == "500"
    assert len(server.unread) == LIMIT_BYTES
