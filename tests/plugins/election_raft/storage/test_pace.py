"""The measurement of this machine's disk and timers, and its warnings."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

import pytest

from kubevip_election_raft._consensus.values.timing import FAST, QUICK, RELAXED
from kubevip_election_raft._machine import calibration
from kubevip_election_raft._machine.calibration import Calibration, measure_late_seconds, measure_machine

if TYPE_CHECKING:
    from kubevip_election_raft._disk.storage import Storage

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


class Disk:
    """Each sync takes the next of `seconds`."""

    def __init__(self, *seconds: float) -> None:
        self.seconds = list(seconds)

    def measure_sync_seconds(self) -> float:
        return self.seconds.pop(0)


@pytest.fixture(autouse=True)
def late(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Let timers be late by the next of these."""
    figures = [0.0] * 9

    async def measure() -> float:
        return figures.pop(0)

    monkeypatch.setattr(calibration, "measure_late_seconds", measure)
    return figures


def disk(*seconds: float) -> Storage:
    return cast("Storage", Disk(*seconds))


async def test_good_machine_is_measured_once_and_nothing_is_said() -> None:
    assert await measure_machine(QUICK, disk(0.001)) == Calibration(timing=QUICK)


async def test_disk_that_looks_slow_once_is_not_taken_for_slow() -> None:
    assert await measure_machine(QUICK, disk(0.2, 0.1, 0.002)) == Calibration(timing=QUICK)


async def test_slow_disk_gets_a_promise_of_four_syncs_and_it_is_said() -> None:
    result = await measure_machine(QUICK, disk(0.2, 0.1, 0.15))
    assert result.timing.promise_seconds == pytest.approx(0.4)
    (warning,) = result.warnings
    assert "a sync takes 100 ms, so the promise is 400 ms instead of 180" in warning


@pytest.mark.parametrize(
    ("timing", "seconds", "is_said"),
    [(QUICK, 0.024, False), (QUICK, 0.026, True), (FAST, 0.010, True), (RELAXED, 0.2, False)],
)
async def test_timers_that_are_late_for_the_time_spans_are_said(
    late: list[float], timing: Any, seconds: float, is_said: bool
) -> None:
    late[:] = [seconds, 0.9, seconds]
    result = await measure_machine(timing, disk(0.001))
    assert result.timing == timing
    assert any("wakes up as much as" in warning for warning in result.warnings) == is_said


async def test_timer_that_was_late_once_is_not_taken_for_late(late: list[float]) -> None:
    late[:] = [0.9, 0.001]
    assert await measure_machine(QUICK, disk(0.001)) == Calibration(timing=QUICK)


async def test_lateness_is_what_a_sleep_takes_too_long() -> None:
    assert await measure_late_seconds() == pytest.approx(0.0, abs=1e-3)  # virtual time is never late
