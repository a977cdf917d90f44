"""A node that starts with thousands of addresses computes for seconds, and does so as an ordinary program."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from anyio import Event, move_on_after, sleep

from kubevip._daemon.scheduling.garbage import without_collection

if TYPE_CHECKING:
    from kubevip._daemon.scheduling.realtime import RealTime

#: The start is over when the process has used less than this part of a processor for so long; or after the limit.
_CALM_PART, _CALM_SECONDS, _LONGEST_SECONDS = 0.15, 1.0, 20.0


async def ease_large_start(real_time: RealTime, started: Event) -> None:
    """Do without real time until all tasks are `started`, and without looking for garbage until the node is calm.

    In real time that work would starve the node's own new threads; afterwards it has leases to keep. Nearly all objects
    of the start live on.
    """
    with without_collection(), move_on_after(_LONGEST_SECONDS):
        with real_time.postponed():
            await started.wait()
        while True:
            before = time.process_time()
            await sleep(_CALM_SECONDS)
            if time.process_time() - before < _CALM_PART * _CALM_SECONDS:
                break
