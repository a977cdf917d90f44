"""The cost of the long promise of `steady` in everyday operations, on virtual time."""

from random import Random

import pytest
from tests.simulators.raft.group import Group

from kubevip_election_raft._consensus.values.messages import AppendEntries, Goodbye
from kubevip_election_raft._consensus.values.timing import STEADY
from kubevip_election_raft._election import STEADY_VOTE_SECONDS
from kubevip_election_raft._report.remedies import describe_lease_failures

PROMISE = STEADY.promise_seconds


def start(size=3, **options):
    group = Group(size, timing=STEADY, **options)
    group.elect()
    group.advance(10)
    return group


def time_until(group, is_done):
    began = group.now
    while not is_done():
        group.advance(0.01)
        assert len(group.holders) <= 1
        assert group.now < began + 60
    return group.now - began


def stop(group, name):
    group.offer(name, is_leaving=True)
    group.advance(0.01)
    group.offer(name, None, is_leaving=True)
    group.do(name, lambda node, now: node.resign(now))
    group.advance(0.01)
    group.crash(name)


def kill(group, name):
    group.crash(name)
    for other in group.names:
        group.say(group[name].process, other, Goodbye())


@pytest.mark.parametrize("seed", range(5))
def test_power_cut_costs_one_promise(seed):
    group = start(rng=lambda name: Random(f"{name}{seed}"))
    group.crash("n1")
    assert PROMISE - STEADY.heartbeat_seconds <= time_until(group, lambda: group.holders) <= PROMISE + 0.03


def test_witness_with_the_only_current_log_leads_soon():
    group = start(groups=("g", "h"))
    group.offer("n3", None)
    group.cut_off("n2")
    group.groups = ("g", "h", "new")
    group.offer("n1")
    group.advance(1)
    assert group["n3"].raft.log.last_index > group["n2"].raft.log.last_index
    group.crash("n1")
    group.heal()
    assert time_until(group, lambda: group.holders == ["n2"]) <= PROMISE + 3 + 2 * STEADY.rank_seconds


@pytest.mark.parametrize(("was_just_elected", "seconds"), [(False, PROMISE + 0.7), (True, STEADY_VOTE_SECONDS - 0.4)])
def test_voter_of_two_passes_its_vote_in_time(was_just_elected, seconds):
    group = start(1, max_voters=5)
    group.invite("n2")
    group.advance(10)
    if was_just_elected:
        group.restart("n1")
        time_until(group, lambda: group.leaders and group.holders)
        group.advance(STEADY.heartbeat_seconds)  # until it has heard n2
    group.offer("n1", is_leaving=True)
    group.advance(0.01)

    def has_voters(*names):
        assert group.holders == ["n2"]
        return tuple(record.name for record in group["n1"].state.agreed.members) == names

    until_first_change = time_until(group, lambda: has_voters("n1", "n2"))
    between_changes = time_until(group, lambda: has_voters("n2"))
    assert PROMISE - 0.02 <= between_changes <= seconds - until_first_change


def test_stopping_voter_does_not_warn_of_its_successor():
    """It has not asked the new voter for a promise yet."""
    group = start(1, max_voters=5)
    group.invite("n2")
    group.advance(10)
    group.offer("n1", is_leaving=True)
    group.advance(1.5)
    group.do("n1", lambda node, now: node.check_readiness(now))
    assert not list(describe_lease_failures(group["n1"]))


def test_joining_member_forgets_a_leader_that_sent_no_log():
    """In Kubernetes, only a member without a leader starts the next epoch."""
    group = start(1, max_voters=5)
    group.crash("n1")
    group.join("n2")
    heartbeat = AppendEntries(term=1, round=1, previous_index=3, previous_term=1, commit=3, seconds=PROMISE)
    group.say(group["n1"].process, "n2", heartbeat)
    assert group["n2"].state.leader == "n1"
    assert time_until(group, lambda: group["n2"].state.leader is None) < 4


@pytest.mark.parametrize("first", [stop, kill, Group.crash])
@pytest.mark.parametrize("second", [stop, kill, Group.crash])
@pytest.mark.parametrize("size", [3, 5])
def test_cluster_survives_two_faults_a_second_apart(size, first, second):
    """The first node is back at once. With three voters, the quorum needs it."""
    group = start(size)
    first(group, "n1")
    group.advance(0.5)
    group.restart("n1")
    group.advance(0.5)
    second(group, "n2")
    # At the end of its silence, the restarted voter grants the last request of a holder that has vanished meanwhile.
    silence = PROMISE - 0.5 if size == 3 and second is Group.crash else 0
    assert time_until(group, lambda: group.holders) <= silence + PROMISE + 0.05
