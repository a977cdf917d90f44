"""Detects when another program takes the port of a standby listener.

A standby listener has bound its socket, but listens only after its virtual IP has failed over to this node. Until then
the kernel lets another program listen on the same port, and the failover would fail. A periodic test finds that problem
in advance.
"""

from __future__ import annotations

import errno
import socket
from contextlib import contextmanager
from typing import TYPE_CHECKING

from anyio import CancelScope, sleep

from kubevip import in_turns
from kubevip.errors import ProxyError
from kubevip_dataplane._control.listening import stop_listening

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

#: How often each port is tried.
TRY_SECONDS = 3.0


class ReservedPorts:
    """Periodically tests the ports of standby listeners, because a bound socket does not reserve its port."""

    def __init__(self) -> None:
        self._reserved: dict[CancelScope, tuple[socket.socket, Callable[[], bool]]] = {}

    @contextmanager
    def watching(self, reserved: socket.socket, is_idle: Callable[[], bool], what: str) -> Generator[None]:
        """Test the port periodically while the body runs, whenever `is_idle()` returns True.

        :param what: names the listener in the error message.
        :raises ProxyError: when the port is taken; the body is cancelled then.
        """
        with CancelScope() as scope:
            self._reserved[scope] = reserved, is_idle
            try:
                yield
            finally:
                del self._reserved[scope]
        if scope.cancelled_caught:
            raise ProxyError(f"{what}: another process has begun to listen on its port; stop that process")

    async def run(self) -> None:
        """Try all ports, until cancelled."""
        while True:
            await sleep(TRY_SECONDS)
            async for scope in in_turns(tuple(self._reserved), 100):
                if scope not in self._reserved:
                    continue
                reserved, is_idle = self._reserved[scope]
                if is_idle() and _is_taken(reserved):
                    scope.cancel()


def _is_taken(reserved: socket.socket) -> bool:
    """Test the port by listening briefly. No client connects, because the virtual IP is on another node."""
    # After an upgrade, a worker of the previous version may still listen on this socket.
    if reserved.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        return False
    try:
        reserved.listen()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    stop_listening([reserved])
    return False
