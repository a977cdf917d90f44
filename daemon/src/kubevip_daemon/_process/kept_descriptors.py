"""Lets the keeper hold copies of some descriptors, so that a crash is reported sooner.

A process is reaped only after the kernel has released all files that no other process has open, and only then may the
keeper report its death. Releasing a raw socket or an nf_tables socket takes tens of milliseconds. This process
therefore sends a copy of each such descriptor into a Unix socket (SCM_RIGHTS). The keeper holds the receiving end,
never reads from it, and closes it after the cleanup actions. This process has the receiving end, too, and takes
descriptors back by reading from it.
"""

from __future__ import annotations

import logging
import os
import socket
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

logger = logging.getLogger("kubevip.keeper")

#: The kernel's limit of descriptors in one message (net/scm.h). Further descriptors are not kept.
SCM_MAX_FD = 253


class KeptDescriptors:
    """The descriptors that the keeper holds for this process. In the event-loop thread only."""

    def __init__(self, sending_fd: int, held_fd: int) -> None:
        """Take over both ends of a pair of stream sockets, of which the keeper has a copy of the held one."""
        self._sending = socket.socket(fileno=sending_fd)
        self._held = socket.socket(fileno=held_fd)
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

        def release() -> None:
            if self._fds.pop(key, None) is not None:
                self._send()

        return release

    def close(self) -> None:
        """Close this process's ends; the keeper continues holding its copies."""
        self._sending.close()
        self._held.close()

    def _send(self) -> None:
        """Take the unread message back, and send all kept descriptors as one message."""
        try:
            while fds := socket.recv_fds(self._held, 1, SCM_MAX_FD)[1]:
                for fd in fds:
                    os.close(fd)
        except OSError:  # nothing more, or no keeper
            pass
        try:
            fds = list(self._fds.values())[:SCM_MAX_FD]
            if fds:
                socket.send_fds(self._sending, [b"\0"], fds)
        except OSError as error:
            logger.debug("descriptors cannot be held by the keeper: %s", error)
