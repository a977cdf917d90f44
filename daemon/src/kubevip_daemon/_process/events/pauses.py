"""Detects and logs that this process was paused, for example by SIGSTOP, a suspended machine or an overloaded CPU.

The other nodes only saw that this node stopped responding, so this log line explains the failover. The message also
goes to the observers.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip._runtime.context import Observers
    from kubevip._runtime.reports.pauses import Pauses

logger = logging.getLogger("kubevip.app")

#: A timer that is late by more than this is reported.
MAX_DELAY_SECONDS = 2.0


async def watch_pauses(pauses: Pauses, observers: Observers) -> None:
    """Log each long pause of the event loop, and notify the observers, until cancelled."""
    while True:
        delay = await pauses.measure_delay()
        if delay > MAX_DELAY_SECONDS:
            message = f"kubevip did not run for about {delay:.0f} s: it was frozen, or the machine was overloaded"
            logger.warning("%s", message)
            observers.notify("daemon", message, why="frozen")
