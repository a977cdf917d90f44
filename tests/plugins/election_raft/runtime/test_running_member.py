"""A running member follows its file, fits its promises to the scheduler, and reports its state to its peers."""

from __future__ import annotations

import logging
import math
from contextlib import AsyncExitStack, asynccontextmanager
from ipaddress import ip_address

import pytest
from anyio import create_task_group, sleep
from attrs import evolve
from tests.support.raft_members import Stand, config, host, knows_all
from tests.support.waiting import until

from kubevip import DrainedBackends, Duration, Machine, Outlook
from kubevip.errors import ElectionError
from kubevip.status import list_unready_reasons
from kubevip.testing import make_host
from kubevip_election_raft._config import MemberConfig, Profile, TimingConfig
from kubevip_election_raft._report.examination import examine
from kubevip_election_raft.plugin import RAFT

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]

#: No busy machine lets a lease lapse.
CALM = TimingConfig(heartbeat=Duration(0.05), promise=Duration(1.2))


class Members:
    """Members that stand for one group each, with the handlers and the drained backends of their hosts."""

    def __init__(self, folder, settings):
        self.folder = folder
        self.config = settings
        self.elections = {}
        self.stands = {}
        self.reconfigure = {}
        self.drained = {member.name: DrainedBackends() for member in settings.members}

    @asynccontextmanager
    async def running(self):
        async with AsyncExitStack() as stack:
            for name, drained in self.drained.items():
                own = host(
                    self.folder,
                    name,
                    drained_backends=drained,
                    on_reconfigure=lambda apply, name=name: self.reconfigure.update({name: apply}),
                )
                self.elections[name] = await stack.enter_async_context(RAFT.open(self.config, own))
            async with create_task_group() as tg:
                for name, election in self.elections.items():
                    self.stands[name] = Stand()
                    tg.start_soon(self.stands[name].run, election)
                await until(lambda: self.holder and all(map(knows_all, self.elections.values())))
                yield self
                tg.cancel_scope.cancel()

    @property
    def holder(self):
        return next((name for name, stand in self.stands.items() if stand.holds), None)


def with_members(settings, *numbers):
    new = (MemberConfig(name=f"n{it}", address=ip_address(f"127.0.0.{it}")) for it in numbers)
    return evolve(settings, members=(*settings.members, *new))


@pytest.mark.process
async def test_holder_keeps_its_group_when_members_and_timing_change(tmp_path) -> None:
    async with Members(tmp_path, config(3, timing=CALM)).running() as members:
        holder = members.holder
        election = members.elections[holder]
        terms = members.stands[holder].terms
        await election.request("add", {"name": "n4", "address": "127.0.0.4", "port": members.config.port})
        assert "n4 is a member, but not in the file" in str(election.status()["warnings"])
        timing = TimingConfig(heartbeat=Duration(0.1), promise=Duration(1.3))

        assert members.reconfigure[holder](evolve(with_members(members.config, 4), timing=timing))

        await until(lambda: election._driver.node.timing == timing.timing)
        assert "not in the file" not in str(election.status()["warnings"])
        assert (members.holder, members.stands[holder].terms) == (holder, terms)


@pytest.mark.process
async def test_member_without_timing_keeps_pace_with_an_older_voter(tmp_path, monkeypatch) -> None:
    members = Members(tmp_path, config(3, timing=None))
    async with AsyncExitStack() as stack:
        n1 = await stack.enter_async_context(RAFT.open(members.config, host(tmp_path, "n1")))
        for version, heartbeat_seconds in ("0.7.0", 0.05), ("0.8.0", 0.2):
            monkeypatch.setattr("kubevip_election_raft._membership.start_state.__version__", version)
            async with RAFT.open(members.config, host(tmp_path, "n2")):
                await until(lambda: n1._driver.node.timing.heartbeat_seconds, heartbeat_seconds)
            assert n1._driver.node.timing.promise_seconds == 2.9


@pytest.mark.process
async def test_member_is_reopened_for_its_own_address_or_other_keys(tmp_path) -> None:
    async with Members(tmp_path, config(1)).running() as members:
        moved = (MemberConfig(name="n1", address=ip_address("127.0.0.9")),)
        for change in ({"members": moved}, {"cluster": "other"}, {"insecure": False}):
            assert not members.reconfigure["n1"](evolve(members.config, **change))


@pytest.mark.process
async def test_only_member_begins_to_listen_when_its_file_lists_more(tmp_path) -> None:
    async with Members(tmp_path, config(1)).running() as members:
        three = with_members(members.config, 2, 3)
        assert members.reconfigure["n1"](three)
        async with RAFT.open(three, host(tmp_path, "n2")) as second:
            await until(lambda: "waiting to be added" in str(second.status()))
        assert len(members.stands["n1"].terms) == 1


@pytest.mark.parametrize(
    ("timing", "seconds"),
    [(Profile.QUICK, 0.6), (TimingConfig(heartbeat=Duration(0.05), promise=Duration(0.45)), 0.45)],
)
async def test_member_without_real_time_lengthens_only_the_default(timing, seconds, tmp_path, caplog) -> None:
    async with RAFT.open(config(1, timing=timing), make_host(tmp_path)) as election:
        await sleep(0.01)
        assert election._driver.node.timing.promise_seconds == pytest.approx(seconds)
        assert not election._driver.node.roster.offers.is_overloaded
        assert election.status()["is_real_time"] is False
    said = [it for it in caplog.records if "real-time scheduling is refused" in it.getMessage()]
    assert [it.levelno for it in said] == [logging.WARNING]


async def test_doctor_names_the_refusal_that_the_daemon_met(tmp_path) -> None:
    status = {"elections": [{"is_real_time": False}]}
    outlook = Outlook(node_name="n1", instance="default", machine=Machine(), state_dir=tmp_path, status=status)
    (finding,) = [it for it in await examine(config(1, timing=Profile.QUICK), outlook) if "real-time" in it.fact]
    assert finding.fact == "real-time scheduling is refused"
    assert "600 ms instead of 180" in finding.consequence


@pytest.mark.process
async def test_holder_knows_when_no_other_member_could_take_over(tmp_path) -> None:
    async with Members(tmp_path, config(3, timing=CALM)).running() as members:
        election = members.elections[members.holder]
        others = [stand for name, stand in members.stands.items() if name != members.holder]
        await until(lambda: election.status()["groups_without_spare"] == [])
        for stand in others:
            stand.fitness.set(0)
        await until(lambda: election.status()["groups_without_spare"] == ["api"])
        others[0].fitness.set(50)
        await until(lambda: election.status()["groups_without_spare"] == [])


@pytest.mark.process
async def test_members_pass_on_a_thousand_drained_backends(tmp_path) -> None:
    members = Members(tmp_path, config(3))
    names = {f"10.0.{it // 250}.{it % 250}:80" for it in range(1000)}
    members.drained["n1"].change(names, is_drained=True)  # before the others are there
    async with members.running():
        await until(lambda: all(it.names == names for it in members.drained.values()))
        members.drained["n3"].change(names - {"10.0.0.7:80"}, is_drained=False)
        await until(lambda: all(it.names == {"10.0.0.7:80"} for it in members.drained.values()))


@pytest.mark.process
async def test_locate_names_the_file_where_that_lists_the_members(tmp_path) -> None:
    async with Members(tmp_path, config(1)).running() as members:
        with pytest.raises(ElectionError, match="write the new addresses there"):
            await members.elections["n1"].request("locate", {"address": "127.0.0.2"})


@pytest.mark.process
async def test_member_is_unready_for_its_last_runs_promise(tmp_path) -> None:
    async with Members(tmp_path, config(3, timing=CALM)).running() as members:
        election = members.elections[members.holder]
        assert not list_unready_reasons({"elections": [election.status()]})
        async with election.hand_over(30):
            pass
    async with RAFT.open(members.config, host(tmp_path, election._process.name, incarnation=2)) as restarted:
        assert 25 < restarted.status()["silent_seconds_left"] <= 37


@pytest.mark.process
async def test_new_run_waits_before_it_calls_a_voter_lost(tmp_path, monkeypatch) -> None:
    async with Members(tmp_path, config(3, timing=CALM)).running() as members:
        election = members.elections[members.holder]
        reporter = election._reporter
        monkeypatch.setattr(reporter, "_finds_itself", True)
        monkeypatch.setattr(reporter._transport, "heard_at", lambda _: -math.inf)
        assert "raft remove" not in str(election.status()["warnings"])
        later = reporter._clock() + 31
        monkeypatch.setattr(reporter, "_clock", lambda: later)
        assert "raft remove" in str(election.status()["warnings"])
