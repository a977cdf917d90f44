"""Finds a free port for a test that has to name it before a server listens there."""

from __future__ import annotations

import secrets
import socket
from collections import deque
from contextlib import ExitStack

#: Below the ports that the kernel gives to outgoing connections and to binds of port 0 (ip_local_port_range): another
#: test may get one of these right after it was found free.
_PORTS = range(12_000, 32_000)

#: A port that was returned looks free until its server listens.
_returned: deque[int] = deque(maxlen=len(_PORTS) // 4)


def free_port(*addresses: str) -> int:
    """Return a TCP port that is currently free on all `addresses`, or on 127.0.0.1 if you pass no address.

    The function does not return a port that it has returned recently, because that port's server may not be listening
    yet.
    """
    while True:
        port = secrets.choice(_PORTS)
        if port in _returned:
            continue
        with ExitStack() as stack:
            try:
                for address in addresses or ("127.0.0.1",):
                    family = socket.AF_INET6 if ":" in address else socket.AF_INET
                    stack.enter_context(socket.create_server((address, port), family=family))
            except OSError:
                continue
        _returned.append(port)
        return port
