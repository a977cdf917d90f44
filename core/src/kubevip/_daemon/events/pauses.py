"""Detects and logs that this process was paused, for example by SIGSTOP, a suspended machine or an overloaded CPU.

The other nodes only saw that this node stopped responding, so this log line explains the failover. The message also
goes to the observers.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import current_time, sleep

if TYPE_CHECKING:
    from kubevip._runtime.context import Observers

logger = logging.getLogger("kubevip.app")

POLL_SECONDS = 1.0

#: A timer that is late by more than this is reported.
MAX_DELAY_SECONDS = 2.0


async def watch_pauses(observers: Observers) -> None:
    """Log each long pause of the event loop, and notify the observers, until cancelled."""
    while True:
        due = current_time() + POLL_SECONDS
        await sleep(POLL_SECONDS)
        delay = current_time() - due
        if delay > MAX_DELAY_SECONDS:
            message = f"kubevip did not run for about {delay:.0f} s: it was frozen, or the machine was overloaded"
            logger.warning("%s", message)
            observers.notify("daemon", message)
