"""TCP sockets for the HTTP server (`server.py`) that read only on demand, so that a client cannot fill the memory.

anyio's own streams are not used, because on asyncio they buffer everything that a client sends, even while no task is
receiving.
"""

from __future__ import annotations

import socket
from contextlib import contextmanager
from typing import TYPE_CHECKING

from anyio import EndOfStream, sleep, wait_readable, wait_writable

if TYPE_CHECKING:
    from collections.abc import Generator

#: The delay after `accept` fails because file descriptors or memory have run out.
EXHAUSTED_SECONDS = 0.25


def listen(host: str, port: int) -> socket.socket:
    """Return a listening socket. A socket on "::" also accepts IPv4.

    :raises OSError: when the port is taken, or this machine does not have the address.
    """
    family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    listener = socket.create_server(address, family=family, dualstack_ipv6=host == "::")
    listener.setblocking(False)
    return listener


async def accept(listener: socket.socket) -> Connection:
    """Return the next client's connection."""
    while True:
        await wait_readable(listener)
        try:
            return Connection(listener.accept()[0])
        except BlockingIOError, ConnectionError:
            continue
        except OSError:
            await sleep(EXHAUSTED_SECONDS)


class Connection:
    """A client connection. All socket errors are raised as `ConnectionError`."""

    def __init__(self, accepted: socket.socket) -> None:
        accepted.setblocking(False)
        self._socket = accepted

    async def receive(self, max_bytes: int) -> bytes:
        """Receive up to `max_bytes`.

        :raises EndOfStream: the client has closed its side of the connection.
        """
        while True:
            await wait_readable(self._socket)
            with _translating_errors():
                data = self._socket.recv(max_bytes)
                if data:
                    return data
                raise EndOfStream

    async def send(self, data: bytes) -> None:
        """Send `data`, and return when the kernel has accepted all of it."""
        rest = memoryview(data)
        while rest:
            await wait_writable(self._socket)
            with _translating_errors():
                rest = rest[self._socket.send(rest) :]

    def send_eof(self) -> None:
        """Shut down the sending side, to mark the end of the response."""
        with _translating_errors():
            self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


@contextmanager
def _translating_errors() -> Generator[None]:
    """Suppress `BlockingIOError`, and convert any other `OSError` into a `ConnectionError`."""
    try:
        yield
    except BlockingIOError:
        pass
    except OSError as error:
        raise ConnectionError(error.errno, error.strerror) from error
