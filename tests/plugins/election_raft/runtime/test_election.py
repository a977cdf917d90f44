"""Holding, moving and giving up groups, with whole members in one process, over real sockets on loopback."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from anyio import create_task_group, current_time, fail_after, sleep
from attrs import evolve
from tests.support.raft_members import TIMING, Rig, Stand, ask_one_that_dies, config, host, knows_all
from tests.support.waiting import until

from kubevip import Following, Leading, Placement
from kubevip.errors import ElectionError
from kubevip_election_raft import _candidates, _election, _leader_requests
from kubevip_election_raft._consensus.values.messages import Message, MoveRequest, MoveResponse, Process
from kubevip_election_raft._election import RaftElection
from kubevip_election_raft.plugin import RAFT

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio, pytest.mark.process]


async def test_three_members_have_one_holder_that_all_know(tmp_path: Path) -> None:
    """With real sockets and disks."""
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


@pytest.mark.parametrize("is_edit", [True, False], ids=["edit", "failure"])
async def test_address_that_changes_its_group_has_a_true_cause(tmp_path, is_edit):
    """The new group was placed long before it gets the address, so the reason in the log says nothing."""
    rig = Rig(tmp_path)
    async with rig.running(), create_task_group() as tg:
        holder = await rig.holder()
        edited, third = (name for name in rig.stands if name != holder)
        for name in (holder, third):
            rig.stands[name].addresses.set(["10.0.0.5"])
        await until(lambda: rig.elections[holder]._driver.node.state.addresses.of("api"))
        await sleep(TIMING.promise)
        rig.stands[edited].scope.cancel()
        renamed = Stand("www")
        renamed.addresses.set(["10.0.0.5"])
        tg.start_soon(renamed.run, rig.elections[edited])
        await until(lambda: "www" in rig.elections[edited]._driver.node.state.holdings)
        await until(lambda: renamed.last == Following(leader=holder))
        if is_edit:
            rig.stands[holder].addresses.set([])
        else:
            rig.stands[holder].fitness.set(0)
        await until(lambda: renamed.holds and rig.stands[third].last == Following(leader=edited))
        assert {stand.last.cause.kind for stand in (renamed, rig.stands[third])} == {"moved" if is_edit else "other"}
        tg.cancel_scope.cancel()


async def test_member_keeps_leading_when_one_of_two_candidacies_ends(tmp_path: Path) -> None:
    async with RAFT.open(config(1), host(tmp_path, "n1")) as election, create_task_group() as tg:
        assert isinstance(election, RaftElection)
        api = Stand("api")
        web = Stand("web")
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
    monkeypatch.setattr(_election, "MAX_GROUPS", 1)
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
    """Asked of the leader and of a follower; to itself; to a stranger."""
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
            ElectionError, match=f"group 'api' cannot move to {second}: {second} is not a candidate for any group"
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
        requests = rig.elections[second]._leader_requests
        outdated = [third]
        find = requests._leader

        async def find_late() -> str | None:
            return outdated.pop() if outdated else await find()

        monkeypatch.setattr(requests, "_leader", find_late)
        target = next(name for name in rig.stands if name != first)
        await rig.elections[second].move("api", target)
        assert outdated == []
        await until(lambda: rig.holders == [target])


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
            assert following.valid_until > -math.inf  # the addresses may answer until they are withdrawn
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


async def test_all_candidacies_get_their_reports_when_they_are_more_than_fit_into_a_turn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_candidates, "REPORTS_PER_ITERATION", 2)
    rig = Rig(tmp_path)
    async with rig.running(), create_task_group() as tg:
        groups = [{name: Stand(f"g{number}") for name in rig.elections} for number in range(20)]
        for stands in groups:
            for name, stand in stands.items():
                tg.start_soon(stand.run, rig.elections[name])

        def has_known_holder(stands: dict[str, Stand]) -> bool:
            holders = [name for name, stand in stands.items() if stand.holds]
            followed = [stand.reports[-1:] for stand in stands.values() if not stand.holds]
            return len(holders) == 1 and followed == [[Following(leader=holders[0])]] * 2

        await until(lambda: all(map(has_known_holder, groups)))
        tg.cancel_scope.cancel()
