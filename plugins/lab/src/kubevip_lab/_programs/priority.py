"""Raises the priority of measuring processes, because their delays would look like outages. Standard library only."""

from __future__ import annotations

import gc
import os


def become_punctual() -> None:
    """Run at the lowest real-time priority where that is permitted, and without pauses for garbage collection.

    Processes that it starts have ordinary priority.
    """
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(1))
    except PermissionError:
        pass
    gc.disable()
