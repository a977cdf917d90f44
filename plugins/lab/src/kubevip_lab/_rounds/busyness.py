"""Detects an overloaded machine, so that a timeout in `kubevip lab` is not blamed on the program under test."""

from __future__ import annotations

import os

#: Above this one-minute load average per CPU, the lab's own timing becomes unreliable.
BUSY_LOAD = 1.5


def busy_note() -> str:
    """Return a note on this machine's load for a message about a timeout; "" when the load is low."""
    load = os.getloadavg()[0]
    cpus = len(os.sched_getaffinity(0))
    if load <= BUSY_LOAD * cpus:
        return ""
    return (
        f" (this machine is busy: load {load:.1f} on {cpus} processor{'s' if cpus > 1 else ''}; "
        "try again when it is idle)"
    )
