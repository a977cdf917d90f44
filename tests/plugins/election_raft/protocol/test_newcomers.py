"""Members without state: they ask first, and vote only with a disk that a log names, or that founds a group."""

from __future__ import annotations

from ipaddress import ip_address
from types import SimpleNamespace

import pytest
from attrs import evolve
from tests.plugins.election_raft.protocol.newcomers import (
    DISK_IDS,
    THREE,
    ask_for_vote,
    listed,
    newcomer,
    process,
    save,
)

from kubevip import Port
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.introductions import (
    ASKING_SECONDS,
    MAX_STRANGERS,
    STAYING_SECONDS,
    Introductions,
    Membership,
    ReceivedIntroduction,
)
from kubevip_election_raft._consensus.values.entries import (
    Entry,
    GroupState,
    HardState,
    MemberRecord,
    Process,
    Saved,
    SetMembers,
    Snapshot,
)
from kubevip_election_raft._consensus.values.epoch import members_of
from kubevip_election_raft._consensus.values.messages import (
    AppendEntries,
    AppendResponse,
    Introduction,
    PreVoteResponse,
    VoteRequest,
    VoteResponse,
)
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._consensus.values.timing import QUICK
from kubevip_election_raft._report import status
from kubevip_election_raft._report.notices import Notices, describe_others, describe_wait
from kubevip_election_raft._report.status import count_voters_heard
from kubevip_election_raft._wire.tcp.sockets import Endpoint

P = QUICK.promise_seconds


def born(*names: str, **disk_ids: int) -> tuple[MemberRecord, ...]:
    return tuple(evolve(record, disk_id=disk_ids.get(record.name, DISK_IDS[record.name])) for record in listed(*names))


FRESH = Introduction(has_state=False, members=THREE)


def after(node: Node, *readies: Ready) -> Saved:
    saved = Saved(hard_state=HardState(disk_id=node.process.disk_id))
    for ready in readies:
        saved = saved.after(ready.hard_state, ready.snapshot, ready.entries)
    return saved


# Asking


def test_new_member_does_not_vote_before_it_met_a_peer() -> None:
    node = newcomer()
    assert node.roster.membership is Membership.ASKS
    assert node.raft.timer.due == node.raft._bootstrap_at == float("inf")
    node.tick(100.0)
    assert node.state.role is Role.FOLLOWER
    answer = ask_for_vote(node, "n2", 1, 100.0)
    assert (answer.is_granted, answer.wait_seconds) == (False, QUICK.heartbeat_seconds)
    assert node.raft.term == 0  # who has no vote raises no term either


def test_majority_of_new_members_forms_a_group_after_its_silence() -> None:
    node = newcomer()
    assert not node.meet(process("n2"), FRESH, 0.01).needs_disk
    assert node.deadline == node.voter.silent_until
    founded = save(node, node.tick(P), P)
    assert members_of(after(node, founded)) == (*born("n1", "n2"), THREE[2])
    assert node.roster.membership is Membership.MEMBER
    assert not node.roster.introduce_to().members[2].disk_id
    node.tick(node.deadline)
    assert node.state.role is Role.PRE_CANDIDATE


def test_status_counts_a_late_member_once_its_disk_is_logged() -> None:
    node = newcomer()
    node.meet(process("n2"), FRESH, 0.01)
    assert count_voters_heard(node, silent=["n3"]) == 2  # these two can bootstrap
    save(node, node.tick(P), P)
    node.meet(process("n3"), FRESH, P)
    assert count_voters_heard(node, silent=[]) == 2
    node.meet(process("n2"), Introduction(members=born("n1", "n2", "n3"), members_index=2), P)
    assert count_voters_heard(node, silent=[]) == 3


def test_status_names_a_late_member_that_the_quorum_lacks(monkeypatch) -> None:
    node = newcomer()
    node.meet(process("n2"), FRESH, 0.01)
    save(node, node.tick(P), P)
    node.meet(process("n3"), FRESH, P)
    monkeypatch.setattr(status, "silent_members", lambda *_: ["n2"])
    transport = SimpleNamespace(links={"n2": SimpleNamespace(problem="")})
    described = status.describe_waiting(node, transport, {it.name: it for it in THREE}, P)
    assert [member["name"] for member in described["missing"]["members"]] == ["n2", "n3"]
    assert status.why_nobody_leads(node, ["n2"]) == "there is no quorum: n2 does not answer, n3 cannot vote yet"


def test_status_of_a_late_member_does_not_count_its_own_vote() -> None:
    node = newcomer("n3")
    for name in ("n1", "n2"):
        node.meet(process(name), Introduction(members=(*born("n1", "n2"), THREE[2])), 0.01)
    assert not node.roster.may_vote
    assert count_voters_heard(node, silent=[]) == 2


def test_new_members_form_a_group_at_once_when_all_are_there() -> None:
    node = newcomer()
    due = node.raft.timer.at
    node.meet(process("n2"), FRESH, 0.01)
    founded = node.meet(process("n3"), FRESH, 0.02)
    assert members_of(after(node, founded)) == born("n1", "n2", "n3")
    assert node.raft.timer.due == due < 2 * P


def test_new_member_votes_when_it_can_form_the_group() -> None:
    node = newcomer()
    node.meet(process("n2"), FRESH, 0.01)
    assert ask_for_vote(node, "n2", 1, 2 * P).is_granted


def test_candidate_stops_standing_when_the_voters_change() -> None:
    """Seed 112461: it would have looked again and again whether its time had come."""
    node = newcomer(saved=Saved(snapshot=Snapshot(state=GroupState(members=born("n1", "n2", "n3")))))
    now = node.deadline
    node.tick(now)
    roles = [node.state.role]
    node.meet(process("n2"), Introduction(members=born("n1", "n2", "n3", "n4"), members_index=9), now)
    node.receive_messages(process("n3"), (PreVoteResponse(term=0, asked=1, is_granted=True),), now)
    assert [*roles, node.state.role] == [Role.PRE_CANDIDATE, Role.FOLLOWER]
    assert node.deadline == float("inf")


def test_new_member_forms_no_group_when_a_peer_has_state() -> None:
    node = newcomer()
    node.meet(process("n2"), FRESH, 0.01)
    node.meet(process("n3"), Introduction(members=born("n2", "n3")), 0.02)
    node.tick(100.0)
    assert node.roster.membership is Membership.STRANGER
    assert not ask_for_vote(node, "n2", 1, 100.0).is_granted


def test_peer_that_lost_its_state_counts_as_new() -> None:
    node = newcomer()
    node.meet(process("n3"), Introduction(members=THREE), 0.01)
    node.meet(process("n3", disk_id=99), FRESH, 0.02)
    founded = save(node, node.tick(P), P)
    assert members_of(after(node, founded)) == (*born("n1"), THREE[1], evolve(THREE[2], disk_id=99))


@pytest.mark.parametrize(
    ("theirs", "is_same"),
    [
        (THREE[::-1], True),
        (listed("n1", "n2", "n4"), False),
        (listed("n1", "n2", "n3", "n4"), False),
        ((*THREE[:2], evolve(THREE[2], address="192.0.2.33")), False),
        ((*THREE[:2], evolve(THREE[2], is_witness=True)), False),
        ((), False),
    ],
)
def test_new_members_form_a_group_only_with_equal_files(theirs: tuple[MemberRecord, ...], is_same: bool) -> None:
    node = newcomer()
    node.meet(process("n2"), Introduction(has_state=False, members=theirs), 0.01)
    assert node.tick(P).needs_disk == is_same
    assert ("n2" in node.roster.introductions.differing) != is_same


def test_warning_names_both_files_when_they_differ() -> None:
    node = newcomer()
    node.meet(process("n2"), Introduction(has_state=False, members=listed("n2", "n3", "n4")), 0.0)
    moved = (*THREE[:2], evolve(THREE[2], address="192.0.2.9"))
    node.meet(process("n3"), Introduction(has_state=False, members=moved), 0.0)
    differ = "cannot form a cluster, because their files list different members"
    where = "n1 at 192.0.2.1:10000, n2 at 192.0.2.2:10000, n3 at 192.0.2"
    assert list(describe_others(node, 0.0)) == [
        f"n2 and n1 {differ}: n2 has n2, n3, n4; n1 has n1, n2, n3",
        f"n3 and n1 {differ}: n3 has {where}.9:10000; n1 has {where}.3:10000",
    ]


def test_restarted_member_is_known_before_it_formed_a_group() -> None:
    """The member's disk id was saved, and the other founders know it."""
    node = newcomer("n2")
    node.meet(process("n1"), Introduction(members=born("n1", "n2", "n3")), 0.01)
    assert node.roster.membership is Membership.MEMBER
    assert ask_for_vote(node, "n1", 1, P).is_granted


def test_unelected_founder_introduces_itself_again() -> None:
    """Of four, two may have founded the group, and the others may know them as newcomers only."""
    founder = newcomer("n1", listed("n1", "n2", "n3", "n4"))
    other = newcomer("n2", listed("n1", "n2", "n3", "n4"))
    fresh = Introduction(has_state=False, members=listed("n1", "n2", "n3", "n4"))
    for name in ("n2", "n3"):
        founder.meet(process(name), fresh, 0.01)
    other.meet(process("n1"), fresh, 0.01)
    save(founder, founder.tick(P), P)
    founder.tick(founder.deadline)
    assert founder.state.role is Role.PRE_CANDIDATE
    failed = founder.tick(founder.raft._give_up_at)
    told = [outgoing.message for outgoing in failed.early if outgoing.to == "n2"]
    assert not ask_for_vote(other, "n1", 1, 1.0).is_granted
    save(other, other.receive_messages(process("n1"), told, 1.1), 1.1)
    assert ask_for_vote(other, "n1", 1, 1.2).is_granted


def test_founder_remembers_the_members_after_a_restart() -> None:
    node = newcomer()
    node.meet(process("n2"), FRESH, 0.01)
    again = newcomer(saved=after(node, node.tick(P)))
    assert again.roster.membership is Membership.MEMBER
    assert again.roster.introduce_to() == Introduction(
        members=(*born("n1", "n2"), THREE[2]), guests=(), knows_subgroups=True
    )
    assert (
        again.receive_messages(process("n2", disk_id=99), (VoteRequest(term=5, last_index=0, last_term=0),), 2 * P)
        == Ready()
    )


# Joining


def test_added_member_votes_when_the_log_names_its_disk() -> None:
    """A disk that is lost before that is noticed: its next one is named by no log."""
    node = newcomer("n3")
    node.meet(process("n1"), Introduction(members=(*born("n1", "n2"), THREE[2])), 0.01)
    assert node.roster.membership is Membership.DISK_UNKNOWN

    def append(index: int, records: tuple[MemberRecord, ...]) -> Ready:
        entry = Entry(term=1, index=index, command=SetMembers(members=records))
        message = AppendEntries(
            term=1,
            round=index,
            previous_index=index - 1,
            previous_term=index > 1,
            commit=0,
            seconds=P,
            entries=(entry,),
        )
        return save(node, node.receive_messages(process("n1"), (message,), 0.02), 0.02)

    first = append(1, (*born("n1", "n2"), THREE[2]))
    assert (node.roster.membership, ask_for_vote(node, "n1", 2, P).is_granted) == (Membership.DISK_UNKNOWN, False)
    second = append(2, born("n1", "n2", "n3"))
    assert (node.roster.membership, ask_for_vote(node, "n1", 3, 2 * P).is_granted) == (Membership.MEMBER, True)
    again = newcomer("n3", saved=after(node, first, second))
    assert again.roster.membership is Membership.MEMBER


@pytest.mark.parametrize(("disk_id", "votes"), [(11, True), (99, False)])
def test_member_votes_when_a_peers_log_names_its_disk(disk_id: int, votes: bool) -> None:
    """Else a group of two could wait for the member for ever: without its vote no leader could inform it."""
    known = (THREE[0], *born("n2", "n3"))
    saved = Saved(hard_state=HardState(disk_id=11), snapshot=Snapshot(state=GroupState(members=known)))
    node = newcomer(saved=saved)
    assert node.roster.membership is Membership.DISK_UNKNOWN
    assert not ask_for_vote(node, "n2", 5, 1.0).is_granted
    node.meet(process("n2"), Introduction(members=born("n1", "n2", n1=disk_id)), 1.0)
    assert ask_for_vote(node, "n2", 5, 1.1).is_granted is votes


def test_member_that_lost_its_disk_says_how_to_replace_it() -> None:
    node = newcomer("n3")
    node.meet(process("n1"), Introduction(members=born("n1", "n2", "n3", n3=7), members_index=4), 0.01)
    assert node.roster.membership is Membership.REPLACED
    assert not ask_for_vote(node, "n1", 2, P).is_granted
    assert describe_wait(node, endpoint("n3")) == (
        "waiting to be replaced: the cluster knows n3 with another disk. If that was lost, or this is new "
        "hardware, run on a member: kubevip raft replace n3"
    )


def test_stranger_from_init_is_told_to_join() -> None:
    node = newcomer("n4", listed("n1", "n2", "n3", "n4"))
    node.meet(process("n1"), Introduction(members=born("n1", "n2"), members_index=4), 0.01)
    advice = describe_wait(node, endpoint("n4"), is_from_init=True)
    assert "kubevip join" in advice
    assert "kubevip raft" not in advice


def test_stranger_says_how_to_add_it() -> None:
    node = newcomer("n4", listed("n1", "n2", "n3", "n4"))
    node.meet(process("n1"), Introduction(members=born("n1", "n2"), members_index=4), 0.01)
    assert (node.roster.membership, node.members) == (Membership.STRANGER, ("n1", "n2"))
    node.meet(process("n2"), Introduction(members=born("n2", "n3"), members_index=7), 0.01)
    assert node.members == ("n2", "n3")
    assert describe_wait(node, endpoint("n4")) == (
        "waiting to be added. Run on a member: kubevip raft add n4 --address 192.0.2.4"
    )


def test_copy_counts_only_when_the_log_names_its_disk() -> None:
    node = newcomer(saved=Saved(snapshot=Snapshot(state=GroupState(members=(*born("n1", "n2"), THREE[2])))))
    now = lead(node, "n2")
    assert node.records == (*born("n1", "n2"), THREE[2])

    def is_committed_with(sender: str) -> bool:
        last = node.raft.log.last_index
        save(node, node.receive_messages(process(sender), (AppendResponse(term=1, round=1, matched=last),), now), now)
        return node.raft.log.commit == last

    assert not is_committed_with("n3")
    assert is_committed_with("n2")
    for _ in range(2):  # the first heartbeat says where the group goes
        now += QUICK.heartbeat_seconds
        save(node, node.tick(now), now)
    assert node.records == born("n1", "n2", "n3")
    assert is_committed_with("n3")


def test_single_member_adds_only_a_member_that_answers() -> None:
    alone = newcomer(saved=Saved(snapshot=Snapshot(state=GroupState(members=born("n1")))))
    now = lead(alone)
    (second,) = listed("n2")
    answer = alone.change_members(second, is_removal=False, now=now + P)
    assert answer.refusal == "n2 does not answer yet, and the others have no quorum: start it first"
    assert 0 < answer.wait_seconds <= P  # the command asks again
    alone.meet(process("n2"), FRESH, now, "192.0.2.2")
    assert alone.change_members(second, is_removal=False, now=now + P).refusal == ""
    assert alone.records == born("n1", "n2")


# Leaving


def test_removed_member_stops_standing_when_it_is_told() -> None:
    node = member("n3")
    node.meet(process("n1"), Introduction(members=born("n1", "n2"), members_index=3), 1.0)
    assert node.roster.membership is Membership.MEMBER  # older than its own list
    node.meet(process("n1", disk_id=99), Introduction(members=born("n1", "n2"), members_index=5), 1.0)
    assert node.roster.membership is Membership.MEMBER  # nobody that it knows
    assert node.raft.timer.due < float("inf")
    node.meet(process("n1"), Introduction(members=born("n1", "n2"), members_index=5), 1.0)
    assert node.raft.timer.due == float("inf")
    assert describe_wait(node, endpoint("n3")) == (
        "waiting to be added again: n3 was removed from the cluster, as n1 reports. Stop this daemon, or run on a "
        "member: kubevip raft add n3 --address 192.0.2.3"
    )


@pytest.mark.parametrize(("is_added_again", "warnings"), [(True, 0), (False, 1)])
def test_removal_causes_a_warning_only_if_it_lasts(is_added_again, warnings, caplog) -> None:
    node = member("n3")
    notices = Notices()
    notices.log_new_notices(node, endpoint("n3"), 1.0)
    node.meet(process("n1"), Introduction(members=born("n1", "n2"), members_index=5), 2.0)
    removed = SimpleNamespace(records=born("n1", "n2"))
    notices.log_new_notices(removed, endpoint("n3"), 2.0)
    notices.log_new_notices(member("n3") if is_added_again else node, endpoint("n3"), 3.0)
    assert not caplog.records
    notices.log_new_notices(member("n3") if is_added_again else node, endpoint("n3"), 20.0)
    assert len(caplog.records) == warnings


def test_removed_member_warns_once(caplog: pytest.LogCaptureFixture) -> None:
    node = member("n3")
    notices = Notices()
    for index, name in enumerate(("n1", "n2", "n1", "n2")):
        node.meet(process(name), Introduction(members=born("n1", "n2"), members_index=5), 1.0 + index)
        notices.log_new_notices(node, endpoint("n3"), 1.0 + index)
    assert node.roster.removed_by == "n1"
    assert len(caplog.records) == 1


def test_removed_member_is_one_again_when_added_again() -> None:
    node = member("n3")
    node.meet(process("n1"), Introduction(members=born("n1", "n2"), members_index=5), 1.0)
    heartbeat = AppendEntries(term=4, round=1, previous_index=9, previous_term=4, commit=9, seconds=P)
    node.receive_messages(process("n1"), (heartbeat,), 1.1)
    assert node.roster.membership is Membership.MEMBER
    assert node.raft.timer.due < 2.0


@pytest.mark.parametrize(("source", "hears"), [("", True), ("192.0.2.4", True), ("192.0.2.9", False)])
def test_member_hears_a_leader_that_its_log_does_not_name_yet(source: str, *, hears: bool) -> None:
    """The member learns the list of members, and stands again when its log has that list as well."""
    filling = tuple(Entry(term=3, index=index, command=SetMembers(members=born("n1", "n2"))) for index in range(1, 5))
    saved = Saved(hard_state=HardState(term=3, disk_id=DISK_IDS["n1"]), entries=filling)
    node = newcomer("n1", listed("n1", "n2", "n4"), saved)
    assert node.members == ("n1", "n2")
    newer = born("n1", "n2", "n4")
    node.meet(process("n4"), Introduction(members=newer, members_index=5), 1.0, source)
    assert node.members == (("n1", "n2", "n4") if hears else ("n1", "n2"))
    assert (node.raft.timer.due == float("inf")) == hears
    assert ask_for_vote(node, "n2", 4, 1.0).is_granted
    added = Entry(term=4, index=5, command=SetMembers(members=newer))
    append = AppendEntries(
        term=4, round=1, previous_index=4, previous_term=3, commit=5, seconds=P, entries=(added,), successors=("n1",)
    )
    assert bool(node.receive_messages(process("n4"), (append,), 1.1).entries) == hears
    assert node.raft.timer.due < 2.0


# The members' knowledge of others


def test_member_names_who_wants_to_join_and_who_lost_its_disk() -> None:
    node = member("n1")
    four = listed("n1", "n2", "n3", "n4")
    node.meet(process("n4"), Introduction(has_state=False, members=four), 1.0)
    node.meet(process("n3", disk_id=99), FRESH, 1.0)
    node.meet(Process(name="n9", incarnation=1, disk_id=19), Introduction(members=THREE), 1.0, "192.0.2.9")
    assert list(describe_others(node, 2.0)) == [
        "n4 wants to join: kubevip raft add n4 --address 192.0.2.4",
        "n9 was removed, but still runs: stop it, or add it again: kubevip raft add n9 --address 192.0.2.9",
        "n3 lost its disk, or is new hardware. To let it join again: kubevip raft replace n3",
    ]
    assert list(describe_others(node, 2.0 + ASKING_SECONDS)) == [
        "n3 lost its disk, or is new hardware. To let it join again: kubevip raft replace n3"
    ]


@pytest.mark.parametrize(
    ("source", "seconds_ago", "disk_id"), [("", 1.0, 14), ("192.0.2.4", 1.0, 14), ("192.0.2.9", 1.0, 0), ("", 9.0, 0)]
)
def test_added_member_is_known_by_its_disk_when_it_asked_lately(source: str, seconds_ago: float, disk_id: int) -> None:
    met = Introductions(process("n1"), THREE)
    met.record_introduction(ReceivedIntroduction(process=process("n4"), introduction=FRESH, source=source, at=0.0))
    assert met.disk_id_of(listed("n4")[0], seconds_ago) == disk_id


@pytest.mark.parametrize(
    ("address", "incarnation", "seconds_ago", "expected"),
    [
        ("192.0.2.22", 1, STAYING_SECONDS, "192.0.2.22"),
        ("192.0.2.22", 1, 0.5 * STAYING_SECONDS, "192.0.2.2"),  # another machine may come in its name
        ("192.0.2.22", 2, STAYING_SECONDS, "192.0.2.2"),  # another run of it is heard
        ("nowhere", 1, STAYING_SECONDS, "192.0.2.2"),
        ("", 1, STAYING_SECONDS, "192.0.2.2"),
    ],
)
def test_member_names_its_own_address(address: str, incarnation: int, seconds_ago: float, expected: str) -> None:
    met = Introductions(process("n1"), (evolve(THREE[0], address="192.0.2.11"), *THREE[1:]))
    others = (evolve(THREE[0], address="192.0.2.99"), evolve(THREE[1], address=address), THREE[2])
    met.record_introduction(
        ReceivedIntroduction(process=process("n2"), introduction=Introduction(members=others), source="", at=0.0)
    )
    heard = evolve(process("n2"), incarnation=incarnation)
    assert met.located(THREE[1], heard, seconds_ago).address == expected
    assert met.located(THREE[0]).address == "192.0.2.11"
    assert met.located(THREE[2]) == THREE[2]


def test_member_remembers_only_the_newest_strangers() -> None:
    met = Introductions(process("n1"), THREE)
    met.record_introduction(ReceivedIntroduction(process=process("n2"), introduction=FRESH, source="", at=0.0))
    for number in range(5, 100):
        stranger = Process(name=f"n{number}", incarnation=1)
        met.record_introduction(ReceivedIntroduction(process=stranger, introduction=FRESH, source="", at=0.0))
    names = [found.process.name for found in met.newest(0.0)]
    assert names == ["n2", *(f"n{number}" for number in range(100 - MAX_STRANGERS, 100))]


def member(name: str) -> Node:
    """Return a node of a group of three, whose log has its members at index 4."""
    entry = Entry(term=3, index=1, command=SetMembers(members=born("n1", "n2", "n3")))
    filling = tuple(evolve(entry, index=index) for index in range(1, 5))
    return newcomer(name, saved=Saved(hard_state=HardState(term=3, disk_id=DISK_IDS[name]), entries=filling))


def lead(node: Node, *voters: str) -> float:
    """Let `voters` elect a node; return when."""
    now = node.deadline
    save(node, node.tick(now), now)
    for voter in voters:
        save(
            node, node.receive_messages(process(voter), (PreVoteResponse(term=0, asked=1, is_granted=True),), now), now
        )
        save(node, node.receive_messages(process(voter), (VoteResponse(term=1, asked=1, is_granted=True),), now), now)
    assert node.state.role is Role.LEADER
    return now


def endpoint(name: str) -> Endpoint:
    return Endpoint(address=ip_address(f"192.0.2.{name[1:]}"), port=Port(10000))
