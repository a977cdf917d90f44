"""Each step of the safety argument for two Kubernetes nodes. The simulation fails as soon as there are two holders."""

import errno
import subprocess
from contextlib import closing

import pytest
from attrs import evolve
from tests.simulators.raft.epochs import InKubernetes
from tests.simulators.raft.kubernetes_steps import CALM, holders, stop, wait, watch_holders
from tests.simulators.raft.pairs import RELEASE, Pair, load_released_agent
from tests.stages import long_except

from kubevip_source_k8s._group import files
from kubevip_source_k8s._group.rules.api_lease import ABSENCE_SECONDS

pytestmark = pytest.mark.computing

BOTH = frozenset({"n1", "n2"})


@pytest.fixture
def world():
    """n1 votes and holds, n2 is its partner, and n3 has no Node yet."""
    with closing(InKubernetes(1, scenario=evolve(CALM, members=3, seconds=1000.0))) as world:
        world.join("n1", "n2")
        world.play(14.0)
        assert world.record.leased == BOTH
        yield world


@pytest.fixture
def released_agent():
    try:
        return load_released_agent()
    except subprocess.CalledProcessError, FileNotFoundError:
        pytest.skip(f"this checkout lacks the commit {RELEASE}")


@pytest.fixture
def fill_disk(monkeypatch):
    save_file = files.save_file

    def fill(name):
        def save_unless_full(path, content):
            if path.parent.name == name:
                raise OSError(errno.ENOSPC, "No space left on device")
            save_file(path, content)

        monkeypatch.setattr(files, "save_file", save_unless_full)

    return fill


def leave_without_api(world, name):
    world.without_api = set(BOTH)
    stop(world, name)


def return_cut_off(world, name):
    world.leave_alone_with_api(world.machines[name])
    world.join(name)


def start_until_ready(world, name):
    world.start(world.machines[name])
    deadline = world.now + 20
    while not world.pods[name].is_ready():
        assert world.now < deadline
        wait(world, 0.05)


@pytest.mark.parametrize("seed", long_except(range(12), 0, 1))
def test_pair_recovers_and_never_has_two_holders(seed, released_agent):
    Pair(seed).run()


@pytest.mark.parametrize(("leaver", "survivor"), [("n1", "n2"), ("n2", "n1")])
@pytest.mark.parametrize("has_disk", [True, False])
def test_node_that_left_does_not_replace_its_partner(world, leaver, survivor, has_disk):
    leave_without_api(world, leaver)
    if not has_disk:
        world.reinstall(leaver)
    return_cut_off(world, leaver)
    assert watch_holders(world, 25) == [survivor]


@pytest.mark.parametrize("is_written", [True, False])
def test_note_lasts_until_the_stop_is_recorded(world, is_written):
    world.without_api = {"n1"}
    delays = [] if is_written else [1000.0]
    world.draw_write_delay = lambda machine: delays.pop() if delays else 0.0
    stop(world, "n2")
    assert not delays
    assert ("n2" in world.record.stopped) == is_written
    assert (files.DEPARTURE in world.pods["n2"]._file.read_text()) != is_written
    return_cut_off(world, "n2")
    assert watch_holders(world, 25) == ["n1"]


def test_node_that_left_obeys_its_note_after_a_rollback(world, released_agent):
    leave_without_api(world, "n2")
    world.agent_classes["n2"] = released_agent
    return_cut_off(world, "n2")
    assert watch_holders(world, 25) == ["n1"]


def test_pair_has_its_leases_at_each_step_of_a_rollback(world, released_agent):
    for classes in ({"n2": released_agent}, dict.fromkeys(BOTH, released_agent), {"n1": released_agent}, {}):
        (name,) = classes.keys() ^ world.agent_classes.keys()
        world.agent_classes = classes
        stop(world, name)
        world.start(world.machines[name])
        assert watch_holders(world, 18) == [*BOTH - {name}]
        assert (world.record.leased, world.record.epoch) == (BOTH, 0)


@pytest.mark.parametrize("has_left", [False, True])
def test_third_node_does_not_replace_a_pair(world, has_left):
    if has_left:
        leave_without_api(world, "n2")
    return_cut_off(world, "n3")
    assert watch_holders(world, 25) == ["n1"]


def test_node_announces_no_departure_without_its_note(world, fill_disk):
    fill_disk("n2")
    leave_without_api(world, "n2")
    assert watch_holders(world, 5) == ["n1", ""]


def test_late_announcement_does_not_end_a_newer_lease(world):
    leaver = world.machines["n2"].node
    stop(world, "n2")
    start_until_ready(world, "n2")
    world.leave_alone_with_api(world.machines["n2"])
    assert leaver.roster.offers.departure_revision
    world.machines["n1"].node.roster.peers["n2"].offers = leaver.roster.offers
    assert watch_holders(world, 20) == ["n1", "", "n2"]


def test_silence_alone_never_ends_the_lease(world):
    world.leave_alone_with_api(world.machines["n2"])
    assert watch_holders(world, ABSENCE_SECONDS + 10) == ["n1", "", "n2"]


def test_replaced_voter_keeps_its_lease_until_it_closes(world, fill_disk):
    world.leave_alone_with_api(world.machines["n2"])
    wait(world, 15)
    fill_disk("n1")
    world.without_api.clear()
    assert watch_holders(world, 5) == ["n2"]


def test_absent_node_does_not_replace_its_partner(world):
    world.crash(world.machines["n2"])
    wait(world, ABSENCE_SECONDS + 3)
    return_cut_off(world, "n2")
    assert watch_holders(world, 25) == ["n1"]


def test_survivor_restarts_without_the_api(world):
    leave_without_api(world, "n2")
    world.crash(world.machines["n1"])
    world.start(world.machines["n1"])
    wait(world, 5)
    assert watch_holders(world, 5) == ["n1"]


@pytest.mark.parametrize("is_orderly", [True, False])
def test_survivor_serves_with_a_full_disk(world, fill_disk, is_orderly):
    fill_disk("n1")
    if is_orderly:
        leave_without_api(world, "n2")
    world.crash(world.machines["n2"])
    assert watch_holders(world, ABSENCE_SECONDS + 8) == ["n1"]


def test_survivor_states_no_lease_that_its_disk_lacks(world, fill_disk):
    stop(world, "n2")
    fill_disk("n1")
    world.start(world.machines["n2"])
    wait(world, 5)
    world.leave_alone_with_api(world.machines["n2"])
    assert watch_holders(world, 20) == ["n1"]


@pytest.mark.parametrize(("away", "survivor"), [("n1", "n2"), ("n2", "n1")])
@pytest.mark.parametrize("is_orderly", [True, False])
def test_pair_can_fail_over_when_the_new_pod_is_ready(world, away, survivor, is_orderly):
    if is_orderly:
        stop(world, away)
    else:
        world.crash(world.machines[away])
        wait(world, ABSENCE_SECONDS + 15)
    assert survivor not in world.record.leased
    start_until_ready(world, away)
    world.crash(world.machines[survivor])
    wait(world, 15)
    assert holders(world) == [away]


@pytest.mark.parametrize("restarts", long_except([False, True], False))
def test_pair_can_fail_over_after_a_node_was_replaced(world, restarts):
    world.crash(world.machines["n2"])  # its Node is not deleted
    world.join("n3")
    wait(world, 10)
    if restarts:
        stop(world, "n1")
        world.join("n1")
    wait(world, 65)
    assert world.record.voters == {"n1", "n3"}
    (voter,) = world.machines["n1"].node.members
    world.crash(world.machines[voter])
    wait(world, 15)
    assert holders(world) == [*{"n1", "n3"} - {voter}]


def test_replaced_partner_holds_nothing_and_joins_again(world):
    world.leave_alone_with_api(world.machines["n2"])
    world.without_api.clear()
    world.join("n3")
    assert watch_holders(world, 75) == ["n1"]
    assert world.record.voters == {"n1", "n3"}
    world.leave_alone_with_api(world.machines["n2"])
    assert watch_holders(world, 15) == ["n1"]
    world.heal()
    assert watch_holders(world, 15) == ["n1"]
    assert world.record.voters == {"n1", "n2", "n3"}


def test_partner_without_a_lease_does_not_block_a_rollout(world):
    leave_without_api(world, "n2")
    world.without_api = {"n1"}
    world.start(world.machines["n2"])
    wait(world, 25)
    assert not world.pods["n2"].is_ready()
    wait(world, 6)
    assert world.pods["n2"].is_ready()


def test_frozen_voter_counts_no_old_response_as_contact(world):
    def send_heartbeat(node, now):
        node.raft.leader.beat_at = now
        return node.tick(now)

    voter = world.machines["n1"]
    world.do(voter, send_heartbeat)
    world._freeze(voter, 20)
    wait(world, 0.1)
    assert voter.queue, "the response waits in the socket"
    world.leave_alone_with_api(world.machines["n2"])
    wait(world, 15)
    assert watch_holders(world, 10) == ["n2"]


def test_voter_keeps_its_disk_when_a_frozen_partner_resumes(world):
    machine = world.machines["n1"]
    frozen = world.machines["n2"]
    disk_id = machine.node.process.disk_id
    world.without_api = set(BOTH)
    world._freeze(frozen, 20)
    wait(world, 2)
    assert frozen.queue, "messages of the previous process wait in the socket"
    world.leave_alone_with_api(frozen)
    world.crash(machine)
    world.start(machine)
    wait(world, 18.5)
    world._mend(machine)
    wait(world, 15)
    assert machine.node.process.disk_id == disk_id
    assert len(holders(world)) == 1


@pytest.mark.parametrize("starting", ["n1", "n3"])
def test_survivor_takes_no_lease_for_a_dead_partner(world, starting):
    world.crash(world.machines["n2"])
    wait(world, ABSENCE_SECONDS + 3)
    world.crash(world.machines[starting])
    world.join(starting)
    wait(world, 5)
    world.without_api = set(world.machines)
    assert watch_holders(world, 8) == ["n1"]


def test_new_voter_is_recorded_before_it_departs(world):
    world._cordon(world.machines["n1"])
    while len(world.machines["n1"].node.members) == 1:
        assert world.now < 30
        wait(world, 0.01)
    world.without_api = set(BOTH)
    wait(world, 2)
    assert world.machines["n2"].node.members == ("n2",)
    world.do(world.machines["n2"], lambda node, now: node.offer((), now, is_leaving=True))
    wait(world, 0.4)
    world.without_api.clear()
    wait(world, 4)
    assert world.machines["n1"].node.members == ("n1",)
