"""A TCP relay to a real server, which a test can interrupt to simulate a network failure."""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING

from anyio import BrokenResourceError, EndOfStream, connect_tcp, create_task_group, create_tcp_listener
from anyio.abc import SocketAttribute

from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from anyio import CancelScope
    from anyio.abc import ByteStream


class Relay:
    """A TCP forwarder that listens on 127.0.0.1 at `port`, and passes each connection on to a server.

    Create a `Relay` with the function `relay`.
    """

    def __init__(self, port: int, server: tuple[str, int]) -> None:
        self.port = port
        self._server = server
        self._is_cut = Latest(False)

    @asynccontextmanager
    async def cut_off(self) -> AsyncGenerator[None]:
        """Stop forwarding data while the `async with` block runs, as if a network cable were unplugged.

        Neither the client nor the server gets an error. When the block ends, the relay delivers the delayed data.
        """
        self._is_cut.set(True)
        try:
            yield
        finally:
            self._is_cut.set(False)

    async def _serve(self, client: ByteStream) -> None:
        async with client:
            await self._is_cut.wait_until(lambda is_cut: not is_cut)
            try:
                server = await connect_tcp(*self._server)
            except OSError:
                return
            async with server, create_task_group() as tg:
                tg.start_soon(self._copy, client, server, tg.cancel_scope)
                tg.start_soon(self._copy, server, client, tg.cancel_scope)

    async def _copy(self, source: ByteStream, target: ByteStream, connection: CancelScope) -> None:
        with suppress(BrokenResourceError, EndOfStream):
            while True:
                data = await source.receive()
                await self._is_cut.wait_until(lambda is_cut: not is_cut)
                await target.send(data)
        await self._is_cut.wait_until(lambda is_cut: not is_cut)
        connection.cancel()


@asynccontextmanager
async def relay(host: str, port: int) -> AsyncGenerator[Relay]:
    """Forward TCP connections to the server at `host` and `port` while the `async with` block runs.

    Let your plugin connect to 127.0.0.1 at `Relay.port` instead of connecting to the server. Your test can then
    simulate a network failure with `Relay.cut_off`.
    """
    async with await create_tcp_listener(local_host="127.0.0.1") as listener, create_task_group() as tg:
        made = Relay(listener.extra(SocketAttribute.local_port), (host, port))
        tg.start_soon(listener.serve, made._serve)
        yield made
        tg.cancel_scope.cancel()
