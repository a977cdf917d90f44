"""An API that is away, late or deaf, to a holder and to its followers. In virtual time."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from anyio import current_time, fail_after, move_on_after, sleep
from tests.plugins.election_k8s.nodes import held_and_followed, led, opened, running
from tests.support.k8s.leases import Leases

from kubevip import Following

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

LEASE = "lock"


@pytest.mark.parametrize("seconds", [0.5, 1.5, 1.9])
async def test_holder_survives_a_stall_shorter_than_its_deadline(
    server: Leases, tmp_path: Path, seconds: float
) -> None:
    """A renewal that is sent right before the stall has to be repeated one deadline later, at the latest."""
    async with running(server, "n1", tmp_path) as n1:
        stand = n1.stand()
        await stand.leads()
        for offset in range(20):
            await sleep(5 + 0.05 * offset)
            n1.way.stall()
            await sleep(seconds)
            n1.way.flow()
            await sleep(1)
            assert stand.holds
        assert stand.terms == {1}


async def test_holder_survives_a_stall_just_after_a_renewal(server: Leases, tmp_path: Path) -> None:
    async with running(server, "n1", tmp_path) as n1:
        stand = n1.stand()
        held = await stand.leads()
        n1.way.stall()
        await sleep(held.valid_until - current_time() - 0.05)
        n1.way.flow()
        await sleep(1)
        assert stand.holds
        assert stand.terms == {1}


@pytest.mark.parametrize(
    ("how", "seconds"), [("is_cut", 1.95), ("is_failing", 1.95), ("is_deaf", 1.8)], ids=["refused", "500", "no answer"]
)
async def test_holder_asks_an_api_that_is_back_before_its_deadline(
    server: Leases, tmp_path: Path, how: str, seconds: float
) -> None:
    """The API goes away right before a renewal: the deadline less a retry period is left."""
    async with running(server, "n1", tmp_path) as n1:
        stand = n1.stand()
        await stand.leads()
        for _ in range(10):
            await sleep(3)
            await server.changed.wait()
            await sleep(0.995)
            setattr(n1.way, how, True)
            await sleep(seconds)
            setattr(n1.way, how, False)
            await sleep(1)
            assert stand.holds
        assert stand.terms == {1}


async def test_holder_survives_lost_answers(server: Leases, tmp_path: Path) -> None:
    async with running(server, "n1", tmp_path) as n1:
        stand = n1.stand()
        await stand.leads()
        for _ in range(10):
            await sleep(4)
            n1.way.is_deaf = True
            await sleep(1.6)
            n1.way.is_deaf = False
            await sleep(1)
            assert stand.holds


async def test_late_holder_leads_in_another_term(server: Leases, tmp_path: Path) -> None:
    async with running(server, "n1", tmp_path) as n1:
        stand = n1.stand()
        first = await stand.leads()
        n1.way.is_failing = True
        await sleep(10)
        assert not stand.holds
        assert stand.last.value == Following()
        n1.way.is_failing = False
        second = await stand.leads()
        assert second.term > first.term
        assert server.objects[LEASE]["spec"]["leaseTransitions"] == 0


@pytest.mark.computing
async def test_one_node_holds_after_a_long_outage(server: Leases, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        nodes = await opened(stack, server, tmp_path, "n1", "n2", "n3")
        stands = [node.stand() for node in nodes]
        await led(*stands)
        for node in nodes:
            node.way.is_cut = True
        await sleep(3)
        for _ in range(1000):
            assert not any(stand.holds for stand in stands)
            await sleep(0.1)
        for node in nodes:
            node.way.is_cut = False
        await led(*stands)
        await sleep(10)
        assert sum(stand.holds for stand in stands) == 1


async def test_node_takes_over_in_time_when_its_watch_is_dead(server: Leases, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        first, second = await held_and_followed(stack, server, tmp_path)
        second.node.way.watch_is_deaf = True
        await sleep(30)
        assert first.holds
        first.node.way.is_cut = True
        with fail_after(12):
            await second.leads()
        assert not first.holds


async def test_node_asks_a_lost_api_a_few_times_a_second(server: Leases, tmp_path: Path) -> None:
    async with running(server, "n1", tmp_path) as n1:
        stand = n1.stand()
        await stand.leads()
        n1.way.is_cut = True
        await sleep(10)
        n1.way.requests.clear()
        await sleep(60)
        assert len(n1.way.requests) < 60 * 6
        status = n1.election.status()
        assert status["waiting"] == "waiting for the API: refused"


async def test_former_holder_is_ready_when_the_api_is_back(server: Leases, tmp_path: Path) -> None:
    """A follower sends no request whose success could end its problem."""
    async with AsyncExitStack() as stack:
        first, second = await held_and_followed(stack, server, tmp_path)
        first.node.way.is_cut = True
        await second.leads()
        assert first.node.election.status()["waiting"] == "waiting for the API: refused"
        first.node.way.is_cut = False
        await sleep(60)
        status = first.node.election.status()
        assert (status.get("waiting"), status["warnings"]) == (None, [])


async def test_stop_ends_within_the_grace_while_the_api_is_away(server: Leases, tmp_path: Path) -> None:
    async with running(server, "n1", tmp_path) as n1:
        stand = n1.stand()
        await stand.leads()
        n1.way.stall()
        with move_on_after(1.1) as late:
            await stand.stop()
        assert not late.cancelled_caught
