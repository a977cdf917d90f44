"""Sends tickle ACKs, so that both peers of a connection notice quickly that this node has ended it.

A *tickle* is a TCP segment with wrong sequence numbers. The peer answers it, and gets a reset in return from the
machine that has the address (see `kubevip_netfilter.segments`).
"""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, create_task_group, sleep

from kubevip import in_background
from kubevip_netfilter.segments import FOR_SERVERS, REPEAT_SECONDS, tickle

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence

    #: Tickles the connections of clients and those of backends.
    SendTickles = Callable[[Sequence[bytes], Sequence[bytes]], Awaitable[None]]


@asynccontextmanager
async def open_tickles() -> AsyncGenerator[SendTickles]:
    """Yield a function that tickles connections now, and again after each pause in REPEAT_SECONDS.

    The first tickle may come before the next node has the virtual IP, and then the client's answer is lost. So the end
    of the block waits until each tickle has been repeated once.
    """
    limiter = CapacityLimiter(1)

    async def send(work: Callable[[], None]) -> None:
        with suppress(OSError):  # without CAP_NET_RAW each end learns of it with its next packet
            await in_background(work, limiter)

    async def repeat(work: Callable[[], None]) -> None:
        for number, pause in enumerate(REPEAT_SECONDS):
            with CancelScope(shield=number == 0):
                await sleep(pause)
                await send(work)

    async def send_tickles(clients: Sequence[bytes], backends: Sequence[bytes]) -> None:
        def work() -> None:
            tickle(clients)
            tickle(backends, FOR_SERVERS)

        if clients:
            await send(work)
            tg.start_soon(repeat, work)

    async with create_task_group() as tg:
        try:
            yield send_tickles
        finally:
            tg.cancel_scope.cancel()
