"""Checks that no local server uses the port of a listener, because the kernel would divert that server's clients.

A *listener* is one balanced port, on one virtual IP or on all addresses of this machine.
"""

from __future__ import annotations

import errno
import os
import socket
from typing import TYPE_CHECKING

from kubevip.errors import ProxyError
from kubevip_dataplane.pool import show_place

if TYPE_CHECKING:
    from kubevip import Listener

# linux/in.h, linux/in6.h
_IP_FREEBIND = 15
_IPV6_FREEBIND = 78

#: Documentation addresses (RFC 5737, RFC 3849). If a port is taken on one of them, a server listens on all addresses.
_UNUSED = {4: "203.0.113.254", 6: "2001:db8:ffff::ffff"}


def refuse_own_server(listener: Listener) -> None:
    """Refuse a TCP listener if a server listens on exactly its address. A server on all addresses is no conflict.

    :raises ProxyError: naming the place and the remedy.
    """
    if listener.address is None or listener.protocol != "tcp":
        return
    endpoint = show_place(listener.address, listener.port)
    address = str(listener.address).partition("%")[0]
    if _is_taken(address, listener.port) and not _is_taken(_UNUSED[listener.address.version], listener.port):
        raise ProxyError(
            f"load balancer {listener.name!r} cannot listen on {endpoint}/tcp: another process has the port on this "
            "address; stop it or choose another port"
        )


def _is_taken(address: str, port: int) -> bool:
    is_6 = ":" in address
    try:
        with socket.socket(socket.AF_INET6 if is_6 else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if is_6:
                probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_FREEBIND, 1)
            else:
                probe.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
            probe.bind((address, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def reserve_datagrams(listener: Listener) -> None:
    """Check that no process has the port of `listener`, which is on every address.

    The socket is closed again, because it would swallow datagrams while there is no backend. Without a socket, the
    kernel rejects them, so clients do not wait.

    :raises ProxyError: naming the place and the remedy.
    """
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as probe:
            probe.bind(("0.0.0.0", listener.port))
    except OSError as error:
        reason = os.strerror(error.errno or 0).lower()
        if error.errno == errno.EADDRINUSE:
            reason = "another process has the port; stop it, choose another port, or name virtual IPs in bindTo"
        elif error.errno in (errno.EACCES, errno.EPERM):
            reason = "not permitted; a port below 1024 needs root or CAP_NET_BIND_SERVICE"
        endpoint = show_place(None, listener.port)
        raise ProxyError(f"load balancer {listener.name!r} cannot have {endpoint}/udp: {reason}") from error
