"""One test for each rule of the Raft thesis (Ongaro 2014) on elections and replication; sections in the names."""

from __future__ import annotations

from random import Random

import pytest
from attrs import evolve
from tests.plugins.election_raft.protocol.thesis import (
    P,
    append,
    entry,
    free_group,
    lead,
    logs,
    stand,
    vote_request,
    with_log,
)
from tests.simulators.raft.group import Group, initial_cluster

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import Entry, HardState, Process, Saved
from kubevip_election_raft._consensus.values.messages import (
    AppendEntries,
    AppendResponse,
    Offer,
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._consensus.values.timing import FAST, QUICK, RELAXED, Timing

# 3.3 Terms


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.CANDIDATE, Role.LEADER])
def test_3_3_larger_term_is_adopted_and_makes_a_follower(role: Role) -> None:
    group = free_group()
    if role is not Role.FOLLOWER:
        stand(group, "n1")
    if role is Role.LEADER:
        group.say("n2", "n1", VoteResponse(term=2, asked=2, is_granted=True))
    assert group["n1"].state.role is role
    group.say("n3", "n1", append(9))
    assert (group["n1"].state.role, group["n1"].state.term, group["n1"].state.leader) == (Role.FOLLOWER, 9, "n3")
    assert group.members["n1"].disk.hard_state.term == 9


@pytest.mark.parametrize(
    "message",
    [
        append(2**53),
        AppendResponse(term=2**53, round=1),
        VoteRequest(term=2**53, last_index=9, last_term=9, is_succession=True),
        VoteResponse(term=2**53, asked=1, is_granted=False),
    ],
    ids=lambda message: type(message).__name__,
)
def test_3_3_term_that_leaves_room_for_no_other_is_not_adopted(
    message: AppendEntries | AppendResponse | VoteRequest | VoteResponse,
) -> None:
    group = free_group()
    term = group["n1"].state.term
    group.say("n3", "n1", message)
    assert group["n1"].state.term == term
    stand(group, "n1")
    assert group["n1"].state.role is Role.CANDIDATE


def test_3_3_stale_term_is_rejected_with_the_newer_one() -> None:
    group = free_group()
    group.say("n2", "n1", append(5))
    group.take()
    group.say("n3", "n1", append(4))
    (answer,) = group.take(sender="n1")
    assert answer.message == AppendResponse(term=5, round=1)
    assert group["n1"].state.leader == "n2"


def test_3_3_stale_answer_changes_nothing() -> None:
    group = free_group()
    stand(group, "n1")
    group.say("n2", "n1", VoteResponse(term=1, asked=1, is_granted=True))
    assert group["n1"].state.role is Role.CANDIDATE


# 3.4 Leader election


def test_3_4_member_starts_as_a_follower() -> None:
    group = Group(3)
    assert {group[name].state.role for name in group.names} == {Role.FOLLOWER}


def test_3_4_follower_stays_one_while_it_hears_the_leader() -> None:
    group = Group(3)
    group.elect()
    group.advance(5.0)
    assert [group[name].state.role for name in group.names] == [Role.LEADER, Role.FOLLOWER, Role.FOLLOWER]
    assert group["n1"].raft.term == 1


def test_3_4_follower_stands_when_it_hears_nothing() -> None:
    group = free_group()
    stand(group, "n1")
    assert group.members["n1"].disk.hard_state == HardState(term=2, vote="n1", promise_seconds=P)


def test_3_4_candidate_asks_all_others_for_their_votes() -> None:
    group = free_group(5)
    node = group["n1"]
    node.raft.timer.at = group.now
    group.do("n1", lambda node, now: node.tick(now))
    group.take()
    for peer in ("n2", "n3"):
        group.say(peer, "n1", PreVoteResponse(term=1, asked=2, is_granted=True))
    assert [flying.to for flying in group.take() if isinstance(flying.message, VoteRequest)] == ["n2", "n3", "n4", "n5"]


@pytest.mark.parametrize(
    ("size", "votes", "wins"), [(1, 0, True), (3, 0, False), (3, 1, True), (5, 1, False), (5, 2, True), (5, 4, True)]
)
def test_3_4_majority_of_votes_wins(size: int, votes: int, wins: bool) -> None:
    group = free_group(size)
    if size > 1:
        stand(group, "n1")
        for peer in group.names[1 : votes + 1]:
            group.say(peer, "n1", VoteResponse(term=2, asked=2, is_granted=True))
    else:
        group.advance(1.0)
    assert (group["n1"].state.role is Role.LEADER) == wins


def test_3_4_same_vote_counts_once() -> None:
    group = free_group(5)
    stand(group, "n1")
    for _ in range(3):
        group.say("n2", "n1", VoteResponse(term=2, asked=2, is_granted=True))
    assert group["n1"].state.role is Role.CANDIDATE


def test_3_4_voter_votes_once_a_term_first_come_first_served() -> None:
    group = free_group()
    group.say("n2", "n1", vote_request(2))
    group.now += 2 * P
    group.say("n3", "n1", vote_request(2))
    first, second = (flying.message for flying in group.take(sender="n1"))
    assert isinstance(first, VoteResponse)
    assert isinstance(second, VoteResponse)
    assert (first.is_granted, second.is_granted) == (True, False)


def test_3_4_same_candidate_gets_the_same_vote_again() -> None:
    group = free_group()
    group.say("n2", "n1", vote_request(2))
    group.say("n2", "n1", vote_request(2))
    assert [flying.message.is_granted for flying in group.take() if isinstance(flying.message, VoteResponse)] == [
        True,
        True,
    ]


def test_3_4_new_leader_sends_heartbeats_at_once() -> None:
    group = free_group()
    stand(group, "n1")
    group.say("n2", "n1", VoteResponse(term=2, asked=2, is_granted=True))
    assert [flying.to for flying in group.take() if isinstance(flying.message, AppendEntries)] == ["n2", "n3"]


def test_3_4_candidate_follows_a_leader_of_its_term() -> None:
    group = free_group()
    stand(group, "n1")
    group.say("n2", "n1", append(2))
    assert (group["n1"].state.role, group["n1"].state.leader) == (Role.FOLLOWER, "n2")


def test_3_4_candidate_ignores_a_leader_of_an_older_term() -> None:
    group = free_group()
    stand(group, "n1")
    group.say("n2", "n1", append(1))
    assert group["n1"].state.role is Role.CANDIDATE


def test_3_4_candidates_retry_a_split_vote_at_random_times() -> None:
    waits = set[float]()
    for seed in range(20):
        group = Group(3, rng=lambda name, seed=seed: Random(seed))
        group.now = 2 * P
        stand(group, "n1")
        for peer in ("n2", "n3"):
            group.say(peer, "n1", VoteResponse(term=1, asked=1, is_granted=False))
        assert group["n1"].state.role is Role.FOLLOWER
        waits.add(group["n1"].deadline - group.now)
    assert len(waits) == 20
    assert min(waits) >= QUICK.rank_seconds
    assert max(waits) <= P


def test_3_4_second_leader_of_a_term_is_not_believed() -> None:
    group = Group(3)
    group.elect()
    ready = group.say("n2", "n1", append(group["n1"].raft.term))
    assert ready == Ready()
    assert group["n1"].state.role is Role.LEADER


# 3.5 Log replication


def test_3_5_leader_appends_and_sends_before_it_has_saved() -> None:
    """10.2.1: its own disk works while its followers do."""
    group = free_group()
    stand(group, "n1")
    early: list[Ready] = []
    group.do("n1", lambda node, now: node.tick(now))
    ready = group.say("n2", "n1", VoteResponse(term=2, asked=2, is_granted=True))
    early.append(ready)
    assert ready.entries == group["n1"].raft.log.between(0, 9)
    sent = [outgoing.message for outgoing in ready.early if isinstance(outgoing.message, AppendEntries)]
    assert [message.entries for message in sent] == [ready.entries] * 2
    assert not [outgoing for outgoing in ready.messages if isinstance(outgoing.message, AppendEntries)]


def test_3_5_follower_says_where_to_go_on_after_a_gap() -> None:
    group = free_group()
    group.say("n2", "n1", append(1, entry(1, 5), after=(1, 4)))
    (answer,) = group.take(sender="n1")
    assert answer.message == AppendResponse(term=1, round=1, hint_index=1, hint_term=0, offers_version=1)
    assert logs(group)[0] == ()


def test_3_5_follower_names_the_first_index_of_a_conflict() -> None:
    group = Group(3, disks={"n1": with_log(1, 1, 2, 2, 2, term=2)})
    group.say("n2", "n1", append(4, entry(4, 6), after=(3, 5)))
    (answer,) = group.take(sender="n1", to="n2")
    assert answer.message == AppendResponse(term=4, round=1, hint_index=3, hint_term=2, offers_version=1)


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        pytest.param((1, 1, 1), (1,), id="entries are missing"),
        pytest.param((1, 1, 3), (1, 1, 2, 2), id="others are there instead"),
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6, 6), (1, 1, 1, 4, 4, 5, 5, 6, 6), id="figure 3.6 a"),
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6, 6), (1, 1, 1, 4), id="figure 3.6 b"),
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6, 6), (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6), id="figure 3.6 c"),
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6, 6), (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7), id="figure 3.6 d"),
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6, 6), (1, 1, 1, 4, 4, 4, 4), id="figure 3.6 e"),
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6, 6), (1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3), id="figure 3.6 f"),
    ],
)
def test_3_5_follower_gets_the_log_of_its_leader(ours: tuple[int, ...], theirs: tuple[int, ...]) -> None:
    term = max(*ours, *theirs)
    disks = {"n1": with_log(*ours, term=term), "n2": with_log(*ours, term=term), "n3": with_log(*theirs, term=term)}
    group = Group(3, disks=disks)
    group.blocked |= {("n3", "n2"), ("n2", "n3")}
    group.now = P + 0.001
    lead(group)
    group.stabilize()
    group.advance(0.5)
    group.stabilize()
    assert len(set(logs(group))) == 1
    assert logs(group)[2][: len(ours)] == ours


def test_3_5_follower_that_was_away_is_brought_up_in_few_rounds() -> None:
    """The hints go back a whole term at once."""
    long = tuple(1 + index // 20 for index in range(200))
    disks = {"n1": with_log(*long, term=11), "n2": with_log(*long, term=11), "n3": with_log(*[1] * 5, *[12] * 100)}
    group = Group(3, disks=disks)
    group.now = P + 0.001
    lead(group)
    rounds = 0
    while len(set(logs(group))) > 1:
        rounds += 1
        group.deliver(group.take())
        if not group.in_flight:
            group.advance(0.05, delivers=False)
        assert rounds < 40


def test_3_5_repeated_or_late_append_changes_nothing() -> None:
    group = free_group()
    group.say("n2", "n1", append(1, entry(1, 1), entry(1, 2)))
    ready = group.say("n2", "n1", append(1, entry(1, 1)))
    assert not ready.needs_disk
    assert logs(group)[0] == (1, 1)


def test_3_5_committed_entry_is_never_removed_whoever_says_so() -> None:
    group = free_group()
    group.say("n2", "n1", append(1, entry(1, 1), entry(1, 2), commit=2))
    group.say("n3", "n1", append(2, entry(2, 2), after=(1, 1)))
    assert logs(group)[0] == (1, 1)


@pytest.mark.parametrize("entries", [(entry(1, 3),), (entry(1, 1), entry(1, 3)), (entry(1, 2), entry(1, 1))])
def test_3_5_follower_refuses_entries_with_gaps(entries: tuple[Entry, ...]) -> None:
    group = free_group()
    ready = group.say("n2", "n1", append(1, *entries))
    assert logs(group)[0] == ()
    assert ready.entries == ()


# 3.6 Safety


def test_3_6_1_voter_refuses_a_candidate_with_a_shorter_log() -> None:
    group = Group(3, disks={"n1": with_log(1, 1, 2, term=2)})
    group.now = 2 * P
    verdicts: list[bool] = []
    for number, last in enumerate([(1, 9), (2, 2), (2, 3), (3, 1)]):
        group.say("n2", "n1", vote_request(3 + number, last))
        verdicts += [f.message.is_granted for f in group.take(to="n2") if isinstance(f.message, VoteResponse)]
    assert verdicts == [False, False, True, True]


def test_3_6_1_pre_vote_is_refused_for_the_same_reason() -> None:
    group = Group(3, disks={"n1": with_log(1, 1, 2, term=2)})
    group.now = 2 * P
    group.say("n2", "n1", PreVoteRequest(term=9, last_index=9, last_term=1, fitness=100, rank=0))
    (answer,) = group.take(to="n2")
    assert answer.message == PreVoteResponse(term=2, asked=9, is_granted=False)


def test_3_6_2_leader_counts_only_entries_of_its_own_term() -> None:
    """Figure 3.7: only with an entry of the leader's own term, as everything before it."""
    group = Group(5, disks={name: with_log(1, 2, term=3) for name in ("n1", "n2")})
    group.now = P + 0.001
    lead(group)
    node = group["n1"]
    for name in ("n2", "n3"):
        group.say(name, "n1", AppendResponse(term=node.raft.term, round=1, matched=2))
    assert node.raft.log.commit == 0
    for name in ("n2", "n3"):
        group.say(name, "n1", AppendResponse(term=node.raft.term, round=1, matched=3))
    assert node.raft.log.commit == 3


def test_3_6_2_leaders_own_copy_counts_only_when_it_is_saved() -> None:
    node = free_group(3)["n1"]
    now = P + 1.0
    node.tick(now)
    for peer in ("n2", "n3"):
        node.receive_messages(
            Process(name=peer, incarnation=1), (PreVoteResponse(term=1, asked=2, is_granted=True),), now
        )
    assert node.state.role is Role.CANDIDATE
    node.receive_messages(Process(name="n2", incarnation=1), (VoteResponse(term=2, asked=2, is_granted=True),), now)
    assert node.state.role is Role.CANDIDATE  # its own vote is not on disk
    vote = Ready(hard_state=HardState(term=2, vote="n1", promise_seconds=P))
    ready = node.saved(vote, now)
    assert node.raft.leader is not None
    node.receive_messages(Process(name="n2", incarnation=1), (AppendResponse(term=2, round=1, matched=1),), now)
    assert node.raft.log.commit == 0  # one of three has it
    node.saved(ready, now)
    assert node.raft.log.commit == 1


# 3.8 Persisted state


def test_3_8_vote_is_saved_before_it_is_answered() -> None:
    group = free_group()
    ready = group.say("n2", "n1", vote_request(2))
    assert ready.hard_state == HardState(term=2, vote="n2", promise_seconds=P)
    assert [type(outgoing.message) for outgoing in ready.messages] == [VoteResponse]
    assert ready.early == ()


def test_3_8_entries_are_saved_before_they_are_answered() -> None:
    group = free_group()
    ready = group.say("n2", "n1", append(1, entry(1, 1)))
    assert ready.entries == (entry(1, 1),)
    assert [outgoing.message for outgoing in ready.messages] == [
        AppendResponse(term=1, round=1, matched=1, offers_version=1)
    ]


def test_3_8_restarted_voter_remembers_its_vote() -> None:
    group = free_group()
    group.say("n2", "n1", vote_request(2))
    group.crash("n1")
    group.restart("n1")
    group.now += 2 * P
    group.take()
    group.say("n3", "n1", vote_request(2))
    (answer,) = group.take(sender="n1")
    assert isinstance(answer.message, VoteResponse)
    assert not answer.message.is_granted


def test_3_8_new_disk_id_is_saved_before_anything_is_sent() -> None:
    """Else a restart draws another one, and its peers take the member for a machine that lost its disk."""
    before = HardState(term=5, vote="n2", promise_seconds=0.18)

    def first(saved: HardState) -> Ready:
        process = Process(name="n1", incarnation=1, disk_id=7)
        members = ("n1", "n2", "n3")
        disk = Saved(hard_state=saved)
        node = Node(process=process, initial=initial_cluster(members), timing=QUICK, saved=disk, rng=Random(1), now=0.0)
        return node.offer((Offer(group="g"),), 0.0)

    assert first(before) == Ready(hard_state=evolve(before, disk_id=7))
    assert first(evolve(before, disk_id=7)) == Ready()


def test_3_8_nothing_is_saved_at_rest() -> None:
    group = Group(3)
    group.elect()
    group.advance(0.1)
    group.persisted.clear()
    group.advance(10.0)
    assert group.persisted == []


# 3.9 Timing


@pytest.mark.parametrize("timing", [QUICK, FAST, RELAXED])
def test_3_9_promise_outlasts_several_heartbeats(timing: Timing) -> None:
    assert timing.promise_seconds >= 3 * timing.heartbeat_seconds
    assert timing.lease_seconds > 2 * timing.heartbeat_seconds


# 3.10 Leadership transfer


def test_3_10_successor_stands_at_once_without_a_pre_vote() -> None:
    group = Group(3)
    group.elect()
    group.advance(0.1)
    group.do("n1", lambda node, now: node.resign(now))
    group.deliver(group.take(to="n2"))
    assert group["n2"].state.role is Role.CANDIDATE


def test_3_10_transfer_is_immediate_and_moves_no_group() -> None:
    group = Group(3)
    group.elect()
    group.advance(0.1)
    tenure = group["n1"].state.holdings["g"].tenure
    group.do("n1", lambda node, now: node.resign(now))
    group.stabilize()
    assert (group.leaders, group.holders) == (["n2"], ["n1"])
    group.advance(1.0)
    assert group["n1"].state.holdings["g"].tenure == tenure


def test_3_10_late_request_to_stand_does_nothing() -> None:
    group = Group(3)
    group.elect()
    late = TimeoutNow(term=1, successor="n3", why="stopped")
    group.cut_off("n1")
    group.elect("n2")
    group.heal()
    group.advance(0.2)
    term = group["n2"].raft.term
    assert group.say("n1", "n3", late) == Ready()
    group.advance(1.0)
    assert (group.leaders, group["n2"].raft.term) == (["n2"], term)


def test_3_10_next_successor_stands_when_the_first_dies() -> None:
    group = Group(3)
    group.elect()
    group.advance(0.1)
    group.crash("n2")
    group.do("n1", lambda node, now: node.resign(now))
    group.advance(0.2)
    assert group.leaders == ["n3"]


def test_3_10_successor_with_a_full_log_goes_first() -> None:
    group = Group(3)
    group.elect()
    group.advance(0.1)
    group.blocked = {("n1", "n2")}
    assert group["n1"].move("g", "n3", group.now) == ""
    group.do("n1", lambda node, now: node.tick(now))
    group.stabilize()
    resigned = group.do("n1", lambda node, now: node.resign(now)).early
    assert {outgoing.message for outgoing in resigned} == {TimeoutNow(term=1, successor="n3", why="n1 stopped")}
    group.stabilize()
    assert group.leaders == ["n3"]
