"""Finds out how long this process has been running.

The VRRP election needs that for its key `startupDelay`, which makes a node only listen for a while after it starts.
"""

from __future__ import annotations

import os
from pathlib import Path

from kubevip_netfilter import clock

_START_TIME = 19  # the index of `starttime` among the fields after the name, in proc_pid_stat(5)


def read_process_age() -> float:
    """Return the seconds since this process started. Neither an edit nor an upgrade (execve) resets that."""
    ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_START_TIME])
    return clock.now() - ticks / os.sysconf("SC_CLK_TCK")
