"""How the tests share a machine: those that wait for real time beside one that computes.

Tests with whole daemons wait nearly all the time, so more of them run than there are processors. Tests that compute run
one after another beside them, at a low priority: what is tested has deadlines of its own, and must find a processor
when it wakes up.
"""

from __future__ import annotations

import functools
import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from xdist.scheduler import LoadScheduling

if TYPE_CHECKING:
    from xdist.workermanage import WorkerController

COMPUTING = "gw0"
"""The worker that takes tests from the end of the list; the others take them from its beginning."""


_PATIENT = 5
"""The nice value of tests that compute."""


def worker_count() -> int:
    """Return how many tests run at a time."""
    return 3 * (os.cpu_count() or 1)


def compile_once(config: pytest.Config) -> None:
    """Have one process compile the tests of a new checkout, before many workers read all of them at the same time."""
    is_controller = config.getoption("numprocesses", None) and not hasattr(config, "workerinput")
    if is_controller and next(Path(__file__).parent.rglob("test_*.pyc"), None) is None:
        command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", "--numprocesses", "0"]
        subprocess.run(command, cwd=config.rootpath, stdout=subprocess.DEVNULL, check=False)


def in_order(items: list[pytest.Item]) -> list[pytest.Item]:
    """Return the tests with the slowest first, then those that compute.

    Tests that share what takes long to make stand at the end, so that one worker makes it: an API server, packages.
    """
    return sorted(items, key=_place)


def _place(item: pytest.Item) -> int:
    markers = {marker.name for marker in item.iter_markers()}
    if "packaging" in markers:
        return 4
    if "slow" in markers:
        return 0
    if "apiserver" in markers:
        return 3
    return 2 if "computing" in markers else 1


def give_way(item: pytest.Item) -> None:
    """Let the processor go to others first while a test computes, where its priority can be had back afterwards."""
    if (own := _priority()) is not None:
        markers = {marker.name for marker in item.iter_markers()}
        is_patient = bool(markers & {"computing", "packaging"}) and "deadlines" not in markers
        os.setpriority(os.PRIO_PROCESS, 0, own + _PATIENT if is_patient else own)


@functools.cache
def _priority() -> int | None:
    """Return the nice value that this process began with; None where it could not return to it, as for users."""
    own = os.getpriority(os.PRIO_PROCESS, 0)
    os.setpriority(os.PRIO_PROCESS, 0, own + 1)
    try:
        os.setpriority(os.PRIO_PROCESS, 0, own)
    except PermissionError:
        return None
    return own


class FromBothEnds(LoadScheduling):
    """Hand out few tests at a time: to one worker from the end of the list, to the others from its beginning."""

    def __init__(self, config: pytest.Config, log: Any) -> None:
        super().__init__(config, log)
        self.maxschedchunk = 1

    def _send_tests(self, node: WorkerController, num: int) -> None:
        if node.gateway.id != COMPUTING:
            super()._send_tests(node, num)
            return
        self.pending.reverse()
        super()._send_tests(node, num)
        self.pending.reverse()
