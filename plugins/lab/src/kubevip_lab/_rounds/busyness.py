"""Detects an overloaded machine, on which a late result says little about the product."""

from __future__ import annotations

import os

#: Above this one-minute load average per CPU, the lab's own timing becomes unreliable.
BUSY_LOAD = 1.5


def busy_note() -> str:
    """Return a note on this machine's load for a message about a timeout; "" when the load is low."""
    load = os.getloadavg()[0]
    processors = len(os.sched_getaffinity(0))
    if load <= BUSY_LOAD * processors:
        return ""
    return (
        f" (this machine is busy: load {load:.1f} on {processors} processor{'s' if processors > 1 else ''}; "
        "try again when it is idle)"
    )
