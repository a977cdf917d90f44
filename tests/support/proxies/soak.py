"""Measures and kills the worker processes of a proxy, for the soak tests."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from random import Random
from typing import Any

import anyio

SECONDS = float(os.environ.get("KUBEVIP_SOAK_SECONDS", "4"))


def size(pid: int) -> tuple[int, int]:
    """Return how many files a process has open, and its memory in MB."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return len(os.listdir(f"/proc/{pid}/fd")), pages * os.sysconf("SC_PAGESIZE") >> 20


async def kill(proxy: Any, rng: Random) -> None:
    """Kill the worker again and again."""
    while True:
        await anyio.sleep(rng.uniform(0.2, 2))
        (pid,) = proxy.status()["workers"]
        if pid is not None:
            os.kill(pid, signal.SIGKILL)
