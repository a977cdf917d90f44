"""Three kinds of Kubernetes cluster with the same failures: simulated, a real DaemonSet, and real static Pods."""

import os
import signal
from contextlib import closing
from ipaddress import ip_address
from time import monotonic

from attrs import evolve, frozen
from tests.integration.control_plane import static_pods
from tests.integration.services.nodes import open_nodes
from tests.simulators.raft import kubernetes_steps as simulation
from tests.simulators.raft.epochs import InKubernetes
from tests.support.k8s.lab_cluster import status
from tests.support.lab_hosts import eventually

from kubevip_k8s import NODES
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import open_lab, plan
from kubevip_lab._watch.pinger import open_pinger
from kubevip_source_k8s._objects.node import CONTROL_PLANE_LABEL, OUT_OF_SERVICE_TAINT


@frozen
class Shape:
    """The first `servers` of the `nodes` are the control plane. With none, the API server runs elsewhere."""

    nodes: int
    servers: int = 0
    is_static: bool = False

    def __str__(self):
        return f"{self.nodes}nodes-" + ("static" if self.is_static else f"{self.servers}servers")


class Cluster:
    def __init__(self, shape):
        self.names = [f"n{number + 1}" for number in range(shape.nodes)]
        self.servers = self.names[: shape.servers]
        self.running = set(self.names)

    def wait_for(self, see, seconds=90):
        deadline = self.now + seconds
        while not (seen := see()):
            assert self.now < deadline, f"not within {seconds} s"
            self.wait(0.1)
        return seen

    def settle(self):
        count = 1 if len(self.names) < 3 else len(self.servers or self.names)
        self.wait_for(lambda: len(self.voters()) == count and self.holders())
        self.wait(8)  # the first node has given itself long promises while it was alone

    def crash(self, *nodes):
        self.running -= set(nodes)
        if self.servers and len(self.running.intersection(self.servers)) <= len(self.servers) // 2:
            self.cut_api()
        self.power_off(*nodes)


class Simulated(Cluster):
    def __init__(self, shape, world):
        super().__init__(shape)
        self.world = world
        world.control_plane = set(self.servers)
        world.join(*self.names)

    @property
    def now(self):
        return self.world.now

    def wait(self, seconds):
        simulation.wait(self.world, seconds)

    def holders(self):
        return [name for name in simulation.holders(self.world) if self.world.machines[name].node]

    def voters(self):
        node = self.world.machines["n1"].node
        return sorted(node.members) if node else []

    def cut_api(self):
        self.world.without_api = set(self.names)

    def power_off(self, *nodes):
        for node in nodes:
            self.world.crash(self.world.machines[node])

    def stop(self, node):
        simulation.stop(self.world, node)

    def start(self, *nodes):
        self.world.join(*nodes)

    def cordon(self, node):
        self.world._cordon(self.world.machines[node])

    def delete(self, node):
        self.world._delete(self.world.machines[node])

    def taint(self, node):
        self.world.out_of_service.add(node)
        self.world._put_node(node)


class Real(Cluster):
    """A client asks for the address all the time, and never gets two answers."""

    def __init__(self, shape, subject, pinger):
        super().__init__(shape)
        self.subject = subject
        self.pinger = pinger

    @property
    def now(self):
        return monotonic()

    def wait(self, seconds):
        self.pinger.pump(seconds)
        assert not self.pinger.doubles

    def voters(self):
        rows = status(self.subject, "n1")["elections"][0].get("members") or ()
        return sorted(row["name"] for row in rows if row["state"] in ("leader", "follower"))

    def stop(self, node):
        daemon = self.subject.daemons[node]
        os.kill(daemon.pid, signal.SIGTERM)
        self.wait_for(lambda: daemon.pid is None)


class DaemonSet(Real):
    def __init__(self, shape, nodes):
        super().__init__(shape, nodes.subject, nodes.pinger)
        self.nodes = nodes
        self.holders = nodes.holders
        self.power_off = nodes.power_off
        self.start = nodes.start
        self.delete = nodes.unregister

    def cut_api(self):
        self.nodes.lab.network.cut("api")

    def cordon(self, node):
        self.nodes.kubectl.change(NODES, "", node, {"spec": {"unschedulable": True}})

    def taint(self, node):
        taint = {"key": OUT_OF_SERVICE_TAINT, "effect": "NoExecute"}
        self.nodes.kubectl.change(NODES, "", node, {"spec": {"taints": [taint]}})


class StaticPods(Real):
    def __init__(self, shape, rig, pinger):
        super().__init__(shape, rig.subject, pinger)
        self.rig = rig
        self.holders = rig.holders
        self.start(*self.names)
        eventually(lambda: all(map(rig.voters, self.names)), "all members")

    def start(self, *nodes):
        for node in nodes:
            for path in self._list_manifests(node):
                path.parent.mkdir(parents=True, exist_ok=True)
                path.touch()
            self.rig.join(node, "--timing", "relaxed", *["--first"] * (node == "n1"))

    def move_manifests_away(self, node):
        for path in self._list_manifests(node):
            path.unlink()

    def _list_manifests(self, node):
        directory = self.rig.folder / "disks" / node / "etc/kubernetes/manifests"
        return [directory / f"{name}.yaml" for name in ("kubevip", "etcd", "kube-apiserver")]


def run_simulation(shape, directory, play):
    with closing(InKubernetes(1, scenario=evolve(simulation.CALM, members=shape.nodes, seconds=1000.0))) as world:
        _settle_and_play(Simulated(shape, world), play)


def run_daemons(shape, directory, play):
    def with_daemon_set():
        labels = {name: {CONTROL_PLANE_LABEL: ""} for name in Cluster(shape).servers}
        with open_nodes(directory, 0, count=shape.nodes, labels=labels) as nodes:
            _settle_and_play(DaemonSet(shape, nodes), play)

    def with_static_pods():
        rig = static_pods.Rig(directory)
        with (
            open_lab(plan(nodes=shape.nodes, backends=1), rig.make) as lab,
            open_pinger(lab.client, [ip_address(static_pods.VIP)]) as pinger,
        ):
            _settle_and_play(StaticPods(shape, rig, pinger), play)

    sandbox.call(with_static_pods if shape.is_static else with_daemon_set)


def _settle_and_play(cluster, play):
    cluster.settle()
    play(cluster)
