"""The nodes of a Kubernetes cluster beside the real API server, which a test adds, changes and removes."""

import os
import shutil
import signal
import subprocess
from contextlib import contextmanager
from ipaddress import ip_address
from random import Random
from time import monotonic

from attrs import evolve
from tests.support import lab_hosts
from tests.support.k8s.api_servers import find_kubectl
from tests.support.k8s.lab_cluster import VIP, addresses, cluster_of, manifests, run_daemonset, service, status

from kubevip.errors import KubevipError
from kubevip.status import list_unready_reasons
from kubevip_k8s import NODES, SECRETS, SERVICES
from kubevip_lab._network.lab import other_address
from kubevip_lab._watch.pinger import open_pinger
from kubevip_source_k8s._group.rules.epoch import EpochRecord
from kubevip_source_k8s._group.rules.group import record_of

#: A holder that has lost its quorum keeps the address for at most this long.
LEASE_SECONDS = 1.5


class Nodes:
    """The machines of a lab, of which `running` have a Node and a Pod. `names` has the name of each one's Node."""

    def __init__(self, directory, lab, subject, kubectl, pinger, seed, election):
        self.directory = directory
        self.is_raft = election == "raft"
        self.lab = lab
        self.subject = subject
        self.kubectl = kubectl
        self.pinger = pinger
        self.rng = Random(seed)
        self.running = set(lab.nodes)
        self.names = {machine: machine for machine in lab.nodes}
        self.own_addresses = {machine: lab.network.hosts[machine].address for machine in lab.nodes}

    def play(self, action):
        """Take one step; return the seconds from the evidence until one node has the address."""
        getattr(self, action)()
        began = monotonic()
        self.pinger.pump(LEASE_SECONDS)
        self.wait_for(lambda: len(self.holders()) == 1, f"one holder after {action}")
        seconds = monotonic() - began
        self.settle()
        assert not self.pinger.doubles, f"two holders after {action}"
        return round(seconds, 1)

    def settle(self):
        self.wait_for(lambda: all(map(self.is_ready, self.running)) and len(self.holders()) == 1, "ready Pods")
        if self.is_raft:
            self.wait_for(self.have_chosen_voters, "the voters")

    def wait_for(self, see, what):
        def look():
            self.pinger.pump(0.05)
            self.pinger.pause(0.15)
            return see()

        try:
            return lab_hosts.eventually(look, what)
        except AssertionError as error:
            logs = [f"{machine}: {line}" for machine, it in self.subject.daemons.items() for line in it.last_lines(15)]
            raise AssertionError("\n".join([str(error), *logs])) from None

    def holders(self):
        return [machine for machine in self.lab.nodes if VIP in addresses(self.lab.network.hosts[machine])]

    def find_answering(self):
        """Return the machine that answers the client's pings; None during an outage."""
        return None if self.pinger.unanswered() else self.lab.node_of(self.pinger.holders[0].hex())

    def is_ready(self, machine):
        try:
            return not list_unready_reasons(status(self.subject, machine))
        except KubevipError:
            return False

    def count_voters(self):
        members = status(self.subject, min(self.running))["elections"][0].get("members") or ()
        return sum(row["state"] in ("leader", "follower") for row in members)

    def have_chosen_voters(self):
        return self.count_voters() >= (3 if len(self.running) >= 3 else 1)

    def read_record(self):
        return record_of(self.kubectl.get(SECRETS, "kube-system", "kubevip-services")) or EpochRecord()

    def choose_most(self):
        """Return all running machines but one or two."""
        spared = min(self.rng.choice((1, 1, 2)), len(self.running))
        return self.rng.sample(sorted(self.running), len(self.running) - spared)

    # The kubelet

    def register(self, machine, name):
        self.names[machine] = name
        known = [{"type": "InternalIP", "address": str(self.own_addresses[machine])}]
        self.kubectl.create(NODES, "", {"metadata": {"name": name}, "status": {"addresses": known}})
        daemon = self.subject.daemons[machine]
        daemon.environment = {**daemon.environment, "NODE_NAME": name}

    def unregister(self, machine):
        self.kubectl.delete(NODES, "", self.names.pop(machine))

    def start(self, *machines):
        for machine in machines:
            self.subject.daemons[machine].start()
            self.running.add(machine)

    def stop(self, *machines):
        daemons = [self.subject.daemons[machine] for machine in machines]
        for daemon in daemons:
            os.kill(daemon.pid, signal.SIGTERM)
        self.wait_for(lambda: all(daemon.pid is None for daemon in daemons), "the Pods to end")
        self.running -= set(machines)

    def power_off(self, *machines):
        for machine in machines:
            self.lab.network.cut(machine)
        for machine in machines:
            self.subject.daemons[machine].kill()
            self.lab.network.forget_addresses(machine)
            self.lab.network.restore(machine)
            self.running.remove(machine)

    # The steps

    def join(self):
        """Start all other machines, some with their old disk."""
        for machine in sorted(set(self.lab.nodes) - self.running):
            if machine in self.names:
                self.unregister(machine)
            if self.rng.random() < 0.5:
                shutil.rmtree(self.subject.state[machine])
            self.register(machine, machine)
            self.start(machine)

    def cordon(self):
        name = self.names[self.rng.choice(sorted(self.running))]
        self.kubectl.change(NODES, "", name, {"spec": {"unschedulable": True}})
        self.pinger.pump(1)

    def delete(self):
        machines = self.choose_most()
        self.power_off(*machines)
        for machine in machines:
            self.unregister(machine)

    def lose_power(self):
        """Silence is no evidence. If the address stays down, the command that an Event names brings it back."""
        before = self.kubectl.told("NoQuorum")
        self.power_off(*self.choose_most())
        self.pinger.pump(LEASE_SECONDS)
        self.wait_for(lambda: self.holders() or self.kubectl.told("NoQuorum") != before, "a holder, or an Event")
        for note in set(self.kubectl.told("NoQuorum")) - set(before):
            words = note.partition("run: kubectl ")[2].split()
            options = [f"--kubeconfig={self.directory}/api/kubeconfig", f"--cache-dir={self.directory}/cache"]
            process = self.lab.client.start([find_kubectl(), *words, *options], output=subprocess.PIPE)
            assert "tainted" in process.communicate(timeout=60)[0].decode()
            break

    def confine(self):
        """The DaemonSet leaves most nodes, whose Nodes stay."""
        self.stop(*self.choose_most())

    def rename(self):
        machine = self.rng.choice(sorted(self.running))
        name = self.names[machine]
        self.power_off(machine)
        self.unregister(machine)
        self.register(machine, f"{name}x")
        self.start(machine)

    def renumber(self):
        for machine in self.choose_most() or sorted(self.running):
            host = self.lab.network.hosts[machine]
            old = self.own_addresses[machine]
            new = self.own_addresses[machine] = other_address(old)
            lab_hosts.output(host, "sysctl", "-qw", "net.ipv4.conf.e0.promote_secondaries=1")
            lab_hosts.output(host, "ip", "address", "add", f"{new}/24", "dev", "e0")
            lab_hosts.output(host, "ip", "address", "del", f"{old}/24", "dev", "e0")
            self.lab.network.hosts[machine] = evolve(host, address=new)
            change = {"status": {"addresses": [{"type": "InternalIP", "address": str(new)}]}}
            path = NODES.path(name=self.names[machine], subresource="status")
            self.kubectl.ask("PATCH", path, change, "application/merge-patch+json")
        self.pinger.pump(2)

    def cut_api(self):
        """With raft, an outage of the API server moves nothing, and a failover does not need it."""
        (holder,) = self.holders()
        self.lab.network.cut("api")
        self.pinger.pump(3)
        assert self.holders() == [holder] or not self.is_raft
        if len(self.running) == len(self.lab.nodes) and self.is_raft:
            self.power_off(holder)
            self.wait_for(self.holders, "a failover without the API server")
            self.start(holder)
        self.lab.network.restore("api")

    def restart_all(self):
        machines = sorted(self.running)
        self.stop(*machines)
        self.start(*machines)

    def cut_holder_from_api(self):
        """The address moves to a node that can follow the Service, although the holder still reaches the others."""
        self.gather(2)
        for machine in self.running:
            self.kubectl.change(NODES, "", self.names[machine], {"spec": {"unschedulable": False}})
        self.pinger.pump(1)
        self.settle()
        (holder,) = self.holders()
        route = ("blackhole", f"{self.own_addresses[holder]}/32")
        lab_hosts.output(self.lab.network.hosts["api"], "ip", "route", "add", *route)
        self.wait_for(lambda: self.holders() not in ([], [holder]), "a holder that reaches the API server")
        lab_hosts.output(self.lab.network.hosts["api"], "ip", "route", "del", *route)

    def lose_one_of_two(self):
        """Either node of a pair loses power, and nobody confirms that."""
        self.gather(2)
        pair = self.rng.sample(sorted(self.running), 2)
        self.stop(*self.running - set(pair))
        for machine in self.names.keys() - set(pair):
            self.unregister(machine)
        self.settle()
        if self.is_raft:
            names = {self.names[machine] for machine in pair}
            # On the way from three voters to one, two voters have the same record, and the next change clears it.
            self.wait_for(lambda: self.count_voters() == 1, "the only voter of a pair")
            self.pinger.pump(1)
            # Each node records its own lease, and only a node with a lease can be replaced.
            self.wait_for(lambda: (it := self.read_record()).voters == it.leased == names, "the record of a pair")
        self.power_off(pair[0])

    def shut_down(self):
        """All nodes stop one after the other, and any majority starts again."""
        machines = self.rng.sample(sorted(self.running), len(self.running))
        for machine in machines:
            self.stop(machine)
            self.pinger.pump(6)
        self.start(*self.rng.sample(machines, len(machines) // 2 + 1))

    def gather(self, count):
        if len(self.running) < count:
            self.join()
            self.settle()


@contextmanager
def open_nodes(directory, seed, *, is_fake=False, election="raft", count=None, labels=None):
    """Run a cluster that has chosen its voters, and in which one node has the address of a Service."""
    options = ("--timing", "relaxed") if election == "raft" else ("--election", election)
    printed = manifests("daemonset", "--services", *options)

    def prepare(network, plan, kubectl):
        subject = run_daemonset(network, plan, directory, kubectl, printed)
        for name, of_node in (labels or {}).items():
            kubectl.change(NODES, "", name, {"metadata": {"labels": of_node}})
        return subject

    with (
        cluster_of(count or 3 + seed % 3, directory, prepare, is_fake=is_fake) as parts,
        open_pinger(parts[0].client, [ip_address(VIP)]) as pinger,
    ):
        nodes = Nodes(directory, *parts, pinger, seed, election)
        web = service("web", ("http", 80), type="LoadBalancer", loadBalancerIP=VIP)
        nodes.kubectl.create(SERVICES, "shop", web)
        nodes.settle()
        yield nodes
