"""Schedules in a Kubernetes cluster: real members, the real rules of the agent, and a model of the API server.

Nodes are cut off from each other and from the API server, stop in good order, crash, and are powered off and deleted.
Requests to the API server take time, so other nodes write in between, and a write may arrive after its sender has given
up. No group may have two holders at any time, whatever their epochs are. After the faults every group has to be held,
although the deleted nodes stay away.

    python -m tests.plugins.election_raft.epochs --seeds 1000      # or --replay 4711
"""

import sys
from collections import defaultdict
from functools import partial
from random import Random

from attrs import define, evolve, field

from kubevip_election_raft._consensus.choices.quorum import Delays
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.epoch import members_of, without_state
from kubevip_election_raft._group_file.content import GroupFile
from kubevip_election_raft._group_file.link import POLL_SECONDS, describe_member
from kubevip_election_raft._membership.search import BOOTSTRAP_SECONDS
from kubevip_source_k8s._group.agent import URGENT_SECONDS
from kubevip_source_k8s._objects.quorum.epoch import EpochRecord, EpochRules, MemberReport, Nodes, with_stopped
from kubevip_source_k8s._objects.quorum.group import Founding
from kubevip_source_k8s._objects.quorum.group_file import describe_epoch

from .faults import World
from .group import initial_cluster
from .simulator import main
from .weather import Weather

HARMS = (
    *("cut_off", "partition", "strand", "mend", "mend", "crash", "crash_quickly", "pause"),
    *("cut_api", "cut_api", "stop", "stop", "delete", "delete", "register", "cordon", "cordon"),
)

#: An epoch that has lost its first node is given up after 20 s, and a voter that stopped in vain runs again after 10 s.
RECOVERY_SECONDS = 60.0

#: The voters change as soon as there is any reason.
IMPATIENT = Delays(lost_seconds=0.4, down_seconds=0.4, ready_seconds=0.05, settled_seconds=0.3, review_seconds=0.05)

FOUNDING = Founding(key="", founder="n1")


def draw_weather(rng):
    return Weather(members=rng.choice((2, 3, 4, 5)), seconds=30.0, faults_per_second=0.6, groups=1, harms=HARMS)


@define
class Pod:
    """The agent of a machine, and the files beside it."""

    file: GroupFile | None = None
    rules: EpochRules | None = None
    """None while the Pod does not run."""
    report: MemberReport = field(factory=MemberReport)
    searching_since: float | None = None
    seeds: tuple[str, ...] = ()


class InKubernetes(World):
    """A cluster whose API server keeps the record of the epoch."""

    needs_record = True

    def __init__(self, seed, *, weather=None, trace=False):
        weather = weather or draw_weather(Random(seed))
        super().__init__(seed, weather=weather, prepare=lambda node: setattr(node, "delays", IMPATIENT), trace=trace)
        self.invariants = UncheckedInvariants()
        self.has_certificates = True
        self.checks_readiness = False
        self.record = EpochRecord()
        self.registered = set(self.machines)
        self.cordoned = set()
        self.without_api = set()
        self.pods = defaultdict(Pod)
        self._epoch_of_disk = {}

    def run(self):
        for machine in self.machines.values():
            self.start(machine)
        moment = 6.0
        while moment < self.weather.seconds:
            self.at(moment, self._do_harm)
            moment += self.rng.expovariate(self.weather.faults_per_second)
        self.play(self.weather.seconds)
        self.heal()
        self.play(self.now + 1)
        while not self._is_well():
            if self.now > self.weather.seconds + RECOVERY_SECONDS:
                self.fail(f"the cluster does not recover: {self.record}")
            self.play(self.now + 0.5)

    def _is_well(self):
        nodes = [self.machines[name].node for name in self.registered]
        is_held = any(self.holds(machine, self.groups[0]) for machine in self.machines.values())
        return is_held and all(node and node.state.leader and node.epoch == self.record.epoch for node in nodes)

    def heal(self):
        self.has_good_network = True
        self._mend(self.machines["n1"])
        for machine in self.machines.values():  # a stop that has begun is called off
            self.do(machine, self.offers_of(machine))

    # The Pod

    def start(self, machine):
        pod = self.pods[machine.name]
        if pod.rules is None and machine.name in self.registered:
            pod.rules = EpochRules(machine.name, self.now)
            self._run_agent(machine, pod.rules)
            self.at(self.now + 0.5, partial(self._run_member, machine, pod.rules))

    def crash(self, machine):
        self.pods[machine.name].rules = None
        self._close_member(machine)

    def _close_member(self, machine):
        self.pods[machine.name].searching_since = None
        super().crash(machine)

    # The member

    def _run_member(self, machine, process):
        """Do the work of `GroupLink`, and open the member when it may run."""
        pod = self.pods[machine.name]
        if pod.rules is not process:
            return
        self.at(self.now + POLL_SECONDS, partial(self._run_member, machine, process))
        if pod.file is None or machine.frozen_until > self.now:
            return
        node = machine.node
        state = machine.disk.snapshot.state.after(machine.disk.entries)
        known = [member.name for member in state.members]
        if pod.file.suspended:
            self._close_member(machine)
        elif pod.file.outdates(machine.disk.hard_state.epoch, state.members_index, known):
            self._close_member(machine)
            machine.disk = without_state(machine.disk, epoch=pod.file.epoch)
        elif node is None:
            pod.report = MemberReport(epoch=machine.disk.hard_state.epoch)
            self._open_member(machine, pod)
        else:
            node.roster.cluster = pod.file.view_for(node.epoch)
            said = describe_member(node)
            pod.report = MemberReport(index=said.pop("voters_index"), voters=frozenset(said.pop("voters")), **said)

    def _open_member(self, machine, pod):
        """Do the work of `begin` and `search_cluster`."""
        pod.searching_since = pod.searching_since or self.now
        epoch = machine.disk.hard_state.epoch
        pod.seeds = tuple(member.name for member in members_of(machine.disk)) or self._ask_for_voters(machine)
        waited_seconds = self.now - pod.searching_since
        is_due = waited_seconds >= max(BOOTSTRAP_SECONDS, pod.file.promise_seconds)
        if not pod.seeds and pod.file.first and is_due:
            pod.seeds = (machine.name,)
        if pod.seeds:
            super().start(machine)
            self._epoch_of_disk[machine.disk_id] = epoch
            machine.node.roster.cluster = pod.file.view_for(epoch)

    def _ask_for_voters(self, machine):
        for other in self.machines.values():
            is_cut = {(machine.name, other.name), (other.name, machine.name)} & self._blocked
            if other.node and not other.node.roster.is_new and not is_cut and _have_same_epoch(machine, other):
                return tuple(name for name in other.node.members if name != machine.name)
        return ()

    def _options_of(self, machine):
        initial = initial_cluster(self.pods[machine.name].seeds, own=MemberRecord(name=machine.name), asks=True)
        return {"initial": initial, "max_voters": 5}

    def _deliver(self, sender, to, message):
        if self._epoch_of_disk[sender.disk_id] == self.machines[to].disk.hard_state.epoch:
            super()._deliver(sender, to, message)

    def _introduce(self, machine, other):
        if _have_same_epoch(machine, other):
            super()._introduce(machine, other)

    # The agent

    def _run_agent(self, machine, rules):
        """Do the work of one round of `GroupAgent`."""
        pod = self.pods[machine.name]
        if pod.rules is not rules:
            return
        self.at(self.now + URGENT_SECONDS, partial(self._run_agent, machine, rules))
        if machine.name in self.without_api or machine.frozen_until > self.now:
            return
        is_running = pod.searching_since is not None
        has_leader = pod.report.has_leader and machine.node is not None
        member = evolve(pod.report, is_running=is_running, has_leader=has_leader)
        was_suspended = pod.file is not None and pod.file.suspended
        nodes = Nodes(names=frozenset(self.registered))
        read = self.record
        decision = rules.decide(read, member, nodes, is_suspended=was_suspended, now=self.now, chance=self.rng.random())

        def save_file():
            if pod.rules is rules:
                self._save_file(machine, decision.record, suspended=decision.is_suspended)

        if decision.record == read and not (was_suspended and not decision.is_suspended):
            save_file()
        elif self.has_good_network or self.rng.random() < 0.9:
            self.at(
                self.now + self.rng.uniform(0, 0.2),
                partial(self._compare_and_swap, machine, read, decision.record, save_file),
            )
        else:  # the request times out, and arrives later
            self.at(
                self.now + self.rng.uniform(0, 3),
                partial(self._compare_and_swap, machine, read, decision.record, tuple),
            )

    def _compare_and_swap(self, machine, read, record, on_success):
        if self.record is read:
            self.record = evolve(record, revision=record.revision + 1)
            self._note(machine, "writes %s", self.record)
            on_success()

    def _save_file(self, machine, record, *, suspended):
        self.pods[machine.name].file = GroupFile(
            address="",
            ca_key="",
            deleted=tuple(self.machines.keys() - self.registered),
            draining=tuple(self.cordoned),
            suspended=suspended,
            **describe_epoch(record, FOUNDING, machine.name, is_writable=self.needs_record),
        )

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
        self.at(min(self.now + 1.0, self.weather.seconds - 0.1), partial(self._stop, other))
        self.at(min(self.now + 2.5, self.weather.seconds - 0.1), partial(self._delete, other))

    def leave_alone_with_api(self, machine):
        others = self.machines.keys() - {machine.name}
        self._blocked |= {pair for name in others for pair in ((machine.name, name), (name, machine.name))}
        self.without_api = others
        self._note(machine, "is cut off, and no other node reaches the API server")

    def _cut_api(self, machine):
        self.without_api.add(machine.name)
        self._note(machine, "loses the API server")

    def _mend(self, machine):
        self.without_api.clear()
        super()._mend(machine)

    def _cordon(self, machine):
        self.cordoned ^= {machine.name}

    def _stop(self, machine):
        """Stop in good order, with time to pass the vote on, and record the stop."""
        process = self.pods[machine.name].rules
        self.do(machine, lambda node, now: node.offer((), now, is_leaving=True))
        self.at(self.now + self.rng.choice((0.05, 1.0, 1.0, 1.0)), partial(self._record_stop, machine, process))

    def _record_stop(self, machine, process):
        pod = self.pods[machine.name]
        if process is None or pod.rules is not process or self.has_good_network:
            return
        self.crash(machine)
        if machine.name not in self.without_api and pod.file is not None and machine.name in pod.file.voters:
            pod.file = evolve(pod.file, suspended=True)
            self._compare_and_swap(machine, self.record, with_stopped(self.record, machine.name, pod.report), tuple)

    def _delete(self, machine):
        """Power a machine off, and delete its Node."""
        if self.registered - {machine.name}:
            self.crash(machine)
            self.registered.discard(machine.name)
            self._note(machine, "is deleted")

    def _register(self, machine):
        """Let a deleted machine join again, with or without its disk. Its kubelet needs the API server for that."""
        for name in sorted(self.machines.keys() - self.registered - self.without_api)[:1]:
            self.registered.add(name)
            if self.rng.random() < 0.5:
                self.machines[name].lose_disk()
                del self.pods[name]
            elif self.pods[name].file is not None:  # the member waits for the first round of the agent
                self._save_file(self.machines[name], self.record, suspended=self.pods[name].file.suspended)
            self._note(self.machines[name], "registers")
            self.start(self.machines[name])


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
    sys.exit(main(sys.argv[1:], InKubernetes, "epochs"))
