"""Faults of etcd: an endpoint that is killed or frozen, and the loss of its leader, its majority or its data."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Generator
from pathlib import Path

import pytest
from anyio import current_time
from tests.plugins.election_etcd.nodes import standing
from tests.support.servers.etcd_members import Member, running
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.etcd, pytest.mark.on_asyncio]


@pytest.fixture
def members(tmp_path_factory: pytest.TempPathFactory) -> Generator[list[Member]]:
    with running(tmp_path_factory.mktemp("etcd"), 3) as members:
        yield members


def urls(members: list[Member], first: Member) -> list[str]:
    return [first.url, *(member.url for member in members if member is not first)]


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
async def test_holder_keeps_the_group_when_its_endpoint_fails(
    members: list[Member], tmp_path: Path, fault: signal.Signals
) -> None:
    follower = next(member for member in members if not member.is_leader)
    async with standing(tmp_path, urls(members, follower), "n1", "n2", ttl=5.0) as nodes:
        follower.send(fault)
        assert await nodes.watch(6) == {"n1"}
        assert len(nodes["n1"].terms) == 1
        status = nodes["n1"].election.status()
        assert status["endpoint"] != follower.url
        nodes["n1"].stop()
        assert await nodes.holder() is nodes["n2"]
        follower.send(signal.SIGCONT)


@pytest.mark.timed
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
async def test_holder_keeps_the_group_when_etcd_loses_its_leader(
    members: list[Member], tmp_path: Path, fault: signal.Signals
) -> None:
    leader = next(member for member in members if member.is_leader)
    async with standing(tmp_path, urls(members, leader), "n1", "n2", ttl=5.0) as nodes:
        leader.send(fault)
        assert await nodes.watch(8) == {"n1"}
        assert len(nodes["n1"].terms) == 1
        leader.send(signal.SIGCONT)


async def test_status_forgets_the_failure_of_a_restarted_endpoint(members: list[Member], tmp_path: Path) -> None:
    follower = next(member for member in members if not member.is_leader)
    async with standing(tmp_path, urls(members, follower), "n1", ttl=10.0) as nodes:

        def list_unreachable():
            return [it["address"] for it in nodes["n1"].election.status()["members"] if it["state"] == "unreachable"]

        follower.kill()
        await until(lambda: list_unreachable() == [follower.url])
        follower.start(members)
        await until(lambda: not list_unreachable())
        assert nodes["n1"].election.status()["endpoint"] != follower.url
        assert len(nodes["n1"].terms) == 1


async def test_holder_lets_go_when_etcd_loses_its_majority(members: list[Member], tmp_path: Path) -> None:
    async with standing(tmp_path, [member.url for member in members], "n1", "n2") as nodes:
        for member in members[:2]:
            member.kill()
        lost_at = current_time()
        await nodes.nobody()  # a leader of etcd that is alone renews until it notices
        assert current_time() - lost_at > 1.0
        assert "waiting for etcd" in str(nodes["n1"].election.status()["waiting"])
        assert await nodes.watch(3) == set()
        for member in members[:2]:
            member.start(members)
        await nodes.holder()
        assert len(set(nodes["n1"].terms)) == len(nodes["n1"].terms)


@pytest.mark.timed
async def test_nobody_holds_beside_one_whom_the_store_forgot(tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("forgetful")
    with running(tmp_path_factory.mktemp("etcd")) as (member,):
        async with standing(folder, member.url, "n1", "n2") as nodes:
            await nodes.watch(1)
            member.kill()
            shutil.rmtree(member.directory / member.name)
            member.start([member])
            began = current_time()
            await nodes.watch(2)  # fails when two hold
            await nodes.holder()
            assert current_time() - began > 2.5  # a time to live, less the time to notice
