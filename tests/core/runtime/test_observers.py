"""Observers are notified one by one; a failure stays with its observer."""

from __future__ import annotations

import pytest
from anyio import create_task_group, sleep

from kubevip import Event
from kubevip._runtime.context import Observers

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


class Ear:
    def __init__(self, failure: Exception | None = None) -> None:
        self.heard: list[Event] = []
        self._failure = failure

    def notify(self, event: Event) -> None:
        self.heard.append(event)
        if self._failure is not None:
            raise self._failure


async def test_observer_that_fails_does_not_stop_the_others(caplog: pytest.LogCaptureFixture) -> None:
    observers = Observers()
    bad = Ear(OSError("disk full"))
    good = Ear()
    async with create_task_group() as tg:
        tg.start_soon(observers.follow, "bad", bad)
        await sleep(0.1)
        tg.start_soon(observers.follow, "good", good)
        await sleep(0.1)
        observers.notify("leading", "leads api", group="api", term=7)
        observers.notify("withdrawn", "gone", vip="api")
        tg.cancel_scope.cancel()
    expected = [
        Event(name="leading", message="leads api", fields={"group": "api", "term": 7}),
        Event(name="withdrawn", message="gone", fields={"vip": "api"}),
    ]
    assert good.heard == bad.heard == expected
    assert [record.getMessage() for record in caplog.records] == [
        "observer bad failed on event leading",
        "observer bad failed on event withdrawn",
    ]


async def test_closed_observer_hears_nothing() -> None:
    observers = Observers()
    ear = Ear()
    async with create_task_group() as tg:
        tg.start_soon(observers.follow, "ear", ear)
        await sleep(0.1)
        tg.cancel_scope.cancel()
    observers.notify("leading", "leads api")
    assert ear.heard == []


async def test_observer_may_leave_while_others_are_told() -> None:
    observers = Observers()
    last = Ear()

    async with create_task_group() as tg, create_task_group() as inner:

        class Leaving:
            def notify(self, event: Event) -> None:
                inner.cancel_scope.cancel()

        inner.start_soon(observers.follow, "leaving", Leaving())
        await sleep(0.1)
        tg.start_soon(observers.follow, "last", last)
        await sleep(0.1)
        observers.notify("leading", "leads api")
        assert [event.name for event in last.heard] == ["leading"]
        tg.cancel_scope.cancel()
