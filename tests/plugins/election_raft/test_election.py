"""Whole members in one process, over real sockets on loopback, as the core uses them."""

from __future__ import annotations

import logging
import math
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest
from anyio import CancelScope, Event, create_task_group, current_time, fail_after, sleep
from attrs import evolve
from tests.event_loops import on_asyncio

from kubevip import Candidacy, Duration, Following, Host, Latest, Leadership, Leading, Placement, Port
from kubevip.abc import SupportsFitness, SupportsPlacement, SupportsRelief, SupportsStatus
from kubevip.errors import Awaited, ElectionError, NotPermittedError
from kubevip.testing import free_port, make_host
from kubevip_election_raft import _election, _leader_requests
from kubevip_election_raft._config import MemberConfig, Profile, RaftConfig, TimingConfig
from kubevip_election_raft._consensus.state.introductions import Membership
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.messages import (
    MembersRequest,
    MembersResponse,
    Message,
    MoveRequest,
    MoveResponse,
    Process,
)
from kubevip_election_raft._disk.storage import StorageError
from kubevip_election_raft._election import RaftElection
from kubevip_election_raft._leader_requests import Answer, LeaderRequests
from kubevip_election_raft._machine import pace
from kubevip_election_raft._machine.clock import Clock
from kubevip_election_raft._machine.driver import Driver
from kubevip_election_raft.plugin import RAFT

from .certificates import make_keys

pytestmark = [pytest.mark.anyio, on_asyncio]

#: Longer than the defaults: other tests may keep the machine busy, and none of these is about time.
TIMING = TimingConfig(heartbeat=Duration(0.05), promise=Duration(0.4))


def config(size: int, **options: Any) -> RaftConfig:
    addresses = tuple(f"127.0.0.{number}" for number in range(1, size + 1))
    members = tuple(MemberConfig(name=f"n{i}", address=ip_address(it)) for i, it in enumerate(addresses, 1))
    given: dict[str, Any] = {"port": Port(free_port(*addresses)), "timing": TIMING, "insecure": True}
    return RaftConfig(members=members, **given | options)


@asynccontextmanager
async def in_real_time(priority: int) -> AsyncGenerator[bool]:
    yield True


def host(folder: Path, name: str, **options: Any) -> Host:
    state_dir = folder / name
    state_dir.mkdir(exist_ok=True)
    given: dict[str, Any] = {"rng": Random(name), "incarnation": 1, "will": lambda *_: None, "urgent": in_real_time}
    return Host(node_name=name, instance="default", state_dir=state_dir, **given | options)


class Stand:
    """A candidacy of the core: what was reported, and work that has to be withdrawn."""

    grace_seconds = 2.0

    def __init__(self, group: str = "api", *, fitness: int = 100) -> None:
        self.group, self.fitness = group, Latest(fitness)
        self.reports: list[Leadership] = []
        self.scope, self.ended = CancelScope(), Event()
        self.withdrawals = 0
        self.placement = Placement()

    async def run(self, election: RaftElection) -> None:
        candidacy = Candidacy(
            group=self.group,
            report=self.reports.append,
            fitness=self.fitness,
            placement=self.placement,
            grace_seconds=self.grace_seconds,
            withdrawn=self._withdrawn,
        )
        with self.scope:
            await election.campaign(candidacy)
        self.ended.set()

    async def _withdrawn(self) -> None:
        await sleep(0.01)
        self.withdrawals += 1

    @property
    def holds(self) -> bool:
        if not self.reports or self.scope.cancel_called:
            return False
        return isinstance(self.last, Leading) and self.last.valid_until > current_time()

    @property
    def last(self) -> Leadership:
        return self.reports[-1]

    @property
    def terms(self) -> list[int]:
        return list(dict.fromkeys(now.term for now in self.reports if isinstance(now, Leading)))


class Rig:
    """Members that stand for one group each."""

    def __init__(self, folder: Path, size: int = 3, **options: Any) -> None:
        self.folder, self.config = folder, config(size, **options)
        self.elections: dict[str, RaftElection] = {}
        self.stands: dict[str, Stand] = {}
        self.wills: dict[str, bytes] = {}
        self.chance = ""  # another one draws other numbers

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with AsyncExitStack() as stack:
            for member in self.config.members:
                rng, will = Random(member.name + self.chance), partial(self._keep_will, member.name)
                own = host(self.folder, member.name, will=will, rng=rng)
                election = await stack.enter_async_context(RAFT.open(self.config, own))
                assert isinstance(election, RaftElection)
                self.elections[member.name] = election
            async with create_task_group() as tg:
                for name, election in self.elections.items():
                    self.stands[name] = Stand()
                    tg.start_soon(self.stands[name].run, election)
                yield
                tg.cancel_scope.cancel()

    def _keep_will(self, name: str, order: int, function: str, payload: bytes | None) -> None:
        self.wills[name] = payload or b""

    @property
    def holders(self) -> list[str]:
        return [name for name, stand in self.stands.items() if stand.holds]

    async def holder(self) -> str:
        """Return who holds the group, as soon as all hear all and nobody keeps silent any more."""
        await until(lambda: self.holders)
        (holder,) = self.holders
        await until(lambda: all(election.status()["quorum"] == "3/3" for election in self.elections.values()))
        await sleep(TIMING.promise + 2 * TIMING.heartbeat)
        return holder


def knows_all(election: RaftElection) -> bool:
    """Return whether a member has on its disk which disk everybody has, as all agreed."""
    if election._driver is None:
        return False
    node = election._driver.node
    return node.raft.log.saved >= node.state.agreed.members_index > 0 and all(record.disk_id for record in node.records)


def membership_of(election: RaftElection) -> Membership | None:
    return election._driver.node.roster.membership if election._driver is not None else None


async def until(test: Callable[[], Any]) -> None:
    with fail_after(15):
        while not test():
            await sleep(0.005)


async def test_three_members_have_one_holder_that_all_know(tmp_path: Path) -> None:
    """Scenario A 1, with real sockets and disks."""
    rig = Rig(tmp_path)
    async with rig.running():
        holder = await rig.holder()
        followers = [stand for name, stand in rig.stands.items() if name != holder]
        await until(lambda: all(stand.last == Following(leader=holder) for stand in followers))
        held = rig.stands[holder].last
        assert isinstance(held, Leading)
        assert held.cause is not None
        assert held.cause.why == "first"
        await until(lambda: len(rig.stands[holder].reports) > 5)
        ends = [now.valid_until for now in rig.stands[holder].reports if isinstance(now, Leading)]
        assert ends == sorted(ends)
        assert ends[-1] - current_time() < TIMING.timing.lease_seconds


async def test_members_have_marks_that_all_of_them_know(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        elections = rig.elections.values()
        own = {election.marks("api")[0] for election in elections}
        assert len(own) == 3
        await until(lambda: all(set(election.marks("api")) == own for election in elections))


async def test_member_that_is_left_alone_names_nobody_as_holder(tmp_path: Path) -> None:
    """Neither itself, which held and may not any more, nor another, of which it hears nothing."""
    settings = config(3)
    stands: dict[str, Stand] = {}
    async with AsyncExitStack() as stack:
        tasks = await stack.enter_async_context(create_task_group())
        stack.callback(tasks.cancel_scope.cancel)

        async def start(name: str, group: str, within: AsyncExitStack) -> None:
            election = await within.enter_async_context(RAFT.open(settings, host(tmp_path, name)))
            assert isinstance(election, RaftElection)
            stands[group] = Stand(group)
            tasks.start_soon(stands[group].run, election)
            if name == "n1":  # it stands for nothing of its own choice, and hears who holds the other's
                stands["watched"] = Stand("theirs", fitness=0)
                tasks.start_soon(stands["watched"].run, election)

        async with AsyncExitStack() as others:
            await start("n1", "ours", stack)
            for name in ("n2", "n3"):
                await start(name, "theirs", others)
            await until(lambda: stands["ours"].holds and stands["watched"].last != Following())
            assert stands["watched"].last in (Following(leader="n2"), Following(leader="n3"))
        await until(lambda: stands["ours"].last == Following())
        await until(lambda: stands["watched"].last == Following())


async def test_candidacy_that_ends_gives_its_group_to_others(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        first = await rig.holder()
        rig.stands[first].scope.cancel()
        with fail_after(15):
            await rig.stands[first].ended.wait()
        reports = len(rig.stands[first].reports)
        await until(lambda: rig.holders not in ([], [first]))
        (second,) = rig.holders
        held = rig.stands[second].last
        assert isinstance(held, Leading)
        assert held.cause is not None
        assert held.cause.why == f"{first} stopped"
        await sleep(0.1)
        assert len(rig.stands[first].reports) == reports  # duty 6: never after returning


async def test_member_keeps_leading_when_one_of_two_candidacies_ends(tmp_path: Path) -> None:
    async with RAFT.open(config(1), host(tmp_path, "n1")) as election, create_task_group() as tg:
        assert isinstance(election, RaftElection)
        api, web = Stand("api"), Stand("web")
        tg.start_soon(api.run, election)
        tg.start_soon(web.run, election)
        await until(lambda: api.holds and web.holds)
        web.scope.cancel()
        await web.ended.wait()
        reports = len(api.reports)
        await until(lambda: len(api.reports) > reports + 3)
        assert len(api.terms) == 1
        again = Stand("web")  # duty 2: its term does not come back, although the member leads on
        tg.start_soon(again.run, election)
        await until(lambda: again.holds)
        assert not set(again.terms) & set(web.terms)
        tg.cancel_scope.cancel()


async def test_member_refuses_one_group_too_many_and_holds_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_election, "MOST_GROUPS", 1)
    async with RAFT.open(config(1), host(tmp_path, "n1")) as election, create_task_group() as tg:
        assert isinstance(election, RaftElection)
        api = Stand("api")
        tg.start_soon(api.run, election)
        await until(lambda: api.holds)
        with pytest.raises(ElectionError, match="group 'web' is refused: a member takes part in 1 groups at most"):
            await Stand("web").run(election)
        assert api.holds
        tg.cancel_scope.cancel()


async def test_move_returns_when_the_target_holds(tmp_path: Path) -> None:
    """Scenario A 17: asked of the leader and of a follower; to itself; to a stranger."""
    rig = Rig(tmp_path)
    async with rig.running():
        first = await rig.holder()
        second, third = (name for name in rig.stands if name != first)
        await rig.elections[first].move("api", second)
        await until(lambda: rig.holders == [second])
        assert rig.stands[first].withdrawals == 1
        assert isinstance(rig.stands[first].last, Following)
        await rig.elections[third].move("api", third)
        await until(lambda: rig.holders == [third])
        held = rig.stands[third].last
        assert isinstance(held, Leading)
        assert held.cause is not None
        assert held.cause.why == "moved"
        term = held.term
        await rig.elections[third].move("api", third)
        assert rig.stands[third].terms[-1] == term
        with pytest.raises(ElectionError, match=r"'n9' is not a member \(members: n1, n2, n3\)"):
            await rig.elections[third].move("api", "n9")


async def test_move_to_a_member_that_stands_for_nothing_is_refused(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        first = await rig.holder()
        second, third = (name for name in rig.stands if name != first)
        rig.stands[second].scope.cancel()
        await rig.stands[second].ended.wait()
        await sleep(0.2)  # the leader hears of it with the next heartbeats
        with pytest.raises(
            ElectionError, match=f"group 'api' cannot move to {second}: {second} is no candidate for any group"
        ):
            await rig.elections[third].move("api", second)


async def test_move_fails_when_the_leader_does_not_answer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_leader_requests, "ANSWER_SECONDS", 0.1)
    monkeypatch.setattr(_leader_requests, "MOVE_SECONDS", 0.3)
    rig = Rig(tmp_path)
    async with rig.running():
        first = await rig.holder()
        second, third = (name for name in rig.stands if name != first)
        driver = rig.elections[first]._driver
        assert driver is not None
        hear = driver.receive_messages

        def lose_request(sender: Process, messages: Sequence[Message]) -> None:
            hear(sender, [message for message in messages if not isinstance(message, MoveRequest)])

        monkeypatch.setattr(driver, "receive_messages", lose_request)
        with pytest.raises(ElectionError, match=f"the leader {first} does not answer"):
            await rig.elections[third].move("api", second)
        assert rig.elections[third]._leader_requests._outstanding == {}


async def test_move_is_retried_when_the_leader_has_changed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        first = await rig.holder()
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        leader = str(rig.elections[first].status()["leader"])
        second, third = (name for name in rig.stands if name != leader)
        questions, outdated = rig.elections[second]._leader_requests, [third]
        find = questions._leader

        async def find_late() -> str | None:
            return outdated.pop() if outdated else await find()

        monkeypatch.setattr(questions, "_leader", find_late)
        target = next(name for name in rig.stands if name != first)
        await rig.elections[second].move("api", target)
        assert outdated == []
        await until(lambda: rig.holders == [target])


def ask_one_that_dies(election: RaftElection, answer: Answer, monkeypatch: pytest.MonkeyPatch) -> None:
    """Have the first question answered by a leader whose decision is lost with it."""
    ask, answers = election._leader_requests._ask, [answer]

    async def first_that_one(leader: str, request: MoveRequest | MembersRequest) -> Answer | None:
        return answers.pop() if answers else await ask(leader, request)

    monkeypatch.setattr(election._leader_requests, "_ask", first_that_one)


async def test_move_is_retried_when_it_is_lost_with_the_leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_leader_requests, "ANSWER_SECONDS", 0.3)
    rig = Rig(tmp_path)
    async with rig.running():
        first = await rig.holder()
        target = next(name for name in rig.stands if name != first)
        ask_one_that_dies(rig.elections[first], MoveResponse(request=0), monkeypatch)
        await rig.elections[first].move("api", target)
        await until(lambda: rig.holders == [target])


async def test_move_is_refused_when_the_target_is_less_fit(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        holder = await rig.holder()
        target = next(name for name in rig.elections if name != holder)
        rig.stands[target].fitness.set(0)
        await sleep(2 * TIMING.heartbeat)
        with pytest.raises(ElectionError, match=f"{target} is unfit for api, or drained"):
            await rig.elections[holder].move("api", target)
        assert rig.holders == [holder]


async def test_group_leaves_an_unfit_holder_after_it_has_withdrawn(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        first = await rig.holder()
        rig.stands[first].fitness.set(0)
        await until(lambda: rig.holders not in ([], [first]))
        assert rig.stands[first].withdrawals == 1
        (second,) = rig.holders
        held = rig.stands[second].last
        assert isinstance(held, Leading)
        assert held.cause is not None
        assert held.cause.why == f"{first} is unfit"


async def test_move_away_moves_all_groups_while_they_are_still_held(tmp_path: Path) -> None:
    """Of a member that leads, and of one that does not; the candidacies go on until they are cancelled."""
    rig = Rig(tmp_path)
    async with rig.running():
        first = await rig.holder()
        for _ in range(2):
            (holder,) = rig.holders
            with fail_after(5):
                await rig.elections[holder].relieve()
            told = rig.stands[holder].reports
            following = next(now for now in reversed(told) if isinstance(now, Following))
            assert following.valid_until > -math.inf  # what is up may answer until it is withdrawn
            assert isinstance(rig.stands[holder].last, Following)
            assert rig.stands[holder].withdrawals == 1
            await until(lambda: len(rig.holders) == 1)
            assert rig.holders != [holder]
            held = rig.stands[rig.holders[0]].last
            assert isinstance(held, Leading)
            assert held.cause is not None
            assert held.cause.why == f"{holder} stopped"
        (last,) = rig.holders
        assert last != first
        with fail_after(5):
            await rig.elections[last].relieve()  # nobody is left that could take it
        assert rig.holders == [last]


async def test_witness_votes_and_holds_nothing(tmp_path: Path) -> None:
    """Two machines and a witness: the one that is left goes on with the witness, which stands for nothing."""
    rig = Rig(tmp_path)
    one, two, three = rig.config.members
    rig.config = evolve(rig.config, members=(evolve(one, witness=True), two, three))
    async with rig.running():
        first = await rig.holder()
        assert first != "n1"
        await rig.elections[first].relieve()
        await until(lambda: rig.holders not in ([], [first]))
        (second,) = rig.holders
        assert {first, second} == {"n2", "n3"}
        await rig.elections[second].relieve()  # the witness takes nothing
        assert rig.holders == [second]
        rows: Any = rig.elections[second].status()["members"]
        assert [row["is_witness"] for row in rows] == [True, False, False]
        with pytest.raises(ElectionError, match="n1 is a witness: it votes, but never holds an address"):
            await rig.elections[second].move("api", "n1")


async def test_group_is_held_while_members_are_changed(tmp_path: Path) -> None:
    """Scenario A 15: asked of any member, also to remove the leader."""
    rig = Rig(tmp_path)
    async with rig.running():
        holder = await rig.holder()
        tenure = rig.stands[holder].terms
        others = [name for name in rig.stands if name != holder]
        address = {member.name: str(member.address) for member in rig.config.members}
        asked = rig.elections[others[0]]
        said = str(await asked.request("remove", {"name": others[1]}))
        assert said.startswith(f"{others[1]} is no member any more. ")
        assert "are left, and two cannot fail over: add a third member, or a witness" in said
        await until(lambda: asked.status()["quorum"] == "2/2")
        assert address[others[1]].encode() not in rig.wills[others[0]]  # it is told nothing when that one dies
        fields = {"name": others[1], "address": address[others[1]], "port": int(rig.config.port)}
        assert await asked.request("add", fields) == f"{others[1]} is a member"
        await until(lambda: asked.status()["quorum"] == "3/3")
        assert address[others[1]].encode() in rig.wills[others[0]]
        assert rig.holders == [holder]
        assert rig.stands[holder].terms == tenure
        assert await rig.elections[holder].request("replace", {"name": others[1]})
        leader = str(asked.status()["leader"])
        rest = next(name for name in rig.stands if name != leader)
        assert await rig.elections[rest].request("remove", {"name": leader})
        await until(lambda: len(rig.holders) == 1 and rig.holders != [leader])
        listed = await rig.elections[rest].request("list", {})
        assert isinstance(listed, dict)
        assert leader not in [row["name"] for row in listed["members"]]
        with pytest.raises(ElectionError, match=f"{leader} is no member already"):
            await rig.elections[rest].request("remove", {"name": leader})
        with pytest.raises(ElectionError, match="does not appear to be an IPv4"):
            await rig.elections[rest].request("add", {"name": "n9", "address": "nowhere"})
        with pytest.raises(ElectionError, match="unknown request 'recover'"):
            await rig.elections[rest].request("recover", {})


async def test_member_removes_itself_when_asked_to(tmp_path: Path) -> None:
    """Of whoever leads and of a follower; asked again it is so already, which is no failure."""
    rig = Rig(tmp_path, size=4)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        leader = str(rig.elections["n1"].status()["leader"])
        follower = next(name for name in rig.stands if name != leader)
        for name in (follower, leader):
            with fail_after(5):
                assert f"{name} is no member any more" in str(
                    await rig.elections[name].request("remove", {"name": name})
                )
            await until(lambda name=name: membership_of(rig.elections[name]) is Membership.REMOVED)
            assert "is no member any more" in str(await rig.elections[name].request("remove", {"name": name}))
            with pytest.raises(
                ElectionError, match=f"{name} is not accepted as a member by the others: run this on another member"
            ):
                await rig.elections[name].request("remove", {"name": "n9"})


@pytest.mark.parametrize("verb", ["remove", "add"])
async def test_member_change_is_retried_when_the_answer_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, verb: str
) -> None:
    monkeypatch.setattr(_leader_requests, "ANSWER_SECONDS", 0.3)
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        leader = str(rig.elections["n1"].status()["leader"])
        asked, other = (name for name in rig.stands if name != leader)
        fields = {"name": other, "address": f"127.0.0.{other[1:]}", "port": int(rig.config.port)}
        if verb == "add":
            await rig.elections[leader].request("remove", {"name": other})
        take, lost = rig.elections[asked]._leader_requests.handle_answer, list[Answer]()

        def lose_the_first(answer: Answer) -> None:
            is_done = isinstance(answer, MembersResponse) and not answer.refusal
            lost.append(answer) if is_done and not lost else take(answer)

        monkeypatch.setattr(rig.elections[asked]._leader_requests, "handle_answer", lose_the_first)
        assert await rig.elections[asked].request(verb, fields)
        assert lost


async def test_member_change_is_retried_when_lost_with_the_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_leader_requests, "ANSWER_SECONDS", 0.3)
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        ask_one_that_dies(rig.elections["n1"], MembersResponse(request=0), monkeypatch)
        await rig.elections["n1"].request("remove", {"name": "n3"})
        driver = rig.elections["n1"]._driver
        assert driver is not None
        assert [record.name for record in driver.node.state.agreed.members] == ["n1", "n2"]


async def test_member_learns_from_peers_that_its_removal_is_done() -> None:
    """It hears no leader any more."""
    node = SimpleNamespace(roster=SimpleNamespace(membership=Membership.MEMBER))
    questions = LeaderRequests("n3", Latest(None), clock=Clock(), rng=Random(1))
    questions.driver = cast("Driver", SimpleNamespace(node=node))
    async with create_task_group() as tg:
        tg.start_soon(partial(questions.change, MemberRecord(name="n3"), is_removal=True))
        await sleep(0.05)
        node.roster.membership = Membership.REMOVED


async def test_interrupted_replacement_goes_on_when_it_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        asked, other = (name for name in rig.stands if name != "n3")
        change = rig.elections[asked]._leader_requests.change

        async def only_remove(member: MemberRecord, *, is_removal: bool, may_be_so: bool = False) -> None:
            if not is_removal:
                raise ElectionError("nobody leads at the moment")
            await change(member, is_removal=True, may_be_so=may_be_so)

        monkeypatch.setattr(rig.elections[asked]._leader_requests, "change", only_remove)
        again = "n3 is removed, but not added again yet: nobody leads at the moment; run the same command again"
        with pytest.raises(ElectionError, match=again):
            await rig.elections[asked].request("replace", {"name": "n3"})
        assert "n3 can join again" in str(await rig.elections[other].request("replace", {"name": "n3"}))
        await until(lambda: membership_of(rig.elections["n3"]) is Membership.MEMBER)
        with pytest.raises(ElectionError, match=r"'n9' is not a member \(members: .*\): kubevip raft add n9"):
            await rig.elections[other].request("replace", {"name": "n9"})


async def test_member_that_is_asked_to_replace_itself_stays_one(tmp_path: Path) -> None:
    """Nobody would be there to ask that it is added again."""
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        node = rig.elections["n2"]._driver
        assert node is not None
        before = node.node.state.agreed.members_index
        said = await rig.elections["n2"].request("replace", {"name": "n2"})
        assert said == "n2 is a member with the disk that it has: there is nothing to replace"
        assert node.node.state.agreed.members_index == before


async def test_group_records_the_disk_of_a_member_when_it_is_heard(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        await rig.holder()
        node = rig.elections["n1"]._driver
        assert node is not None
        await until(lambda: all(record.disk_id for record in node.node.records))
        disk_ids = {record.disk_id for record in node.node.records}
        assert len(disk_ids) == 3


async def test_member_that_lost_its_disk_waits_until_it_is_replaced(tmp_path: Path) -> None:
    """Scenario A 16: the others go on; it votes for nobody, says what to do, and is a member again afterwards."""
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
    (tmp_path / "n3" / "raft" / "state").unlink()
    rig.chance = "2"
    async with rig.running():
        await until(lambda: "kubevip raft replace n3" in str(rig.elections["n3"].status().get("waiting")))
        await until(lambda: rig.holders)
        assert rig.holders != ["n3"]
        assert membership_of(rig.elections["n3"]) is Membership.REPLACED
        for verb in ("replace", "remove"):
            with pytest.raises(
                ElectionError, match="n3 is not accepted as a member by the others: run this on another member"
            ):
                await rig.elections["n3"].request(verb, {"name": "n3"})
        await until(lambda: "n3 lost its disk, or is new hardware" in str(rig.elections["n1"].status()["warnings"]))
        assert await rig.elections["n1"].request("replace", {"name": "n3"})
        await until(lambda: membership_of(rig.elections["n3"]) is Membership.MEMBER)
        await until(lambda: rig.elections["n3"].status()["leader"])
        assert "lost its disk" not in str(rig.elections["n1"].status()["warnings"])


async def test_member_removed_while_offline_learns_of_it(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with AsyncExitStack() as stack:
        tasks = await stack.enter_async_context(create_task_group())
        stack.callback(tasks.cancel_scope.cancel)
        elections: dict[str, RaftElection] = {}

        async def start(name: str, within: AsyncExitStack) -> None:
            election = await within.enter_async_context(RAFT.open(rig.config, host(tmp_path, name)))
            assert isinstance(election, RaftElection)
            elections[name] = election
            tasks.start_soon(Stand().run, election)

        async with AsyncExitStack() as away:
            for name in ("n1", "n2"):
                await start(name, stack)
            await start("n3", away)
            await until(lambda: knows_all(elections["n3"]))
        await elections["n1"].request("remove", {"name": "n3"})
        await start("n3", stack)
        await until(lambda: "removed from the group, as n" in str(elections["n3"].status().get("waiting")))
        await until(lambda: "n3 was removed, but still runs" in str(elections["n1"].status()["warnings"]))
        term = elections["n1"].status()["term"]
        await sleep(2 * TIMING.promise)
        assert elections["n1"].status()["term"] == term  # it disturbs nobody
        fields = {"name": "n3", "address": "127.0.0.3", "port": int(rig.config.port)}
        await elections["n2"].request("add", fields)
        await until(lambda: "waiting" not in elections["n3"].status() and elections["n3"].status()["leader"])


def moved(settings: RaftConfig, *names: str) -> RaftConfig:
    """Return the same with other addresses for some members."""
    members = (
        evolve(member, address=member.address + 100) if member.name in names else member for member in settings.members
    )
    return evolve(settings, members=tuple(members))


def places(election: RaftElection) -> list[str]:
    rows: Any = election.status()["members"]
    return [row["address"].partition(":")[0] for row in rows]


@pytest.mark.parametrize("names", [("n2",), ("n1", "n2", "n3")])
async def test_members_find_each_other_when_all_addresses_changed(tmp_path: Path, names: tuple[str, ...]) -> None:
    """One after the other, or all at once."""
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
    rig.config = moved(rig.config, *names)
    async with rig.running():
        await until(lambda: rig.holders)
        listed = [str(member.address) for member in rig.config.members]
        for election in rig.elections.values():
            await until(lambda election=election: election.status()["quorum"] == "3/3")
            driver = election._driver
            assert driver is not None
            await until(lambda node=driver.node: [it.address for it in node.state.agreed.members] == listed)
            assert places(election) == listed
            assert election.status()["warnings"] == []


async def test_members_with_keys_find_a_peer_at_an_unknown_address(tmp_path: Path) -> None:
    keys = make_keys(tmp_path / "keys")
    old = config(3, insecure=False)
    new = moved(old, "n3")

    def own(settings: RaftConfig, name: str) -> RaftConfig:
        return evolve(settings, pki=keys / name)

    async with AsyncExitStack() as stack:
        elections: dict[str, RaftElection] = {}

        async def start(name: str, settings: RaftConfig, within: AsyncExitStack) -> None:
            election = await within.enter_async_context(RAFT.open(own(settings, name), host(tmp_path, name)))
            assert isinstance(election, RaftElection)
            elections[name] = election

        async with AsyncExitStack() as before:
            for name in ("n1", "n2"):
                await start(name, old, stack)
            await start("n3", old, before)
            await until(lambda: all(knows_all(election) for election in elections.values()))
        await start("n3", new, stack)
        for election in elections.values():
            await until(lambda election=election: places(election) == ["127.0.0.1", "127.0.0.2", "127.0.0.103"])
            await until(lambda election=election: election.status()["quorum"] == "3/3")
        differs = f"n3 is at 127.0.0.103:{old.port}, the file says 127.0.0.3:{old.port}"
        assert elections["n1"].status()["warnings"] == [
            f"the members in the file of n1 are not those of the group, which count: {differs}"
        ]
        assert elections["n3"].status()["warnings"] == []


async def test_status_warns_when_the_file_differs_from_the_group(tmp_path: Path) -> None:
    """A witness by the log holds nothing, whatever its file says; who is not listed is a member all the same."""
    rig = Rig(tmp_path)
    four = evolve(config(4), port=rig.config.port)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        async with RAFT.open(four, host(tmp_path, "n4")) as election, create_task_group() as tg:
            assert isinstance(election, RaftElection)
            stand = Stand("only-n4")
            tg.start_soon(stand.run, election)
            await until(lambda: "waiting to be added" in str(election.status().get("waiting")))
            fields = {"name": "n4", "address": "127.0.0.4", "port": int(four.port), "witness": True}
            assert await rig.elections["n1"].request("add", fields) == "n4 is a member"
            await until(lambda: membership_of(election) is Membership.MEMBER)
            counts = "are not those of the group, which count:"
            assert rig.elections["n1"].status()["warnings"] == [
                f"the members in the file of n1 {counts} n4 is a member, but not in the file"
            ]
            assert election.status()["warnings"] == [
                f"the members in the file of n4 {counts} n4 is a witness, the file says otherwise"
            ]
            await sleep(2 * TIMING.promise)
            assert not stand.holds
            tg.cancel_scope.cancel()


async def test_members_form_no_group_when_their_files_differ(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    raft = config(4)
    ours, theirs = evolve(raft, members=raft.members[:3]), evolve(raft, members=(*raft.members[:2], raft.members[3]))
    async with (
        RAFT.open(ours, host(tmp_path, "n1")) as one,
        RAFT.open(theirs, host(tmp_path, "n2")) as two,
    ):
        assert isinstance(one, RaftElection)
        assert isinstance(two, RaftElection)
        notice = "n2 has n1, n2, n4; n1 has n1, n2, n3"
        await until(lambda: notice in str(one.status()["warnings"]))
        await until(lambda: "n1 has n1, n2, n3; n2 has n1, n2, n4" in str(two.status()["warnings"]))
        assert [record.getMessage() for record in caplog.records].count(str(one.status()["warnings"][0])) == 1
        await sleep(TIMING.promise)
        assert membership_of(one) is membership_of(two) is Membership.ASKS


async def test_leader_awaits_no_successor_when_all_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Stand, "grace_seconds", 20.0)
    rig = Rig(tmp_path)
    async with rig.running():
        await rig.holder()
        stopped_at = current_time()
    assert current_time() - stopped_at < Stand.grace_seconds


async def test_move_away_without_a_leader_returns_soon(tmp_path: Path) -> None:
    async with RAFT.open(config(3), host(tmp_path, "n1")) as election:
        assert isinstance(election, RaftElection)
        with fail_after(1.2):
            await election.relieve()


async def test_groups_are_spread_and_a_preferred_member_is_heeded(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        await rig.holder()
        more: dict[str, Stand] = {}
        async with create_task_group() as tg:
            for name, election in rig.elections.items():
                more[name] = Stand("web")
                more[name].placement = Placement(prefer=("n3", "n2"), fail_back_seconds=0.5)
                tg.start_soon(more[name].run, election)
            await until(lambda: more["n3"].holds)
            assert rig.holders != ["n3"]
            tg.cancel_scope.cancel()


async def test_restarted_member_goes_on_in_its_term(tmp_path: Path) -> None:
    """Scenario A 2: alone, it elects itself, in a term that it never had, and the decision is a new one."""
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


async def test_peers_accept_a_member_that_is_reopened_at_once(tmp_path: Path) -> None:
    """Its disk was full, or its configuration changed: its rounds begin anew, and must not be taken for old ones."""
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
                "version": "0.1.0",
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
        with pytest.raises(ElectionError, match="nobody leads at the moment"):
            await election.move("api", "n2")


async def test_status_counts_how_long_renewals_take(tmp_path: Path) -> None:
    began = current_time()
    async with RAFT.open(config(1), host(tmp_path, "n1")) as election, create_task_group() as tg:
        assert election.status()["renewals"]["count"] == 0
        tg.start_soon(Stand().run, election)
        await until(lambda: election.status()["renewals"]["count"] >= 3)
        assert 0 < election.status()["renewals"]["sum_seconds"] < current_time() - began
        tg.cancel_scope.cancel()


async def test_status_tells_which_configuration_each_member_runs(tmp_path: Path) -> None:
    settings, digests = config(3), {"n1": "5f0c1a9e", "n2": "5f0c1a9e", "n3": "9b77e310"}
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


@pytest.mark.parametrize(
    ("timing", "priorities"),
    [
        (Profile.DEFAULT, [1]),
        (Profile.FAST, [10]),
        (Profile.RELAXED, []),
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
    monkeypatch.setattr(pace, "clock_getres", lambda clock: 0.010)
    with pytest.raises(NotPermittedError, match="tick is 10 ms"):
        async with RAFT.open(settings, host(tmp_path, "n1")):
            pass
    monkeypatch.setattr(pace, "clock_getres", lambda clock: 0.004)
    with pytest.raises(NotPermittedError, match="CAP_SYS_NICE"):
        async with RAFT.open(settings, make_host(tmp_path)):
            pass
