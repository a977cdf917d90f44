"""A Lease that hands have deleted, emptied or edited, and one that was never there: at no time do two nodes hold."""

from __future__ import annotations

import re
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from anyio import current_time, fail_after, sleep
from attrs import evolve
from tests.plugins.election_k8s.nodes import CONFIG, held_and_followed, opened, running
from tests.support.k8s.leases import Leases

from kubevip import Following
from kubevip_election_k8s._config import Scope

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

LEASE = "lock"


async def test_holder_writes_a_deleted_lease_again(server: Leases, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        first, second = await held_and_followed(stack, server, tmp_path)
        for _ in range(5):
            await sleep(1.37)
            server.delete(LEASE)
            await sleep(0.01)
            assert server.holder(LEASE).startswith("n1_")
        assert first.holds
        assert not second.tenures
        assert first.terms == {1}


async def test_deleted_lease_is_taken_after_a_cut_off_holder_stopped(server: Leases, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        first, second = await held_and_followed(stack, server, tmp_path)
        first.node.way.is_cut = True
        await sleep(0.5)
        server.delete(LEASE)
        await second.leads()
        assert not first.holds
        ended = first.held_until
        assert current_time() >= ended + 1.9


async def test_new_process_holds_a_deleted_lease_after_its_duration(server: Leases, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        (n1,) = await opened(stack, server, tmp_path, "n1")
        first = n1.stand()
        await first.leads()
        await sleep(3.2)
        n1.way.is_cut = True
        server.delete(LEASE)
        (n2,) = await opened(stack, server, tmp_path, "n2")
        began, second = current_time(), n2.stand()
        await second.leads()
        assert not first.holds
        ended = first.held_until
        assert current_time() >= ended + 2
        assert current_time() - began <= 6.1  # one retry period for the holder to write it again, one duration


async def test_new_process_leaves_a_deleted_lease_to_its_holder(server: Leases, tmp_path: Path) -> None:
    """Also when the holder's watch is deaf: it finds out with its next renewal."""
    async with AsyncExitStack() as stack:
        (n1,) = await opened(stack, server, tmp_path, "n1")
        first = n1.stand()
        await first.leads()
        n1.way.watch_is_deaf = True
        await sleep(1.01)
        server.delete(LEASE)
        (n2,) = await opened(stack, server, tmp_path, "n2")
        second = n2.stand()
        assert await second.follows() == Following(leader="n1")
        await sleep(10)
        assert first.holds
        assert first.terms == {1}


async def test_successor_waits_when_the_maker_of_a_lease_never_held(server: Leases, tmp_path: Path) -> None:
    wills: list[bytes | None] = []
    async with AsyncExitStack() as stack:
        (n1,) = await opened(stack, server, tmp_path, "n1", will=lambda *will: wills.append(will[2]))
        first = n1.stand()
        while not server.holder(LEASE):
            await sleep(0.1)
        assert re.match(r"waiting (3.9|4.0) s: the Lease is new", str(n1.election.status()["waiting"]))
        await sleep(1)
        assert set(wills) <= {None}  # nor may a parent release a Lease that was never held
        await first.stop()
        assert server.holder(LEASE) == ""
        (n2,) = await opened(stack, server, tmp_path, "n2")
        began, second = current_time(), n2.stand()
        await second.leads()
        assert current_time() - began > 5


async def test_holder_keeps_a_lease_that_was_emptied_by_hand(server: Leases, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        first, second = await held_and_followed(stack, server, tmp_path)
        server.edit(LEASE, holderIdentity="")
        await sleep(0.05)
        assert first.holds
        assert server.holder(LEASE).startswith("n1_")
        assert not second.tenures


async def test_holder_stops_at_once_when_another_has_the_lease(server: Leases, tmp_path: Path) -> None:
    async with running(server, "n1", tmp_path) as n1:
        stand = n1.stand()
        await stand.leads()
        server.edit(LEASE, holderIdentity="n9_1", renewTime="2026-01-01T00:00:00.000000Z")
        with fail_after(0.01):
            assert await stand.follows() == Following(leader="n9_1 (foreign)")


async def test_later_group_is_held_at_once_on_a_new_lease(server: Leases, tmp_path: Path) -> None:
    """A Lease for each group: the first one waits, and those of groups that come when it is held do not."""
    async with AsyncExitStack() as stack:
        n1, n2 = await opened(stack, server, tmp_path, "n1", "n2", config=evolve(CONFIG, scope=Scope.SERVICE))
        began = current_time()
        for node in (n1, n2):
            node.stand("first")
        while not server.holder("lock-first"):
            await sleep(0.1)
        await sleep(10)
        assert current_time() - began > 5
        for number in range(5):
            stands = [node.stand(f"g{number}") for node in (n1, n2)]
            asked = current_time()
            while not any(stand.holds for stand in stands):
                assert current_time() - asked < 0.1
                await sleep(0.01)


async def test_node_waits_after_the_lease_of_a_group_was_deleted(server: Leases, tmp_path: Path) -> None:
    """The watch has shown the Lease, so its holder may still hold."""
    async with AsyncExitStack() as stack:
        n1, n2 = await opened(stack, server, tmp_path, "n1", "n2", config=evolve(CONFIG, scope=Scope.SERVICE))
        n2.stand("other")
        first = n1.stand("g")
        await first.leads()
        await sleep(10)
        n1.way.is_cut = True
        server.delete("lock-g")
        await sleep(1)
        second = n2.stand("g")
        await second.leads()
        assert not first.holds
        ended = first.held_until
        assert current_time() >= ended + 2


async def test_holder_labels_a_lease_made_by_hand(server: Leases, tmp_path: Path) -> None:
    server.put("lock-g", {"spec": {}}, "ADDED")
    async with running(server, "n1", tmp_path, config=evolve(CONFIG, scope=Scope.SERVICE)) as n1:
        await n1.stand("g").leads()
        assert server.objects["lock-g"]["metadata"]["labels"] == {"kubevip.io/election": "lock"}
