"""Connections to a virtual IP, and whether the kernel has ended them."""

from __future__ import annotations

import socket


class Server:
    """Listens on all addresses of the machine, as an API server does."""

    def __init__(self) -> None:
        self._socket = socket.create_server(("::", 6443), family=socket.AF_INET6, dualstack_ipv6=True)

    def connect(self, address: str, source: str = "") -> tuple[socket.socket, socket.socket]:
        """The ends of a new connection: the program's, the server's."""
        client = socket.create_connection((address, 6443), 5, source_address=(source, 0) if source else None)
        return client, self._socket.accept()[0]


def is_ended(end: socket.socket, seconds: float = 0.0) -> bool:
    end.settimeout(seconds or 0.05)
    try:
        end.recv(1)
    except ConnectionAbortedError:
        return True
    except TimeoutError:
        return False
    raise AssertionError("neither data nor an end were expected")
