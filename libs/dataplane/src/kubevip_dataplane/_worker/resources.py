"""The resources that all connections of a worker process share: one buffer, and pipes for splice(2).

A worker has a single thread, and a connection empties the buffer before it returns to the event loop, so one buffer is
enough. A connection borrows a pipe only while it moves bulk data.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip_dataplane._worker.loop import Loop

#: The requested pipe size. In measurements, the default of 64 KiB reached 0.71-0.90 of the throughput of this size, and
#: 256 KiB reached 0.94. Beyond a limit per user (pipe-user-pages-soft) the kernel refuses, and the pipe keeps its size.
PIPE_BYTES = 1 << 20

#: The maximum number of empty pipes that are kept for reuse.
MAX_IDLE = 64


#: Size of the one buffer; a direction that fills it again and again is spliced.
BUFFER_BYTES = 64 << 10

SPLICE_FLAGS = os.SPLICE_F_MOVE | os.SPLICE_F_NONBLOCK


class Pipe:
    """One pipe, both ends non-blocking."""

    __slots__ = ("read_fd", "write_fd")

    def __init__(self) -> None:
        self.read_fd, self.write_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        with contextlib.suppress(OSError):
            fcntl.fcntl(self.write_fd, fcntl.F_SETPIPE_SZ, PIPE_BYTES)

    def close(self) -> None:
        """Close both ends; bytes still in the pipe are lost."""
        os.close(self.read_fd)
        os.close(self.write_fd)


class Pipes:
    """The empty pipes of a worker."""

    def __init__(self) -> None:
        self._idle: list[Pipe] = []

    def take(self) -> Pipe | None:
        """Return an empty pipe; None when the process may open no more files."""
        if self._idle:
            return self._idle.pop()
        try:
            return Pipe()
        except OSError:
            return None

    def give_back(self, pipe: Pipe, *, is_empty: bool = True) -> None:
        """Keep `pipe` for the next connection if it is empty, else close it."""
        if is_empty and len(self._idle) < MAX_IDLE:
            self._idle.append(pipe)
        else:
            pipe.close()

    def shrink(self) -> None:
        """Close all idle pipes, to free their descriptors."""
        while self._idle:
            self._idle.pop().close()


class WorkerResources:
    """The loop, one buffer, the pipes, and a descriptor in reserve.

    The reserved descriptor lets the last client that was accepted before the limit of open files still connect to a
    backend. No further client is accepted until the reserve has been restored.
    """

    def __init__(self, loop: Loop) -> None:
        self.loop = loop
        self.buffer = memoryview(bytearray(BUFFER_BYTES))
        self.pipes = Pipes()
        self._reserve: int | None = None
        self.restock()

    def spend_reserve(self) -> bool:
        """Free the descriptor in reserve; return whether there was one."""
        self.pipes.shrink()
        if self._reserve is None:
            return False
        os.close(self._reserve)
        self._reserve = None
        return True

    def restock(self) -> bool:
        """Take a descriptor in reserve again; return whether there is one now."""
        if self._reserve is None:
            try:
                self._reserve = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
            except OSError:
                return False
        return True
