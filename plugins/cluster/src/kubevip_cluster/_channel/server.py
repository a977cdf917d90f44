"""Accepts the connections of other machines, and passes their requests to a handler.

Anybody can connect, so everything before the proof of a name is limited: the rate of handshakes, the number of
connections, their time, and the size of a request.
"""

from __future__ import annotations

import logging
from contextlib import ExitStack, closing, suppress
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, create_task_group, current_time, sleep, to_thread
from attrs import field, frozen

from kubevip.errors import KubevipError
from kubevip.status import part, text
from kubevip_cluster._channel.connection import ChannelError, Connection
from kubevip_cluster._channel.tls import load_member_context

if TYPE_CHECKING:
    import socket
    import ssl
    from collections.abc import Awaitable, Callable, Sequence
    from pathlib import Path

    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._channel.listeners import Listeners

logger = logging.getLogger("kubevip.cluster")

#: The pause after each new connection. A handshake takes about a millisecond of the event loop's time.
ACCEPT_SECONDS = 0.01
#: The limits for machines that have not proved to be members. A new connection evicts the oldest of them.
MAX_STRANGERS = 64
STRANGER_SECONDS = 10.0
STRANGER_BYTES = 1024
#: The time for one request of a member, including the wait for it. A dead `kubevip apply` keeps its lock this long.
MEMBER_SECONDS = 90.0
#: New connections use renewed certificates after at most this time.
RELOAD_SECONDS = 2.0


@frozen(kw_only=True, eq=False)
class Caller:
    """The other end of a connection. `name` is "" unless it is a member. `on_close` unwinds with the connection."""

    name: str
    address: str
    connected_at: float
    on_close: ExitStack = field(factory=ExitStack)


class Server:
    """Serves the connections of one port.

    :param context: the TLS context that was loaded from `pki`.
    :param identify: gets the names of a verified certificate and the caller's address. It returns the member's name,
        or "" if the certificate is not a member's.
    :param answer: gets the caller, the verb and the arguments. It raises a `KubevipError` to refuse.
    """

    def __init__(
        self,
        pki: Path,
        context: ssl.SSLContext,
        identify: Callable[[Sequence[str], str], Awaitable[str]],
        answer: Callable[[Caller, str, Message], Awaitable[Message]],
    ) -> None:
        self._pki = pki
        self._context = context
        self._loaded_at = current_time()
        self._identify = identify
        self._answer = answer
        self._strangers: dict[CancelScope, None] = {}  # oldest first
        self._thread = CapacityLimiter(1)

    async def run(self, listeners: Listeners) -> None:
        """Serve until cancelled."""
        async with create_task_group() as tasks:
            tasks.start_soon(listeners.follow_addresses)
            while True:
                for listener in await listeners.wait():
                    await self._reload_certificates()
                    with suppress(OSError):  # the client or the address has left, or the descriptors have run out
                        accepted, source = listener.accept()
                        tasks.start_soon(self._serve, accepted, source[0])
                    await sleep(ACCEPT_SECONDS)

    async def _reload_certificates(self) -> None:
        if current_time() >= self._loaded_at + RELOAD_SECONDS:
            self._loaded_at = current_time()
            with suppress(OSError):  # the files are being replaced, and the previous ones stay in use
                self._context = await to_thread.run_sync(
                    lambda: load_member_context(self._pki, is_server=True), abandon_on_cancel=True, limiter=self._thread
                )

    async def _serve(self, accepted: socket.socket, address: str) -> None:
        if len(self._strangers) >= MAX_STRANGERS:
            oldest = next(iter(self._strangers))
            del self._strangers[oldest]
            oldest.cancel()
        began = current_time()
        scope = CancelScope(deadline=began + STRANGER_SECONDS)
        self._strangers[scope] = None
        try:
            with accepted, scope, closing(Connection(accepted, self._context, is_server=True)) as connection:
                names = await connection.shake_hands()
                name = await self._identify(names, address) if names else ""
                caller = Caller(name=name, address=address, connected_at=began)
                if caller.name:
                    self._strangers.pop(scope, None)
                    await self._serve_member(connection, caller, scope)
                else:
                    await connection.send(await self._respond(caller, await connection.receive(STRANGER_BYTES)))
        except ChannelError as error:
            logger.debug("connection ended from=%s: %s", address, error)
        finally:
            self._strangers.pop(scope, None)

    async def _serve_member(self, connection: Connection, caller: Caller, scope: CancelScope) -> None:
        with caller.on_close:
            while True:
                scope.deadline = current_time() + MEMBER_SECONDS
                await connection.send(await self._respond(caller, await connection.receive()))

    async def _respond(self, caller: Caller, request: Message) -> Message:
        try:
            return {"result": await self._answer(caller, text(request, "verb"), part(request, "args"))}
        except KubevipError as error:
            return {"error": str(error)}
        except Exception:  # one request must not end the others
            logger.exception("a request failed from=%s", caller.address)
            return {"error": "internal error; the daemon's log has it"}
