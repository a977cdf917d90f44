from __future__ import annotations

import io
import socket
from itertools import count as count_from

import pytest

from kubevip_dataplane._control.workers import spawn
from kubevip_dataplane._control.workers.spawn import (
    MAX_UNANSWERED,
    MAX_UNANSWERED_AT_START,
    MAX_UNANSWERED_WITHOUT_CPU,
    PING_SECONDS,
    Liveness,
)
from kubevip_dataplane._messages import Decoder, encode
from kubevip_dataplane._worker import session
from kubevip_dataplane._worker.loop import Loop

PING = encode({"do": "ping"})
COMMAND = encode({"do": "close", "id": "unknown"})


def asked(liveness: Liveness, waits: float | None = 0.0) -> int:
    """Ping until the worker counts as dead; return the number of pings. It `waits` for a processor each time."""
    count = 0
    while liveness.count_ping(None if waits is None else (count + 1) * waits):
        count += 1
    return count


def test_worker_that_never_answered_has_more_time() -> None:
    liveness = Liveness()
    assert asked(liveness) == MAX_UNANSWERED_AT_START
    liveness.record_answer()
    assert asked(liveness) == MAX_UNANSWERED


def test_worker_that_hangs_is_replaced_within_a_second() -> None:
    assert (MAX_UNANSWERED + 1) * PING_SECONDS < 0.8  # and 0.13 s for the next one to start


def test_worker_without_a_processor_has_more_time() -> None:
    for waits in (PING_SECONDS, None):
        liveness = Liveness()
        liveness.record_answer()
        assert asked(liveness, waits) == MAX_UNANSWERED_WITHOUT_CPU


def test_one_answer_is_enough_for_all_probes() -> None:
    liveness = Liveness()
    for _ in range(1000):
        assert liveness.count_ping(0.0)
        liveness.record_answer()


@pytest.fixture
def worker():
    """A worker's session, with the other end of its connection in `control`."""
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    loop = Loop()
    with ours, theirs, loop._epoll:
        worker = session.Session(loop, theirs, None)
        worker.control = ours
        yield worker


@pytest.mark.parametrize(
    ("received", "step_seconds", "pongs"),
    [
        pytest.param([PING, COMMAND * 3], 0, 1, id="quick"),
        pytest.param([PING, COMMAND * 3], 1, 4, id="slow commands"),
        pytest.param([PING, COMMAND[:5], COMMAND[5:10]], 1, 3, id="slow message"),
        pytest.param([COMMAND * 3, PING], 1, 1, id="start"),
    ],
)
def test_busy_worker_answers_before_the_ping_arrives(worker, monkeypatch, received, step_seconds, pongs) -> None:
    monkeypatch.setattr(session, "monotonic", count_from(0, step_seconds).__next__)
    for data in received:
        worker.control.sendall(data)
        worker._read()
    assert Decoder().feed(worker.control.recv(1000)) == [{"do": "pong"}] * pongs


@pytest.mark.parametrize("size", [0, 1 << 22], ids=["sent", "backed up"])
def test_busy_worker_is_heard_again_after_a_report(worker, monkeypatch, size) -> None:
    monkeypatch.setattr(session, "monotonic", count_from().__next__)
    worker.send({"do": "health", "problem": "x" * size})
    worker.control.recv(1 << 23)
    worker.control.sendall(COMMAND)
    worker._read()
    assert worker.control.recv(1)


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.parametrize(("state", "waited"), [("R", None), ("S", 2.0), ("T", 2.0)])
async def test_wait_that_still_lasts_is_not_taken_for_a_hang(monkeypatch, state: str, waited: float | None) -> None:
    """The kernel's numbers stand still for a process in the run queue, as for one that is stopped."""

    def read(path: str, *_, **__):
        is_schedstat = path.endswith("schedstat")
        return io.StringIO("7 2000000000 3") if is_schedstat else io.BytesIO(f"1 (a) b) {state} 0".encode())

    process = spawn.WorkerProcess(("-c", ""))
    with process.channel:
        await process.wait()
    monkeypatch.setattr(spawn, "open", read, raising=False)
    assert [process.waited_seconds() for _ in range(2)] == [2.0, waited]
