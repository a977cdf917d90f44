"""The thread that writes the log: in order, soon, and without anybody waiting for who reads it."""

from __future__ import annotations

import fcntl
import logging
import os
import time
from collections.abc import Iterator

import pytest

from kubevip_daemon._process import log
from kubevip_daemon._process.log import LogThread

PIPE_BYTES = 4096


class Pipe:
    """A pipe of one page, which is read only when the test asks."""

    def __init__(self) -> None:
        self.readable, self.writable = os.pipe()
        fcntl.fcntl(self.writable, fcntl.F_SETPIPE_SZ, PIPE_BYTES)

    def fill(self) -> None:
        os.write(self.writable, b"." * (PIPE_BYTES - 1) + b"\n")

    def read_lines(self, until: str) -> list[str]:
        """Read until a line ends with `until`; the bytes of `fill` are left out."""
        text = ""
        while not text.endswith(until + "\n"):
            text += os.read(self.readable, 1 << 16).decode()
        return [line for line in text.splitlines() if not line.startswith("....")]

    def close(self) -> None:
        for fd in (self.readable, self.writable):
            os.close(fd)


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    made = Pipe()
    yield made
    made.close()


@pytest.fixture
def unhurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let records that are not urgent wait for longer than a test takes."""
    monkeypatch.setattr(log, "DEFER_SECONDS", 100.0)


def record(message: str, *values: object, level: int = logging.INFO) -> logging.LogRecord:
    return logging.LogRecord("kubevip.raft", level, __file__, 1, message, values, None)


def test_records_and_prints_arrive_in_order_for_a_slow_reader(pipe: Pipe) -> None:
    thread = LogThread(pipe.writable)
    pipe.fill()
    for number in range(0, 1000, 2):
        thread.handle(record("%d", number))
        print(number + 1, file=thread.stream)
    assert pipe.read_lines("999") == [str(number) for number in range(1000)]


def test_record_is_written_a_moment_later_by_itself(pipe: Pipe) -> None:
    LogThread(pipe.writable).handle(record("a"))
    assert pipe.read_lines("a") == ["a"]


@pytest.mark.usefixtures("unhurried")
def test_warning_is_written_at_once_with_all_that_waited(pipe: Pipe) -> None:
    thread = LogThread(pipe.writable)
    thread.handle(record("a"))
    thread.handle(record("b", level=logging.WARNING))
    assert pipe.read_lines("b") == ["a", "b"]


@pytest.mark.usefixtures("unhurried")
def test_many_records_are_written_at_once(pipe: Pipe) -> None:
    thread = LogThread(pipe.writable)
    for number in range(log.MANY_WAITING):
        thread.handle(record("%d", number))
    assert len(pipe.read_lines(str(log.MANY_WAITING - 1))) == log.MANY_WAITING


def test_writer_never_waits_and_tells_what_was_lost(pipe: Pipe) -> None:
    thread = LogThread(pipe.writable, max_waiting=10)
    pipe.fill()
    thread.handle(record("first", level=logging.WARNING))
    while not thread._is_writing:  # from now on it waits for the reader
        time.sleep(0.001)  # noqa: TID251 -- there is no event loop
    for number in range(25):
        thread.handle(record("%d", number))
    told = "15 log lines were dropped, because the log's reader was too slow"
    assert pipe.read_lines(told) == ["first", *map(str, range(10)), told]
    thread.handle(record("afterwards"))
    assert pipe.read_lines("afterwards") == ["afterwards"]


def test_end_waits_for_a_reader_within_bounds(pipe: Pipe, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "CLOSE_SECONDS", 0.1)
    thread = LogThread(pipe.writable)
    pipe.fill()
    thread.handle(record("a"))
    began = time.monotonic()
    thread.flush()
    assert time.monotonic() - began >= 0.1
    assert pipe.read_lines("a") == ["a"]


@pytest.mark.usefixtures("unhurried")
def test_end_comes_when_everything_is_written(pipe: Pipe) -> None:
    thread = LogThread(pipe.writable)
    thread.handle(record("a"))
    thread.flush()
    os.set_blocking(pipe.readable, False)
    assert pipe.read_lines("a") == ["a"]


def test_writer_ignores_a_reader_that_is_gone() -> None:
    readable, writable = os.pipe()
    os.close(readable)
    thread = LogThread(writable)
    thread.handle(record("a"))
    thread.flush()
    assert not thread._waiting
    os.close(writable)


def test_record_that_cannot_be_written_ends_nothing(pipe: Pipe, capsys: pytest.CaptureFixture[str]) -> None:
    thread = LogThread(pipe.writable)
    thread.handle(record("%d", "no number"))
    thread.handle(record("b"))
    assert pipe.read_lines("b") == ["b"]
    assert "no number" in capsys.readouterr().err
