"""A process in real time: its scheduling, its children's, and its pauses for other processes."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

TELL = """
import os, sys
policy = os.sched_getscheduler(0) & ~os.SCHED_RESET_ON_FORK
print(policy == os.SCHED_FIFO, os.getpriority(os.PRIO_PROCESS, 0))
"""

#: The start of each body below; `threads()` says of every thread whether it is in real time.
BEGIN = f"""
import logging, os, signal, subprocess, sys, threading
import anyio
from kubevip_daemon._process.scheduling import realtime
from kubevip_daemon._process.scheduling.realtime import RealTime

TELL = {TELL!r}


def is_real_time(thread):
    return os.sched_getscheduler(thread) & ~os.SCHED_RESET_ON_FORK == os.SCHED_FIFO


def threads():
    return [is_real_time(int(name)) for name in os.listdir("/proc/self/task")]


async def wait(test):
    with anyio.fail_after(20):
        while not test():
            await anyio.sleep(0.01)

"""


WITHOUT_RIGHT = ("setpriv", "--bounding-set=-sys_nice", "--inh-caps=-all")


def may_be_real_time() -> bool:
    code = "import os; os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))"
    return subprocess.run([sys.executable, "-c", code], stderr=subprocess.DEVNULL, check=False).returncode == 0


needs_permission = pytest.mark.skipif(not may_be_real_time(), reason="real-time scheduling is not permitted here")


def run(body: str, *before: str) -> str:
    """Run a body in a process of its own, whose scheduling can be changed; return its output."""
    lines = "\n".join(f"    {line}" for line in body.strip("\n").splitlines())
    code = f"{BEGIN}\nasync def main():\n{lines}\n\nanyio.run(main)\n"
    done = subprocess.run(
        [*before, sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@needs_permission
def test_all_threads_run_in_real_time_while_it_is_held() -> None:
    said = run("""
real_time, over = RealTime(), threading.Event()
threading.Thread(target=over.wait).start()
async with real_time.held(1) as is_real_time_now:
    print(is_real_time_now, threads(), os.sched_getparam(0).sched_priority)
    threading.Thread(target=over.wait).start()
    await wait(lambda: threads() == [True] * 3)
print(threads())
over.set()
""")
    assert said == "True [True, True] 1\n[False, False, False]\n"


@needs_permission
def test_started_processes_are_scheduled_as_ordinary() -> None:
    said = run("""
async with RealTime().held(1):
    subprocess.run([sys.executable, "-c", TELL], check=True)
    await anyio.run_process([sys.executable, "-c", TELL], stdout=None)
    if os.fork() == 0:
        exec(TELL)
        sys.stdout.flush()
        os._exit(0)
    os.wait()
""")
    assert said == "False 0\n" * 3


@needs_permission
def test_busy_thread_is_ordinary_until_the_next_look() -> None:
    said = run("""
async with RealTime().held(1):
    while any(threads()):  # without a pause; the kernel counts it
        pass
    print("ordinary")
    await wait(lambda: all(threads()))
    while any(threads()):  # and once more: the limit is what it was
        pass
    print("ordinary")
""")
    assert said == "ordinary\nordinary\n"


@needs_permission
def test_busy_thread_gives_way_to_its_equals() -> None:
    """On one processor; so the thread that renews the fence has its turn while the event loop works."""
    said = run("""
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
asked, done = threading.Event(), []
threading.Thread(target=lambda: done.append(asked.wait())).start()
async with RealTime().held(1):
    asked.set()
    while not done:
        pass
    print(is_real_time(0))
""")
    assert said == "True\n"


@needs_permission
def test_process_is_ordinary_after_the_end() -> None:
    said = run("""
realtime.POLL_SECONDS = 0.01
real_time = RealTime()
async with real_time.held(1):
    real_time.end()
    await anyio.sleep(0.05)
    print(threads())
async with real_time.held(1) as is_real_time_now:
    print(is_real_time_now, threads())
""")
    assert said == "[False]\nFalse [False]\n"


@needs_permission
def test_process_keeps_real_time_that_others_gave_it() -> None:
    said = run("""
os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(5))
async with RealTime().held(1) as is_real_time_now:
    print(is_real_time_now)
print(os.sched_getscheduler(0) == os.SCHED_RR)
""")
    assert said == "True\nTrue\n"


@needs_permission
def test_process_gets_niceness_when_real_time_is_refused() -> None:
    said = run("""
set_scheduler = os.sched_setscheduler


def without_real_time(thread, policy, parameter):  # as in a control group without a share of it
    if policy & ~os.SCHED_RESET_ON_FORK == os.SCHED_FIFO:
        raise PermissionError
    set_scheduler(thread, policy, parameter)


os.sched_setscheduler = without_real_time
async with RealTime().held(1) as is_real_time_now:
    print(is_real_time_now, *threads(), os.getpriority(os.PRIO_PROCESS, 0), flush=True)
    subprocess.run([sys.executable, "-c", TELL], check=True)
print(os.getpriority(os.PRIO_PROCESS, 0))
""")
    assert said == "False False -10\nFalse 0\n0\n"


@needs_permission
def test_process_goes_on_when_everything_is_refused() -> None:
    body = """
async with RealTime().held(1) as is_real_time_now:
    print(is_real_time_now, *threads(), os.getpriority(os.PRIO_PROCESS, 0))
"""
    assert (
        run(body, "prlimit", "--nice=0:0", "--rtprio=0:0", *WITHOUT_RIGHT)
        == f"False False {os.getpriority(os.PRIO_PROCESS, 0)}\n"
    )


@needs_permission
def test_limit_is_enough_without_the_capability() -> None:
    """`LimitRTPRIO=1` in the unit gives this limit."""
    limit = ["prlimit", "--rtprio=1:1"]
    if subprocess.run([*limit, "true"], stderr=subprocess.DEVNULL, check=False).returncode != 0:
        pytest.skip("raising a limit is not permitted here")
    body = "async with RealTime().held(1) as is_real_time_now:\n    print(is_real_time_now, *threads())"
    assert run(body, *limit, *WITHOUT_RIGHT) == "True True\n"


@needs_permission
def test_background_work_shares_one_processor_with_the_loop() -> None:
    said = run("""
import time
from kubevip import in_background
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
turns, has_begun = [], []
def is_done():
    return len(turns) >= 3 or time.thread_time() > 0.5
def work():
    has_begun.append(is_real_time(0))
    while not is_done():
        pass
    print(has_begun, len(turns))
async with RealTime().held(1), anyio.create_task_group() as tg:
    tg.start_soon(in_background, work)
    await wait(lambda: has_begun)
    for turn in range(3):
        await anyio.sleep(0.001)
        turns.append(turn)
""")
    assert said == "[True] 3\n"


@needs_permission
def test_background_work_is_traced_only_for_real_time() -> None:
    said = run("""
import sys
from kubevip import in_background
print(await in_background(sys.gettrace) is None)
real_time = RealTime()
async with real_time.held(1):
    real_time.pause()
    print(await in_background(sys.gettrace) is None)
""")
    assert said == "True\nFalse\n"


@needs_permission
def test_large_start_is_ordinary_until_its_work_is_done() -> None:
    said = run("""
import gc
from kubevip_daemon._process.scheduling import large_start
realtime.POLL_SECONDS, large_start._CALM_SECONDS = 0.01, 100
real_time = RealTime()
async with anyio.create_task_group() as tg:
    starting, started = anyio.CancelScope(), anyio.Event()
    async def start():
        with starting:
            await large_start.relax_during_large_start(real_time, started)
    tg.start_soon(start)
    await anyio.sleep(0.01)
    async with real_time.held(1):
        await anyio.sleep(0.03)
        print(threads(), gc.isenabled())
        started.set()
        await wait(lambda: all(threads()))
        starting.cancel()
        await wait(lambda: all(threads()) and gc.isenabled())
""")
    assert said == "[False] False\n"
