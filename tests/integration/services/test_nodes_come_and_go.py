"""Nodes of a Kubernetes cluster join, leave and change at random, beside the real API server.

A client asks all nodes for the Service's address all the time: two of them never answer. After each step that leaves
evidence, one of them does. Each schedule runs with raft and with a Lease.
The test is the kubelet and the controllers. For more:

    KUBEVIP_SEEDS=10 KUBEVIP_STEPS=20 make test ARGS=tests/integration/services/test_nodes_come_and_go.py
"""

import os
from random import Random

import pytest
from tests.integration.services.nodes import open_nodes

from kubevip_lab._network import sandbox
from kubevip_source_k8s._group.rules.epoch import EPOCH_STEP

SEEDS = int(os.environ.get("KUBEVIP_SEEDS", "0"))
STEPS = int(os.environ.get("KUBEVIP_STEPS", "12"))

pytestmark = [
    pytest.mark.netns,
    pytest.mark.slow,
    pytest.mark.apiserver,
    pytest.mark.kubectl,
    pytest.mark.timeout(200 + 40 * STEPS),
]


ACTIONS = (
    *("join", "cordon", "delete", "lose_power", "confine", "rename", "renumber", "cut_api", "restart_all"),
    *("cut_holder_from_api", "lose_one_of_two", "shut_down"),
)
ELECTIONS = ("raft", "k8s")


def play(directory, seed, actions, election="raft"):
    def body():
        with open_nodes(directory, seed, election=election) as nodes:
            return [[action, nodes.play(action)] for action in actions]

    print("seconds until one node had the address:", sandbox.call(body))


def test_last_node_starts_an_epoch_when_two_are_deleted(tmp_path):
    """The deleted machines then come back with their old disks, and join the new epoch."""

    def body():
        with open_nodes(tmp_path, 0, is_fake=True) as nodes:
            (holder,) = nodes.holders()
            last, other = sorted(nodes.running - {holder})
            nodes.wait_for(lambda: len(nodes.read_record().voters) == 3, "three recorded voters")
            nodes.power_off(holder, other)
            for machine in (holder, other):
                nodes.unregister(machine)
            nodes.wait_for(lambda: nodes.find_answering() == last, "an answer from the last node")
            assert nodes.read_record().voters == {last}
            nodes.wait_for(lambda: nodes.kubectl.told("EpochStarted", f"node {last} starts epoch 1"), "an Event")

            for machine in (holder, other):
                nodes.register(machine, machine)
                nodes.start(machine)
            nodes.settle()
            assert nodes.read_record().epoch // EPOCH_STEP == 1
            assert not nodes.pinger.doubles

    sandbox.call(body)


@pytest.mark.long
def test_address_outlives_the_loss_of_max_voters(tmp_path):
    play(tmp_path, 0, ["lose_power", "join", "renumber", "confine", "rename"])


@pytest.mark.long
@pytest.mark.parametrize("election", ELECTIONS)
def test_no_ordinary_failure_needs_an_operator(tmp_path, election):
    play(tmp_path, 0, ["cut_holder_from_api", "shut_down", "lose_one_of_two", "lose_one_of_two"], election)


@pytest.mark.long
@pytest.mark.parametrize("election", ELECTIONS)
@pytest.mark.parametrize("seed", range(1, SEEDS + 2))
def test_address_outlives_random_changes_of_the_nodes(tmp_path, seed, election):
    rng = Random(seed)
    count = STEPS if SEEDS else 3
    play(tmp_path, seed, [rng.choice(("join", *ACTIONS)) for _ in range(count)], election)
