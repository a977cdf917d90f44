"""A group whose chosen member does not get the lease goes to the next member, whatever the cause."""

import pytest
from attrs import evolve
from tests.simulators.raft.group import Group

from kubevip import DrainedBackends
from kubevip_election_raft._candidates import _cause_of
from kubevip_election_raft._consensus.choices import watchdog
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.promise.readiness import ANSWER_VALID_SECONDS
from kubevip_election_raft._consensus.values.entries import Grant, Placement, Process
from kubevip_election_raft._membership.gossip import Gossip
from kubevip_election_raft._report.remedies import describe_lease_failures
from kubevip_election_raft._wire.codec import Ping

#: The watchdog's patience, the time until the holder reports, and one review.
FEW_SECONDS = 4.1


def five():
    group = Group(5)
    group.elect()
    group.advance(0.5)
    return group


def move(group, to):
    assert group["n1"].move("g", to, group.now) == ""
    group.do("n1", Node.tick)


def ignore_requests(group):
    for name in group.names:
        promises = group[name].voter.promises
        promises._newest[group["n2"].process.member] = (99, 0)


def reach_only_the_leader(group):
    group.blocked |= {("n2", name) for name in ("n3", "n4", "n5")}


def never_ask(group):
    group["n2"].leases.holder.place = lambda *arguments, **options: None


def lose_the_answers(group):
    group["n2"].leases.on_response = lambda *arguments: None


CAUSES = [ignore_requests, reach_only_the_leader, never_ask, lose_the_answers]


def run_trials(group, seconds):
    for _ in range(int(seconds)):
        for name in group.names:
            group.do(name, Node.check_readiness)
        group.advance(1.0)


@pytest.mark.parametrize("cause", CAUSES)
def test_group_moves_on_when_its_member_gets_no_lease(cause):
    group = five()
    cause(group)
    move(group, "n2")
    group.advance(1.0)
    assert group.holders == []
    group.advance(FEW_SECONDS - 1.0)
    (holder,) = group.holders
    reason = _cause_of(group[holder].state.holdings["g"].failover, 0.0)
    assert (reason.why, reason.kind) == ("n2 did not get the lease", "unserved")
    (notice,) = describe_lease_failures(group["n1"])
    assert notice.startswith("n2 did not get the lease of a group")


@pytest.mark.parametrize("cause", CAUSES)
def test_drained_member_holds_when_the_fit_one_gets_no_lease(cause):
    group = five()
    cause(group)
    for name in ("n3", "n4", "n5", "n1"):
        group.offer(name, 0)
    group.advance(FEW_SECONDS)
    assert len(group.holders) == 1
    before = group["n1"].raft.log.last_index
    group.advance(watchdog.SHORTEST_PROBATION_SECONDS - 2)
    assert group["n1"].raft.log.last_index == before


def test_member_gets_groups_again_after_its_probation():
    group = five()
    reach_only_the_leader(group)
    for name in ("n3", "n4", "n5", "n1"):
        group.offer(name, 0)
    group.advance(FEW_SECONDS)
    group.heal()
    group.advance(watchdog.SHORTEST_PROBATION_SECONDS + 1)
    assert group.holders == ["n2"]
    assert list(describe_lease_failures(group["n1"])) == []


def test_leader_gives_its_own_group_away_without_a_lease():
    group = five()
    group["n1"].leases.on_response = lambda *arguments: None
    group.advance(FEW_SECONDS + 0.5)
    assert group.holders == ["n2"]


def test_only_the_group_without_a_lease_moves():
    group = Group(groups=("g", "h", "i", "j"))
    group.advance(2.0)
    before = {name: group.holders_of(name) for name in group.groups}
    (holder,) = before.pop("g")
    group[holder].leases.holder.release(["g"], group.now)  # it stops asking, and tells nobody
    group.advance(FEW_SECONDS + 0.5)
    assert len(group.holders) == 1
    assert group.holders != [holder]
    assert {name: group.holders_of(name) for name in before} == before


def test_member_may_wait_for_a_long_promise_to_another():
    group = five()
    move(group, "n3")
    group.advance(0.5)
    group.do("n3", lambda node, now: node.lengthen(8.0, now))
    group.advance(0.5)
    group.members["n3"].is_withdrawing = False
    move(group, "n2")
    group.advance(9.0)
    assert group.holders == ["n2"]
    assert list(describe_lease_failures(group["n1"])) == []


@pytest.mark.parametrize(("promise_seconds", "timeout_seconds"), [(0.18, 2.0), (1.2, 2.4), (6.0, 12.0)])
def test_member_gets_two_promises_of_time_for_its_lease(promise_seconds, timeout_seconds):
    dog = watchdog.Watchdog(0.0)
    unserved = {"g": Placement(process=Process(name="n2", incarnation=1), grant=Grant(term=1, index=1))}
    for now in (0.0, timeout_seconds - 0.01):
        dog.review(unserved, promise_seconds, now)
        assert dog.overdue == {}
    dog.review(unserved, promise_seconds, timeout_seconds)
    assert dog.overdue == unserved


def test_probation_doubles_when_the_member_fails_again():
    process = Process(name="n2", incarnation=1)
    dog = watchdog.Watchdog(0.0)
    now = 0.0
    lengths = []
    for index in range(8):
        unserved = {"g": Placement(process=process, grant=Grant(term=1, index=index))}
        dog.review(unserved, 0.18, now)
        dog.review(unserved, 0.18, now + watchdog.TIMEOUT_SECONDS)
        lengths.append(dog.on_probation[process].seconds)
        now = dog.on_probation[process].ends_at
    assert lengths == [10, 20, 40, 80, 160, 320, 600, 600]
    assert evolve(process, incarnation=2) not in dog.on_probation, "a restart may have fixed it"


@pytest.mark.parametrize("cause", [ignore_requests, reach_only_the_leader, lose_the_answers])
def test_member_is_no_spare_when_no_quorum_answers_it(cause):
    group = five()
    holder, spare = (Gossip(group[name], DrainedBackends()) for name in ("n1", "n2"))

    def without_spare():
        holder.hear("n2", spare.complete(Ping(), group.now))
        return holder.find_groups_without_spare(["n3", "n4", "n5"])

    assert without_spare() == ["g"], "nothing is known yet"
    run_trials(group, 1)
    assert without_spare() == []
    cause(group)
    run_trials(group, ANSWER_VALID_SECONDS + 2)
    assert without_spare() == ["g"]
    (notice,) = describe_lease_failures(group["n2"])
    assert notice.startswith("n2 cannot take over")


def test_leader_avoids_a_member_that_no_quorum_answers():
    group = five()
    reach_only_the_leader(group)
    run_trials(group, ANSWER_VALID_SECONDS + 2)
    assert group["n1"].move("g", "n2", group.now) == "n2 does not reach a quorum of the voters"
    group.offer("n1", 0)
    group.advance(0.1)
    assert group.holders == ["n3"]
    group.heal()
    run_trials(group, 2)
    move(group, "n2")
    group.advance(0.1)
    assert group.holders == ["n2"]


def test_outage_of_the_quorum_counts_against_no_member():
    group = five()
    group.cut_off("n2")
    run_trials(group, ANSWER_VALID_SECONDS + 2)
    assert not group["n2"].roster.offers.lacks_quorum


def test_trial_shortens_no_promise():
    group = five()
    group.do("n1", lambda node, now: node.lengthen(8.0, now))
    group.advance(0.1)
    group.members["n1"].is_withdrawing = False
    move(group, "n2")
    run_trials(group, 7)
    assert group["n1"].leases.holder.claims == ()
    assert [group[name].promised_to("g", group.now) for name in group.names] == ["n1"] * 5
