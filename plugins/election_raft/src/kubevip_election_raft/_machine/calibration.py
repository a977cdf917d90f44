"""Adapts the timing of the protocol to this machine's disk, timers and scheduler.

The disk and the timers are measured at startup, when a machine is often busy. So a bad measurement is repeated, and
counts only if it stays bad.
"""

from __future__ import annotations

import logging
import math
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext
from time import clock_getres

from anyio import current_time, sleep, to_thread
from attrs import evolve, frozen

from kubevip import Host
from kubevip.errors import NotPermittedError
from kubevip_election_raft._config import Profile, RaftConfig
from kubevip_election_raft._consensus.values.timing import ORDINARY_LATE_SECONDS, STEADY, TIMING_REMEDY, Timing
from kubevip_election_raft._disk.storage import Storage

logger = logging.getLogger("kubevip.raft")

#: The real-time priorities of a member. With longer promises, as on small machines, it needs none.
FIFO_PRIORITY = 1
FAST_FIFO_PRIORITY = 10
LONGEST_URGENT_PROMISE_SECONDS = 0.5

#: `fast` needs a scheduler that lets a heartbeat through within a few milliseconds, and timers as fine.
COARSEST_TICK_SECONDS = 0.004
CLOCK_MONOTONIC_COARSE = 6  # linux/time.h; its resolution is the kernel's tick

#: How often a bad measurement is taken, and the pause between the attempts.
TRIES = 3
TRY_SECONDS = 0.5

#: This many short sleeps show how late a timer may be.
SLEEPS = 20
SLEEP_SECONDS = 0.002


@frozen(kw_only=True)
class Calibration:
    """The timing to use on this machine, with a warning for each way in which the machine is too slow."""

    timing: Timing
    warnings: tuple[str, ...] = ()
    is_real_time: bool | None = None
    """Whether the kernel granted real-time scheduling; None: these timing values do not need it."""


@asynccontextmanager
async def calibrate(config: RaftConfig, host: Host, storage: Storage) -> AsyncGenerator[Calibration]:
    """Yield the timing that suits this machine. If promises are short, run with real-time scheduling meanwhile.

    :raises NotPermittedError: when the machine cannot keep `timing: fast`.
    :raises ElectionError: when the disk refuses.
    """
    is_fast = config.chosen_timing is Profile.FAST and sys.platform == "linux"
    if is_fast and (tick := clock_getres(CLOCK_MONOTONIC_COARSE)) > COARSEST_TICK_SECONDS:
        raise NotPermittedError(
            f"timing fast: this kernel's tick is {tick * 1000:.0f} ms, and short leases need 4 ms or less: "
            "use timing quick"
        )
    priority = priority_for(config)
    wanted = config.time_spans
    # `steady` keeps its leases without real-time scheduling, so a refusal is no problem. It asks for that only because
    # a stop or a crash then interrupts clients as briefly on a busy machine as with `quick`.
    asked_priority = FIFO_PRIORITY if wanted is STEADY else priority
    async with host.urgent(asked_priority) if asked_priority else nullcontext() as is_granted:
        is_real_time = is_granted if priority else None
        if is_real_time is False:
            if is_fast:
                raise NotPermittedError(
                    "timing fast: this process may not run as SCHED_FIFO: give it CAP_SYS_NICE "
                    f"(systemd: CapabilityBoundingSet=), or LimitRTPRIO={priority}, or use timing quick"
                )
            wanted = timing_without_real_time(config)
            logger.warning("real-time scheduling is refused: %s", describe_refusal(config))
        calibration = await measure_machine(wanted, storage)
        for warning in calibration.warnings:
            logger.warning("%s", warning)
        yield evolve(calibration, is_real_time=is_real_time)


def priority_for(config: RaftConfig) -> int:
    """Return the real-time priority that a member asks for; 0 if it needs none."""
    if config.time_spans.promise_seconds > LONGEST_URGENT_PROMISE_SECONDS:
        return 0
    return FAST_FIFO_PRIORITY if config.chosen_timing is Profile.FAST else FIFO_PRIORITY


def timing_without_real_time(config: RaftConfig) -> Timing:
    """Return the timing without real-time scheduling: longer promises for `quick`, else unchanged."""
    wanted = config.time_spans
    return wanted.for_lateness(ORDINARY_LATE_SECONDS) if config.chosen_timing is Profile.QUICK else wanted


def describe_refusal(config: RaftConfig) -> str:
    """Describe the consequence when the kernel refuses real-time scheduling."""
    wanted = config.time_spans.promise_seconds
    used = timing_without_real_time(config).promise_seconds
    if used == wanted:
        return "this node may lose its addresses for a moment when the machine is busy"
    return (
        f"this node asks for promises of {used * 1000:.0f} ms instead of {wanted * 1000:.0f} to keep its addresses "
        "on a busy machine, and is replaced that much later after a power cut"
    )


async def measure_machine(wanted: Timing, storage: Storage) -> Calibration:
    """Measure this machine; `wanted` gets a longer promise if the disk needs one.

    :raises ElectionError: when the disk refuses.
    """

    async def sync_seconds() -> float:
        return await to_thread.run_sync(storage.measure_sync_seconds)

    best_sync = await best_of(sync_seconds, lambda seconds: wanted.for_disk(seconds) == wanted)
    timing = wanted.for_disk(best_sync)
    warnings: list[str] = []
    if timing != wanted:
        warnings.append(
            f"this disk is slow: a sync takes {best_sync * 1000:.0f} ms, so the promise is "
            f"{timing.promise_seconds * 1000:.0f} ms instead of {wanted.promise_seconds * 1000:.0f}, "
            "and a lost node is replaced that much later"
        )
    late = await best_of(measure_late_seconds, lambda seconds: seconds <= timing.slack_seconds / 2)
    if late > timing.slack_seconds / 2:
        warnings.append(
            f"this machine wakes up as much as {late * 1000:.0f} ms late, and this timing tolerates "
            f"{timing.slack_seconds * 1000:.0f} ms: there may be needless failovers. Reduce the load on this "
            f"machine, remove its CPU quota, or {TIMING_REMEDY}"
        )
    return Calibration(timing=timing, warnings=tuple(warnings))


async def measure_late_seconds() -> float:
    """Sleep briefly several times, and return the largest delay in waking up."""
    latest = 0.0
    for _ in range(SLEEPS):
        asleep_at = current_time()
        await sleep(SLEEP_SECONDS)
        latest = max(latest, current_time() - asleep_at - SLEEP_SECONDS)
    return latest


async def best_of(measure: Callable[[], Awaitable[float]], is_good: Callable[[float], bool]) -> float:
    """Return the first good measurement, or the smallest of TRIES measurements."""
    best = math.inf
    for left in reversed(range(TRIES)):
        best = min(best, await measure())
        if is_good(best):
            break
        if left:
            await sleep(TRY_SECONDS)
    return best
