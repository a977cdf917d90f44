"""Opens the listening sockets of load balancers in the control process, which passes them to its worker processes.

A *listener* is a load balancer on one address and port. It is *bound* if that address is a virtual IP. A bound listener
may listen only during its tenure. Binding and listening are separate steps, so that a standby node can bind in advance.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, to_thread

from kubevip.errors import ProxyError
from kubevip_dataplane._control.port_owner import find_holder

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip import IPAddress, Listener

#: The listen backlog: clients queue here while a worker is busy or restarting. The kernel caps it at somaxconn.
BACKLOG = 4096

# linux/in.h, linux/in6.h; the socket module does not name them.
_IP_FREEBIND = 15
_IP_TRANSPARENT = 19
_IPV6_FREEBIND = 78
_IPV6_TRANSPARENT = 75

#: These errors mean that this machine has no IPv6.
_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL, errno.EPROTONOSUPPORT)


def show_place(address: IPAddress | None, port: int) -> str:
    """Format the address of a listener for people: "192.168.0.75:6443", "[2001:db8::75]:6443", "*:6443"."""
    if address is None:
        return f"*:{port}"
    return f"[{address}]:{port}" if address.version == 6 else f"{address}:{port}"


async def open_sockets(listener: Listener, count: int) -> tuple[socket.socket, ...]:
    """Open `count` sockets for `listener` that share its clients (SO_REUSEPORT, if more than one).

    The sockets are bound but not listening, and their address need not be on this machine yet. A listener on all
    addresses serves IPv4 and IPv6, or only IPv4 if the machine has no IPv6.

    :raises ProxyError: naming the address and the remedy.
    """
    sockets: list[socket.socket] = []
    try:
        if count > 1:
            # With SO_REUSEPORT, another program of the same user could share the port unnoticed. So test without it
            # first.
            with _open(listener, is_shared=False) as alone:
                alone.listen()
        while len(sockets) < count:
            sockets.append(_open(listener, is_shared=count > 1))
    except OSError as error:
        for opened in sockets:
            opened.close()
        raise ProxyError(await _explain(listener, error)) from error
    return tuple(sockets)


async def reserve_port(listener: Listener, count: int = 1) -> tuple[socket.socket, ...]:
    """Bind `count` sockets for `listener` without listening, and verify that no other process has the port.

    :raises ProxyError: naming the address and the remedy.
    """
    sockets = await open_sockets(listener, count)
    try:
        await listen(listener, sockets)  # a bind alone does not show that the port is free
        stop_listening(sockets)
    except BaseException:
        close_sockets(sockets)
        raise
    return sockets


async def listen(listener: Listener, sockets: Sequence[socket.socket]) -> None:
    """Let `sockets` listen.

    :raises ProxyError: naming the address and the remedy; also when the tenure of a bound listener is over.
    """
    try:
        listen_now(listener, sockets)
    except OSError as error:
        raise ProxyError(await _explain(listener, error)) from error


def listen_now(listener: Listener, sockets: Sequence[socket.socket]) -> None:
    """Let `sockets` listen.

    :raises ProxyError: when the tenure of a bound listener is over.
    :raises OSError: when the kernel refuses.
    """
    if listener.tenure is not None and listener.tenure.remaining_seconds <= 0:
        raise ProxyError(
            f"load balancer {listener.name!r}: {show_place(listener.address, listener.port)} is not opened, "
            f"because this node no longer leads group {listener.tenure.group!r}"
        )
    for opened in sockets:
        opened.listen(BACKLOG)


def stop_listening(sockets: Sequence[socket.socket]) -> None:
    """Stop listening at once, regardless of the workers: the port is free. The sockets can listen again.

    A socket that is not listening is skipped. The kernel would fail its shutdown but still mark it as shut down, and
    would later cut off a client that connects to it.
    """
    for opened in sockets:
        with contextlib.suppress(OSError):
            if opened.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                opened.shutdown(socket.SHUT_RDWR)


def close_sockets(sockets: Sequence[socket.socket]) -> None:
    """Stop listening at once and close the sockets; other processes may have the port now."""
    stop_listening(sockets)
    for opened in sockets:
        opened.close()


def _open(listener: Listener, *, is_shared: bool) -> socket.socket:
    """Return one bound socket. For a listener on all addresses, try IPv6 with dual stack first, and then IPv4."""
    address = listener.address
    if address is not None:
        family = socket.AF_INET6 if address.version == 6 else socket.AF_INET
        host, _, interface = str(address).partition("%")
        return _open_at(listener, family, host, interface=interface, is_shared=is_shared)
    try:
        return _open_at(listener, socket.AF_INET6, "::", is_shared=is_shared)
    except OSError as error:
        if error.errno not in _NO_IPV6:
            raise
    return _open_at(listener, socket.AF_INET, "0.0.0.0", is_shared=is_shared)


def _open_at(
    listener: Listener, family: socket.AddressFamily, host: str, *, interface: str = "", is_shared: bool
) -> socket.socket:
    """Return a socket that is bound to `host`, even if this machine does not have that address yet."""
    opened = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_shared:
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(listener.address is not None))
            opened.setsockopt(socket.IPPROTO_IPV6, _IPV6_FREEBIND, 1)
        else:
            opened.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        if listener.address is not None and not listener.address.is_unspecified:
            _allow_resets_after_address_removal(opened, family)
        opened.bind((host, listener.port, 0, _interface_index(interface)) if interface else (host, listener.port))
    except BaseException:
        opened.close()
        raise
    return opened


def _interface_index(interface: str) -> int:
    try:
        return socket.if_nametoindex(interface)
    except OSError:  # the error has no errno
        raise OSError(errno.ENODEV, os.strerror(errno.ENODEV)) from None


def _allow_resets_after_address_removal(opened: socket.socket, family: socket.AddressFamily) -> None:
    """Allow the kernel to reset connections after their address has left this machine (ip(7), IP_TRANSPARENT).

    Otherwise the kernel refuses to send from that address, and clients would hang. Accepted sockets inherit the option.
    Setting it needs CAP_NET_ADMIN or CAP_NET_RAW; without these, the next node with the address resets the clients.
    """
    with contextlib.suppress(OSError):
        if family == socket.AF_INET6:
            opened.setsockopt(socket.IPPROTO_IPV6, _IPV6_TRANSPARENT, 1)
        else:
            opened.setsockopt(socket.IPPROTO_IP, _IP_TRANSPARENT, 1)


async def _explain(listener: Listener, error: OSError) -> str:
    """Return the message for a failure to bind or listen, with a remedy where one is known."""
    endpoint = show_place(listener.address, listener.port)
    start = f"load balancer {listener.name!r} cannot listen on {endpoint}/tcp: "
    if error.errno == errno.EADDRINUSE:
        holder = await to_thread.run_sync(find_holder, listener.address, listener.port, limiter=CapacityLimiter(1))
        return start + f"{holder or 'another process has the port'}; stop it or choose another port"
    if error.errno in (errno.EACCES, errno.EPERM):
        return start + "not permitted; a port below 1024 needs root or CAP_NET_BIND_SERVICE"
    if error.errno in (errno.EMFILE, errno.ENFILE):
        return start + "too many open files; raise LimitNOFILE"
    return start + os.strerror(error.errno or 0).lower()
