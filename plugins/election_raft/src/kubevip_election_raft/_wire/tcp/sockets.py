"""Sockets between members, each bound to the member's own address, so that a virtual IP is never a source."""

from __future__ import annotations

import errno
import socket
from collections.abc import Generator
from contextlib import contextmanager

from attrs import frozen

from kubevip import IPAddress
from kubevip.errors import Awaited, ElectionError

#: The kernel closes a connection whose data stays unacknowledged for this long. Retransmission backoff would grow
#: longer during a partition, so reconnecting recovers faster once the network is back.
USER_TIMEOUT_SECONDS = 1.0

#: The send buffer is small, because a frame that has waited for long is useless to the peer.
SEND_BUFFER_BYTES = 32 * 1024


class NoAddressError(Awaited, ElectionError):
    """The member's address is not on this machine yet."""


@frozen(kw_only=True)
class Endpoint:
    """The address and port of a member."""

    address: IPAddress
    port: int

    def __str__(self) -> str:
        """Show as "192.168.0.71:10000" or "[2001:db8::1]:10000"."""
        return f"[{self.address}]:{self.port}" if self.address.version == 6 else f"{self.address}:{self.port}"


def _new_socket(address: IPAddress) -> socket.socket:
    family = socket.AF_INET6 if address.version == 6 else socket.AF_INET
    return socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)


def tune(connection: socket.socket) -> None:
    """Set the socket options of a connection between members.

    The options turn off Nagle's algorithm, and make the kernel close the connection soon if the other side is gone.
    """
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(USER_TIMEOUT_SECONDS * 1000))
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)


#: linux/in.h and linux/in6.h; the socket module lacks them.
_IP_FREEBIND = 15
_IPV6_FREEBIND = 78


@contextmanager
def listening(own: Endpoint, backlog: int, *, is_virtual: bool = False) -> Generator[socket.socket]:
    """Listen at the member's own address.

    :param is_virtual: `own` is a virtual IP, so the socket must bind even while another machine has the address.
    :raises NoAddressError: when the address is not on this machine.
    :raises ElectionError: when the port is taken.
    """
    listener = _new_socket(own.address)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_virtual:
            _bind_freely(listener)
        try:
            listener.bind((str(own.address), own.port))
            listener.listen(backlog)
        except OSError as error:
            kind = NoAddressError if error.errno == errno.EADDRNOTAVAIL else ElectionError
            raise kind(f"cannot listen on {own}/tcp: {_why(error, own)}") from error
        yield listener
    finally:
        listener.close()


def _bind_freely(listener: socket.socket) -> None:
    """Let a socket be bound to an address that the machine does not have (ip(7), ipv6(7))."""
    if listener.family == socket.AF_INET6:
        listener.setsockopt(socket.IPPROTO_IPV6, _IPV6_FREEBIND, 1)
    else:
        listener.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)


def new_connection(own: Endpoint) -> socket.socket:
    """Return a socket to connect from the member's own address, any port.

    :raises OSError: when the address is not on this machine.
    """
    connection = _new_socket(own.address)
    try:
        tune(connection)
        connection.bind((str(own.address), 0))
    except OSError:
        connection.close()
        raise
    return connection


async def connect(connection: socket.socket, endpoint: Endpoint) -> None:
    """Connect a non-blocking socket.

    :raises OSError: when nobody answers there.
    """
    from anyio import wait_writable  # here, as it brings much that `kubevip check` does not need

    try:
        connection.connect((str(endpoint.address), endpoint.port))
    except BlockingIOError:
        await wait_writable(connection)
    error = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    if error:
        raise OSError(error, "")


def _why(error: OSError, own: Endpoint) -> str:
    match error.errno:
        case errno.EADDRNOTAVAIL:
            return f"{own.address} is not an address of this machine; correct the member's address or bring it up"
        case errno.EADDRINUSE:
            return f"the port is in use; `ss -ltnp sport = {own.port}` shows by which program"
        case _:
            return str(error.strerror)
