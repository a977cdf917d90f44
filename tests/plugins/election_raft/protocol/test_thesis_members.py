"""One test for each rule of the Raft thesis (Ongaro 2014) on changes of the members; sections in the names."""

from __future__ import annotations

from tests.plugins.election_raft.protocol.thesis import P, append, free_group, vote_request
from tests.simulators.raft.group import Group

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import Entry, MemberRecord, Process, SetMembers
from kubevip_election_raft._consensus.values.messages import (
    Goodbye,
    PreVoteRequest,
    PromiseRequest,
    PromiseResponse,
    VoteResponse,
)
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO

# 4.1 Membership: one member at a time


def change(group: Group, name: str, *, is_removal: bool, at: str = "n1") -> str:
    """Ask the leader for a change; return its refusal."""
    member = MemberRecord(name=name)
    refusal = group[at].change_members(member, is_removal=is_removal, now=group.now).refusal
    group.do(at, lambda node, now: node.tick(now))
    return refusal


def test_4_1_member_is_in_effect_as_soon_as_it_is_in_the_log() -> None:
    group = Group(5)
    group.elect()
    group.advance(2 * P)
    assert change(group, "n5", is_removal=True) == "its groups have to move to others first"
    assert change(group, "n5", is_removal=True) == ""
    assert [len(group[name].members) for name in ("n1", "n2")] == [4, 5]
    group.stabilize()
    assert [len(group[name].members) for name in ("n1", "n2")] == [4, 4]
    assert group["n2"].roster.quorum == 3
    group.advance(1.0)
    assert group.holders == ["n1"]


def test_4_1_leader_follows_the_member_that_it_could_not_remove() -> None:
    """The member's own log leaves out the present leader, by an entry that is not committed."""
    group = Group()
    group.elect()
    group.advance(1)
    group.do("n1", lambda node, now: remove("n2", node, now))
    group.advance(0.3)
    group.cut_off("n1")
    group.do("n1", lambda node, now: remove("n2", node, now))
    assert group["n1"].members == ("n1", "n3")
    group.advance(1)
    assert group.leaders == ["n2"]
    group.heal()
    group.advance(1)
    assert group["n1"].members == ("n1", "n2", "n3")
    assert group["n1"].state.leader == "n2"


def remove(name: str, node: Node, now: float) -> Ready:
    node.change_members(MemberRecord(name=name), is_removal=True, now=now)
    return node.tick(now)


def test_4_1_next_member_change_waits_for_one_promise() -> None:
    group = Group(5)
    group.elect()
    group.advance(2 * P)
    change(group, "n5", is_removal=True)
    change(group, "n5", is_removal=True)
    assert change(group, "n4", is_removal=True) == "another membership change is still in progress"
    group.stabilize()
    group.advance(P - 0.001)
    assert change(group, "n4", is_removal=True) == "another membership change is still in progress"
    group.advance(0.002)
    assert change(group, "n4", is_removal=True) == "its groups have to move to others first"


def test_4_1_member_change_waits_for_the_longest_promise() -> None:
    group = Group(5)
    group.elect()
    group.advance(2 * P)
    assert group["n1"].move("g", "n2", group.now) == ""
    group.advance(P)
    group.blocked |= {("n1", "n2"), ("n2", "n1")}
    offers = group["n2"].roster.offers.offers
    group.do("n2", lambda node, now: node.offer(offers, now, promise_seconds=0.5))
    group.advance(0.040)
    assert group.holders == ["n2"]
    change(group, "n5", is_removal=True)
    change(group, "n5", is_removal=True)
    group.stabilize()
    group.advance(0.5 - 0.001)
    assert change(group, "n4", is_removal=True) == "another membership change is still in progress"
    group.advance(0.002)
    assert change(group, "n4", is_removal=True) == "its groups have to move to others first"


def test_holder_with_longer_promises_is_succeeded_later() -> None:
    """A machine without a fence asks for longer promises than the timing has."""
    group = Group(3)
    group.elect()
    offers = group["n1"].roster.offers.offers
    group.do("n1", lambda node, now: node.offer(offers, now, promise_seconds=0.5))
    group.advance(1.0)
    assert group.holders == ["n1"]
    end = group.lease("n1")
    group.members["n1"].is_up = False
    asked_at = end - 0.5 / CLOCK_RATIO
    group.advance(asked_at + 0.5 - 0.001 - group.now)
    assert (group.leaders, group.holders) == (["n2"], [])
    group.advance(0.100)
    assert group.holders == ["n2"]


def test_4_1_new_leader_waits_a_promise_before_member_changes() -> None:
    group = Group(3)
    group.elect()
    assert change(group, "n3", is_removal=True) == "another membership change is still in progress"
    assert change(group, "n3", is_removal=True, at="n2") == "n2 does not lead"


def test_4_1_member_that_was_removed_can_be_added_and_catches_up() -> None:
    group = Group(3)
    group.elect()
    group.advance(2 * P)
    change(group, "n3", is_removal=True)
    change(group, "n3", is_removal=True)
    group.advance(2 * P)
    assert group.say("n3", "n1", vote_request(99)) == Ready()
    assert change(group, "n3", is_removal=False) == ""
    group.advance(2 * P)
    assert [group[name].members for name in group.names] == [("n1", "n2", "n3")] * 3
    assert group["n3"].raft.log.commit == group["n1"].raft.log.commit


def test_4_1_groups_leave_a_member_before_it_is_removed() -> None:
    group = Group(3)
    group.elect()
    group.advance(2 * P)
    group["n1"].move("g", "n3", group.now)
    group.advance(0.1)
    assert group.holders == ["n3"]
    change(group, "n3", is_removal=True)
    group.stabilize()
    assert group.holders == ["n1"]
    assert group["n1"].state.holdings["g"].failover.why == "n3 was being removed"
    assert group["n1"].move("g", "n3", group.now) == "n3 is being removed"
    assert change(group, "n3", is_removal=True) == ""


def test_added_witness_holds_and_leads_nothing() -> None:
    group = Group(3)
    group.elect()
    group.advance(2 * P)
    group.join("n4")
    witness = MemberRecord(name="n4", is_witness=True)
    assert group["n1"].change_members(witness, is_removal=False, now=group.now).refusal == ""
    group.advance(1.0)
    assert group["n4"].members == ("n1", "n2", "n3", "n4")
    for name in group.names:
        group.offer(name, None)
    group.advance(1.0)
    assert group.holders == []
    group.offer("n3", 0)
    group.advance(1.0)
    assert (group.leaders, group.holders) == (["n3"], ["n3"])


def test_4_2_2_leader_hands_over_before_it_is_removed() -> None:
    group = Group(3)
    group.elect()
    group.advance(2 * P)
    assert change(group, "n1", is_removal=True) == "another member has to lead first"
    group.advance(2 * P)
    assert group.leaders == ["n2"]
    change(group, "n1", is_removal=True, at="n2")
    assert change(group, "n1", is_removal=True, at="n2") == ""
    group.advance(1.0)
    assert group.holders == ["n2"]


def test_4_1_holder_ignores_voters_that_know_newer_members() -> None:
    group = Group(3)
    group.elect()
    group.advance(0.1)
    until = group.lease("n1")
    for voter in ("n2", "n3"):
        answer = PromiseResponse(round=group["n1"].leases.holder.round, incarnation=1, members_index=99)
        group.now = until - 0.001
        group.say(voter, "n1", answer)
    assert group.lease("n1") == until


def test_4_1_voter_names_its_newest_members_in_each_promise() -> None:
    group = Group(3)
    group.elect()
    group.advance(2 * P)
    change(group, "n3", is_removal=True)
    assert change(group, "n3", is_removal=True) == ""
    group.deliver(group.take(to="n2"))
    index, _ = group["n2"].raft.log.members()
    assert index > group["n2"].raft.log.commit
    group.take()
    group.say("n1", "n2", PromiseRequest(round=1000, seconds=P, claims=group["n1"].leases.holder.claims))
    assert [sent.message.members_index for sent in group.take(sender="n2")] == [index]


def test_4_1_holder_counts_only_committed_members() -> None:
    """Of four, n1 is cut off as it removes n4. The others go on and add n5; n3 is with n1 again, and heard no more."""
    group = Group(4)
    group.elect()
    group.advance(2 * P)
    change(group, "n4", is_removal=True)
    group.stabilize()
    group.cut_off("n1")
    assert change(group, "n4", is_removal=True) == ""
    while "n2" not in group.leaders:
        group.advance(0.01, delivers=False)
        while group.in_flight and "n2" not in group.leaders:
            group.deliver([group.in_flight.pop(0)])
    group.deliver(group.take(sender="n2"))
    group.deliver(group.take(to="n2"))
    assert group.holders == ["n2"]
    group.take(to="n3")  # that this is agreed on
    group.join("n5")
    group.blocked = {pair for one in ("n1", "n3") for two in ("n2", "n4", "n5") for pair in ((one, two), (two, one))}
    group.advance(P + 0.005)
    assert group["n1"].members == ("n1", "n2", "n3")  # of which it reaches two
    assert change(group, "n5", is_removal=False, at="n2") == ""
    for _ in range(200):
        group.advance(0.005)
        assert group.holders in ([], ["n2"])
    assert group.holders == ["n2"]


def test_member_with_another_disk_id_is_another_member() -> None:
    """The member lost its disk, and with it its votes and entries: it counts for nothing until it is replaced."""
    group = Group(3)
    group.elect()
    records = (MemberRecord(name="n1", disk_id=7), MemberRecord(name="n2", disk_id=7), MemberRecord(name="n3"))
    group.say("n2", "n3", append(9, Entry(term=9, index=3, command=SetMembers(members=records)), after=(1, 2)))
    stranger = Process(name="n1", incarnation=9, disk_id=8)
    known = Process(name="n1", incarnation=9, disk_id=7)
    group.now += 2 * P
    assert group.say(stranger, "n3", vote_request(12, (9, 9))) == Ready()
    assert group.say(known, "n3", vote_request(12, (9, 9))).hard_state is not None


# 4.2.3 Disruptive servers


def test_4_2_3_voter_refuses_while_it_hears_a_leader() -> None:
    group = Group(3)
    group.elect()
    group.advance(0.2)
    ready = group.say("n3", "n2", vote_request(7))
    assert ready.hard_state is None
    (outgoing,) = ready.messages
    assert isinstance(outgoing.message, VoteResponse)
    assert not outgoing.message.is_granted
    assert 0 < outgoing.message.wait_seconds <= P
    assert group["n2"].raft.term == 1


def test_4_2_3_leader_refuses_votes_while_it_is_heard() -> None:
    group = Group(3)
    group.elect()
    ready = group.say("n3", "n1", vote_request(7))
    assert ready.hard_state is None
    assert group["n1"].state.role is Role.LEADER


def test_4_2_3_member_ignores_strangers() -> None:
    group = free_group()
    request = PreVoteRequest(term=9, last_index=0, last_term=0, fitness=100, rank=0)
    for message in (vote_request(9), append(9), request, Goodbye()):
        assert group.say("n9", "n1", message) == Ready()
    assert group["n1"].raft.term == 1
