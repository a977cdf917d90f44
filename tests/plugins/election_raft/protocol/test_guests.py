"""Guests: members that hold groups and do not vote."""

from __future__ import annotations

from itertools import permutations
from random import Random
from types import SimpleNamespace

import pytest
from tests.plugins.election_raft.non_voters import lead
from tests.simulators.raft.group import Group

from kubevip_election_raft._consensus.choices.placement import STALE_SECONDS
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.introductions import Membership
from kubevip_election_raft._consensus.values.cluster_view import ClusterView
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.epoch import recovered
from kubevip_election_raft._consensus.values.messages import Introduction
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._election import RaftElection
from kubevip_netfilter.clock import Clock


def test_guest_holds_by_the_promises_of_voters() -> None:
    group = lead("n4")
    assert group["n4"].roster.membership is Membership.NON_VOTER
    assert group["n4"].members == ("n1", "n2", "n3")
    assert group["n1"].move("g", "n4", group.now) == ""
    group.advance(0.2)
    assert group.holders == ["n4"]
    group.cut_off("n3")
    group.advance(1)
    assert group.holders == ["n4"]
    group.cut_off("n2")
    group.advance(0.16)
    assert group.holders == []


def test_guest_holds_on_when_the_leader_dies() -> None:
    group = lead("n4")
    group["n1"].move("g", "n4", group.now)
    group.advance(0.2)
    until = group["n4"].state.holdings["g"].tenure
    group.crash("n1")
    for _ in range(100):
        group.advance(0.01)
        assert group.holders == ["n4"]
    assert group.leaders == ["n2"]
    assert group["n4"].state.leader == "n2"
    assert group["n4"].state.holdings["g"].tenure == until


@pytest.mark.anyio
async def test_member_knows_the_marks_of_guests() -> None:
    """Else a member would take a guest's announcements for a stranger's, and probe for 0.8 s before it takes over."""
    group = lead()
    node = group["n1"]
    reporter = SimpleNamespace(advise=str, explain_regrouping=None)
    election = RaftElection(SimpleNamespace(node=node), reporter, clock=Clock(), rng=Random(1), last_terms={})
    election.changed(node.state)
    assert election.marks("g") == ("0",)
    group.join("n4")
    group.cut_off("n4")
    node.member_changes.add_non_voters([MemberRecord(name="n4", disk_id=0xABC)], group.now)
    group.advance(0.2)
    election.changed(node.state)
    assert election.marks("g") == ("0", "abc")


@pytest.mark.parametrize("target", ["n2", "n4"])
def test_non_voter_can_confirm_a_move(target) -> None:
    group = lead("n4")
    assert group["n1"].move("g", target, group.now) == ""
    group.advance(0.2)
    assert [group[name].find_holder("g", group.now) for name in ("n3", "n4")] == [target, target]


def test_guests_are_no_majority() -> None:
    """However many guests there are: two of three voters gone leave nobody who decides, and nobody who holds."""
    group = lead("n4", "n5", "n6", "n7")
    group["n1"].move("g", "n4", group.now)
    group.advance(0.2)
    group.crash("n1")
    group.crash("n2")
    group.advance(20)
    assert group.leaders == group.holders == []
    assert [group[name].state.role for name in ("n4", "n5", "n6", "n7")] == [Role.FOLLOWER] * 4


def test_group_of_a_dead_guest_goes_elsewhere() -> None:
    group = lead("n4", "n5")
    group["n1"].move("g", "n4", group.now)
    group.advance(0.2)
    group.crash("n4")
    group.advance(0.25)
    assert len(group.holders) == 1


def test_groups_of_a_dead_member_go_to_voters_and_guests() -> None:
    group = lead("n4", "n5", groups=tuple(f"g{number}" for number in range(12)))
    assert {name: held(group, name) for name in group.members} == {"n1": 4, "n2": 4, "n3": 4, "n4": 0, "n5": 0}
    group.crash("n3")
    group.advance(1)
    assert {name: held(group, name) for name in ("n1", "n2", "n4", "n5")} == {"n1": 4, "n2": 4, "n4": 2, "n5": 2}


@pytest.mark.computing
def test_members_that_come_late_get_their_share() -> None:
    """The groups come from members that hold more than the average, once, and after a while."""
    group = Group(1, max_voters=3, groups=tuple(f"g{number}" for number in range(12)))
    group.elect()
    group.invite("n2", "n3", "n4")
    group.advance(8)
    assert held(group, "n1") == 12
    group.advance(8)
    assert [held(group, name) for name in group.members] == [3, 3, 3, 3]
    before = group["n1"].state.agreed.placements
    group.advance(20)
    assert group["n1"].state.agreed.placements == before


def held(group: Group, name: str) -> int:
    return sum(group.holders_of(it) == [name] for it in group.groups)


def test_earlier_release_votes_in_no_group_with_guests() -> None:
    """An older voter would lose guests from its log: the first guest waits for it, and later it is refused."""
    group = Group()
    group.elect()
    group.meet("n1", "n2")
    outdated = Introduction(members=group["n3"].records)
    group.do("n1", lambda node, now: node.meet(group["n3"].process, outdated, now))
    refusals = list[str]()

    def add(node: Node, now: float) -> Ready:
        refusals.append(node.member_changes.add_non_voters([MemberRecord(name="n4")], now))
        return node.tick(now)

    group.do("n1", add)
    assert refusals == ["n3 has to run this release first: it may not support non-voting members"]
    assert group["n1"].roster.check_compatibility(outdated) == ""
    group.meet("n1", "n3")
    group.do("n1", add)
    assert refusals[1:] == [""]
    assert "upgrade that node" in group["n1"].roster.check_compatibility(outdated)
    assert group["n1"].roster.check_compatibility(group["n3"].roster.introduce_to()) == ""


def test_guest_that_is_cut_off_knows_no_leader_after_a_while() -> None:
    group = lead("n4")
    group.cut_off("n4")
    group.advance(3)
    assert group["n4"].state.leader == "n1"
    group.advance(1)
    assert group["n4"].state.leader is None
    group.heal()
    group.advance(2)
    assert group["n4"].state.leader == "n1"


def test_guest_goes_on_when_all_voters_are_lost_for_good() -> None:
    """An operator begins the next epoch on a guest; the other guests stay guests."""
    group = lead("n4", "n5")
    group.advance(1)
    saved = recovered(group.members["n4"].disk, own="n4", keep=["n4"], rng=Random(1))
    state = saved.snapshot.state
    assert [record.name for record in state.members] == ["n4"]
    assert [record.name for record in state.guests] == ["n5"]
    with pytest.raises(ValueError, match="n9: not a member"):
        recovered(group.members["n4"].disk, own="n4", keep=["n4", "n9"], rng=Random(1))


def test_leader_says_little_to_guests() -> None:
    """One heartbeat a second, of the twenty that voters get."""
    group = lead("n4", "n5", "n6")
    group.advance(5)
    heard = dict.fromkeys(group.members, 0)
    for _ in range(1000):
        group.advance(0.01, delivers=False)
        for flying in group.in_flight:
            heard[flying.to] += 1
        group.stabilize()
    assert heard["n4"] <= 11
    assert heard["n2"] >= 190


def test_group_grows_from_its_first_member() -> None:
    """New machines ask to join by themselves; with three, three vote."""
    group = Group(1, max_voters=5)
    group.elect()
    group.invite("n2")
    group.advance(5)
    assert (group["n2"].members, list(group["n2"].non_voters)) == (("n1",), ["n2"])
    group.invite("n3")
    group.advance(5)
    assert group["n2"].members == ("n1", "n2", "n3")
    group.crash("n1")
    group.advance(1)
    assert group.leaders == group.holders != []


@pytest.mark.parametrize("joined_seconds", [3, 0.1])
def test_only_voter_passes_its_vote_on_when_it_stops(joined_seconds) -> None:
    """A rolling update stops the next Pod as soon as the one before has joined."""
    group = Group(1, max_voters=5)
    group.elect()
    group.invite("n2")
    group.advance(joined_seconds)
    group.offer("n1", is_leaving=True)
    assert group["n1"].member_changes.passes_vote("n1", group.now)
    for _ in range(80):
        group.advance(0.01)
        assert group.holders == ["n2"]
    assert [record.name for record in group["n1"].state.agreed.members] == ["n2"]
    group.crash("n1")
    group.advance(5)
    assert group.leaders == group.holders == ["n2"]


@pytest.mark.parametrize("delay", [0.02, 0.1, 0.2])
def test_one_voter_is_left_when_both_of_two_stop(delay) -> None:
    """The second machine stops while it is getting the vote of the first."""
    group = Group(1, max_voters=5)
    group.elect()
    group.invite("n2")
    group.advance(3)
    group.offer("n1", is_leaving=True)
    group.advance(delay)
    group.offer("n2", is_leaving=True)
    group.advance(1.5)
    (leader,) = group.leaders
    assert group["n1"].members == group["n2"].members == (leader,)


def grow_to_three():
    group = Group(1, max_voters=5)
    group.elect()
    group.invite("n2", "n3")
    group.advance(5)
    return group


def mark(group, name, *, is_stale=False, is_removed=False):
    group.do(name, lambda node, now: node.mark_offers(now, is_stale=is_stale, is_removed=is_removed))


@pytest.mark.parametrize("order", list(permutations(("n1", "n2", "n3"))), ids="".join)
def test_any_two_return_after_all_stopped_in_turn(order):
    group = grow_to_three()
    for name in order:
        group.offer(name, is_leaving=True)
        group.advance(8)
        group.crash(name)
    for name in order[:2]:
        group.restart(name)
    group.advance(3)
    assert len(group.holders) == 1


@pytest.mark.parametrize("order", list(permutations(("n1", "n2", "n3"))), ids="".join)
def test_cluster_shrinks_to_one_when_members_are_removed(order):
    group = grow_to_three()
    for name in order[:2]:
        mark(group, name, is_removed=True)
        group.offer(name, is_leaving=True)
        group.advance(3)
        group.crash(name)
        group.advance(5)
    assert group.leaders == group.holders == [order[2]]


@pytest.mark.parametrize("is_cordoned", [False, True])
def test_stale_holder_gives_its_groups_to_a_member_with_the_api(is_cordoned):
    group = grow_to_three()
    [holder] = group.holders
    for name in group.members:
        group[name].roster.cluster = ClusterView(draining=frozenset([holder] * is_cordoned))
    mark(group, holder, is_stale=True)
    group.advance(1)
    assert (group.holders == [holder]) != is_cordoned
    group.advance(STALE_SECONDS)
    assert group.holders not in ([], [holder])


def test_holder_gets_time_to_reconnect_after_an_api_outage():
    group = grow_to_three()
    [holder] = group.holders
    for name in group.members:
        mark(group, name, is_stale=True)
    group.advance(5)
    for name in set(group.members) - {holder}:
        mark(group, name, is_stale=False)
    group.advance(60)
    assert group.holders == [holder]
    group.advance(35)
    assert group.holders not in ([], [holder])


def test_nothing_moves_when_all_lose_the_api_at_different_times():
    group = grow_to_three()
    [holder] = group.holders
    others = [name for name in group.members if name != holder]
    for names, is_stale in (([holder], True), (others, True), (others, False), ([holder], False)):
        for name in names:
            mark(group, name, is_stale=is_stale)
        group.advance(10)
        assert group.holders == [holder]


def test_voter_that_stays_away_is_replaced_by_a_guest() -> None:
    group = Group(1, max_voters=3)
    group.elect()
    group.invite("n2", "n3", "n4")
    group.advance(5)
    assert group["n1"].members == ("n1", "n2", "n3")
    group.crash("n2")
    group.advance(25)
    assert group["n1"].members == ("n1", "n2", "n3")
    group.advance(10)
    assert group["n1"].members == ("n1", "n3", "n4")
    group.restart("n2")
    group.advance(2)
    assert group["n2"].roster.membership is Membership.NON_VOTER
    assert group["n2"].members == ("n1", "n3", "n4")


def test_guest_votes_for_a_leader_that_was_making_it_a_voter() -> None:
    """The leader of one needs its vote to lead again, and the guest has not heard that it has one."""
    group = Group(1)
    group.elect()
    group.invite("n2")
    group.advance(0.5)
    assert _promote(group, "n2") == "n2 does not answer"  # it is asked now
    group.advance(0.06)
    group.cut_off("n2")
    assert _promote(group, "n2") == ""
    group.advance(1)
    assert group.leaders == []
    group.heal()
    group.advance(1)
    assert group.leaders == ["n1"]
    assert group["n2"].members == ("n1", "n2")


def test_guest_gets_no_vote_before_it_has_the_log() -> None:
    """The guest has lost its disk. If the only voter restarted now, the guest might never learn that it votes."""
    group = Group(1)
    group.elect()
    group.invite("n2")
    group.advance(0.5)
    group.join("n2")
    _promote(group, "n2")
    group.advance(0.06, delivers=False)
    group.deliver(group.take(to="n2"))
    group.deliver(group.take(to="n1"))
    assert _promote(group, "n2") == "n2 has to catch up first"


def _promote(group: Group, name: str) -> str:
    """Ask the leader of one to make a guest a voter; return the refusal."""
    refusals = list[str]()

    def promote(node: Node, now: float) -> Ready:
        refusals.append(node.change_members(MemberRecord(name=name), is_removal=False, now=now).refusal)
        return node.tick(now)

    group.do("n1", promote)
    return refusals[0]


def test_leader_leaves_its_vote_to_voters_that_hold_nothing():
    """The member alone stands for a group, so no other wanted to lead: it was elected again whenever it resigned."""
    group = lead(max_voters=3)
    for name in group.names:
        group.offer(name, 100 if name == "n1" else None)
        group[name].roster.cluster = ClusterView(deleted=frozenset({"n1"}))
    group.advance(4)
    assert group["n1"].roster.is_non_voter
    assert group.holders == ["n1"]


def test_newcomer_forgets_members_that_were_never_agreed_on():
    """n2 names a list without n1, which its log loses later; n1 leads."""
    group = lead()
    group.join("n4")
    without = Introduction(members=(MemberRecord(name="n2"), MemberRecord(name="n3")), guests=())
    group["n4"].meet(group["n2"].process, without, group.now)
    group["n4"].meet(group["n1"].process, group["n1"].roster.introduce_to(), group.now + 0.1)
    assert group["n4"].members == ("n1", "n2", "n3")


@pytest.mark.parametrize("seconds", [0.3, 0.5, 0.7])
def test_deleted_voter_votes_while_the_majority_needs_it(seconds: float) -> None:
    group = Group(1, max_voters=3)
    group.elect()
    group.invite("n2", "n3")
    group.advance(5 + seconds)
    group.cut_off("n3")
    group.advance(0.3)
    group["n1"].roster.cluster = ClusterView(deleted=frozenset({"n2"}))
    group.advance(6)
    assert (group.leaders, group["n1"].members) == (["n1"], ("n1",))
