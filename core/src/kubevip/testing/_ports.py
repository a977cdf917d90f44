"""Ports for tests that have to name one before anything listens there."""

from __future__ import annotations

import secrets
import socket
from contextlib import ExitStack

#: Below those that the kernel gives to outgoing connections and to binds of port 0 (ip_local_port_range): of these
#: another test may have one the moment after it was found free.
_PORTS = range(12_000, 32_000)


def free_port(*addresses: str) -> int:
    """Return a TCP port that is free now at all `addresses` (none: 127.0.0.1)."""
    while True:
        port = secrets.choice(_PORTS)
        with ExitStack() as stack:
            try:
                for address in addresses or ("127.0.0.1",):
                    family = socket.AF_INET6 if ":" in address else socket.AF_INET
                    stack.enter_context(socket.create_server((address, port), family=family))
            except OSError:
                continue
        return port
