"""Schedules in a Kubernetes cluster: real members, the real agent and link (`pods.py`), and a fake API server.

Nodes are cut off from each other and from the API server, stop in good order, crash, and are powered off and deleted.
Watches lag, and a write may arrive after its sender has given up. No group may have two holders at any time, whatever
their epochs are, and no voter may run while the record says that it has stopped. After the faults every group has to be
held, although the deleted nodes stay away.

    python -m tests.simulators.raft.epochs --seeds 1000      # or --replay 4711
"""

import logging
import shutil
import sys
from collections import Counter, defaultdict
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from tempfile import mkdtemp

from tests.simulators.raft.faults import World
from tests.simulators.raft.pods import Pod, PodLoop
from tests.simulators.raft.scenarios import Scenario
from tests.simulators.raft.simulator import main

from kubevip_election_raft._consensus.choices.quorum import Delays
from kubevip_election_raft._consensus.values.initial_cluster import InitialCluster
from kubevip_election_raft._membership.lookup import FoundCluster, NoCluster
from kubevip_k8s import NODES, SECRETS
from kubevip_k8s.testing import FakeCluster
from kubevip_source_k8s._group.rules.group import SEED_BYTES, new_founding, new_secret, record_of
from kubevip_source_k8s._group.rules.record import EpochRecord
from kubevip_source_k8s._objects.node import CONTROL_PLANE_LABEL, OUT_OF_SERVICE_TAINT

HARMS = (
    *("cut_off", "partition", "strand", "mend", "mend", "crash", "crash_quickly", "pause"),
    *("cut_api", "cut_api", "lag_watch", "stop", "stop", "delete", "delete", "register", "cordon", "cordon"),
)

#: An epoch that has lost its first node is given up after 20 s, and a voter that stopped in vain runs again after 10 s.
RECOVERY_SECONDS = 60.0

#: The voters change as soon as there is any reason.
IMPATIENT = Delays(lost_seconds=0.4, ready_seconds=0.05, settled_seconds=0.3, review_seconds=0.05)

#: The event loop of the Pods gets a turn this often, so each `await` takes this long.
TURN_SECONDS = 0.005

SECRET = ("kube-system", "kubevip-services")


def draw_scenario(rng):
    return Scenario(
        members=rng.choice((2, 2, 3, 4, 5)), seconds=30.0, faults_per_second=0.6, slow=0.1, groups=1, harms=HARMS
    )


class InKubernetes(World):
    """A cluster whose API server keeps the record of the epoch. `run` closes it; otherwise the caller has to."""

    loses_closes = True

    def __init__(self, seed, *, scenario=None, trace=False):
        scenario = scenario or draw_scenario(Random(seed))
        super().__init__(seed, scenario=scenario, prepare=lambda node: setattr(node, "delays", IMPATIENT), trace=trace)
        self.invariants = UncheckedInvariants()
        self.has_certificates = True
        self.checks_readiness = False
        self.loop = PodLoop(self)
        self.pods = {}
        self.agent_classes = {}  # by machine, if its next Pod is of another release
        self.errors = []  # that ended a Pod
        self.record = EpochRecord()
        self.registered = set()
        self.cordoned = set()
        self.control_plane = set()
        self.ready = set()
        self.out_of_service = set()
        self.without_api = set()
        self.lagging_watches = set()
        self._directory = Path(mkdtemp(prefix="kubevip-epochs-"))
        self._addresses = {name: f"192.0.2.{number}" for number, name in enumerate(self.machines, 1)}
        self._incarnations = Counter()
        self._just_registered = set()  # of Pods
        self._starts = {}
        self._epoch_of_disk = {}
        self.api_server = FakeCluster()
        secret = new_secret(SECRET[1], new_founding("n1", bytes(SEED_BYTES)))
        secret["metadata"]["namespace"] = SECRET[0]
        self.api_server.put(SECRETS, secret)
        self.api_server.on_wake(self._read_record)

    def close(self):
        for pod in self.pods.values():
            pod.kill()
        self.loop.finish()
        shutil.rmtree(self._directory)

    def run(self):
        with closing(self):
            self.join(*self.machines)
            moment = 6.0
            while moment < self.scenario.seconds:
                self.at(moment, self._do_harm)
                moment += self.rng.expovariate(self.scenario.faults_per_second)
            self.play(self.scenario.seconds)
            self.heal()
            self.play(self.now + 1)
            while not self._is_well():
                if self.now > self.scenario.seconds + RECOVERY_SECONDS:
                    self.fail(f"the cluster does not recover: {self.record}")
                self._mend(self.machines["n1"])  # a Pod may have been stopping until now
                self.play(self.now + 0.5)

    def play(self, until):
        with self.loop.replacing_io():
            while self.now < until:
                super().play(min(self.now + TURN_SECONDS, until))
                self.loop.take_turn()
                self._check_stopped_voters()
                if self.errors:
                    raise self.errors[0]

    def _check_stopped_voters(self):
        for name in self.record.stopped:
            machine = self.machines[name]
            if machine.node is not None and machine.node.epoch == self.record.epoch and machine.is_known_by_disk:
                self.fail(f"{name} runs, although the record says that it has stopped")

    def _is_well(self):
        nodes = [self.machines[name].node for name in self.registered]
        is_held = any(self.holds(machine, self.groups[0]) for machine in self.machines.values())
        return is_held and all(node and node.state.leader and node.epoch == self.record.epoch for node in nodes)

    def heal(self):
        self.has_good_network = True
        self._mend(self.machines["n1"])

    # The API server

    def join(self, *names):
        """Create the Nodes of these machines, and start their Pods."""
        for name in names:
            self.registered.add(name)
            self._put_node(name)
            self.start(self.machines[name])

    def _put_node(self, name):
        status = {"addresses": [{"type": "InternalIP", "address": self._addresses[name]}]}
        status["conditions"] = [{"type": "Ready", "status": "True" if name in self.ready else "Unknown"}]
        labels = {CONTROL_PLANE_LABEL: ""} if name in self.control_plane else {}
        metadata = {"name": name, "creationTimestamp": "2030-01-01T00:00:00Z", "labels": labels}
        taints = [{"key": OUT_OF_SERVICE_TAINT}] if name in self.out_of_service else []
        spec = {"unschedulable": name in self.cordoned, "taints": taints}
        self.api_server.put(NODES, {"metadata": metadata, "spec": spec, "status": status})

    def _read_record(self):
        record = record_of(self.api_server.get(SECRETS, *SECRET)) or EpochRecord()
        if record != self.record and self.trace is not None:
            self.trace.append(f"{self.now * 1000:9.2f} ms  {record}")
        self.record = record

    def reaches_api(self, pod):
        """A kubelet that has just registered its Node reaches the API server, and so does the agent's first round."""
        return pod.machine.name not in self.without_api or (pod in self._just_registered and not pod.has_reported)

    def draw_write_delay(self, machine):
        """Return how long after its connection has broken a write of this machine arrives; 0 if it does not break."""
        if self.has_good_network or self.rng.random() >= self.scenario.slow:
            return 0.0
        return self.rng.uniform(0, 3)

    # The Pod and its member

    def start(self, machine):
        name = machine.name
        if name not in self.registered or (name in self.pods and self.pods[name].is_alive):
            return
        (self._directory / name).mkdir(exist_ok=True)
        self._incarnations[name] += 1
        self.pods[name] = Pod(self, machine, self._directory / name, incarnation=self._incarnations[name])

    def crash(self, machine):
        if machine.name in self.pods:
            self.pods[machine.name].kill()
        self.close_member(machine)

    def reinstall(self, name):
        """Empty the disk of a machine that is off."""
        self.machines[name].lose_disk()
        shutil.rmtree(self._directory / name)

    def open_member(self, machine, start):
        self._starts[machine.name] = start
        self._epoch_of_disk[machine.disk_id] = start.identity.epoch
        super().start(machine)
        return machine.node

    def close_member(self, machine):
        super().crash(machine)

    def look_up(self, machine, address):
        """Return what `machine` learns when it asks for a member at `address`."""
        (other,) = (self.machines[name] for name in self.machines if self._addresses[name] == address)
        is_cut = {(machine.name, other.name), (other.name, machine.name)} & self._blocked
        if other.node is None or other.node.roster.is_new or is_cut:
            return NoCluster("no answer")
        return FoundCluster(answered_by=other.name, members=other.node.records, epoch=other.node.epoch)

    def _options_of(self, machine):
        start = self._starts[machine.name]
        return {"initial": InitialCluster(voters=start.listed, own=start.own, asks=True), "max_voters": 5}

    def _deliver(self, sender, to, message):
        if self._epoch_of_disk[sender.disk_id] == self.machines[to].disk.hard_state.epoch:
            super()._deliver(sender, to, message)

    def _introduce(self, machine, other):
        if _have_same_epoch(machine, other):
            super()._introduce(machine, other)

    # Faults

    def _partition(self, machine):
        """Cut the network in two, and perhaps one half from the API server. That lasts until it is fixed."""
        half = {machine.name, *self.rng.sample(list(self.machines), len(self.machines) // 2)}
        self._blocked |= {
            (one, two) for one in self.machines for two in self.machines if (one in half) != (two in half)
        }
        if self.rng.random() < 0.5:
            self.without_api |= half
        self._note(machine, "is cut off with %s; without API: %s", sorted(half), sorted(self.without_api))

    def _strand(self, machine):
        """Leave one machine with the API server, and all others with each other. One of these stops, and is deleted."""
        self.leave_alone_with_api(machine)
        other = self.rng.choice([other for other in self.machines.values() if other is not machine])
        self.at(min(self.now + 1.0, self.scenario.seconds - 0.1), partial(self._stop, other))
        self.at(min(self.now + 2.5, self.scenario.seconds - 0.1), partial(self._delete, other))

    def leave_alone_with_api(self, machine):
        others = self.machines.keys() - {machine.name}
        self._blocked |= {pair for name in others for pair in ((machine.name, name), (name, machine.name))}
        self.without_api = others
        self._note(machine, "is cut off, and no other node reaches the API server")

    def _cut_api(self, machine):
        self.without_api.add(machine.name)
        self._note(machine, "loses the API server")

    def _lag_watch(self, machine):
        self.lagging_watches.add(machine.name)
        self._note(machine, "hears of no change of the Nodes")

    def _mend(self, machine):
        self.without_api.clear()
        self.lagging_watches.clear()
        super()._mend(machine)

    def _cordon(self, machine):
        self.cordoned ^= {machine.name}
        if machine.name in self.registered:
            self._put_node(machine.name)

    def _stop(self, machine):
        """Stop in good order, with time to pass the vote on."""
        self.do(machine, lambda node, now: node.offer((), now, is_leaving=True))
        self.at(self.now + self.rng.choice((0.05, 1.0, 1.0, 1.0)), partial(self._end_pod, self.pods[machine.name]))

    def _end_pod(self, pod):
        self._note(pod.machine, "stops")
        pod.stop(close_seconds=self.rng.choice((0.0, 0.0, 0.5, 2.0)))

    def _delete(self, machine):
        """Power a machine off, and delete its Node."""
        if self.registered - {machine.name}:
            self.crash(machine)
            self.registered.discard(machine.name)
            self.api_server.delete(NODES, "", machine.name)
            self._note(machine, "is deleted")

    def _register(self, machine):
        """Let a deleted machine join again, with or without its disk. Its kubelet needs the API server for that."""
        for name in sorted(self.machines.keys() - self.registered - self.without_api)[:1]:
            if self.rng.random() < 0.5:
                self.reinstall(name)
            self._note(self.machines[name], "registers")
            self.join(name)
            self._just_registered.add(self.pods[name])


class UncheckedInvariants:
    """Terms and entries count from the start in each epoch. The other simulations check them within one."""

    def __init__(self):
        self.agreed_to = defaultdict(set)
        self.answered_at = defaultdict(dict)

    def __getattr__(self, name):
        return lambda *arguments: None


def _have_same_epoch(machine, other):
    return machine.disk.hard_state.epoch == other.disk.hard_state.epoch


if __name__ == "__main__":
    logging.disable()
    sys.exit(main(sys.argv[1:], InKubernetes, "epochs"))
