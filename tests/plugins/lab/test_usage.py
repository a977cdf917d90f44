from __future__ import annotations

import os
import subprocess
from time import monotonic

import pytest

from kubevip_lab._watch.usage import usage


def test_usage_only_grows() -> None:
    before = usage(os.getpid())
    end = monotonic() + 0.05
    while monotonic() < end:
        pass
    os.sched_yield()
    after = usage(os.getpid())

    assert after.cpu_seconds > before.cpu_seconds
    assert after.switches >= before.switches
    assert after.written_bytes >= before.written_bytes


def test_private_memory_is_a_part_of_resident_memory() -> None:
    here = usage(os.getpid())

    assert 0 < here.private_bytes <= here.proportional_bytes <= here.resident_bytes


@pytest.mark.process
def test_usage_raises_when_the_process_has_ended() -> None:
    with subprocess.Popen(["true"]) as process:
        process.wait()

    with pytest.raises(OSError, match="No such"):
        usage(process.pid)
