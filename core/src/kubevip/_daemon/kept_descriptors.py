"""Descriptors that the keeper has as well, so that this process can die fast.

A process is reaped when the kernel has released all files that it alone had open, and only then may the keeper report
its death. Releasing a raw socket or a socket of nf_tables takes tens of milliseconds. So a copy of each is on its way
through a socket to the keeper, which holds the other end, never takes anything out of it, and closes it when the last
wills are carried out. This process has that end as well: it takes descriptors back by reading them from it.
"""

from __future__ import annotations

import logging
import os
import socket
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

logger = logging.getLogger("kubevip.keeper")

#: At most so many descriptors travel together (SCM_MAX_FD of net/scm.h); the rest is released as slowly as ever.
MOST_KEPT = 253


class KeptDescriptors:
    """The descriptors that the keeper holds for this process. In the event-loop thread only."""

    def __init__(self, sending_fd: int, held_fd: int) -> None:
        """Take over both ends of a pair of stream sockets, of which the keeper has a copy of the held one."""
        self._sending, self._held = socket.socket(fileno=sending_fd), socket.socket(fileno=held_fd)
        for end in (self._sending, self._held):
            end.setblocking(False)
        self._fds: dict[object, int] = {}

    @property
    def fds(self) -> tuple[int, int]:
        """Both ends of the pair, the sending one first."""
        return self._sending.fileno(), self._held.fileno()

    def keep(self, fd: int) -> Callable[[], None]:
        """Let the keeper hold a descriptor; return a function to call before closing it. Never blocks."""
        key = object()
        self._fds[key] = fd
        self._send()

        def let_go() -> None:
            if self._fds.pop(key, None) is not None:
                self._send()

        return let_go

    def close(self) -> None:
        """Close this process's ends; the keeper goes on holding its copies."""
        self._sending.close()
        self._held.close()

    def _send(self) -> None:
        """Take the unread message back, and send all kept descriptors as one message."""
        try:
            while fds := socket.recv_fds(self._held, 1, MOST_KEPT)[1]:
                for fd in fds:
                    os.close(fd)
        except OSError:  # nothing more, or no keeper
            pass
        try:
            if fds := list(self._fds.values())[:MOST_KEPT]:
                socket.send_fds(self._sending, [b"\0"], fds)
        except OSError as error:
            logger.debug("descriptors cannot be held by the keeper: %s", error)
