"""Notices when another program begins to listen on the port of a listener that stands by."""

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
    """The bound sockets of all standby listeners. A bound socket does not keep others from listening on its port."""

    def __init__(self) -> None:
        self._reserved: dict[CancelScope, tuple[socket.socket, Callable[[], bool]]] = {}

    @contextmanager
    def watching(self, reserved: socket.socket, is_idle: Callable[[], bool], what: str) -> Generator[None]:
        """Try the port while the body runs, whenever `is_idle()`.

        :raises ProxyError: when the port is taken; the body is cancelled then.
        """
        with CancelScope() as scope:
            self._reserved[scope] = reserved, is_idle
            try:
                yield
            finally:
                del self._reserved[scope]
        if scope.cancelled_caught:
            raise ProxyError(f"{what}: another process has begun to listen on its port; stop that one")

    async def run(self) -> None:
        """Try all ports, until cancelled."""
        while True:
            await sleep(TRY_SECONDS)
            async for scope in in_turns(tuple(self._reserved), 100):
                if (found := self._reserved.get(scope)) is not None and found[1]() and _is_taken(found[0]):
                    scope.cancel()


def _is_taken(reserved: socket.socket) -> bool:
    """Listen for a moment; the address is on another node, so no client comes."""
    if reserved.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):  # the version before an upgrade serves with it
        return False
    try:
        reserved.listen()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    stop_listening([reserved])
    return False
