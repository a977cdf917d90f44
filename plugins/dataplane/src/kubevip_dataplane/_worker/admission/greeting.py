"""A connection that a proxy before this one has made: it begins with the address of the client (PROXY protocol)."""

from __future__ import annotations

import select
import socket
from typing import TYPE_CHECKING

from kubevip_dataplane._worker.admission.proxy_protocol import MOST_BYTES, decode_header

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_dataplane._worker.admission.proxy_protocol import Origin
    from kubevip_dataplane._worker.loop import Loop
    from kubevip_dataplane._worker.sockets import Socket

#: How long the header may take.
GREETING_SECONDS = 5.0


class Greeting:
    """Reads the header, and nothing behind it; then `done` gets it, or None for a wrong header."""

    def __init__(self, loop: Loop, sock: Socket, host: str, done: Callable[[Greeting, Origin | None], None]) -> None:
        self.sock, self.host = sock, host
        self._loop, self._fd, self._done = loop, sock.fileno(), done
        self._is_over = False
        loop.add(self._fd, self, select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET)
        loop.call_at(loop.now + GREETING_SECONDS, lambda: self._end(None))

    def on_events(self, events: int) -> None:
        """Read on."""
        try:
            data = self.sock.recv(MOST_BYTES, socket.MSG_PEEK)
            origin = decode_header(data) if data else None
            if origin is not None:
                self.sock.recv(len(origin.header))
                self._end(origin)
            elif not data or events & (select.EPOLLRDHUP | select.EPOLLHUP):
                self._end(None)
        except BlockingIOError:
            return
        except (OSError, ValueError):
            self._end(None)

    def _end(self, origin: Origin | None) -> None:
        if not self._is_over:
            self._is_over = True
            self._loop.remove(self._fd)
            self._done(self, origin)

    def close(self) -> None:
        """Give it up."""
        self._end(None)
