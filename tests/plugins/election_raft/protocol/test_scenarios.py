"""Elections in simulation: first starts, lost leaders, slow and one-way links, and pauses."""

from __future__ import annotations

import math
from itertools import pairwise
from random import Random

import pytest
from tests.simulators.raft.group import Group, InFlight, fresh

from kubevip_election_raft._candidates import _cause_of
from kubevip_election_raft._consensus.values.entries import Entry, HardState, MemberRecord, NoOp, Saved, SetMembers
from kubevip_election_raft._consensus.values.messages import Offer, VoteRequest, VoteResponse
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._consensus.values.timing import FAST, QUICK, RELAXED, Timing

P = QUICK.promise_seconds


def no_op(term: int) -> Entry:
    """The first entry of a log, of `term`."""
    return Entry(term=term, index=1, command=NoOp())


@pytest.mark.parametrize("size", [3, 5, 7])
@pytest.mark.parametrize("timing", [QUICK, FAST, RELAXED])
def test_first_start_has_one_leader_within_two_promises(size: int, timing: Timing) -> None:
    for seed in range(10):
        group = Group(size, timing=timing, rng=lambda name, seed=seed: Random(f"{seed}{name}"))
        group.advance(2 * timing.promise_seconds)
        assert group.leaders == group.holders == ["n1"]
        assert {group[name].raft.term for name in group.names} == {1}


@pytest.mark.parametrize("disk", [Saved(), fresh(41, vote="n1", promise_seconds=P)])
def test_single_member_elects_itself_after_one_promise(disk: Saved) -> None:
    group = Group(1, disks={"n1": disk})
    group.advance(P - 0.001)
    assert group.holders == []
    group.advance(0.1)
    assert group.leaders == group.holders == ["n1"]
    assert group["n1"].raft.term == disk.hard_state.term + 1


@pytest.mark.parametrize("knows", [True, False], ids=["connection reset", "silence"])
def test_killed_leader_is_succeeded_after_one_promise(knows: bool) -> None:
    for moment in (0.001, 0.025, 0.049):
        group = Group(3, rng=lambda name: Random(name))
        group.elect()
        group.advance(0.1 + moment)
        group.crash("n1")
        if knows:
            for name in ("n2", "n3"):
                group.do(name, lambda node, now: node.disconnected("n1", now))
        group.advance(P + QUICK.jitter_seconds)
        assert group.leaders == group.holders == ["n2"]
        assert group["n2"].raft.term == 2
        failover = group["n2"].state.holdings["g"].failover
        assert failover.why == "n1 is silent"
        assert failover.silent_since is not None
        assert failover.silent_since <= failover.stood_at <= group.now


def test_outage_counts_from_the_failure_of_a_returned_holder() -> None:
    """The holder's vote is needed, so the group moves only when the holder is heard again."""
    group = Group(3)
    group.elect()
    group.advance(1.0)
    group.cut_off("n1")
    began = group.now
    while "n2" not in group.leaders:
        group.advance(0.001, delivers=False)
        group.deliver(group.take())
    group.crash("n3")
    group.advance(2.0)
    group.heal()
    group.advance(1.0)
    cause = _cause_of(group["n2"].state.holdings["g"].failover, 0.0)
    assert (cause.kind, cause.silent_since) == ("lost", pytest.approx(began, abs=P))


def test_outage_counts_from_the_cut_of_a_holder_that_returns_unfit() -> None:
    group = Group(3)
    group.elect()
    group.crash("n3")
    group.advance(1.0)
    group.cut_off("n1")
    group.offer("n1", 0)
    began = group.now
    group.advance(2.0)
    group.heal()
    group.advance(1.0)
    cause = _cause_of(group["n2"].state.holdings["g"].failover, 0.0)
    assert (cause.kind, cause.silent_since) == ("unfit", pytest.approx(began, abs=P))


def with_holder_n3(size: int) -> Group:
    """Return a cluster in which n1 leads, n3 holds, and n2 is the next holder."""
    group = Group(size)
    group.elect()
    group.advance(1.0)
    group.do("n1", lambda node, now: node.placing.move("g", "n3", now) or Ready())
    group.advance(0.1)
    for name in {*group.names} - {"n2", "n3"}:
        group.offer(name, 1)
    group.advance(1.0)
    assert (group.leaders, group.holders) == (["n1"], ["n3"])
    return group


def test_outage_excludes_the_idle_time_of_a_brief_holder() -> None:
    group = Group(3)
    group.elect()
    group.do("n3", lambda node, now: node.check_readiness(now))
    group.advance(1.0)
    group.do("n1", lambda node, now: node.placing.move("g", "n3", now) or Ready())
    group.advance(0.05)
    group.offer("n1", 0)
    group.offer("n3", 0)
    began = group.now
    group.advance(1.0)
    cause = _cause_of(group["n2"].state.holdings["g"].failover, 0.0)
    assert (cause.kind, cause.silent_since) == ("unfit", pytest.approx(began, abs=P / 2))


def test_outage_excludes_the_partition_of_the_next_holder() -> None:
    group = with_holder_n3(5)
    group.cut_off("n2")
    group.advance(3.0)
    group.offer("n2", 99)  # another fitness is no new candidacy
    group.crash("n3")
    began = group.now
    group.heal()
    group.advance(1.0)
    cause = _cause_of(group["n2"].state.holdings["g"].failover, 0.0)
    assert (cause.kind, cause.silent_since) == ("lost", pytest.approx(began, abs=2 * P))


def test_outage_includes_the_time_without_a_candidate() -> None:
    group = with_holder_n3(3)
    group.offer("n1", None)
    group.offer("n2", None)
    group.advance(1.0)
    group.crash("n3")
    began = group.now
    group.advance(30.0)
    group.offer("n2", 100)
    group.advance(1.0)
    cause = _cause_of(group["n2"].state.holdings["g"].failover, 0.0)
    assert (cause.kind, cause.silent_since) == ("lost", pytest.approx(began, abs=P))


def test_outage_includes_a_pause_of_the_leader() -> None:
    group = with_holder_n3(3)
    group.members["n1"].is_up = False
    group.crash("n3")
    began = group.now
    group.advance(3.0)
    group.members["n1"].is_up = True
    group.advance(1.0)
    cause = _cause_of(group["n2"].state.holdings["g"].failover, 0.0)
    assert (cause.kind, cause.silent_since) == ("lost", pytest.approx(began, abs=P))


def test_group_of_five_survives_the_loss_of_two_leaders() -> None:
    group = Group(5)
    led: list[str] = []
    for _ in range(8):
        group.advance(0.6)
        (leader,) = group.holders
        led.append(leader)
        group.heal()
        group.cut_off(leader)
    group.heal()
    group.advance(0.6)
    assert len(group.holders) == 1
    assert all(one != next_ for one, next_ in pairwise(led))
    assert len({group[name].raft.term for name in group.names}) == 1


@pytest.mark.parametrize("slow", [VoteRequest, VoteResponse])
def test_group_elects_a_leader_although_votes_are_slow(slow: type) -> None:
    """Votes, or their answers, take 100 ms each."""
    group = Group(3)
    late: list[tuple[float, InFlight]] = []
    while group.now < 2.0 and not group.holders:
        group.advance(0.005, delivers=False)
        while group.in_flight:
            taken = group.take()
            late += [(group.now + 0.1, flying) for flying in taken if isinstance(flying.message, slow)]
            group.deliver(flying for flying in taken if not isinstance(flying.message, slow))
        group.deliver([flying for due, flying in late if due <= group.now])
        late = [(due, flying) for due, flying in late if due > group.now]
    assert len(group.holders) == 1


def test_follower_that_does_not_hear_the_leader_cannot_unseat_it() -> None:
    """n1 hears n3, n3 does not hear n1; n2 hears both, and sticks to n1."""
    group = Group(3)
    group.elect()
    group.blocked.add(("n1", "n3"))
    group.advance(5.0)
    assert group.leaders == ["n1"]
    assert group["n1"].raft.term == 1


def test_leader_follows_its_successor_when_nobody_hears_it() -> None:
    """It hears all others, who do not hear it."""
    group = Group(3)
    group.elect()
    group.blocked |= {("n1", "n2"), ("n1", "n3")}
    group.advance(0.5)
    assert group.leaders == group.holders == ["n2"]
    assert (group["n1"].state.role, group["n1"].state.leader) == (Role.FOLLOWER, "n2")


def test_leader_steps_down_when_it_hears_nobody() -> None:
    """All hear the leader, and it hears no answer; its term and its leases end, and others hold."""
    group = Group(3)
    group.elect()
    group.blocked |= {("n2", "n1"), ("n3", "n1")}
    group.advance(1.0)
    assert group.leaders == ["n2"]
    term = group["n2"].raft.term
    group.advance(3.0)
    assert (group.leaders, group["n2"].raft.term) == (["n2"], term)
    assert group.holders == ["n2"]


def test_frozen_leader_finds_its_lease_over() -> None:
    """The others have elected meanwhile; it follows without a word of its own lease."""
    group = Group(3)
    group.elect()
    group.advance(0.1)
    group.members["n1"].is_up = False  # frozen: it takes nothing and does nothing
    group.advance(0.5)
    assert group.holders == ["n2"]
    group.members["n1"].is_up = True
    assert group["n1"].state.role is Role.LEADER  # it does not know yet, but its lease runs out
    assert group.lease("n1") < group.now
    group.advance(0.2)
    assert group.leaders == group.holders == ["n2"]
    assert group["n1"].state.leader == "n2"


def test_lost_holder_is_succeeded_when_its_promises_end() -> None:
    """The leader places its group anew in time: the new holder has asked before the voters are free."""
    for moment in (0.001, 0.025, 0.049):
        group = Group(3)
        group.elect()
        group["n1"].move("g", "n3", group.now)
        group.advance(0.2 + moment)
        assert group.holders == ["n3"]
        died_at = group.now
        group.crash("n3")
        while group.holders != ["n1"]:
            group.advance(0.001)
            assert group.now < died_at + P + 0.002
        assert group["n1"].raft.term == 1


def test_move_takes_no_time_but_that_of_its_messages() -> None:
    """No disk, no election and no request lies between the withdrawal and the take-over."""
    group = Group(3)
    group.elect()
    group.advance(0.1)
    assert group["n1"].move("g", "n3", group.now) == ""
    group.do("n1", lambda node, now: node.tick(now))
    group.stabilize()
    assert (group.holders, group.leaders) == (["n3"], ["n1"])
    assert group["n3"].state.holdings["g"].failover.why == "moved"


def test_leaving_holder_keeps_a_group_that_nobody_takes() -> None:
    group = Group(3)
    group.elect()
    for name in ("n2", "n3"):
        group.offer(name, None)
    group.advance(0.1)
    group.offer("n1", is_leaving=True)
    group.advance(0.3)
    assert group.holders == ["n1"]
    group.do("n1", lambda node, now: node.release(("g",), now))
    assert group.holders == []
    group.offer("n1")
    group.advance(0.1)
    assert group.holders == ["n1"]


def test_preferred_member_gets_its_group_back_after_a_while() -> None:
    group = Group(3)
    wish = Offer(group="g", prefer=("n3", "n2"), fail_back_seconds=2.0)
    for name in group.names:
        group.do(name, lambda node, now: node.offer((wish,), now))
    group.advance(3.0)
    assert group.holders == ["n3"]
    group.crash("n3")
    group.advance(0.5)
    assert group.holders == ["n2"]
    group.restart("n3")
    group.do("n3", lambda node, now: node.offer((wish,), now))
    group.advance(1.9)
    assert group.holders == ["n2"]
    group.advance(0.3)
    assert group.holders == ["n3"]
    assert group["n3"].state.holdings["g"].failover.why == "preferred"


def test_witness_leads_when_it_alone_has_the_whole_log() -> None:
    """Raft thesis 3.6.1: a member without the entry cannot be elected, and the other one with it may be gone."""
    newest, older = (Saved(hard_state=HardState(term=2), entries=(no_op(term),)) for term in (2, 1))
    disks = {"n1": newest, "n2": older, "n3": newest}
    group = Group(disks=disks)
    group.crash("n1")
    group.offer("n3", None)
    group.advance(4.0)
    assert group["n2"].raft.log.term_at(1) == 2
    assert group.holders == ["n2"]
    assert group.leaders == ["n2"]  # it hands leadership over as soon as another member has the whole log


def test_leader_without_groups_hands_over_to_a_full_log() -> None:
    group = Group()
    group.elect()
    group.cut_off("n2")
    group.offer("n1", None)
    group.advance(0.1)
    assert group.leaders == ["n3"]
    group.advance(5.0)
    assert (group.leaders, group.holders) == (["n3"], ["n3"])


def test_member_without_groups_lets_candidates_lead() -> None:
    group = Group()
    group.offer("n1", None)
    group.elect("n2")
    group.crash("n2")
    group.advance(1.0)
    assert group.leaders == ["n3"]


def test_member_without_a_vote_never_stands() -> None:
    members = SetMembers(members=(MemberRecord(name="n1"), MemberRecord(name="n2")))
    removed = Saved(hard_state=HardState(term=1), entries=(Entry(term=1, index=1, command=members),))
    group = Group(disks={"n3": removed})
    group.crash("n1")
    group.crash("n2")
    group.advance(10.0)
    assert group["n3"].raft.term == 1
    assert group["n3"].deadline == math.inf


def test_leader_places_groups_where_the_load_is_least() -> None:
    group = Group(3, groups=("a", "b", "c", "d", "e", "f"))
    group.advance(0.5)
    held = [holder for each in group.groups for holder in group.holders_of(each)]
    assert sorted(held) == ["n1", "n1", "n2", "n2", "n3", "n3"]


def test_thousands_of_groups_add_no_entry_at_rest() -> None:
    group = Group(3, groups=tuple(f"g{number}" for number in range(500)))
    group.advance(0.6)
    assert all(len(group.holders_of(each)) == 1 for each in group.groups)
    group.persisted.clear()
    group.advance(0.5)
    assert group.persisted == []
