"""The watch of Leases, and its reaction to silence."""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager
from random import Random
from typing import TYPE_CHECKING, Any, cast

import pytest
from anyio import current_time, move_on_after, sleep

from kubevip_election_k8s._election.watch import LeaseWatch
from kubevip_election_k8s._lease.timing import Timing
from kubevip_k8s import Forbidden, JsonObject, TimedOut, Unreachable

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator

    from kubevip_k8s import Api

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


class Quiet:
    """An API without a Lease, whose watches say nothing; from `dead_at` on nobody answers.

    Until `permitted_at` it answers lists only.
    """

    def __init__(self, dead_at: float, permitted_at: float = 0.0) -> None:
        self.dead_at, self.permitted_at, self.lists = dead_at, permitted_at, 0

    def now(self) -> float:
        return current_time()

    async def request(self, method: str, path: str, **_: object) -> JsonObject:
        self.lists += 1
        if current_time() >= self.dead_at:
            raise Unreachable("no route to host")
        return {"metadata": {"resourceVersion": "1"}, "items": []}

    @asynccontextmanager
    async def watch(self, path: str, *, idle_seconds: float, **_: object) -> AsyncGenerator[AsyncIterator[JsonObject]]:
        if current_time() < self.permitted_at:
            raise Forbidden(403, "Forbidden", "cannot watch leases")
        events = self._events(idle_seconds)
        try:
            yield events
        finally:
            await events.aclose()

    async def _events(self, idle_seconds: float) -> AsyncGenerator[JsonObject]:
        await sleep(idle_seconds)
        if idle_seconds > 0:
            raise TimedOut(f"nothing for {idle_seconds} s")
        yield {}


async def follow(api: Quiet, seconds: float) -> LeaseWatch:
    timing = Timing(lease_seconds=5, renew_seconds=3, retry_seconds=1)
    watch = LeaseWatch(
        cast("Api", api),
        "kube-system",
        {},
        lambda name, lease, version, since: None,
        lambda names, version: None,
        timing=timing,
        clock=cast("Any", api),
        rng=Random(1),
    )
    with move_on_after(seconds):
        await watch.run()
    return watch


async def test_watch_lists_again_when_nobody_renews(caplog: pytest.LogCaptureFixture) -> None:
    api = Quiet(dead_at=current_time() + 1e9)
    watch = await follow(api, 105)
    assert (watch.problem, caplog.messages, api.lists) == ("", [], 11)


async def test_dead_watch_is_told_when_the_next_list_fails() -> None:
    watch = await follow(Quiet(dead_at=current_time() + 5), 12)
    assert watch.problem == "no route to host"


async def test_missing_right_to_watch_is_told_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    began = current_time()
    watch = await follow(Quiet(dead_at=began + 1e9, permitted_at=began + 1e9), 60)
    broken = "cannot watch the Leases: 403 Forbidden: cannot watch leases"
    assert (watch.problem, caplog.messages) == ("403 Forbidden: cannot watch leases", [broken])
    caplog.clear()
    watch = await follow(Quiet(dead_at=began + 1e9, permitted_at=current_time() + 30), 60)
    assert (watch.problem, caplog.messages) == ("", [broken, "watching the Leases again"])
