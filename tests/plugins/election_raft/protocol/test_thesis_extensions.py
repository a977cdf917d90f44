"""One test for each rule of the Raft thesis (Ongaro 2014) on snapshots, leases and PreVote; sections in the names."""

from __future__ import annotations

import pytest
from tests.plugins.election_raft.protocol.thesis import P, append, entry, free_group, lead
from tests.simulators.raft.group import Group

from kubevip_election_raft._consensus.values.entries import GroupState, NoOp, Snapshot
from kubevip_election_raft._consensus.values.messages import (
    NO_CANDIDATE,
    AppendResponse,
    InstallSnapshot,
    PreVoteRequest,
    PreVoteResponse,
    PromiseRequest,
)
from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._consensus.values.sizes import MAX_COMMITTED_ENTRIES

# 5 Log compaction


def much(group: Group) -> None:
    """Let the leader n1 decide so much that a snapshot is made."""
    for _ in range(MAX_COMMITTED_ENTRIES):
        group["n1"].placing.propose(NoOp(), group.now)
    group.advance(1.0)


def test_5_1_log_that_has_become_long_is_replaced_by_its_state() -> None:
    group = Group(3)
    group.elect()
    much(group)
    for name in group.names:
        log = group[name].raft.log
        assert log.snapshot.index >= MAX_COMMITTED_ENTRIES
        assert len(log.between(0, 10**6)) < MAX_COMMITTED_ENTRIES
        assert log.snapshot.state.placements["g"].process.name == "n1"
        assert group.members[name].disk.snapshot == log.snapshot
    assert group.holders == ["n1"]


def test_5_3_follower_that_is_behind_the_snapshot_gets_it_whole() -> None:
    """Also when the first copy is lost on its way."""
    group = Group(3)
    group.elect()
    group.cut_off("n3")
    much(group)
    group.heal()
    while not [flying for flying in group.in_flight if isinstance(flying.message, InstallSnapshot)]:
        group.advance(0.01, delivers=False)
        group.deliver(flying for flying in group.take() if not isinstance(flying.message, InstallSnapshot))
        assert group.now < 5.0
        if group["n1"].raft.leader is not None and group["n1"].raft.leader.followers["n3"].next_index <= 2:
            break
    group.take()
    group.advance(1.0)
    assert group["n3"].state.agreed == group["n1"].state.agreed
    assert group.members["n3"].disk.snapshot.index >= MAX_COMMITTED_ENTRIES
    assert group.holders == ["n1"]


def test_5_3_snapshot_that_says_nothing_new_is_not_taken() -> None:
    group = Group(3)
    group.elect()
    old = Snapshot(index=1, term=1, state=GroupState())
    ready = group.say("n1", "n2", InstallSnapshot(term=1, round=9, seconds=P, snapshot=old))
    assert ready.snapshot is None
    assert "g" in group["n2"].state.agreed.placements


def test_5_3_snapshot_ends_what_it_places_elsewhere() -> None:
    group = Group(3)
    group.elect()
    placed = GroupState().after((entry(2, 9, "other"),))
    snapshot = Snapshot(index=9, term=2, state=placed)
    group.say("n2", "n1", InstallSnapshot(term=2, round=1, seconds=P, snapshot=snapshot))
    assert group["n1"].state.holdings == {}


# 6.2 A leader without a majority steps down


def test_6_2_leader_steps_down_without_a_majority() -> None:
    """The leader's leases end before a rival can hold, and the minority elects nobody."""
    group = Group(5)
    group.elect()
    group.advance(0.2)
    lease_until = group.lease("n1")
    for name in ("n1", "n2"):
        for other in ("n3", "n4", "n5"):
            group.blocked |= {(name, other), (other, name)}
    seen: list[list[str]] = []
    while group.now < lease_until + 1.0:
        group.advance(0.001)
        if not seen or seen[-1] != group.holders:
            seen.append(group.holders)
    assert seen == [["n1"], [], ["n3"]]
    assert group.leaders == ["n3"]
    assert group["n1"].raft.term == group["n2"].raft.term == 1  # their pre-votes raise no term


def test_6_2_leader_that_was_frozen_notices_before_anything_else() -> None:
    """The first thing that it does after it runs again is to step down."""
    group = Group(3)
    group.elect()
    group.advance(0.1)
    group.now += 5.0
    ready = group.say("n2", "n1", AppendResponse(term=1, round=1, matched=2))
    assert ready.messages == ()
    assert {type(outgoing.message) for outgoing in ready.early} == {PromiseRequest}
    assert group["n1"].state.role is Role.FOLLOWER
    assert group["n1"].state.holdings == {}


# 6.4 The commit index of a new leader


def test_6_4_leader_begins_with_an_entry_that_decides_nothing() -> None:
    """Without that entry a leader that decides nothing would not know the commit index."""
    group = free_group()
    lead(group)
    assert group["n1"].raft.log.between(0, 1) == (entry(2, 1),)


# 6.4.1 Leases; those of a holder, who need not lead


def test_6_4_1_lease_counts_from_before_the_round_was_sent() -> None:
    group = Group(3)
    group.elect()
    group.take()
    node = group["n1"]
    group.now = node.deadline
    sent_at = group.now
    group.do("n1", lambda node, now: node.tick(now))
    group.now += 0.049
    group.deliver(group.take(to="n2"))
    group.deliver(group.take(to="n1"))
    assert group.lease("n1") == pytest.approx(sent_at + P / 1.2)


# 9.6 PreVote


def test_9_6_pre_vote_changes_no_term_on_either_side() -> None:
    group = free_group()
    group["n1"].raft.timer.at = group.now
    group.do("n1", lambda node, now: node.tick(now))
    group.deliver(group.take(to="n2"))
    assert group["n1"].raft.term == group["n2"].raft.term == 1
    assert group.persisted == []


def test_9_6_candidate_with_the_newer_log_goes_first() -> None:
    group = free_group()
    group["n1"].raft.timer.at = group.now
    group.do("n1", lambda node, now: node.tick(now))
    before = group["n1"].state.role
    group.take()
    group.say("n2", "n1", PreVoteRequest(term=2, last_index=3, last_term=1, fitness=NO_CANDIDATE, rank=2))
    assert (before, group["n1"].state.role) == (Role.PRE_CANDIDATE, Role.FOLLOWER)
    (answer,) = group.take(to="n2")
    assert answer.message == PreVoteResponse(term=1, asked=2, is_granted=True)


def test_9_6_returning_follower_does_not_unseat_the_leader() -> None:
    group = Group(3)
    group.elect()
    group.cut_off("n3")
    group.advance(5.0)
    group.heal()
    group.advance(1.0)
    assert group.leaders == group.holders == ["n1"]
    assert {group[name].raft.term for name in group.names} == {1}


def test_9_6_returning_follower_would_unseat_it_without_pre_vote() -> None:
    """Shows that the test above can fail. One member without PreVote is safe, but costs a term."""
    group = Group(3)
    group.elect()
    group.cut_off("n3")

    group["n3"].raft._start_pre_vote = group["n3"].raft._start_election
    group.advance(2.0)
    assert group["n3"].raft.term > 1
    group.heal()
    group.advance(1.0)
    assert group["n1"].raft.term > 1
    assert len(group.leaders) == 1


def test_9_6_pre_vote_is_refused_by_who_knows_a_newer_term() -> None:
    group = free_group()
    group.say("n2", "n1", append(5))
    group.now += 2 * P
    group.take()
    group.say("n3", "n1", PreVoteRequest(term=3, last_index=0, last_term=0, fitness=100, rank=0))
    (answer,) = group.take(sender="n1")
    assert answer.message == PreVoteResponse(term=5, asked=3, is_granted=False)


def test_9_6_candidate_repeats_its_request_with_a_newer_term() -> None:
    group = free_group()
    group["n1"].raft.timer.at = group.now
    group.do("n1", lambda node, now: node.tick(now))
    group.take()
    group.say("n2", "n1", PreVoteResponse(term=5, asked=2, is_granted=False))
    asked = [flying.message for flying in group.take(sender="n1")]
    assert asked == [PreVoteRequest(term=6, last_index=0, last_term=0, fitness=100, rank=1)] * 2
    assert group["n1"].state.role is Role.PRE_CANDIDATE
