"""A slow disk disturbs nobody. A member whose disk hangs lets others take its place."""

from __future__ import annotations

from collections import Counter

import pytest
from attrs import evolve
from tests.simulators.raft.guests import GuestScenario, WithGuests
from tests.simulators.raft.scenarios import Scenario
from tests.simulators.raft.simulator import World

from kubevip_election_raft._consensus import raft
from kubevip_election_raft._consensus.choices.quorum import DELAYS
from kubevip_election_raft._consensus.state import disk_lag, outbox
from kubevip_election_raft._consensus.state.outbox import HUNG_SECONDS, PROBATION_SECONDS
from kubevip_election_raft._consensus.state.overload import CALM_SECONDS, LATE_TICKS
from kubevip_election_raft._consensus.values.entries import NoOp
from kubevip_election_raft._consensus.values.messages import InstallSnapshot, Offer
from kubevip_election_raft._consensus.values.ready import Role

CALM = {"groups": 6, "skew": 0.0, "disk": (0.001,)}


def start(world):
    world.has_good_network = True
    for machine in world.machines.values():
        world.start(machine)
    wait(world, 4.0)
    return world


def start_three(groups=6):
    return start(World(1, scenario=Scenario(members=3, **CALM | {"groups": groups})))


def start_with_two_guests():
    scenario = GuestScenario(members=5, founders=3, max_voters=3, **CALM)
    return start(WithGuests(1, scenario=scenario, prepare=lambda node: setattr(node, "delays", DELAYS)))


def wait(world, seconds):
    World.play(world, world.now + seconds)


def find_leader(world):
    (leader,) = [it.node for it in world.machines.values() if it.node and it.node.state.role is Role.LEADER]
    return leader


def list_successors(world):
    leader = find_leader(world)
    return leader.raft.leader.successors(world.machines[leader.process.name].local(world.now))


def pick(world, role):
    leader = find_leader(world)
    return {"leader": [leader.process.name], "follower": leader.roster.other_voters, "guest": [*leader.non_voters]}[
        role
    ][0]


def count_held(world):
    running = [machine for machine in world.machines.values() if machine.node]
    return Counter(machine.name for machine in running for group in world.groups if world.holds(machine, group))


def offer(world, name, **fields):
    offers = [Offer(group=group, **fields) for group in world.groups]
    world.do(world.machines[name], lambda node, now: node.offer(offers, now))


def slow_down(world, name):
    """Let each save of a member hang for a moment, until `del world._perform`."""
    perform = world._perform

    def perform_slowly(machine, action):
        if machine.name == name:
            machine.stalls_until = world.now + HUNG_SECONDS + 0.5
        perform(machine, action)

    world._perform = perform_slowly


def hang(world, names, seconds=1e6):
    """Stop the disks of some members, and give them something to save: a group moves to the first of them."""
    for name in names:
        world.machines[name].stalls_until = world.now + seconds
    leader = find_leader(world)
    group = next(group for group, it in leader.state.agreed.placements.items() if it.process.name != names[0])

    def move(node, now):
        node.move(group, names[0], now)
        return node.tick(now)

    world.do(world.machines[leader.process.name], move)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_member_with_a_slow_disk_keeps_and_takes_groups(role):
    world = start_three()
    name = pick(world, role)
    term = find_leader(world).raft.term
    hang(world, [name])
    wait(world, HUNG_SECONDS - 0.1)
    assert world.machines[name].is_syncing
    assert (count_held(world)[name], count_held(world).total(), find_leader(world).raft.term) == (3, 6, term)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_member_with_a_hung_disk_is_no_holder_leader_or_successor(role):
    world = start_three()
    hang(world, [name := pick(world, role)], 7.0)
    wait(world, 6.0)
    leader = find_leader(world)
    assert name not in (leader.process.name, *list_successors(world), *count_held(world))
    assert count_held(world).total() == 6
    wait(world, 2.0)
    assert name in list_successors(world)


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("fitness", [0, 25, 50])
def test_hung_holder_keeps_groups_while_others_are_less_fit(role, fitness):
    world = start_three()
    name = pick(world, role)
    others = [it for it in world.machines if it != name]
    hang(world, [name])
    for other in others:
        offer(world, other, fitness=fitness)
    wait(world, 1.0)
    before = count_held(world)[name]
    for _ in range(30):
        wait(world, 0.5)
        assert count_held(world)[name] >= before > 0
    offer(world, others[0], fitness=100)
    wait(world, 1.0)
    assert (count_held(world)[name], count_held(world).total()) == (0, 6)


def test_groups_leave_a_hung_holder_in_parts():
    world = start_three(groups=150)
    hang(world, [name := pick(world, "follower")])
    wait(world, HUNG_SECONDS - 0.1)
    leader = find_leader(world)
    before = leader.raft.log.last_index
    wait(world, 1.0)
    parts = [entry.command.placed for entry in leader.raft.log.between(before, leader.raft.log.last_index)]
    assert [len(part) for part in parts] == [16, 16, 16, 3]
    assert {placed.why for part in parts for placed in part} == {f"{name} cannot write to its disk"}


def test_leader_refuses_a_move_to_a_member_with_a_hung_disk():
    world = start_three()
    hang(world, [name := pick(world, "follower")])
    wait(world, HUNG_SECONDS + 0.5)
    leader = find_leader(world)
    assert leader.move("g1", name, world.machines[leader.process.name].local(world.now)) == (
        f"{name} cannot write to its disk"
    )


@pytest.mark.computing
@pytest.mark.parametrize("reason", ["spreading", "fail-back"])
def test_member_gets_groups_back_only_when_its_disk_is_fast(reason):
    scenario = GuestScenario(members=3, founders=3, max_voters=3, **CALM)
    world = start(WithGuests(1, scenario=scenario, prepare=lambda node: setattr(node, "delays", DELAYS)))
    slow_down(world, name := pick(world, "follower"))
    hang(world, [name], 0.0)
    for each in world.machines if reason == "fail-back" else ():
        offer(world, each, prefer=(name,), fail_back_seconds=1.0)
    wait(world, 10.0)
    decisions = max(world.invariants.committed)
    wait(world, 2 * PROBATION_SECONDS)
    assert (count_held(world)[name], count_held(world).total(), max(world.invariants.committed)) == (0, 6, decisions)
    del world._perform
    wait(world, PROBATION_SECONDS + 10.0)  # at rest: the member tries its disk by itself
    assert count_held(world)[name] == (6 if reason == "fail-back" else 2)


@pytest.mark.computing
@pytest.mark.parametrize("reason", ["spreading", "fail-back"])
def test_leader_waits_to_give_groups_back_after_a_disk_hung(reason):
    scenario = GuestScenario(members=3, founders=3, max_voters=3, **CALM)
    world = start_three() if reason == "fail-back" else start(WithGuests(1, scenario=scenario))
    wait(world, 10.0)
    name = pick(world, "follower")
    hang(world, [name], HUNG_SECONDS + 1.0)
    for each in world.machines if reason == "fail-back" else ():
        offer(world, each, prefer=(name,), fail_back_seconds=1.0)
    wait(world, PROBATION_SECONDS)
    assert (count_held(world)[name], count_held(world).total()) == (0, 6)
    wait(world, 6.0)
    assert count_held(world)[name] == (6 if reason == "fail-back" else 2)


@pytest.mark.parametrize("fault", ["crash", "cut"])
@pytest.mark.parametrize("seconds", [HUNG_SECONDS - 0.05, HUNG_SECONDS, 5.0])
def test_leader_blames_no_disk_for_a_member_that_was_away(fault, seconds):
    """The last answer before the fault comes during an ordinary save."""

    def prefer():
        for each in world.machines:
            offer(world, each, prefer=(name,), fail_back_seconds=1.0)

    def decide(node, now):
        node.placing.propose(NoOp(), now)
        node.raft.leader.beat(now)
        return node.tick(now)

    world = start_three()
    machine = world.machines[name := pick(world, "follower")]
    prefer()
    wait(world, 3.0)
    machine.stalls_until = world.now + 0.02
    world.do(world.machines[pick(world, "leader")], decide)
    wait(world, 0.012)
    if fault == "crash":
        world.crash(machine)
    else:
        world._blocked |= {pair for other in world.machines for pair in ((other, name), (name, other))}
    wait(world, seconds)
    assert count_held(world)[name] == 0
    world._blocked.clear()
    if fault == "crash":
        world.start(machine)
        prefer()
    wait(world, 3.0)
    assert count_held(world)[name] == 6


@pytest.mark.computing
@pytest.mark.parametrize("groups", [20, 100])
def test_new_leader_gives_no_group_to_a_member_with_a_hung_disk(groups):
    """Few offers reach a new leader with the votes, many beforehand."""
    world = start(World(1, scenario=Scenario(members=5, **CALM | {"groups": groups})))
    hang(world, [name := find_leader(world).roster.other_voters[-1]])
    wait(world, 4.0)
    world.crash(world.machines[pick(world, "leader")])
    wait(world, 1.0)
    assert (count_held(world)[name], count_held(world).total()) == (0, groups)


def test_hung_member_stays_heard_when_it_needs_a_snapshot(monkeypatch):
    """The member gets the snapshot once, and vouches for it after the save. As the only fit one it holds all groups."""
    monkeypatch.setattr(raft, "MAX_COMMITTED_ENTRIES", 4)
    world = start_three()
    leader = find_leader(world)
    name = pick(world, "follower")
    hang(world, [name], 20.0)
    for other in world.machines.keys() - {name}:
        offer(world, other, fitness=0)
    wait(world, 1.0)
    node = world.machines[name].node
    received = []
    handle = node._receive
    saved = leader.raft.leader.followers[name].matched
    node._receive = lambda *_: None  # it misses entries that the leader then compacts
    for _ in range(6):
        leader.placing.propose(NoOp(), world.machines[leader.process.name].local(world.now))
        wait(world, 0.1)

    def record(sender, message, now):
        received.append(type(message))
        handle(sender, message, now)

    node._receive = record
    wait(world, 17.0)  # a group leaves an unfit holder at most once in 10 s
    assert (count_held(world)[name], received.count(InstallSnapshot)) == (6, 1)
    assert leader.raft.leader.followers[name].matched == saved
    wait(world, 2.0)
    assert leader.raft.leader.followers[name].matched == leader.raft.log.last_index


@pytest.mark.computing
def test_member_is_the_last_fit_successor_while_on_probation():
    world = start(World(1, scenario=Scenario(members=5, **CALM)))
    slow, unfit, *others = list_successors(world)
    slow_down(world, slow)
    hang(world, [slow], 0.0)
    offer(world, unfit, fitness=0)
    wait(world, 12.0)
    assert list_successors(world) == (*others, slow, unfit)
    world.crash(world.machines[pick(world, "leader")])
    wait(world, 0.25)
    assert count_held(world).total() == 6


@pytest.mark.computing
def test_leader_takes_its_groups_back_when_its_overload_ends():
    world = start_three()
    leader = find_leader(world)
    for late in range(LATE_TICKS):
        leader._note_lateness(0.1, world.machines[leader.process.name].local(world.now) + late)
    for each in world.machines:
        offer(world, each, prefer=(leader.process.name,), fail_back_seconds=1.0)
    wait(world, CALM_SECONDS)
    assert count_held(world)[leader.process.name] == 2
    wait(world, 6.0)
    assert count_held(world)[leader.process.name] == 6


@pytest.mark.parametrize("names", [["n1", "n2"], ["n2", "n3"], ["n1", "n2", "n3"]])
def test_holders_keep_their_groups_while_most_disks_hang(names):
    world = start_three()
    before = count_held(world)
    hang(world, names, 8.0)
    for _ in range(140):
        wait(world, 0.05)
        assert count_held(world) == before
    wait(world, 3.0)
    assert sorted(count_held(world).values()) == [1, 2, 3]  # only the one group has moved
    assert find_leader(world).raft.term == 1


def test_slow_disks_delay_a_takeover_by_one_save():
    world = start_three()
    world.scenario = evolve(world.scenario, disk=(HUNG_SECONDS + 0.5,))
    world.crash(world.machines[pick(world, "follower")])
    wait(world, HUNG_SECONDS + 1.0)
    assert (count_held(world).total(), find_leader(world).raft.term) == (6, 1)


@pytest.mark.computing
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_guest_gets_the_vote_of_a_member_with_a_hung_disk(role):
    world = start_with_two_guests()
    hang(world, [name := pick(world, role)])
    wait(world, 70.0)
    assert len({*find_leader(world).members} - {name}) == 3


@pytest.mark.computing
def test_guest_with_a_hung_disk_is_passed_over_for_a_vote():
    world = start_with_two_guests()
    hang(world, [hung := pick(world, "guest")])
    world.crash(world.machines[dead := pick(world, "follower")])
    wait(world, 70.0)
    assert len({*find_leader(world).members} - {hung, dead}) == 3


@pytest.mark.computing
@pytest.mark.parametrize("kind", [World, WithGuests])
def test_invariants_hold_when_every_stall_counts_as_a_hung_disk(kind, monkeypatch):
    """The schedules are too short for a disk to hang by the usual measure. `run` raises at a violation."""
    monkeypatch.setattr(disk_lag, "HUNG_SECONDS", 0.2)
    monkeypatch.setattr(outbox, "HUNG_SECONDS", 0.2)
    monkeypatch.setattr(outbox, "PROBATION_SECONDS", 0.5)
    for seed in range(30):
        kind(seed).run()
