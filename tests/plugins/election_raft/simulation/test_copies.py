"""Old disks and copies of disks: the schedules of `copies`, and the cases that they leave out."""

from copy import deepcopy
from random import Random

import pytest
from attrs import evolve
from tests.simulators.raft.cluster import ViolationError
from tests.simulators.raft.copies import EPISODES, WithCopies
from tests.simulators.raft.group import Group, fresh
from tests.support.raft_members import config, host

from kubevip_election_raft._consensus import resets
from kubevip_election_raft._consensus.resets import Evidence, OwnState, Reason, find_reset
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.runs import RUNNING_SECONDS, Runs
from kubevip_election_raft._consensus.values.entries import Entry, MemberRecord, NoOp, Process, SetMembers, Snapshot
from kubevip_election_raft._consensus.values.messages import Introduction
from kubevip_election_raft.plugin import RAFT


@pytest.mark.computing
@pytest.mark.parametrize("episode", EPISODES)
@pytest.mark.parametrize("seed", range(4))
def test_cluster_survives_the_episode(episode, seed):
    WithCopies(seed, episodes=[episode]).run()


@pytest.mark.computing
@pytest.mark.parametrize(
    ("episode", "owner", "rule", "broken", "complaint"),
    [
        ("roll_back", resets, "_is_behind", lambda *_: False, "although the network is good"),
        ("clone_stopped", Runs, "list_running_voters", lambda *_: (), "holds|both lead|entry|committed"),
        ("clone_running", Runs, "is_heard_by_others", lambda *_: False, "displaced"),
        ("return_late", Log, "find_committed_members_index", lambda log: log.agreed.members_index, "nobody leads"),
    ],
    ids=EPISODES,
)
def test_simulator_finds_a_missing_rule(monkeypatch, episode, owner, rule, broken, complaint):
    monkeypatch.setattr(owner, rule, broken)

    def play():
        for seed in range(60):
            WithCopies(seed, episodes=[episode]).run()

    with pytest.raises(ViolationError, match=complaint):
        play()


@pytest.mark.computing
def test_frozen_member_notices_that_a_peer_has_ended():
    world = WithCopies(0)
    world.play_faults()
    holder = next(it for it in world.machines.values() if world.holds(it, "g1"))
    frozen = world._list_others(holder)[0]
    ended = holder.node.process
    world._freeze(frozen, 1.0)
    world.play(world.now + 0.9)
    world.crash(holder)
    world.play(world.now + 0.2)
    assert ended not in frozen.node.runs.list_running_voters(frozen.local(world.now))


def find_reason(group, node, peer):
    introduction = group[peer].runs.introduce_to(node.process.name, group.now)
    own = OwnState.of_node(node, group.now)
    reset = find_reset(own, Evidence(sender=group[peer].process, introduction=introduction))
    return reset and reset.reason


def test_snapshot_with_memory_is_noticed_without_a_new_entry():
    group = Group()
    group.elect()
    snapshot = deepcopy(group["n2"])
    assert find_reason(group, snapshot, "n3") is None
    group.do("n2", lambda node, now: node.check_readiness(now))
    group.stabilize()
    assert find_reason(group, snapshot, "n3") is Reason.OLD_DISK
    assert find_reason(group, group["n2"], "n3") is None


def test_snapshot_with_memory_is_noticed_by_a_confirmed_entry():
    group = Group()
    group.elect()
    snapshot = deepcopy(group["n2"])
    assert find_reason(group, snapshot, "n1") is None
    group["n1"].move("g", "n3", group.now)
    group.advance(0.5)
    assert find_reason(group, snapshot, "n1") is Reason.OLD_DISK
    assert find_reason(group, group["n2"], "n1") is None


@pytest.mark.process
@pytest.mark.anyio
async def test_two_machines_with_one_start_count_are_two_processes(tmp_path):
    incarnations = set()
    for machine in ("original", "copy"):
        (tmp_path / machine).mkdir()
        async with RAFT.open(config(1), host(tmp_path / machine, "n1", rng=Random(machine))) as election:
            incarnations.add(election._driver.node.process.incarnation)
    assert len(incarnations) == 2


@pytest.mark.parametrize(("name", "peer"), [("n1", "n2"), ("n2", "n1")], ids=["leader", "follower"])
def test_lost_entries_are_noticed_without_a_new_term(name, peer):
    group = Group()
    group.elect()
    old_disk = group.members[name].disk
    group["n1"].move("g", "n3", group.now)
    group.advance(0.5)
    group.crash(name)
    group.cut_off(name)
    group.members[name].disk = old_disk
    group.restart(name)
    assert find_reason(group, group[name], peer) is Reason.OLD_DISK


def test_refused_copy_stays_away_from_a_member_that_knows_nothing():
    group = Group()
    group.elect()
    introduction = group["n1"].runs.introduce_to("n2", group.now)
    group.crash("n2")
    group.cut_off("n2")
    group.restart("n2")  # n1 takes the previous process for running, as it would the original of a copy
    copy = group["n2"]
    copy.meet(group["n1"].process, introduction, group.now)
    copy.meet(group["n3"].process, group["n3"].roster.introduce_to("n2"), group.now)
    assert copy.runs.find_refusal(group["n3"].process, group.now) == "another process of n2 still answers"
    later = group.now + RUNNING_SECONDS + 0.1
    copy.meet(group["n1"].process, group["n1"].runs.introduce_to("n2", later), later)
    assert copy.runs.find_refusal(group["n3"].process, later)  # a lease may still rest on the other's promises
    assert copy.runs.find_refusal(group["n3"].process, later + RUNNING_SECONDS) == ""


@pytest.mark.parametrize(
    ("times", "reason"),
    [
        (range(60, 68), None),
        ([*range(8), *range(60, 68)], None),
        (range(12), Reason.COPY),
        (range(60, 72), Reason.COPY),
    ],
    ids=["a frozen peer resumes", "after a quick reboot", "clone", "clone that is connected late"],
)
def test_only_lasting_reports_prove_a_copy(times, reason):
    group = Group()
    group.elect()
    report = Evidence(sender=group["n1"].process, introduction=group["n1"].runs.introduce_to("n2", group.now))
    group.crash("n2")
    group.cut_off("n2")
    group.restart("n2")
    found = []
    for seconds in times:
        found.append(find_reset(OwnState.of_node(group["n2"], group.now + seconds), report))
        group["n2"].meet(report.sender, report.introduction, group.now + seconds)
    assert {reset.reason for reset in found if reset} == {reason} - {None}


def restart_only_voter():
    """Return a pair whose voter n1 has a new process, and the introduction in which n2 still reports the old one."""
    voters = Entry(term=1, index=1, command=SetMembers(members=(MemberRecord(name="n1"),)))
    group = Group(1, max_voters=3, disks={"n1": evolve(fresh(term=1), entries=(voters,))})
    group.elect()
    group.invite("n2")
    group.advance(10)
    report = group["n2"].runs.introduce_to("n1", group.now)
    group.cut_off("n1")
    group.restart("n1")
    return group, report


@pytest.mark.parametrize("disconnected_seconds", [0, 60])
def test_copy_of_the_only_voter_holds_nothing_while_the_original_answers(disconnected_seconds):
    group, report = restart_only_voter()
    partner = group["n2"]
    group.advance(disconnected_seconds)
    for _ in range(8):
        group.do("n1", lambda node, now: node.meet(partner.process, report, now))
        assert group.holders == []
        group.advance(1)
        assert group.holders == []
    group.do("n1", lambda node, now: node.meet(partner.process, partner.runs.introduce_to("n1", now), now))
    group.advance(RUNNING_SECONDS + 1)
    assert group.holders == ["n1"]


def test_member_does_not_wait_for_a_run_that_it_has_ended_itself():
    group, report = restart_only_voter()
    runs = Runs(group["n1"].roster, group["n1"].voter.promises, ended=report.last_seen.process)
    runs.record_introduction(report, group.now)
    assert report.last_seen.is_running
    assert not runs.may_be_copy(group.now)
    # In a copy that includes the memory, the original still runs as that process. So the reports count for a reset.
    assert runs.count_rival_seconds(group.now + 5) == pytest.approx(5)


def test_member_adopts_no_addresses_from_a_refused_copy():
    group, _ = restart_only_voter()
    assert not group["n2"].roster.is_new
    before = group["n2"].records
    moved = Introduction(members=(MemberRecord(name="n1", address="192.0.2.9", port=1),), members_index=99)
    group["n2"].meet(group["n1"].process, moved, group.now)
    assert group["n2"].records == before
    group["n2"].meet(group["n1"].process, moved, group.now + RUNNING_SECONDS + 0.1)
    assert group["n2"].records == moved.members


def test_next_process_waits_only_while_the_last_one_answers():
    group = Group()
    group.elect()
    known = group["n2"].process
    restarted = Process(name="n2", incarnation=known.incarnation + 1, disk_id=known.disk_id)
    runs = group["n1"].runs
    assert runs.find_refusal(known, group.now) == ""
    assert runs.find_refusal(restarted, group.now) == "another process of n2 still answers"
    assert runs.find_refusal(restarted, group.now + RUNNING_SECONDS + 0.1) == ""  # after a power cut
    group.do("n1", lambda node, now: node.disconnected("n2", now))  # a clone with its address resets the connections
    assert runs.find_refusal(restarted, group.now)
    runs.record_close(known)
    assert runs.find_refusal(restarted, group.now) == ""
    runs.record_ping(restarted, (), group.now)
    assert runs.find_refusal(known, group.now + 60) == "n2 has an older disk than the cluster knows"


def test_leader_sends_lost_entries_again_after_a_restart():
    """A member of an earlier release does not reset itself after a rollback."""
    group = Group()
    group.elect()
    old_disk = group.members["n2"].disk
    group["n1"].move("g", "n3", group.now)
    group.advance(0.5)
    group.crash("n2")
    group.members["n2"].disk = old_disk
    group.restart("n2")
    group.advance(0.5)
    assert group["n2"].raft.log.last_index == group["n1"].raft.log.last_index


@pytest.mark.parametrize(
    ("terms", "committed"),
    [([1], 0), ([1, 1], 2), ([1, 1, 1], 3), ([1, 2], 0), ([1, 1, 2], 2), ([1, 2, 2], 3)],
)
def test_later_list_proves_a_list_committed(terms, committed):
    """The first entry of a term proves nothing, because a new leader does not know what is committed."""
    members = SetMembers(members=(MemberRecord(name="n1"),))
    lists = [Entry(term=term, index=index, command=members) for index, term in enumerate(terms, 2)]
    log = Log(Snapshot(), [Entry(term=1, index=1, command=NoOp()), *lists])
    assert log.find_committed_members_index() == committed
