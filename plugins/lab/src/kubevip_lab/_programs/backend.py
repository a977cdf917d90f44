"""A minimal HTTP server that responds with its own name, for `kubevip lab`. Uses the standard library only.

Usage: `python -m kubevip_lab._programs.backend NAME ADDRESS PORT [load]`

The server plays a backend of a load balancer. It keeps each connection open until the client asks to close it. It runs
at real-time priority, because a backend that waits for a CPU would look like an outage. With `load` it is part of the
load, and runs at normal priority.
"""

from __future__ import annotations

import select
import socket
import sys

from kubevip_lab._programs.priority import become_punctual

_MAX_HEADER_BYTES = 65_536


class Connection:
    """A client connection. Call `step` when the socket is readable; it returns whether the connection stays open."""

    def __init__(self, connected: socket.socket, body: bytes) -> None:
        connected.setblocking(False)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = connected
        self._headers = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n" % len(body)
        self._body = body
        self._buffer = b""

    def step(self) -> bool:
        """Read, and answer the requests that are complete."""
        try:
            received = self._socket.recv(_MAX_HEADER_BYTES)
            self._buffer += received
            is_open = bool(received) and len(self._buffer) <= _MAX_HEADER_BYTES
            while is_open and b"\r\n\r\n" in self._buffer:
                headers, _, self._buffer = self._buffer.partition(b"\r\n\r\n")
                is_open = b"connection: close" not in headers.lower()
                self._socket.send(self._headers + (b"" if is_open else b"Connection: close\r\n") + b"\r\n" + self._body)
        except BlockingIOError:
            return True
        except OSError:
            return False
        return is_open

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


def serve(name: str, address: str, port: int) -> None:
    """Answer until killed."""
    body = name.encode() + b"\n"
    with select.epoll() as poll, socket.create_server((address, port), backlog=4096) as listener:
        listener.setblocking(False)
        poll.register(listener, select.EPOLLIN)
        connections: dict[int, Connection] = {}
        while True:
            for fd, _ in poll.poll():
                if fd != listener.fileno():
                    if not connections[fd].step():
                        connections.pop(fd).close()
                    continue
                try:
                    connected, _ = listener.accept()
                except OSError:
                    continue  # the client left before the accept
                connections[connected.fileno()] = Connection(connected, body)
                poll.register(connected, select.EPOLLIN)


if __name__ == "__main__":
    if sys.argv[4:] != ["load"]:
        become_punctual()
    serve(sys.argv[1], sys.argv[2], int(sys.argv[3]))
