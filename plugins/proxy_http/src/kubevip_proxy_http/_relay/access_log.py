"""Writes the access log of one HTTP listener, in a worker process.

Lines are collected and written in batches, because a system call for each request would be slow. The log is a file, or
the daemon's standard output or error. If it cannot be written, lines are dropped, and the listener reports `problem`.
"""

from __future__ import annotations

import os
import select
import time
from typing import TYPE_CHECKING

from kubevip_proxy_http._message.log_line import combined_line, json_line

if TYPE_CHECKING:
    from kubevip_dataplane.worker import Loop
    from kubevip_proxy_http._message.log_line import Entry

#: How long a line waits at most, and how much is written at a time.
FLUSH_SECONDS = 1.0
FLUSH_BYTES = 64 << 10

#: The daemon's own output, which a worker inherits. Under systemd it is a socket, which no path can open.
_STREAMS = {
    "/dev/stdout": 1,
    "/dev/fd/1": 1,
    "/proc/self/fd/1": 1,
    "/dev/stderr": 2,
    "/dev/fd/2": 2,
    "/proc/self/fd/2": 2,
}

#: The maximum number of bytes buffered for a slow reader of such a stream, and the delay before the next write.
MAX_UNREAD_BYTES = 4 << 20
RETRY_SECONDS = 0.01


class AccessLog:
    """Appends to `file`, which may be moved away at any time: a new one is made within a second.

    Several processes may write the same file: each writes whole lines at once (O_APPEND).
    """

    def __init__(self, loop: Loop, file: str, kind: str) -> None:
        self._loop = loop
        self._file = file
        self._is_json = kind == "json"
        self.settings = file, kind
        self._stream_buffer = bytearray()  # bytes that standard output or error has not taken yet
        self._lines: list[str] = []
        self._size = 0  # the total length of `_lines`
        self._fd: int | None = None
        self._second = -1  # the second for which `_date` was formatted
        self._date = ""
        self.problem = ""
        """Why lines are lost; empty if the log works."""

    def write(self, entry: Entry) -> None:
        """Add a line."""
        format_line = json_line if self._is_json else combined_line
        line = format_line(entry, self._timestamp())
        if not self._lines:
            self._loop.call_at(self._loop.now + FLUSH_SECONDS, self.flush)
        self._lines.append(line)
        self._size += len(line)
        if self._size >= FLUSH_BYTES:
            self.flush()

    def _timestamp(self) -> str:
        second = int(time.time())  # noqa: TID251 -- the log shows wall-clock time
        if second != self._second:
            form = "%Y-%m-%dT%H:%M:%SZ" if self._is_json else "%d/%b/%Y:%H:%M:%S +0000"
            self._date = time.strftime(form, time.gmtime(second))
            self._second = second
        return self._date

    def flush(self) -> None:
        """Write the waiting lines; if that fails they are lost, and `problem` says why."""
        if not self._lines:
            return
        data = "".join(self._lines).encode()
        self._lines.clear()
        self._size = 0
        if self._file in _STREAMS:
            self._queue(data)
            return
        try:
            os.write(self._open(), data)
            self.problem = ""
        except OSError as error:
            self._note_loss((error.strerror or "").lower())

    def _note_loss(self, reason: str) -> None:
        self.problem = f"accessLog: {self._file} cannot be written ({reason}): lines are lost"

    def _queue(self, data: bytes) -> None:
        """Buffer `data` for standard output or error, or drop it if the buffer is full."""
        if len(self._stream_buffer) > MAX_UNREAD_BYTES:
            self._note_loss("its reader is too slow")
            return
        is_waiting = bool(self._stream_buffer)
        self._stream_buffer += data
        if not is_waiting:
            self._write_stream()

    def _write_stream(self) -> None:
        """Write as much as the stream takes now: a reader that stalls must not stall the clients.

        Other processes share the stream, so it stays blocking. A pipe that polls as writable takes PIPE_BUF bytes at
        once and in one piece (pipe(7)), so the lines of several workers do not mix.
        """
        fd = _STREAMS[self._file]
        unread = self._stream_buffer
        try:
            while unread and select.select((), (fd,), (), 0)[1]:
                size = unread.rfind(b"\n", 0, select.PIPE_BUF) + 1 or select.PIPE_BUF
                del unread[: os.write(fd, unread[:size])]
        except BlockingIOError:
            pass
        except OSError as error:
            unread.clear()
            self._note_loss((error.strerror or "").lower())
            return
        if unread:
            self._loop.call_at(self._loop.now + RETRY_SECONDS, self._write_stream)
        else:
            self.problem = ""

    def _open(self) -> int:
        """Return the file's descriptor. Open the file again if it was moved away or deleted."""
        if self._fd is not None:
            try:
                if os.path.samestat(os.fstat(self._fd), os.stat(self._file)):
                    return self._fd
            except FileNotFoundError:
                pass
            self.close()
        self._fd = os.open(self._file, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o640)
        return self._fd

    def close(self) -> None:
        """Close the file."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None
