"""Creates, accepts and configures the TCP sockets of a worker process, which relays a proxy's traffic.

`Socket` is the interpreter's C type, without the Python class that the module `socket` wraps around it. That wrapper
costs about 5 microseconds per accepted client, of about 60 for a whole short connection.
"""

from __future__ import annotations

import socket
import sys
from _socket import socket as Socket  # noqa: N812 -- the C type itself, see above
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol, cast

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = [
    "Socket",
    "Stream",
    "bind_source",
    "count_waiting",
    "make_accept",
    "new_socket",
    "own_place",
    "reset_on_close",
    "set_keepalive",
]

#: Unanswered keepalive probes after which a peer is given up.
KEEPALIVE_PROBES = 3

#: struct linger {on = 1, seconds = 0}: close() sends a RST (socket(7)).
LINGER_ZERO = b"\x01\0\0\0\0\0\0\0"

#: The beginning of struct tcp_info (linux/tcp.h), up to `tcpi_unacked`: of a listening socket, its queue's length.
_TCP_INFO_BYTES = 28

_IP_BIND_ADDRESS_NO_PORT = 24  # linux/in.h; also for IPv6

_KIND = socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC


class Stream(Protocol):
    """The methods that the data path needs of a connected socket, plain or encrypted; none of them blocks."""

    def fileno(self) -> int:
        """Return the socket's descriptor."""
        raise NotImplementedError

    def recv(self, size: int, /) -> bytes:
        """Receive up to `size` bytes; none at the end."""
        raise NotImplementedError

    def recv_into(self, buffer: memoryview, /) -> int:
        """Receive into `buffer`; return how much, 0 at the end."""
        raise NotImplementedError

    def send(self, data: bytes | memoryview, /) -> int:
        """Send as much of `data` as the socket takes; return how much that was."""
        raise NotImplementedError

    def shutdown(self, how: int, /) -> None:
        """Signal the end of the data to send."""

    def setsockopt(self, level: int, option: int, value: int | bytes, /) -> None:
        """Set an option of the socket."""

    def getsockopt(self, level: int, option: int, /) -> int:
        """Return an option of the socket."""
        raise NotImplementedError

    def close(self) -> None:
        """Close the socket."""


def new_socket(family: int) -> Socket:
    """Return a non-blocking TCP socket.

    :raises OSError: when the process may open no more files.
    """
    sock = Socket(family, _KIND)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def bind_source(sock: Socket, address: str) -> str:
    """Make `sock` connect from `address`, if that is of its IP version. Return why that failed; "" after success."""
    if (":" in address) != (sock.family == socket.AF_INET6):
        return ""
    try:
        # connect(2) then chooses the port, so that connections to different backends can share one (ip(7)).
        sock.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
        sock.bind((address, 0))
    except OSError as error:
        return f"this node cannot use the sourceAddress {address}: {str(error.strerror).lower()}"
    return ""


def make_accept(listening: socket.socket) -> Callable[[], tuple[Socket, str]]:
    """Return a function that accepts one client, and returns its socket and its address.

    The function raises the errors of accept(2), and BlockingIOError if no client waits.
    """
    take = cast("Callable[[], tuple[int, tuple[str, int]]]", listening._accept)  # type: ignore[attr-defined]  # pyright: ignore
    family = int(listening.family)

    def accept() -> tuple[Socket, str]:
        fd, address = take()
        client = Socket(family, socket.SOCK_STREAM, 0, fd)
        client.setblocking(False)
        return client, address[0]

    return accept


def own_place(fd: int) -> str:
    """Return this machine's end of the connection `fd` as a URL has it: "192.0.2.1:80", "[2001:db8::1]:80"."""
    sock = Socket(fileno=fd)
    try:
        address, port = sock.getsockname()[:2]
    finally:
        sock.detach()
    host = address.removeprefix("::ffff:").partition("%")[0]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def count_waiting(listening: socket.socket) -> int:
    """Return how many clients wait to be accepted, at least 1.

    This is five times cheaper than an accept(2) that finds no client, for which the kernel creates and discards a
    socket.
    """
    info = listening.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_BYTES)
    return int.from_bytes(info[-4:], sys.byteorder) or 1


def set_keepalive(sock: Socket, seconds: int, *, is_on: bool = True) -> None:
    """Detect dead peers: after `seconds` of silence, send `KEEPALIVE_PROBES` probes within another `seconds`.

    :param is_on: if False, only the timers are set, and the caller turns on SO_KEEPALIVE later.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, is_on)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, seconds)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, seconds // KEEPALIVE_PROBES))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_PROBES)


def reset_on_close(sock: Stream) -> None:
    """Let the kernel end the connection with a RST when the socket is closed; harmless if the connection is gone."""
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
