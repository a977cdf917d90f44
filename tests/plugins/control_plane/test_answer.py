"""Reading what an API server answers: its status, which of its checks fail, and never more than is needed."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.plugins.control_plane.api_servers import ILL, WELL

from kubevip_control_plane._check.answer import LIMIT_BYTES, Answer, NotHttpError, read_answer, request


def test_question_is_one_request_that_ends_the_connection() -> None:
    assert request("/readyz", "kubernetes") == (
        b"GET /readyz HTTP/1.1\r\nHost: kubernetes\r\nUser-Agent: kubevip\r\nAccept: */*\r\nConnection: close\r\n\r\n"
    )


@pytest.mark.parametrize(
    ("received", "answer"),
    [
        (WELL, Answer(status=200)),
        (b"HTTP/1.1 200\r\n", Answer(status=200)),
        (ILL, Answer(status=500, reason="etcd failed")),
        (b"HTTP/1.1 500 x\r\n\r\n[-]a failed\n[-]b/c failed\n", Answer(status=500, reason="a, b/c failed")),
        (
            b"HTTP/1.1 500 x\r\n\r\n" + b"".join(b"[-]%d failed\n" % n for n in range(6)),
            Answer(status=500, reason="0, 1, 2, 3 and 2 more failed"),
        ),
        (b"HTTP/1.0 503 Service Unavailable\r\n\r\n<html>", Answer(status=503)),
        (
            b"HTTP/1.1 401 Unauthorized\r\n\r\n{}",
            Answer(status=401, reason="it refuses anonymous requests: set certFile and keyFile"),
        ),
    ],
)
def test_answer_has_status_and_reason(received: bytes, answer: Answer) -> None:
    assert read_answer(received, is_all=True) == answer
    assert answer.is_ready == (answer.status == 200)


@pytest.mark.parametrize(
    ("received", "why"),
    [
        (b"", "it closed the connection"),
        (b"HTTP/1.1 2", "is no answer of an API server"),
        (b"SSH-2.0-OpenSSH_9.6\r\n", "is no answer of an API server"),
        (b"HTTP/1.1 999 x\r\n", "is no answer of an API server"),
        (b"HTTP/1.1 200 " + b"x" * 300, "is no answer of an API server"),
        (b"\x00" * 300, "is no answer of an API server"),
    ],
)
def test_reader_refuses_what_is_not_an_answer(received: bytes, why: str) -> None:
    with pytest.raises(NotHttpError, match=why):
        read_answer(received, is_all=True)


def test_reader_knows_another_protocol_by_its_first_bytes() -> None:
    with pytest.raises(NotHttpError):
        read_answer(b"SSH-2.0", is_all=False)


@pytest.mark.parametrize("whole", [WELL, ILL])
def test_reader_asks_for_more_until_the_answer_is_whole(whole: bytes) -> None:
    expected = read_answer(whole, is_all=True)
    for end in range(len(whole)):
        assert read_answer(whole[:end], is_all=False) in (None, expected)


@given(st.binary(max_size=LIMIT_BYTES), st.booleans())
def test_reader_takes_any_bytes(received: bytes, is_all: bool) -> None:
    try:
        answer = read_answer(b"HTTP/1.1 500 x\r\n" + received, is_all=is_all)
    except NotHttpError:
        pytest.fail("the status line was there")
    assert answer is None or "\n" not in answer.reason


def test_reader_stops_an_endless_answer() -> None:
    assert read_answer(b"HTTP/1.1 500 x\r\n".ljust(LIMIT_BYTES, b"x"), is_all=False) == Answer(status=500)
