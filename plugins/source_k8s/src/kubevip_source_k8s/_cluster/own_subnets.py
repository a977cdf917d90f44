"""Follows the subnets of this node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import CapacityLimiter, sleep, to_thread

from kubevip_source_k8s._objects.quorum.subnets import Subnets

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio.abc import TaskStatus

    from kubevip import Machine

#: Subnets seldom change, and a holder has to read thousands of addresses to find them.
LOOK_SECONDS = 30.0


async def follow_subnets(
    read_machine: Callable[[], Machine], on_change: Callable[[Subnets], None], *, task_status: TaskStatus[None]
) -> None:
    """Call `on_change` with the subnets, and again when they change; started after the first call."""
    limiter = CapacityLimiter(1)

    async def read() -> Subnets:
        return await to_thread.run_sync(lambda: Subnets.of(read_machine()), limiter=limiter)

    on_change(known := await read())
    task_status.started()
    while True:
        await sleep(LOOK_SECONDS)
        if (found := await read()) != known:
            on_change(known := found)
