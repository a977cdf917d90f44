"""The simulator finds no fault in the protocol, and finds the fault of each broken variant of it.

KUBEVIP_SEEDS=5000 plays more schedules. They include repeated partitions, slow and asymmetric links, pauses, clocks at
different rates, and crashes around a save.
"""

from __future__ import annotations

import math
import os
import re
import subprocess
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from random import Random

import pytest
from attrs import evolve
from tests.simulators.raft.scenarios import Machine, Scenario, draw_scenario
from tests.simulators.raft.simulator import ViolationError, World, failures, main
from tests.stages import two_quick
from tests.support.checkout import ROOT

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.promise import holder_side
from kubevip_election_raft._consensus.promise.claimed import ClaimState
from kubevip_election_raft._consensus.promise.voter_side import AddressedResponse, Promises
from kubevip_election_raft._consensus.state.introductions import Introductions
from kubevip_election_raft._consensus.values.entries import Entry, Grant, MemberRecord, Placement, Process
from kubevip_election_raft._consensus.values.messages import (
    Claim,
    Goodbye,
    MembersResponse,
    PreVoteResponse,
    PromiseRequest,
    PromiseResponse,
    TimeoutNow,
)
from kubevip_election_raft._consensus.values.ready import Failover, Ready, Role

pytestmark = pytest.mark.computing

SEEDS = int(os.environ.get("KUBEVIP_SEEDS", "48"))


@pytest.mark.parametrize("seed", two_quick(range(SEEDS)))
def test_invariants_hold_in_every_schedule(seed: int) -> None:
    World(seed).run()


def test_simulator_replays_a_schedule() -> None:
    def play() -> list[str]:
        world = World(7, trace=True)
        world.run()
        return world.trace or []

    first = play()
    assert first == play()
    assert len(first) > 100


def test_simulator_prints_how_to_replay_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    class Failing(World):
        def run(self) -> None:
            if self.seed == 12:
                self.fail("this does not hold")

    assert main(["--first", "10", "--seeds", "5"], Failing) == 1
    assert capsys.readouterr().out.splitlines() == [
        "seed 12, 0.0000 s: this does not hold",
        f"  {sys.executable} -m tests.simulators.raft.simulator --replay 12",
        "5 schedules, 1 failed",
    ]


class AlwaysFailing(World):
    def run(self) -> None:
        self.fail("this does not hold")


@pytest.mark.process
def test_parts_in_several_processes_play_each_seed_once() -> None:
    module = "tests.plugins.election_raft.simulation.test_simulation"
    program = f"import sys, {module} as it; sys.exit(it.main(sys.argv[1:], it.AlwaysFailing))"
    command = [sys.executable, "-c", program, "--first=10", "--seeds=5", "--jobs=2", "--parts=2"]
    replayed = []
    for part in (1, 2):
        done = subprocess.run([*command, f"--part={part}"], cwd=ROOT, capture_output=True, text=True, check=False)
        assert done.returncode == 1
        replayed += re.findall(r"--replay (\d+)", done.stdout)
    assert sorted(replayed) == ["10", "11", "12", "13", "14"]


@pytest.mark.parametrize("part", ["0", "3"])
def test_simulator_refuses_a_part_that_does_not_exist(part: str) -> None:
    with pytest.raises(SystemExit):
        main(["--parts", "2", "--part", part])


def test_simulator_draws_every_kind_of_schedule() -> None:
    drawn = [draw_scenario(Random(seed)) for seed in range(200)]
    assert {scenario.members for scenario in drawn} == {2, 3, 4, 5}
    assert {scenario.is_reckless for scenario in drawn} == {True, False}
    assert {scenario.skew for scenario in drawn} == {0.0, 0.083}
    assert {scenario.latest_start for scenario in drawn} == {0.0, 1.5}
    assert {"wipe" in scenario.harms for scenario in drawn} == {True, False}
    assert {(scenario.bystanders, scenario.loses_one) for scenario in drawn} == {(0, False), (1, False), (1, True)}


# Broken variants. Each takes one rule out of a sound node; `World(prepare=...)` calls it with every node that starts.


def counts_the_lease_from_receipt(node: Node) -> None:
    answer = node.leases.holder.answer

    def from_receipt(voter: str, response: PromiseResponse, now: float) -> None:
        asked = dict(node.leases.holder._replies.asked)
        if response.round in asked:
            node.leases.holder._replies.asked[response.round] = now, now + node.leases.holder._lease_seconds
        answer(voter, response, now)
        node.leases.holder._replies.asked = asked

    node.leases.holder.answer = from_receipt


def ignores_the_round_of_an_answer(node: Node) -> None:
    answer = node.leases.holder.answer

    def newest(voter: str, response: PromiseResponse, now: float) -> None:
        answer(voter, evolve(response, round=max(node.leases.holder._replies.asked, default=0)), now)

    node.leases.holder.answer = newest


def counts_a_refusal(node: Node) -> None:
    answer = node.leases.holder.answer
    node.leases.holder.answer = lambda voter, response, now: answer(voter, evolve(response, refused=()), now)


def forgets_its_promises_at_a_restart(node: Node) -> None:
    node.voter.promises.silent_until = -math.inf


def keeps_silent_for_its_own_promise_only(node: Node) -> None:
    """As if it did not save how long a promise others had of it."""
    voter = node.voter
    silent_until = voter.silent_until - max(0.0, voter.hard_state.promise_seconds - node.timing.promise_seconds)
    voter.silent_until = voter.promises.silent_until = silent_until


def forgets_long_promises_before_they_are_over(node: Node) -> None:
    """As if only the next start had to know how long a promise there was before this one."""
    voter = node.voter
    voter.hard_state = evolve(voter.hard_state, promise_seconds=node.timing.promise_seconds)


def forgets_the_length_of_what_waits(node: Node) -> None:
    """As if nothing were promised that was asked for while it kept silent after its start."""
    voter = node.voter
    promise = node.voter.promise
    voter.promises.__class__ = _Forgetful

    def without_settling_later(*arguments):
        before = voter.settles_at, dict(voter._long_promise_ends)
        response = promise(*arguments)
        voter.settles_at, voter._long_promise_ends = before
        return response

    voter.promise = without_settling_later


class _Forgetful(Promises):
    longest_deferred_seconds = 0.0


def promises_others_more_than_its_disk_knows(node: Node) -> None:
    give = node.leases._give_promise
    node.leases._give_promise = lambda to, response, seconds, now: give(
        to, response, seconds * (to == node.process), now
    )


def promises_itself_more_than_its_disk_knows(node: Node) -> None:
    give = node.leases._give_promise
    node.leases._give_promise = lambda to, response, seconds, now: give(
        to, response, seconds * (to != node.process), now
    )


def answers_before_its_disk_does(node: Node) -> None:
    node.outbox.send_after_save = lambda to, message: node.outbox.send((to,), message)


def lets_others_be_released_with_its_own(node: Node) -> None:
    """As if a deferred request were answered despite other promises in its way."""
    promises = node.voter.promises
    ask = promises.ask

    def without_others(
        process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> PromiseResponse | None:
        if (deferred := promises._waiting.get(process.name)) is not None and deferred.request is request:
            for claim in request.claims:
                promises._given.pop(claim.group, None)
        return ask(process, request, agreed, now)

    promises.ask = without_others


def does_not_bind_itself(node: Node) -> None:
    promises = node.voter.promises
    ask = promises.ask

    def without_own(
        process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> PromiseResponse | None:
        if process != node.process:
            for group in [group for group, given in promises._given.items() if given.to == node.process]:
                del promises._given[group]
        return ask(process, request, agreed, now)

    promises.ask = without_own


def promises_for_its_own_time(node: Node) -> None:
    """As if a holder had other timings than its voters, and they did not heed its."""
    promises = node.voter.promises
    ask = promises.ask

    def own(
        process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> PromiseResponse | None:
        return ask(process, evolve(request, seconds=node.timing.promise_seconds), agreed, now)

    promises.ask = own


def lets_anybody_release(node: Node) -> None:
    """As if a promise did not name the process that it was given to."""
    promises = node.voter.promises
    release = promises.release

    def anybody(
        process: Process, claims: Collection[Claim], agreed: Mapping[str, Placement], now: float
    ) -> list[AddressedResponse]:
        for claim in claims:
            if (given := promises._given.get(claim.group)) is not None:
                promises._given[claim.group] = evolve(given, to=process, grant=claim.grant)
        return release(process, claims, agreed, now)

    promises.release = anybody


def lets_an_old_release_count(node: Node) -> None:
    """As if a promise did not name the grant that it was given for."""
    promises = node.voter.promises
    release = promises.release

    def any_grant(
        process: Process, claims: Collection[Claim], agreed: Mapping[str, Placement], now: float
    ) -> list[AddressedResponse]:
        for claim in claims:
            given = promises._given.get(claim.group)
            if given is not None and given.to == process:
                promises._given[claim.group] = evolve(given, grant=claim.grant)
        return release(process, claims, agreed, now)

    promises.release = any_grant


def ignores_the_grant_of_an_answer(node: Node) -> None:
    """As if a late answer for a released claim counted for a newer placement."""
    holder = node.leases.holder
    place = holder.place

    def with_any_round(groups: list[str], grant: Grant, failover: Failover, *, is_committed: bool, now: float) -> None:
        with holder.batch(now):
            place(groups, grant, failover, is_committed=is_committed, now=now)
            for claim_set in holder._claim_sets.select(groups):
                claim_set.first_round = 0

    holder.place = with_any_round


def releases_what_is_still_up(node: Node) -> None:
    """As if a member released a group before its addresses are withdrawn."""
    withdraw = node.leases.holder.withdraw

    def hasty(groups: list[str], now: float) -> tuple[Claim, ...]:
        claim_sets = node.leases.holder._claim_sets.select(groups)
        committed = [claim_set for claim_set in claim_sets if claim_set.state is not ClaimState.PROPOSED]
        agreed = [group for claim_set in committed for group in claim_set.claims]
        return withdraw(agreed, now) + node.leases.holder.release(agreed, now)

    node.leases.holder.withdraw = hasty


def believes_a_goodbye_for_every_run(node: Node) -> None:
    promises = node.voter.promises
    end_promises_to = promises.end_promises_to

    def any_run(process: Process, agreed: Mapping[str, Placement], now: float) -> list[AddressedResponse]:
        for group, given in promises._given.items():
            if given.to.name == process.name:
                promises._given[group] = evolve(given, to=process)
        return end_promises_to(process, agreed, now)

    promises.end_promises_to = any_run


def votes_for_a_log_that_lacks_entries(node: Node) -> None:
    node.raft.log.is_not_ahead_of = lambda index, term: True


def appends_without_looking_at_what_is_before(node: Node) -> None:
    merge = node.raft.log.merge

    def blindly(previous_index: int, previous_term: int, entries: Sequence[Entry]) -> bool:
        known = node.raft.log.term_at(previous_index)
        return merge(previous_index, previous_term if known is None else known, entries)

    node.raft.log.merge = blindly


def stands_without_a_pre_vote(node: Node) -> None:
    node.raft._start_pre_vote = node.raft._start_election


def stands_when_a_leader_of_long_ago_says_so(node: Node) -> None:
    on_timeout_now = node.raft.on_timeout_now

    def late(sender: Process, message: TimeoutNow, now: float) -> None:
        if node.state.role is not Role.LEADER:
            node.raft.leader_name = sender.name
        on_timeout_now(sender, evolve(message, term=node.raft.term), now)

    node.raft.on_timeout_now = late


def leads_on_without_answers(node: Node) -> None:
    lead = node.raft._become_leader

    def forever(now: float) -> None:
        lead(now)
        leader = node.raft.leader
        assert leader is not None
        leader.ends_at = math.inf
        leader._when_it_ends = lambda: math.inf

    node.raft._become_leader = forever


def changes_members_twice_within_a_promise(node: Node) -> None:
    change = node.change_members

    def at_once(member: MemberRecord, *, is_removal: bool, now: float) -> MembersResponse:
        if node.raft.leader is not None:
            node.raft.leader.members_since = -math.inf
            node.placing.leaving_members[member.name] = now
        return change(member, is_removal=is_removal, now=now)

    node.change_members = at_once


def does_so_and_counts_voters_that_know_newer_members(node: Node) -> None:
    changes_members_twice_within_a_promise(node)
    answer = node.leases.holder.answer
    node.leases.holder.answer = lambda voter, response, now: answer(voter, evolve(response, members_index=0), now)


def holds_by_members_that_nobody_agreed_to(node: Node) -> None:
    """As if the newest list counted for promises, as it does for votes and entries, and for whom to follow."""
    finish = node._finish_step
    node.roster.is_agreed_voter = lambda sender: False

    def count_newest(now: float) -> None:
        index = node.raft.log.members()[0]
        if index != node.leases.holder._replies.members_index:
            node.leases.holder.set_voters(node.members, index, now)

    def finish_with_newest(now: float) -> Ready:
        count_newest(now)
        return finish(now)

    node.leases.count_on_agreed_voters = count_newest
    node._finish_step = finish_with_newest


class _Hasty(Introductions):
    """As if a newcomer asked no other member."""

    group = None
    is_complete = True

    @property
    def founders(self) -> tuple[MemberRecord, ...]:
        return tuple(
            evolve(record, disk_id=self._own.disk_id if record.name == self._own.name else 0) for record in self.listed
        )


def founds_a_group_without_asking(node: Node) -> None:
    node.roster.introductions.__class__ = _Hasty


def stands_only_for_what_it_can_hold(node: Node) -> None:
    """As if a witness never led, not even when it alone is left with all that was agreed."""
    stand = node.raft._start_pre_vote

    def hold_back(now: float) -> None:
        if node.raft.timer.is_candidate:
            stand(now)
        else:
            node.raft.timer.wait(now)

    node.raft._start_pre_vote = hold_back


#: The disk of one of three is lost before all know all: only that it asks keeps it from voting twice.
LOST_DISK = Scenario(
    is_reckless=True,
    loss=0.1,
    faults_per_second=20.0,
    seconds=1.2,
    groups=1,
    harms=("wipe", "cut_off", "mend", "stand"),
)

RECKLESS = Scenario(is_reckless=True, faults_per_second=8.0, groups=1)
CRASHES = evolve(RECKLESS, harms=("crash_quickly", "crash_quickly", "cut_off", "mute", "stand", "move", "mend"))
STALLS = evolve(CRASHES, faults_per_second=16.0, promises=(0.0, 1.0), harms=(*CRASHES.harms, *["stall_disk"] * 3))
LATE_ANSWERS = evolve(RECKLESS, slow=0.5, slowest=0.3, harms=("mute", "mute", "move", "stand", "mend"))
LATE_RELEASES = evolve(
    RECKLESS, duplication=0.5, slow=0.3, slowest=1.0, harms=("move", "move", "stand", "pause", "mend")
)
BACK_AND_FORTH = Scenario(
    slow=0.3, slowest=0.3, loss=0.0, duplication=0.5, faults_per_second=25.0, harms=("move",), groups=1, skew=0.0
)
LOST_ENTRIES = Scenario(loss=0.2, faults_per_second=16.0, harms=("crash_quickly", "move", "resign", "cut_off", "mend"))
LATE_WORDS = Scenario(slow=0.3, slowest=1.0, duplication=0.3, harms=("resign", "resign", "cut_off", "mend"))
LATE_GOODBYES = Scenario(
    slow=0.3,
    slowest=1.5,
    loss=0.0,
    duplication=1.0,
    faults_per_second=20.0,
    harms=("die", "move", "move", "move", "move"),
    groups=1,
)

RESHAPED = Scenario(
    members=5,
    loss=0.1,
    slow=0.3,
    faults_per_second=20.0,
    groups=1,
    harms=("reshape", "reshape", "reshape", "mute", "cut_off", "mend", "move"),
)

SPLIT = Scenario(
    members=4, seconds=2.5, loss=0.0, slow=0.0, faults_per_second=10.0, groups=1, splits=0.5, harms=("reshape",)
)

#: Leases of before the first change are long enough to be there after the second one.
SPLIT_FOR_LONG = evolve(SPLIT, members=5, seconds=2.0, faults_per_second=20.0, splits=0.3, promises=(0.0, 1.0, 1.0))

WITNESSED = Scenario(
    loss=0.0,
    faults_per_second=12.0,
    groups=1,
    bystanders=1,
    loses_one=True,
    harms=("cut_off", "crash", "mend", "move", "pause"),
)

#: Where the search for a rare finding begins: at the first schedule that showed it.
FIRST_SEEDS: Mapping[Callable[[Node], None], int] = {
    counts_a_refusal: 15,
    forgets_its_promises_at_a_restart: 18,
    keeps_silent_for_its_own_promise_only: 48,
    forgets_long_promises_before_they_are_over: 94,
    forgets_the_length_of_what_waits: 88,
    promises_others_more_than_its_disk_knows: 289,
    promises_itself_more_than_its_disk_knows: 652,
    does_not_bind_itself: 143,
    promises_for_its_own_time: 16,
    lets_anybody_release: 7,
    believes_a_goodbye_for_every_run: 432,
    changes_members_twice_within_a_promise: 60,
    does_so_and_counts_voters_that_know_newer_members: 85,
    holds_by_members_that_nobody_agreed_to: 205,
    founds_a_group_without_asking: 114,
    leads_on_without_answers: 12,
}

TWO_HOLDERS = "before the lease of"
LOG_DIFFERS = "leads without the committed|as committed, and others|and .* elsewhere"


@pytest.mark.parametrize(
    ("broken", "scenario", "finding"),
    [
        (counts_the_lease_from_receipt, LATE_ANSWERS, TWO_HOLDERS),
        (ignores_the_round_of_an_answer, LATE_ANSWERS, TWO_HOLDERS),
        (counts_a_refusal, None, TWO_HOLDERS),
        (forgets_its_promises_at_a_restart, None, TWO_HOLDERS),
        (keeps_silent_for_its_own_promise_only, evolve(CRASHES, mixed_timing=True), TWO_HOLDERS),
        (forgets_long_promises_before_they_are_over, evolve(CRASHES, promises=(0.0, 1.0)), TWO_HOLDERS),
        (forgets_the_length_of_what_waits, evolve(CRASHES, promises=(0.0, 1.0)), TWO_HOLDERS),
        (promises_others_more_than_its_disk_knows, STALLS, TWO_HOLDERS),
        (promises_itself_more_than_its_disk_knows, STALLS, TWO_HOLDERS),
        (answers_before_its_disk_does, STALLS, "before it is saved"),
        (lets_others_be_released_with_its_own, LATE_RELEASES, TWO_HOLDERS),
        (does_not_bind_itself, None, TWO_HOLDERS),
        (promises_for_its_own_time, evolve(RECKLESS, mixed_timing=True), TWO_HOLDERS),
        (lets_anybody_release, LATE_RELEASES, TWO_HOLDERS),
        (lets_an_old_release_count, BACK_AND_FORTH, TWO_HOLDERS),
        (ignores_the_grant_of_an_answer, BACK_AND_FORTH, TWO_HOLDERS),
        (releases_what_is_still_up, None, TWO_HOLDERS),
        (believes_a_goodbye_for_every_run, LATE_GOODBYES, TWO_HOLDERS),
        (changes_members_twice_within_a_promise, SPLIT_FOR_LONG, TWO_HOLDERS),
        (does_so_and_counts_voters_that_know_newer_members, RESHAPED, TWO_HOLDERS),
        (holds_by_members_that_nobody_agreed_to, SPLIT, TWO_HOLDERS),
        (founds_a_group_without_asking, LOST_DISK, LOG_DIFFERS),
        (votes_for_a_log_that_lacks_entries, LOST_ENTRIES, LOG_DIFFERS),
        (appends_without_looking_at_what_is_before, LOST_ENTRIES, LOG_DIFFERS),
        (stands_without_a_pre_vote, Scenario(), "although no majority would vote"),
        (stands_when_a_leader_of_long_ago_says_so, LATE_WORDS, "that is not gone"),
        (stands_only_for_what_it_can_hold, WITNESSED, "although the network is good"),
        (leads_on_without_answers, Scenario(), "although no majority answers"),
    ],
)
def test_simulator_finds_a_node_that(broken: Callable[[Node], None], scenario: Scenario | None, finding: str) -> None:
    first = FIRST_SEEDS.get(broken, 0)
    found = failures(range(first, first + 1500), scenario=scenario, prepare=broken)
    assert next((violation for violation in found if re.search(finding, str(violation))), None) is not None


def test_simulator_finds_a_lease_as_long_as_the_promise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(holder_side, "CLOCK_RATIO", 1.0)  # with clocks 8.3 % off on each side
    found = next(iter(failures(range(84, 384))), None)
    assert found is not None
    assert "before the lease of" in str(found)


def test_simulator_finds_a_vote_that_is_not_synced() -> None:
    scenario = Scenario(faults_per_second=12.0, harms=("crash_quickly", "crash_quickly", "stand", "cut_off", "mend"))
    found = next(iter(failures(range(300), scenario=scenario, syncs=False)), None)
    assert found is not None
    assert re.search(f"both lead in term|{LOG_DIFFERS}", str(found))


class _HastyKeepers(World):
    """Keepers speak when a process is dead, before its addresses are down."""

    def _say_goodbye(self, machine: Machine, run: int, process: Process) -> None:
        up, machine.holds_until = machine.holds_until, {}
        super()._say_goodbye(machine, run, process)
        machine.holds_until = up


class _KeepersThatGuess(World):
    """Keepers speak for a process that still runs, and was only silent for a while."""

    def _die(self, machine: Machine) -> None:
        if machine.node is not None:
            self._freeze(machine, self.rng.uniform(0.05, 0.3))
            for name in self.machines:
                if name != machine.name:
                    self._send(machine.node.process, name, Goodbye())


@pytest.mark.parametrize("world", [_HastyKeepers, _KeepersThatGuess])
def test_simulator_finds_keepers_that_speak_too_early(world: type[World]) -> None:
    scenario = evolve(RECKLESS, harms=("die",))
    with pytest.raises(ViolationError, match=TWO_HOLDERS):
        for seed in range(300):
            world(seed, scenario=scenario).run()


def test_simulator_finds_voters_that_know_members_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Process, "member", property(lambda process: (process.name, 0)))
    with pytest.raises(ViolationError, match=r"cannot hold|resets itself for nothing"):
        for seed in range(0, 100, 2):
            World(seed).run()


def test_simulator_finds_a_group_that_never_elects() -> None:
    def stubborn(node: Node) -> None:
        node.voter.pre_vote = lambda request, wait: PreVoteResponse(
            term=node.raft.term, asked=request.term, is_granted=False
        )

    found = next(iter(failures(range(20), prepare=stubborn)), None)
    assert found is not None
    assert "nobody holds g1 although the network is good" in str(found)
