"""Keeps idle connections open, so that `kubevip lab` can see when a fault ends them. Uses the standard library only.

Usage: `python -m kubevip_lab._programs.hold ADDRESS PORT COUNT`

The program opens COUNT connections, and sends one request on each, so that the proxy connects it to a backend. It
writes a binary record to standard output when a connection opens and when it ends. It never reconnects.
"""

from __future__ import annotations

import os
import resource
import select
import socket
import sys
from time import monotonic

from kubevip_lab._programs.priority import become_punctual
from kubevip_lab._programs.record import CLOSED, OPENED, RECORD

_ANSWER_SECONDS = 5.0


def hold(address: str, port: int, count: int) -> None:
    """Open the connections, then report until killed."""
    request = f"GET / HTTP/1.1\r\nHost: {address}\r\n\r\n".encode()
    connections: dict[int, tuple[int, float, socket.socket]] = {}  # by descriptor: number, opening time, socket
    with select.epoll() as poll:
        for number in range(count):
            connection = socket.create_connection((address, port), _ANSWER_SECONDS)
            connection.sendall(request)
            opened = monotonic()
            detail = connection.recv(1024).partition(b"\r\n\r\n")[2].strip()
            connection.setblocking(False)
            connections[connection.fileno()] = (number, opened, connection)
            poll.register(connection, select.EPOLLIN)
            os.write(1, RECORD.pack(OPENED, 0, number, opened, opened, detail[:16]))
        while True:
            for fd, _ in poll.poll():
                number, opened, connection = connections[fd]
                try:
                    if connection.recv(1024):
                        continue
                    detail = b"fin"
                except BlockingIOError:
                    continue
                except OSError:
                    detail = b"reset"
                os.write(1, RECORD.pack(CLOSED, 0, number, opened, monotonic(), detail))
                del connections[fd]
                connection.close()


if __name__ == "__main__":
    _, maximum = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (maximum, maximum))
    become_punctual()
    hold(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
