"""Writes the log of a daemon to stderr, one line for each record, as text or as JSON.

`2026-11-22T10:15:02.123Z INFO raft leading group=api term=7`. Under the journal each line begins with its priority
(sd-daemon(3)). Text from peers and files may be part of a message, so control characters are written escaped.

A separate thread writes the lines, so that a pager, a hung log collector or a full disk blocks neither the event loop
nor a stop. The thread starts writing a moment after the first record, because a line costs about as much as adding an
address, and a failover logs a dozen lines. A warning is written at once, together with all queued records.
"""

from __future__ import annotations

import io
import json
import logging
import os
import select
import sys
import threading  # noqa: TID251 -- it is there before the event loop and after it
from typing import TYPE_CHECKING

from kubevip.status import redact
from kubevip_keeper._output.log import PRIORITIES, STDERR, is_journal, time_stamp

if TYPE_CHECKING:
    from collections.abc import Mapping

#: For this long records may wait; a failover is over by then.
DEFER_SECONDS = 0.02

#: A queue of MANY_WAITING records is written at once. Beyond MAX_WAITING records, new records are dropped.
MANY_WAITING = 1000
MAX_WAITING = 10_000

#: How long the end of the process may be delayed for waiting records.
CLOSE_SECONDS = 0.5


class LogThread(logging.Handler):
    """Writes to a descriptor, in order, the log records and the text printed to `stream`.

    When the queue is full, new records are dropped, and their count is logged in their place.
    """

    def __init__(self, fd: int = STDERR, max_waiting: int = MAX_WAITING) -> None:
        super().__init__()
        self._fd = fd
        self._max_waiting = max_waiting
        self._changed = threading.Condition()  # guards the fields below
        self._waiting: list[logging.LogRecord | str] = []
        self._lost = 0
        self._is_urgent = False
        self._is_writing = False
        self.stream = _Stream(self)
        threading.Thread(target=self._write_all, name="log", daemon=True).start()

    @property
    def fd(self) -> int:
        """The descriptor."""
        return self._fd

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a record for the log's thread."""
        self.put(record, is_urgent=record.levelno >= logging.WARNING)

    def put(self, entry: logging.LogRecord | str, *, is_urgent: bool) -> None:
        """Write a record or text, soon or at once; drop it when the queue is full."""
        with self._changed:
            if len(self._waiting) >= self._max_waiting:
                self._lost += 1
                return
            self._waiting.append(entry)
            self._is_urgent |= is_urgent or len(self._waiting) >= MANY_WAITING
            if self._is_urgent or len(self._waiting) == 1:
                self._changed.notify_all()

    def flush(self) -> None:
        """Wait until the queue is written, for `CLOSE_SECONDS` at most; `logging` does so when the process ends."""
        with self._changed:
            self._is_urgent = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._waiting and not self._is_writing, CLOSE_SECONDS)

    def _write_all(self) -> None:
        """The body of the log's thread: wait for entries, take all of them, and write them without holding the lock."""
        while True:
            with self._changed:
                self._is_writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._waiting)
                self._changed.wait_for(lambda: self._is_urgent, DEFER_SECONDS)
                entries = self._waiting
                self._waiting = []
                lost = self._lost
                self._lost = 0
                self._is_urgent = False
                self._is_writing = True
            if lost:
                message = "%d log lines were dropped, because the log's reader was too slow"
                entries.append(logging.LogRecord("kubevip.log", logging.WARNING, "", 0, message, (lost,), None))
            self._write("".join(map(self._text, entries)).encode(errors="backslashreplace"))

    def _text(self, entry: logging.LogRecord | str) -> str:
        if isinstance(entry, str):
            return entry
        try:
            return f"{self.format(entry)}\n"
        except Exception:  # as every handler does: a message that cannot be written is a bug, and ends nothing
            self.handleError(entry)
            return ""

    def _write(self, data: bytes) -> None:
        while data:
            try:
                data = data[os.write(self._fd, data) :]
            except BlockingIOError:  # another process that shares the descriptor made it non-blocking
                poll = select.poll()
                poll.register(self._fd, select.POLLOUT)
                poll.poll()
            except OSError:  # a closed terminal or a full disk: the error cannot be logged
                return


class _Stream(io.TextIOBase):
    """A stand-in for stderr that never blocks its caller."""

    def __init__(self, log: LogThread) -> None:
        self._log = log

    def writable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._log.fd

    def isatty(self) -> bool:
        """Return whether the stream is a terminal."""
        return os.isatty(self._log.fd)

    def write(self, text: str, /) -> int:
        """Queue `text` for the log's thread; return its length."""
        self._log.put(text, is_urgent=True)
        return len(text)


def configure_logging(level: str, form: str, environment: Mapping[str, str]) -> LogThread:
    """Send log records and this process's own output to stderr, without waiting for its reader.

    :param level: "debug", "info", "warning" or "error", for kubevip itself; libraries log from warning on.
    :param form: "text" or "json".
    """
    handler = LogThread()
    handler.setFormatter(JsonFormatter() if form == "json" else TextFormatter(has_priorities=is_journal(environment)))
    sys.stderr = handler.stream
    logging.basicConfig(level=logging.WARNING, handlers=[handler], force=True)
    logging.getLogger("kubevip").setLevel(level.upper())
    logging.captureWarnings(True)
    # No line shows a record's place in the source or its process, and finding them takes much of a record's time, in
    # the midst of a failover (logging HOWTO, "Optimization").
    logging._srcfile = None
    logging.logProcesses = logging.logMultiprocessing = False
    return handler


class TextFormatter(logging.Formatter):
    """Writes a record as a line; a traceback follows in lines of its own."""

    def __init__(self, *, has_priorities: bool = False) -> None:
        super().__init__()
        self._has_priorities = has_priorities

    def format(self, record: logging.LogRecord) -> str:
        """Return the line, without a line feed at its end."""
        lines = [f"{_stamp(record)} {record.levelname} {_part_and_message(record)}"]
        if record.exc_info:
            lines += (f"    {_escaped(line)}" for line in self.formatException(record.exc_info).splitlines())
        if self._has_priorities:
            priority = f"<{PRIORITIES.get(record.levelname.lower(), 6)}>"
            lines = [priority + line for line in lines]
        return redact("\n".join(lines))


class JsonFormatter(logging.Formatter):
    """Writes a record as an object on one line: time, level, part, message and, if there is one, exception."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the line, without a line feed at its end."""
        line = {
            "time": _stamp(record),
            "level": record.levelname,
            "part": _part(record),
            "message": redact(record.getMessage()),
        }
        if record.exc_info:
            line["exception"] = redact(self.formatException(record.exc_info))
        return json.dumps(line)


def _stamp(record: logging.LogRecord) -> str:
    return time_stamp(int(record.created * 1000))


def _part_and_message(record: logging.LogRecord) -> str:
    """Return the component and the message. A message that begins with the component's name does not repeat it."""
    message = _escaped(record.getMessage())
    return message if message.startswith(f"{_part(record)}: ") else f"{_part(record)} {message}"


def _part(record: logging.LogRecord) -> str:
    """Return the name of the component that logged a record, such as "raft"."""
    return record.name.removeprefix("kubevip.")


def _escaped(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(it if it.isprintable() else it.encode("unicode_escape", "backslashreplace").decode() for it in text)
