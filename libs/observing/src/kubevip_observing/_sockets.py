"""Sockets that read only when they are asked to.

anyio's accepted streams do not: on asyncio they buffer all that a client sends, even while no task receives it.
"""

from __future__ import annotations

import socket
from contextlib import contextmanager
from typing import TYPE_CHECKING

from anyio import EndOfStream, sleep, wait_readable, wait_writable

if TYPE_CHECKING:
    from collections.abc import Generator

#: The pause after an accept that failed for want of descriptors or memory.
EXHAUSTED_SECONDS = 0.25


def listen(host: str, port: int) -> socket.socket:
    """Return a listening socket; "::" takes IPv4 as well.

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
        except (BlockingIOError, ConnectionError):
            continue
        except OSError:
            await sleep(EXHAUSTED_SECONDS)


class Connection:
    """One client's connection. Every failure of it is a `ConnectionError`."""

    def __init__(self, accepted: socket.socket) -> None:
        accepted.setblocking(False)
        self._socket = accepted

    async def receive(self, most_bytes: int) -> bytes:
        """Return the next bytes.

        :raises EndOfStream: when the client sends no more.
        """
        while True:
            await wait_readable(self._socket)
            with _tried():
                if data := self._socket.recv(most_bytes):
                    return data
                raise EndOfStream

    async def send(self, data: bytes) -> None:
        """Return when the kernel has taken all of `data`."""
        rest = memoryview(data)
        while rest:
            await wait_writable(self._socket)
            with _tried():
                rest = rest[self._socket.send(rest) :]

    def send_eof(self) -> None:
        """Signal the end of the answer to the client."""
        with _tried():
            self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


@contextmanager
def _tried() -> Generator[None]:
    """Ignore that a call would block, and raise any other failure as a `ConnectionError`."""
    try:
        yield
    except BlockingIOError:
        pass
    except OSError as error:
        raise ConnectionError(error.errno, error.strerror) from error
