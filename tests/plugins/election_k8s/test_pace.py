"""More Leases than the API can renew cause no storm: a node keeps its Leases, and takes no more."""

from __future__ import annotations

import logging
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from anyio import create_task_group, sleep
from attrs import evolve
from tests.plugins.election_k8s.nodes import CONFIG, opened
from tests.support.k8s.leases import Leases, LoopClock

from kubevip_election_k8s._config import Scope
from kubevip_election_k8s._election import election
from kubevip_election_k8s._election.rate_limit import BURST, GROWTH_PER_SECOND, MAX_AT_ONCE, MAX_PER_SECOND, RateLimiter
from kubevip_k8s.leases import LeaseName

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

MANY = evolve(CONFIG, scope=Scope.SERVICE)


@pytest.mark.computing
async def test_node_takes_no_more_leases_than_the_api_bears(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(election, "RECOVERY_SECONDS", 5.0)
    caplog.set_level(logging.INFO, "kubevip.lease")
    async with AsyncExitStack() as stack:
        (node,) = await opened(stack, Leases(), tmp_path, "n1", config=MANY)
        node.way.latency = 0.05  # there and back: ten requests a second, one at a time
        stands = [node.stand(f"g{number}") for number in range(30)]
        await sleep(20)
        held = {stand.group for stand in stands if stand.holds}
        assert 8 <= len(held) <= 25
        before = len(node.way.requests)
        await sleep(10)
        assert {stand.group for stand in stands if stand.holds} == held
        assert len(node.way.requests) - before <= 10 * 32
        status: Any = node.election.status()
        assert (status["leases"], status["held"]) == (30, len(held))
        (said,) = (it.getMessage() for it in caplog.records if "need a Lease each" in it.getMessage())
        assert said.startswith("30 groups need a Lease each, and the API can renew ")
        assert said in status["warnings"]
        node.way.latency = 0.001
        await sleep(20)
        assert all(stand.holds for stand in stands)
        assert "the API can renew the Leases of all 30 groups again" in caplog.messages


@pytest.mark.computing
async def test_outage_costs_few_requests_when_many_leases_wait(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with AsyncExitStack() as stack:
        (node,) = await opened(stack, Leases(), tmp_path, "n1", config=MANY)
        stands = [node.stand(f"g{number}") for number in range(60)]
        await sleep(10)
        assert all(stand.holds for stand in stands)
        node.way.is_cut = True
        before = len(node.way.requests)
        await sleep(30)
        assert len(node.way.requests) - before <= 30 * (MAX_AT_ONCE / 0.4 + 4)  # the watch is tried again, too
        assert sum("refused" in it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING) <= 3
        node.way.is_cut = False
        await sleep(2)
        assert all(stand.holds for stand in stands)


async def test_pace_lets_the_most_urgent_request_go_first() -> None:
    limiter, order = RateLimiter(LoopClock(), 1.0), list[float]()

    async def ask(due: float, seconds: float = 1.0) -> None:
        async with limiter.slot(due):
            order.append(due)
            await sleep(seconds)

    async with create_task_group() as tg:
        for number in range(MAX_AT_ONCE):
            tg.start_soon(ask, 0.0, 0.1 * (number + 1))
        await sleep(0.01)
        for due in (3.0, 1.0, 2.0):
            tg.start_soon(ask, due)
    assert order[MAX_AT_ONCE:] == [1.0, 2.0, 3.0]


async def test_pace_gives_a_turn_back_when_its_user_is_cancelled() -> None:
    limiter = RateLimiter(LoopClock(), 1.0)

    async def ask() -> None:
        async with limiter.slot(0.0):
            await sleep(1000)

    async with create_task_group() as tg:
        for _ in range(3 * MAX_AT_ONCE):
            tg.start_soon(ask)
        await sleep(1)
        tg.cancel_scope.cancel()
    async with limiter.slot(0.0) as turn:
        assert not turn.has_waited


class HandClock:
    """A clock that is set by hand."""

    def __init__(self) -> None:
        self.time = 0.0

    def now(self) -> float:
        return self.time

    def stamp(self) -> str:
        return ""


def test_pace_admits_as_many_leases_as_it_may_renew() -> None:
    clock = HandClock()
    limiter = RateLimiter(clock, 2.0)
    names = [LeaseName("kube-system", str(number)) for number in range(2 * MAX_PER_SECOND + 1)]
    for name in names[:-1]:
        clock.time += 1.0
        assert limiter.admit(name)
    clock.time += 1.0
    assert not limiter.admit(names[-1])
    assert limiter.refused.value
    assert limiter.admit(names[0])
    limiter.dismiss(names[0])
    assert limiter.admit(names[-1])


def test_pace_admits_a_few_leases_at_a_time() -> None:
    """The renewals of the first ones have to show how fast the API is."""
    clock = HandClock()
    limiter = RateLimiter(clock, 1.0)
    names = [LeaseName("kube-system", str(number)) for number in range(90)]
    assert sum(map(limiter.admit, names)) == BURST
    clock.time += 1.0
    assert sum(map(limiter.admit, names)) == BURST + GROWTH_PER_SECOND
    assert not limiter.refused.value
