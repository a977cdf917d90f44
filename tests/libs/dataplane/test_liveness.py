from __future__ import annotations

from kubevip_dataplane._control.workers.spawn import (
    ASK_SECONDS,
    MOST_AT_FIRST,
    MOST_UNANSWERED,
    MOST_WHILE_WAITING,
    Liveness,
)


def asked(liveness: Liveness, waits: float | None = 0.0) -> int:
    """Ping until the worker counts as dead; return the number of pings. It `waits` for a processor each time."""
    count = 0
    while liveness.ask(None if waits is None else (count + 1) * waits):
        count += 1
    return count


def test_worker_that_never_answered_has_more_time() -> None:
    liveness = Liveness()
    assert asked(liveness) == MOST_AT_FIRST
    liveness.record_answer()
    assert asked(liveness) == MOST_UNANSWERED


def test_worker_that_hangs_is_replaced_within_a_second() -> None:
    assert (MOST_UNANSWERED + 1) * ASK_SECONDS < 0.8  # and 0.13 s for the next one to start


def test_worker_without_a_processor_has_more_time() -> None:
    for waits in (ASK_SECONDS, None):
        liveness = Liveness()
        liveness.record_answer()
        assert asked(liveness, waits) == MOST_WHILE_WAITING


def test_one_answer_is_enough_for_all_probes() -> None:
    liveness = Liveness()
    for _ in range(1000):
        assert liveness.ask(0.0)
        liveness.record_answer()
