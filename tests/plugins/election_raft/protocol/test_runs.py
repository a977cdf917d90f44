"""Each rule by which a member accepts only one process of a peer. `test_copies.py` has whole schedules."""

import pytest
from attrs import evolve
from tests.simulators.raft.group import Group

from kubevip_election_raft._consensus.state.runs import COPY_SECONDS, RUNNING_SECONDS
from kubevip_election_raft._consensus.values import messages as wire
from kubevip_election_raft._consensus.values.entries import Entry, HardState, MemberRecord, Process, Saved, SetMembers


@pytest.fixture
def group():
    group = Group()
    group.elect()
    return group


def next_run(process):
    return evolve(process, incarnation=process.incarnation + 1)


def restart_unheard(group, name):
    """Return a new process with the member's disk, which has heard nobody yet."""
    group.crash(name)
    group.cut_off(name)
    group.restart(name)
    return group[name]


def report_of(group, name, **changes):
    """Return n1's introduction to a member, with changes to what n1 has seen of that member."""
    introduction = group["n1"].runs.introduce_to(name, group.now)
    return evolve(introduction, last_seen=evolve(introduction.last_seen, **changes))


def test_copy_stays_out_while_peers_may_report_the_original(group):
    report = report_of(group, "n2")
    copy = restart_unheard(group, "n2")
    copy.runs.record_introduction(report, group.now)
    assert copy.runs.find_refusal(group["n3"].process, group.now + COPY_SECONDS - 0.1)
    assert not copy.runs.find_refusal(group["n3"].process, group.now + COPY_SECONDS)


@pytest.mark.parametrize("seen", ["ended", "itself", "other disk"])
def test_new_process_takes_part_without_a_rival(group, seen):
    known = group["n2"].process
    changes = {
        "ended": {"is_running": False},
        "itself": {"process": next_run(known)},
        "other disk": {"process": evolve(known, disk_id=7)},
    }
    report = report_of(group, "n2", **changes[seen])
    runs = restart_unheard(group, "n2").runs
    runs.record_introduction(report, group.now)
    assert not runs.find_refusal(group["n3"].process, group.now)


def test_original_goes_on_when_a_peer_reports_a_copy(group):
    original = group["n2"]
    original.runs.record_introduction(report_of(group, "n2", process=next_run(original.process)), group.now)
    assert not original.runs.find_refusal(group["n1"].process, group.now)


def test_copy_is_refused_while_a_peer_hears_the_original(group):
    original = group["n2"].process
    later = group.now + 60
    group["n1"].runs.record_ping(original, (), later)
    heard = group["n1"].runs.list_running_voters(later)
    assert heard == (original,)
    runs = group["n3"].runs
    runs.record_ping(group["n1"].process, heard, later)
    assert runs.find_refusal(next_run(original), later)
    assert not runs.find_refusal(next_run(original), later + RUNNING_SECONDS + 0.1)


def test_later_run_stays_when_two_were_accepted(group):
    earlier = group["n2"].process
    runs = group["n1"].runs
    runs.record_ping(group["n3"].process, (next_run(earlier),), group.now)
    runs.record_ping(earlier, (), group.now)
    assert runs.find_refusal(earlier, group.now + 60)
    assert not runs.find_refusal(next_run(earlier), group.now)


def test_report_of_an_unknown_disk_displaces_nobody(group):
    known = group["n2"].process
    runs = group["n1"].runs
    runs.record_ping(group["n3"].process, (evolve(known, disk_id=7), Process(name="n9", incarnation=1)), group.now)
    assert known in runs.list_running_voters(group.now)


def test_other_disk_is_refused_and_its_ping_ignored():
    members = tuple(MemberRecord(name=f"n{number}", disk_id=number - 1) for number in (1, 2, 3))
    disk = Saved(hard_state=HardState(term=1), entries=(Entry(term=1, index=1, command=SetMembers(members=members)),))
    runs = Group(disks={"n1": disk})["n1"].runs
    stranger = Process(name="n2", incarnation=1, disk_id=7)
    runs.record_ping(stranger, (), 0.0)
    assert runs.list_running_voters(0.0) == ()
    assert runs.find_refusal(stranger, 0.0)
    assert not runs.find_refusal(evolve(stranger, disk_id=1), 0.0)


def test_copy_that_closes_does_not_end_the_original(group):
    copy = next_run(group["n2"].process)
    group["n1"].runs.record_close(copy)
    assert group["n1"].runs.find_refusal(copy, group.now)


def test_goodbye_ends_a_run_and_admits_the_next(group):
    ended = group["n2"].process
    group["n1"].receive_messages(ended, (wire.Goodbye(),), group.now)
    assert group["n1"].runs.find_refusal(ended, group.now)
    assert not group["n1"].runs.find_refusal(next_run(ended), group.now)


@pytest.mark.parametrize(
    ("message", "is_proof"),
    [
        (wire.VoteResponse(term=9, asked=9, is_granted=True), True),
        (wire.VoteResponse(term=9, asked=9, is_granted=False), False),
        (wire.AppendResponse(term=9, round=1, matched=5), True),
        (wire.AppendResponse(term=9, round=1), False),
    ],
)
def test_member_remembers_only_what_a_peer_has_saved(group, message, is_proof):
    for each in (message, evolve(message, term=1)):  # a late message lowers nothing
        group["n1"].runs.record_message(group["n2"].process, each, group.now)
    assert (report_of(group, "n2").last_seen.term == 9) == is_proof


def test_only_a_new_voter_is_reported_at_once(group):
    restarted = next_run(group["n2"].process)
    assert [group["n1"].runs.record_ping(restarted, (), group.now) for _ in range(2)] == [True, False]
