"""The table of resets: which evidence makes a member set its state aside, and what the member continues with."""

from random import Random

import pytest
from attrs import evolve

from kubevip_election_raft._consensus.resets import (
    COPY_SECONDS,
    Evidence,
    OwnState,
    Reason,
    RecordedEpoch,
    Reset,
    find_reset,
    state_after,
)
from kubevip_election_raft._consensus.values.entries import (
    GroupState,
    HardState,
    MemberRecord,
    Process,
    Saved,
    Snapshot,
)
from kubevip_election_raft._consensus.values.epoch import EPOCH_STEP, members_of
from kubevip_election_raft._consensus.values.messages import Introduction, LastSeen
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._disk.reset import reset_state
from kubevip_election_raft._disk.storage import Storage


def voters(**disk_ids):
    return tuple(MemberRecord(name=name, disk_id=disk_id) for name, disk_id in disk_ids.items())


N1 = Process(name="n1", incarnation=50, disk_id=7)
N2 = Process(name="n2", incarnation=1, disk_id=5)
THREE = voters(n1=7, n2=5, n3=6)
OWN = OwnState(
    process=N1, epoch=5, voters=THREE, voters_index=3, position=(4, 20), position_at_start=(4, 20), round=100
)
FOUNDER = evolve(OWN, voters=voters(n1=7), is_self_organizing=True)
ONLY_VOTER = evolve(FOUNDER, has_non_voters=True)
BESIDE_A_RIVAL = evolve(OWN, rival_seconds=COPY_SECONDS + 1)
SAVED = Saved(
    hard_state=HardState(term=4, vote="n2", promise_seconds=0.6, disk_id=7),
    snapshot=Snapshot(index=20, term=4, state=GroupState(members=THREE, members_index=3)),
)


def reason_of(own, evidence):
    reset = find_reset(own, evidence)
    return reset and reset.reason


def greeting(members=THREE, sender=N2, **fields):
    return Evidence(sender=sender, introduction=Introduction(members=members, **fields))


def seen(members=THREE, incarnation=50, disk_id=7, **fields):
    process = Process(name="n1", incarnation=incarnation, disk_id=disk_id)
    return greeting(members, last_seen=LastSeen(process=process, **fields))


def recorded(epoch=5, names=("n8", "n9"), index=7):
    return Evidence(recorded=RecordedEpoch(epoch=epoch, voters=names, voters_index=index))


def later(own):
    return evolve(own, running_seconds=COPY_SECONDS + 1)


TABLE = {
    "nothing": (OWN, Evidence(), None),
    "other owner": (OWN, Evidence(is_of_other_owner=True), Reason.OTHER_OWNER),
    "later epoch": (OWN, Evidence(peer_epoch=6), Reason.RECOVERED),
    "later epoch in Kubernetes": (evolve(OWN, is_in_kubernetes=True), Evidence(peer_epoch=6), Reason.NEXT_EPOCH),
    "later record": (OWN, recorded(epoch=6), Reason.NEXT_EPOCH),
    "API server from a backup": (OWN, recorded(epoch=4), None),
    "voters replaced": (OWN, recorded(), Reason.VOTERS_REPLACED),
    "one voter left": (OWN, recorded(names=("n2", "n9")), None),
    "older record": (OWN, recorded(index=3), None),
    "no voters known": (evolve(OWN, voters=()), recorded(), None),
    "no voters recorded": (OWN, recorded(names=()), None),
    "disks lost": (OWN, Evidence(are_disks_lost=True), Reason.DISKS_LOST),
    "reconnect": (later(OWN), seen(round=100, term=4, index=20, is_running=True), None),
    "restart": (OWN, seen(incarnation=49, round=999, term=4, index=20), None),
    "restart after a power cut": (OWN, seen(incarnation=49, is_running=True), None),
    "log cut in a later term": (OWN, seen(term=3, index=30), None),
    "reinstalled": (later(OWN), seen(incarnation=99, disk_id=8, term=9, is_running=True), None),
    "later run": (OWN, seen(incarnation=51), Reason.OLD_DISK),
    "later term": (OWN, seen(incarnation=49, term=5), Reason.OLD_DISK),
    "longer log": (OWN, seen(incarnation=49, term=4, index=21), Reason.OLD_DISK),
    "longer log, new term": (evolve(OWN, position=(5, 21)), seen(incarnation=49, term=4, index=21), Reason.OLD_DISK),
    "progress of this run": (evolve(OWN, position=(5, 21)), seen(term=5, index=21), None),
    "snapshot with memory": (later(OWN), seen(round=101), Reason.OLD_DISK),
    "one late report": (later(OWN), seen(incarnation=49, is_running=True), None),
    "rival has ended": (BESIDE_A_RIVAL, seen(incarnation=49), None),
    "rival was displaced": (BESIDE_A_RIVAL, seen(is_running=True), None),
    "copy": (BESIDE_A_RIVAL, seen(incarnation=49, is_running=True), Reason.COPY),
    "copy with memory": (later(ONLY_VOTER), seen(voters(n1=7), round=101, is_running=True), Reason.COPY),
    "only voter": (ONLY_VOTER, seen(voters(n1=7), term=5), Reason.OLD_ONLY_DISK),
    "only voter or its copy": (ONLY_VOTER, seen(voters(n1=7), incarnation=51, is_running=True), None),
    "only voter then": (ONLY_VOTER, seen(term=5), Reason.OLD_DISK),
    "only voter now": (OWN, seen(voters(n1=7), term=5), Reason.OLD_DISK),
    "only voter in Kubernetes": (
        evolve(ONLY_VOTER, is_in_kubernetes=True),
        seen(voters(n1=7), term=5),
        Reason.OLD_DISK,
    ),
}


@pytest.mark.parametrize(("own", "evidence", "reason"), TABLE.values(), ids=TABLE)
def test_evidence_gives_its_reason(own, evidence, reason):
    assert reason_of(own, evidence) is reason


@pytest.mark.parametrize(
    ("known", "has_state", "is_over"),
    [
        (voters(n2=1), True, True),
        (voters(n2=5), True, False),  # it was away
        (voters(n2=0), True, False),  # it was never heard
        (voters(n2=1), False, False),  # it has not bootstrapped a cluster yet
        (voters(n2=1, n3=6, n4=8), True, False),  # the others are a majority
        (voters(n3=1), True, False),
    ],
)
def test_cluster_is_over_when_its_only_voter_founds_another(known, has_state, is_over):
    own = evolve(ONLY_VOTER, voters=known)
    assert reason_of(own, greeting(has_state=has_state)) is (Reason.NEW_FOUNDER if is_over else None)
    assert reason_of(evolve(own, is_self_organizing=False), greeting(has_state=has_state)) is None


@pytest.mark.parametrize(
    ("others", "is_over"),
    [
        (voters(n2=5), True),  # both are configured as the first
        (voters(n1=9, n2=5, n3=6), True),  # it has lost its disk, and starts as the first again
        (THREE, False),  # this cluster, as it was or will be
        (voters(n1=0, n2=0, n3=0), False),  # others join this cluster after a recovery
        (voters(n1=9), False),  # the cluster that it had before, in which nobody else votes
    ],
)
def test_founder_that_is_alone_joins_another_cluster(others, is_over):
    for evidence in (greeting(others), Evidence(found_voters=others, found_epoch=5)):
        assert reason_of(FOUNDER, evidence) is (Reason.OTHER_CLUSTER if is_over else None)
        assert reason_of(ONLY_VOTER, evidence) is None
    assert reason_of(FOUNDER, Evidence(found_voters=others, found_epoch=4)) is None


@pytest.mark.parametrize("reason", sorted({*Reason} - {Reason.OTHER_OWNER}, key=str))
def test_reset_keeps_the_disk_id_only_with_the_log(reason):
    new = state_after(Reset(reason, keep=("n1",)), SAVED, own="n1", rng=Random(1))
    keeps_log = reason in (Reason.RECOVERY, Reason.OLD_ONLY_DISK, Reason.NEW_KEY)
    assert new.hard_state.promise_seconds == 0.6
    assert (new.snapshot.index >= 20) is keeps_log
    assert (new.hard_state.disk_id == 7) is keeps_log
    assert ("n1" in [record.name for record in members_of(new)]) is keeps_log


@pytest.mark.parametrize(
    ("reset", "cluster", "name"),
    [
        (Reset(Reason.OLD_DISK), "c", "state.old"),
        (Reset(Reason.NEXT_EPOCH, epoch=EPOCH_STEP), "c", "state.epoch-0"),
        (Reset(Reason.NEW_KEY), "renamed", "state.old"),
        (Reset(Reason.OTHER_OWNER), "renamed", "state.old"),
    ],
)
def test_reset_keeps_the_old_state_in_another_file(tmp_path, reset, cluster, name):
    Storage(tmp_path, cluster="c", member="n1").save(Ready(hard_state=SAVED.hard_state, snapshot=SAVED.snapshot))
    before = (tmp_path / "state").read_bytes()
    storage = Storage(tmp_path, cluster=cluster, member="n1")
    assert storage.is_of_other_owner() is (cluster != "c")
    assert reset_state(storage, reset) == tmp_path / name
    assert (tmp_path / name).read_bytes() == before
    assert storage.load() == state_after(reset, SAVED, own="n1", rng=Random(1))
