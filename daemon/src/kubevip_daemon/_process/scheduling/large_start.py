"""Postpones real-time scheduling and garbage collection while a node with thousands of addresses starts.

The daemon normally runs with real-time priority, so that it renews its leases in time even on a busy machine.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from anyio import Event, move_on_after, sleep

from kubevip_daemon._process.scheduling.garbage import without_garbage_collection

if TYPE_CHECKING:
    from kubevip_daemon._process.scheduling.realtime import RealTime

#: The start is over when the process has used less than this share of a CPU for `_IDLE_SECONDS`, or at the time limit.
_IDLE_CPU_SHARE = 0.15
_IDLE_SECONDS = 1.0
_MAX_SECONDS = 20.0


async def relax_during_large_start(real_time: RealTime, started: Event) -> None:
    """Postpone real-time scheduling until `started` is set, and garbage collection until the node is idle.

    With real-time priority the start would starve the node's own new threads. The node needs that priority only
    afterwards, to renew its leases. Collecting garbage would be useless, because nearly all objects of the start stay
    alive.
    """
    with without_garbage_collection(), move_on_after(_MAX_SECONDS):
        with real_time.postponed():
            await started.wait()
        while True:
            before = time.process_time()
            await sleep(_IDLE_SECONDS)
            if time.process_time() - before < _IDLE_CPU_SHARE * _IDLE_SECONDS:
                break
