"""Sends HTTP requests as fast as possible, to put a proxy under load. Uses the standard library only.

Usage: `python -m kubevip_lab._programs.storm ADDRESS PORT CONNECTIONS`

Each connection sends its next request as soon as the response arrives, and is replaced after 100 requests. Every second
the program writes an `ANSWERED` record whose `number` is the count of responses. It runs at normal priority, because it
only generates load.
"""

from __future__ import annotations

import os
import select
import socket
import sys
from time import monotonic

from kubevip_lab._programs.record import ANSWERED, RECORD

_REQUESTS = 100  # on one connection
_REPORT_SECONDS = 1.0
_CONNECT_SECONDS = 2.0


class Storm:
    """The connections that send requests, and the count of their answers."""

    def __init__(self, address: str, port: int) -> None:
        self._target = (address, port)
        self._request = f"GET / HTTP/1.1\r\nHost: {address}\r\n\r\n".encode()
        self._requests_left: dict[int, int] = {}
        self._sockets: dict[int, socket.socket] = {}
        self._poll = select.epoll()
        self.answered = 0

    def connect(self) -> None:
        """Open one more connection; after a failure `serve` tries again."""
        try:
            connection = socket.create_connection(self._target, _CONNECT_SECONDS)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(self._request)
        except OSError:
            return
        self._sockets[connection.fileno()] = connection
        self._requests_left[connection.fileno()] = _REQUESTS
        self._poll.register(connection, select.EPOLLIN)

    def serve(self, seconds: float, count: int) -> None:
        """Read answers and send new requests for some time, on `count` connections."""
        end = monotonic() + seconds
        while (left := end - monotonic()) > 0:
            for fd, _ in self._poll.poll(left):
                self._step(fd)
            if len(self._sockets) < count:
                self.connect()

    def _step(self, fd: int) -> None:
        connection = self._sockets[fd]
        try:
            is_open = bool(connection.recv(4096))
            self.answered += is_open
            self._requests_left[fd] -= 1
            if is_open and self._requests_left[fd]:
                connection.sendall(self._request)
                return
        except OSError:
            pass  # reset, by a proxy that stops
        del self._sockets[fd], self._requests_left[fd]
        connection.close()


def main() -> None:
    """Send requests until killed."""
    address = sys.argv[1]
    port = int(sys.argv[2])
    count = int(sys.argv[3])
    storm = Storm(address, port)
    while True:
        began = monotonic()
        before = storm.answered
        storm.serve(_REPORT_SECONDS, count)
        os.write(1, RECORD.pack(ANSWERED, 0, storm.answered - before, began, monotonic(), b""))


if __name__ == "__main__":
    main()
