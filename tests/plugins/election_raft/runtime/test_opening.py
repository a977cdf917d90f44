"""Opening a member, and its status, with whole members in one process, over real sockets on loopback."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from anyio import create_task_group, current_time, sleep
from attrs import evolve
from tests.support.raft_members import Stand, config, host
from tests.support.waiting import until

from kubevip import Duration, __version__
from kubevip.abc import SupportsFitness, SupportsPlacement, SupportsRelief, SupportsStatus
from kubevip.errors import Awaited, ElectionError, NotPermittedError
from kubevip.testing import make_host
from kubevip_election_raft._config import Profile, TimingConfig
from kubevip_election_raft._disk.storage import StorageError
from kubevip_election_raft._election import RaftElection
from kubevip_election_raft._machine import calibration
from kubevip_election_raft.plugin import RAFT

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]


@pytest.mark.process
async def test_restarted_member_goes_on_in_its_term(tmp_path: Path) -> None:
    """Alone, it elects itself, in a term that it never had, and the decision is a new one."""
    settings = config(1)
    terms: list[int] = []
    for expected in (1, 2, 3):
        async with RAFT.open(settings, host(tmp_path, "n1", incarnation=expected)) as election:
            async with create_task_group() as tg:
                assert isinstance(election, RaftElection)
                stand = Stand()
                tg.start_soon(stand.run, election)
                await until(lambda stand=stand: stand.holds)
                assert election.status()["term"] == expected
                terms += stand.terms
                tg.cancel_scope.cancel()
    assert terms == sorted(set(terms))


@pytest.mark.process
async def test_peers_accept_a_member_that_is_reopened_at_once(tmp_path: Path) -> None:
    """After a full disk or a new configuration a member's rounds begin anew, and must not be taken for old ones."""
    settings = config(3)
    async with AsyncExitStack() as stack:
        others = await stack.enter_async_context(create_task_group())
        stack.callback(others.cancel_scope.cancel)
        for name in ("n2", "n3"):
            other = await stack.enter_async_context(RAFT.open(settings, host(tmp_path, name)))
            assert isinstance(other, RaftElection)
            others.start_soon(Stand("web").run, other)  # so that it can lead
        for seconds_open in (3.0, 0.0):
            stand = Stand()
            async with RAFT.open(settings, host(tmp_path, "n1")) as election, create_task_group() as tg:
                assert isinstance(election, RaftElection)
                began = current_time()
                tg.start_soon(stand.run, election)
                await until(lambda stand=stand: stand.holds)
                assert current_time() - began < 2.5
                await sleep(seconds_open)
                tg.cancel_scope.cancel()


@pytest.mark.process
async def test_status_tells_who_is_there_and_who_is_waited_for(tmp_path: Path) -> None:
    settings = config(3)
    async with RAFT.open(settings, host(tmp_path, "n1")) as election:
        assert isinstance(election, SupportsStatus)
        assert isinstance(election, SupportsPlacement)
        assert isinstance(election, SupportsFitness)
        assert isinstance(election, SupportsRelief)
        await until(lambda: str(election.status().get("waiting")).count("refused") == 2)
        status = election.status()
        endpoints = [f"127.0.0.{number}:{settings.port}" for number in (2, 3)]
        assert status["waiting"] == f"waiting for 1 of n2 at {endpoints[0]} (refused), n3 at {endpoints[1]} (refused)"
        assert (status["leader"], status["term"], status["quorum"]) == (None, 0, "1/3")
        assert status["members"] == [
            {
                "name": "n1",
                "address": f"127.0.0.1:{settings.port}",
                "is_witness": False,
                "state": "follower",
                "heard_ms": None,
                "rtt_ms": None,
                "version": __version__,
                "config": "",
            },
            *(
                {
                    "name": name,
                    "address": endpoint,
                    "is_witness": False,
                    "state": "unreachable",
                    "heard_ms": None,
                    "rtt_ms": None,
                    "version": "",
                    "config": "",
                    "problem": "refused",
                }
                for name, endpoint in zip(("n2", "n3"), endpoints, strict=True)
            ),
        ]
        with pytest.raises(ElectionError, match="the cluster has no leader at the moment"):
            await election.move("api", "n2")


@pytest.mark.process
async def test_status_counts_how_long_renewals_take(tmp_path: Path) -> None:
    began = current_time()
    async with RAFT.open(config(1), host(tmp_path, "n1")) as election, create_task_group() as tg:
        assert election.status()["renewals"]["count"] == 0
        tg.start_soon(Stand().run, election)
        await until(lambda: election.status()["renewals"]["count"] >= 3)
        assert 0 < election.status()["renewals"]["sum_seconds"] < current_time() - began
        tg.cancel_scope.cancel()


@pytest.mark.process
async def test_status_tells_which_configuration_each_member_runs(tmp_path: Path) -> None:
    settings = config(3)
    digests = {"n1": "5f0c1a9e", "n2": "5f0c1a9e", "n3": "9b77e310"}
    async with AsyncExitStack() as stack:
        for name, digest in digests.items():
            own = evolve(host(tmp_path, name), config_digest=lambda digest=digest: digest)
            election = await stack.enter_async_context(RAFT.open(settings, own))
        assert isinstance(election, SupportsStatus)

        def told() -> dict[str, str]:
            members: Any = election.status()["members"]
            return {member["name"]: member["config"] for member in members}

        await until(lambda: told() == digests)


async def test_member_awaits_its_keys_unless_it_needs_none(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    settings = config(3, insecure=False, pki=tmp_path / "pki")
    remedy = r"there are no keys .* `kubevip raft keys init --members n1,n2,n3 --out keys` .*; or start with --insecure"
    with pytest.raises(ElectionError, match=remedy) as caught:
        async with RAFT.open(settings, host(tmp_path, "n1")):
            pass
    assert isinstance(caught.value, Awaited)
    with caplog.at_level(logging.WARNING, "kubevip.raft"):
        async with RAFT.open(settings, host(tmp_path, "n1", allow_insecure=True)):
            pass
    assert [record.levelname for record in caplog.records if "plain TCP" in record.getMessage()] == ["WARNING"]


async def test_node_that_is_no_member_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ElectionError, match=r"node 'n9' is not a member \(n1, n2, n3\)"):
        async with RAFT.open(config(3), host(tmp_path, "n9")):
            pass


@pytest.mark.process
async def test_state_of_another_cluster_is_refused(tmp_path: Path) -> None:
    settings = config(1)
    async with RAFT.open(settings, host(tmp_path, "n1")) as election, create_task_group() as tg:
        assert isinstance(election, RaftElection)
        stand = Stand()
        tg.start_soon(stand.run, election)
        await until(lambda: stand.holds)
        tg.cancel_scope.cancel()
    with pytest.raises(StorageError, match="belongs to cluster 'default'"):
        async with RAFT.open(config(1, cluster="other"), host(tmp_path, "n1")):
            pass


@pytest.mark.process
@pytest.mark.parametrize(
    ("timing", "priorities"),
    [
        (Profile.QUICK, [1]),
        (Profile.FAST, [10]),
        (Profile.RELAXED, []),
        (Profile.STEADY, [1]),
        (TimingConfig(heartbeat=Duration(0.05), promise=Duration(0.2)), [1]),
    ],
)
async def test_member_asks_for_real_time_when_promises_are_short(
    timing: Profile | TimingConfig, priorities: list[int], tmp_path: Path
) -> None:
    asked: list[int] = []

    @asynccontextmanager
    async def urgent(priority: int) -> AsyncGenerator[bool]:
        asked.append(priority)
        yield True
        asked.remove(priority)

    async with RAFT.open(config(1, timing=timing), host(tmp_path, "n1", urgent=urgent)):
        assert asked == priorities
    assert asked == []


async def test_fast_is_refused_where_the_machine_cannot_keep_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = config(1, timing=Profile.FAST)
    monkeypatch.setattr(calibration, "clock_getres", lambda clock: 0.010)
    with pytest.raises(NotPermittedError, match="tick is 10 ms"):
        async with RAFT.open(settings, host(tmp_path, "n1")):
            pass
    monkeypatch.setattr(calibration, "clock_getres", lambda clock: 0.004)
    with pytest.raises(NotPermittedError, match="CAP_SYS_NICE"):
        async with RAFT.open(settings, make_host(tmp_path)):
            pass
