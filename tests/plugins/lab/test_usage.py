from __future__ import annotations

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event  # noqa: TID251 -- the threads are what is measured
from time import monotonic, thread_time

import pytest
from tests.support.waiting import wait_until

from kubevip_lab._commands.idle import _at_rest
from kubevip_lab._watch.usage import usage


def test_usage_only_grows() -> None:
    before = usage(os.getpid())
    end = monotonic() + 0.05
    while monotonic() < end:
        pass
    os.sched_yield()
    after = usage(os.getpid())

    assert after.cpu_seconds > before.cpu_seconds
    assert after.count_switches_since(before) >= 0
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


def test_usage_keeps_the_time_of_a_thread_that_has_ended():
    def work():
        while thread_time() < 0.1:
            pass
        return os.path.realpath("/proc/thread-self")

    before = usage(os.getpid())
    with ThreadPoolExecutor() as pool:
        thread = pool.submit(work).result()
    wait_until(lambda: not os.path.exists(thread))

    assert usage(os.getpid()).cpu_seconds >= before.cpu_seconds + 0.1


def test_thread_that_ends_does_not_lower_the_rate_of_switches():
    def switch_often():
        for _ in range(1000):
            Event().wait(0.0001)
        return os.path.realpath("/proc/thread-self")

    with ThreadPoolExecutor() as pool:
        thread = pool.submit(switch_often).result()
        before = usage(os.getpid())
    wait_until(lambda: not os.path.exists(thread))
    Event().wait(0.01)  # at least one switch

    assert _at_rest("n1", "holder", "control", before, usage(os.getpid()), 1).switches_per_second > 0


def test_thread_may_end_while_the_usage_is_read(monkeypatch):
    with ThreadPoolExecutor() as pool:
        thread = pool.submit(os.path.realpath, "/proc/thread-self").result()
        listed = list(Path(thread).parent.iterdir())
    wait_until(lambda: not os.path.exists(thread))

    with monkeypatch.context() as patch:
        patch.setattr(Path, "iterdir", lambda _: iter(listed))
        here = usage(os.getpid())

    assert os.getpid() in here.switches_by_thread
