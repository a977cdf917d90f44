"""In Kubernetes the nodes replace a lost quorum by themselves, and no group ever has two holders."""

from contextlib import ExitStack, closing

import pytest
from attrs import evolve
from tests.simulators.raft.cluster import ViolationError
from tests.simulators.raft.epochs import InKubernetes
from tests.simulators.raft.kubernetes_steps import CALM, holders, stop, wait, watch_holders
from tests.stages import two_quick

from kubevip_election_raft._consensus.state.third_vote import ThirdVote
from kubevip_election_raft._consensus.values.epoch import count_of
from kubevip_election_raft._group_file.content import GroupFile
from kubevip_election_raft._report.remedies import describe_lost_quorum
from kubevip_source_k8s._group.agent import CLOSE_SECONDS
from kubevip_source_k8s._group.rules.epoch import EPOCH_STEP, EpochRules
from kubevip_source_k8s._group.rules.group_file import describe_silence

pytestmark = pytest.mark.computing


@pytest.mark.parametrize("seed", two_quick(range(16)))
def test_cluster_recovers_and_never_has_two_holders(seed):
    InKubernetes(seed).run()  # raises ViolationError


def test_schedule_is_the_same_each_time():
    worlds = [InKubernetes(3, trace=True) for _ in range(2)]
    for world in worlds:
        world.run()
    assert worlds[0].trace == worlds[1].trace


@pytest.fixture
def settled():
    """Return a function that makes a cluster of some machines, of which the first `joined` have a Node."""
    with ExitStack() as stack:

        def make(members, *, joined=None):
            world = stack.enter_context(
                closing(InKubernetes(1, scenario=evolve(CALM, members=members, seconds=1000.0)))
            )
            world.join(*list(world.machines)[:joined])
            world.play(14.0)
            return world

        yield make


def test_silence_is_no_evidence_but_a_deleted_node_is(settled):
    world = settled(3)
    world.crash(world.machines["n1"])
    world.crash(world.machines["n2"])
    wait(world, 30)
    assert (holders(world), world.record.epoch) == ([], 0)
    world._delete(world.machines["n1"])
    wait(world, 6)
    assert (holders(world), world.record.epoch // EPOCH_STEP) == (["n3"], 1)


def test_nodes_that_reach_only_the_api_choose_one_holder(settled):
    world = settled(3)
    world._blocked |= {(one, two) for one in world.machines for two in world.machines}
    wait(world, 10)
    assert len(holders(world)) == 1


def test_cut_off_voter_can_vote_again_without_the_api(settled):
    world = settled(3)
    world.leave_alone_with_api(world.machines["n3"])
    wait(world, 15)
    world.without_api = set(world.machines)
    world._blocked.clear()
    world.crash(world.machines["n1"])
    wait(world, 3)
    assert (len(holders(world)), world.record.epoch) == (1, 0)


def test_voters_that_a_lagging_watch_misses_are_not_deleted(settled):
    world = settled(3, joined=1)
    world.lagging_watches.add("n1")
    world.join("n2", "n3")
    wait(world, 20)
    assert world.record.voters == {"n1", "n2", "n3"}
    world.leave_alone_with_api(world.machines["n1"])
    wait(world, 15)
    assert (len(holders(world)), world.record.epoch) == (1, 0)


def test_stopped_voters_let_the_last_one_start_an_epoch(settled):
    world = settled(3)
    for name in ("n1", "n2"):
        world.pods[name].stop(close_seconds=0.5)
    wait(world, 10)
    assert (holders(world), world.record.epoch // EPOCH_STEP) == (["n3"], 1)


def test_voter_is_not_recorded_as_stopped_while_it_runs(settled):
    world = settled(3)
    world.pods["n3"].stop(close_seconds=2 * CLOSE_SECONDS)
    wait(world, 3 * CLOSE_SECONDS)
    assert world.record.stopped == set()


def test_stopped_voter_votes_again_only_after_a_write(settled):
    world = settled(3)
    world.pods["n3"].stop(close_seconds=0.0)
    wait(world, 2)
    assert world.record.stopped == {"n3"}
    world.without_api.add("n3")
    world.start(world.machines["n3"])
    wait(world, 15)
    assert world.machines["n3"].node is None
    world.without_api.clear()
    wait(world, 5)
    assert world.record.stopped == set()
    assert world.machines["n3"].node.state.leader


def test_late_write_cannot_declare_a_running_voter_stopped(settled):
    """The Pod's last write is still on its way when the next Pod has started."""
    world = settled(3)
    delays = [10.0]
    world.draw_write_delay = lambda machine: delays.pop() if delays else 0.0
    world.pods["n3"].stop(close_seconds=0.0)
    wait(world, 2)
    assert not delays
    world.start(world.machines["n3"])
    wait(world, 10)
    assert world.record.stopped == set()
    assert world.machines["n3"].node.state.leader


@pytest.mark.parametrize(("promise_seconds", "wait_seconds"), [(0.0, 3.0), (8.0, 8.0)])
def test_first_node_of_an_epoch_waits_for_the_old_leases(settled, promise_seconds, wait_seconds):
    world = settled(3)
    for machine in world.machines.values():
        machine.promise_seconds = promise_seconds
        world.do(machine, world.offers_of(machine))
    wait(world, 2)
    for name in ("n1", "n2"):
        world._delete(world.machines[name])
    while not world.record.epoch:
        assert world.now < 60
        wait(world, 0.05)
    wait(world, wait_seconds - 0.05)
    assert holders(world) == []
    wait(world, 2 * wait_seconds)
    assert holders(world) == ["n3"]


def test_returning_voters_ask_the_api_before_they_vote(settled):
    """They have a quorum of the old epoch, cannot reach the new one, and their first request fails."""
    world = settled(3)
    for name in ("n1", "n2"):
        world._delete(world.machines[name])
    wait(world, 10)
    world.leave_alone_with_api(world.machines["n3"])
    world.join("n1", "n2")
    wait(world, 0.5)
    world.without_api.clear()
    wait(world, 5)
    assert holders(world) == ["n3"]


def test_reinstalled_founder_bootstraps_no_second_cluster(settled):
    world = settled(3)
    founder = world.machines["n1"]
    world.crash(founder)
    world.reinstall("n1")
    world.leave_alone_with_api(founder)
    world.start(founder)
    wait(world, 10)
    assert founder.node is None
    assert len(holders(world)) == 1


def test_only_voter_passes_its_vote_on_without_the_api(settled):
    world = settled(2)
    world.without_api = set(world.machines)
    stop(world, "n1")
    wait(world, 1)
    assert (world.machines["n2"].node.members, holders(world)) == (("n2",), ["n2"])


@pytest.mark.parametrize(("lost", "left"), [("n1", "n2"), ("n2", "n1")])
def test_either_node_of_a_pair_may_fail(settled, lost, left):
    world = settled(2)
    world.crash(world.machines[lost])
    wait(world, 14)
    assert watch_holders(world, 20) == [left]
    world.start(world.machines[lost])
    wait(world, 15)
    world.crash(world.machines[left])
    wait(world, 14)
    assert holders(world) == [lost]


@pytest.mark.parametrize("fault", ["the API server", "the partner"])
def test_pair_keeps_its_holder_without_one_of_three_votes(settled, fault):
    world = settled(2)
    wait(world, 15)
    revision = world.record.revision
    wait(world, 20)
    assert world.record.revision == revision, "a healthy pair writes nothing"
    if fault == "the API server":
        world.without_api = {"n1", "n2"}
    else:
        world._blocked |= {("n1", "n2"), ("n2", "n1")}
    assert watch_holders(world, 30) == ["n1"]


def test_voter_of_a_pair_stops_when_it_is_alone(settled):
    world = settled(2)
    world.leave_alone_with_api(world.machines["n2"])
    assert watch_holders(world, 20) == ["n1", "", "n2"]


def test_simulator_finds_a_voter_that_ignores_its_lease(settled, monkeypatch):
    world = settled(2)
    monkeypatch.setattr(ThirdVote, "may_promise", lambda *_: True)
    world.leave_alone_with_api(world.machines["n2"])
    with pytest.raises(ViolationError, match="before the lease of"):
        wait(world, 20)


def test_stopped_voters_return_without_the_one_that_outlived_them(settled):
    world = settled(3)
    for name in ("n1", "n2"):
        world.pods[name].stop(close_seconds=0.5)
    wait(world, 20)
    assert world.record.voters == {"n3"}
    world.crash(world.machines["n3"])
    for name in ("n1", "n2"):
        world.start(world.machines[name])
    wait(world, 40)
    assert holders(world) in (["n1"], ["n2"])


def test_taint_does_not_count_on_a_node_that_runs(settled):
    world = settled(3)
    world._blocked |= {pair for name in ("n1", "n2") for pair in (("n3", name), (name, "n3"))}
    world.out_of_service |= {"n1", "n2"}
    world.lagging_watches.add("n3")
    for name in ("n1", "n2"):
        world._put_node(name)
    wait(world, 1)
    world.without_api = {"n1", "n2"}
    world.lagging_watches.clear()
    wait(world, 20)
    assert (world.record.running, world.record.epoch) == ({"n1", "n2"}, 0)


def test_pair_is_recorded_again_when_its_second_node_is_replaced(settled):
    world = settled(3, joined=2)
    world._delete(world.machines["n2"])
    leader = world.machines["n1"].node
    world.do(world.machines["n1"], lambda node, now: _remove(node, leader.non_voters["n2"], now))
    world.join("n3")
    wait(world, 10)
    assert world.record.voters == {"n1", "n3"}


def _remove(node, member, now):
    node.change_members(member, is_removal=True, now=now)
    return node.tick(now)


def shrink_behind_a_partition(world):
    """n1 and n2 lose n3 and the API server. n2 leaves, and is deleted: n3 has evidence against two of three voters."""
    world.leave_alone_with_api(world.machines["n3"])
    wait(world, 2)
    world.do(world.machines["n2"], lambda node, now: node.mark_offers(now, is_stale=False, is_removed=True))
    stop(world, "n2")
    world._delete(world.machines["n2"])
    wait(world, 15)


def test_voters_stay_within_one_change_of_the_record(settled):
    world = settled(3)
    shrink_behind_a_partition(world)
    assert holders(world) == ["n3"]


def test_simulator_finds_voters_that_run_ahead_of_the_record(settled, monkeypatch):
    view_for = GroupFile.view_for
    monkeypatch.setattr(GroupFile, "view_for", lambda *arguments: evolve(view_for(*arguments), recorded=None))
    with pytest.raises(ViolationError, match="before the lease of"):
        shrink_behind_a_partition(settled(3))


def test_simulator_finds_an_epoch_that_starts_without_a_majority(settled, monkeypatch):
    world = settled(3)
    monkeypatch.setattr(EpochRules, "_blocks_quorum", staticmethod(lambda record, stopped, nodes: bool(stopped)))
    world.leave_alone_with_api(world.machines["n3"])
    with pytest.raises(ViolationError, match="before the lease of"):
        wait(world, 15)


def test_election_and_agent_count_epochs_alike():
    assert [count_of(epoch) for epoch in (EPOCH_STEP - 1, EPOCH_STEP)] == [0, 1]


def advise(world, name):
    machine = world.machines[name]
    return describe_lost_quorum(machine.node, machine.local(world.now), is_in_kubernetes=True)


def test_advice_needs_no_api_server_that_is_down(settled):
    world = settled(3)
    world.crash(world.machines["n1"])
    world.crash(world.machines["n2"])
    wait(world, 10)
    assert "kubectl" in advise(world, "n3")
    world.without_api.add("n3")
    wait(world, 2)
    assert "n1 and n2" in advise(world, "n3")
    assert "kubectl" not in advise(world, "n3")


@pytest.mark.parametrize("members", [2, 3])
def test_advice_never_taints_a_live_holder(settled, members, caplog):
    world = settled(members)
    world.ready = set(world.machines)
    last = f"n{members}"
    for name in world.machines:
        world._put_node(name)
    world.leave_alone_with_api(world.machines[last])
    world.without_api.clear()
    for _ in range(20):
        wait(world, 2)
        assert "taint" not in advise(world, last) + caplog.text
    assert holders(world) == ["n1"]


def test_election_and_agent_name_the_same_taint_command(settled):
    """Each builds the command itself, because plugins do not import each other."""
    world = settled(3)
    world.crash(world.machines["n1"])
    world.crash(world.machines["n2"])
    wait(world, 10)
    of_election = advise(world, "n3")
    of_agent = describe_silence(["n1", "n2"], world.record, "kube-system/kubevip")
    _, _, command = of_agent.partition("run: ")
    assert command.startswith("kubectl taint node n1 n2 ")
    assert of_election.endswith(f"run: {command}")
