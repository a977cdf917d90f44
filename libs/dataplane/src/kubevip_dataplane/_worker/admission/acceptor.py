"""Accepts the clients of one listening socket in a worker process, and pauses while no more can be served.

`BalancedListener` owns the acceptor. During a pause the event loop does not watch the socket, so new clients wait in
the kernel's listen queue.
"""

from __future__ import annotations

import errno
import select
import socket
from typing import TYPE_CHECKING

from kubevip_dataplane._worker.sockets import count_waiting, make_accept

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from kubevip_dataplane._worker.resources import WorkerResources
    from kubevip_dataplane._worker.sockets import Socket

#: The number of clients accepted per loop iteration, before open connections are served again. With 8, a short
#: connection takes a tenth less time than with 64. If the queue is long, an eighth of it is accepted, so that a burst
#: of new clients is not starved by busy connections.
ACCEPT_FEW = 8
ACCEPT_MAX = 64

#: How long accepting pauses after running out of descriptors or memory.
PAUSE_SECONDS = 0.25

#: The errors that mean that this machine has run out of descriptors or memory.
OUT_OF_RESOURCES = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))


class Acceptor:
    """Takes clients from the socket `listening`, which its owner registers with the event loop.

    :param changed: called when `pause_reason` may have changed.
    """

    def __init__(self, resources: WorkerResources, listening: socket.socket, changed: Callable[[], None]) -> None:
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted sockets inherit their options
        listening.setblocking(False)
        self._resources = resources
        self._changed = changed
        self._accept = make_accept(listening)
        self.sock: socket.socket | None = listening
        """The listening socket; None after `close`."""
        self.pause_reason = ""
        """Why no client is accepted; empty if there is no pause."""
        self._is_backing_off = False  # only a timer ends this pause

    def accept_waiting(self, max_clients: int) -> Iterator[tuple[Socket, str]]:
        """Yield the socket and the address of some waiting clients. Stop early if the caller pauses meanwhile."""
        assert self.sock is not None
        waiting = count_waiting(self.sock)
        for _ in range(min(max_clients, waiting, max(ACCEPT_FEW, waiting // 8), ACCEPT_MAX)):
            if self.pause_reason:
                return
            try:
                accepted = self._accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in OUT_OF_RESOURCES:
                    self.back_off(error)
                    return
                continue  # the client has gone again (accept(2): ECONNABORTED and pending network errors)
            yield accepted

    def pause(self, reason: str) -> None:
        """Accept no clients until `resume` is called."""
        if self.sock is not None and not self.pause_reason:
            self._resources.loop.modify(self.sock.fileno(), 0)
        self.pause_reason = reason
        self._changed()

    def back_off(self, error: OSError) -> None:
        """Pause for `PAUSE_SECONDS`, because this machine has run out of descriptors, memory or ports."""
        self.pause(f"{(error.strerror or str(error)).lower()}: new clients wait")
        self._resume_later()

    def resume(self) -> None:
        """End a pause, unless it has to last until its timer."""
        if self._is_backing_off or not self.pause_reason or self.sock is None:
            return
        if not self._resources.restock():  # without a spare descriptor, a client might not reach its backend
            self._resume_later()
            return
        self.pause_reason = ""
        self._resources.loop.modify(self.sock.fileno(), select.EPOLLIN)
        self._changed()

    def _resume_later(self) -> None:
        if not self._is_backing_off:
            self._is_backing_off = True
            loop = self._resources.loop
            loop.call_at(loop.now + PAUSE_SECONDS, self._end_backoff)

    def _end_backoff(self) -> None:
        self._is_backing_off = False
        self.resume()

    def close(self) -> None:
        """Close the listening socket; harmless when it is closed."""
        if self.sock is not None:
            self._resources.loop.remove(self.sock.fileno())  # the control process holds it open as well
            self.sock.close()
            self.sock = None
