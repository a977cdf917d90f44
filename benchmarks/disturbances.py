"""Counts the everyday disturbances that break clients' connections, for each timing and for keepalived.

`make bench-disturbances`, or python benchmarks/disturbances.py [--json FILE] [--rounds N] [--subjects NAME...]
[--only PATTERN] [--jobs N]. Needs root and keepalived, and takes about three minutes for each subject and round.

Three nodes share one virtual IP, and each runs a web server. The raft clusters come from `kubevip init` and `join`.
The subjects that are called `pair` have two nodes, and come from `kubevip init --pair`; see also `pair.py`.
keepalived has its default interval of 1 s, and `nopreempt`. A client keeps four connections open, and sends on two of
them. A round counts as broken if any of them gets no response after the disturbance. A paused node's clock runs on.

The price of that tolerance follows: the longest gap between the replies to pings, one every 5 ms, after each fault of
the holder; and the CPU time of a node's processes at rest. Ratios are against keepalived.
"""

from __future__ import annotations

import re
import signal
import socket
from collections.abc import Callable, Generator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from time import monotonic

from attrs import asdict, evolve, frozen
from disturbances_rig import Cables, Condition
from report import Row, argument_parser, publish, row

from kubevip.errors import KubevipError
from kubevip_lab._network import sandbox
from kubevip_lab._network.daemon import send
from kubevip_lab._network.lab import CLIENT, VIP, VIP_PORT, Lab, Plan, open_lab, plan
from kubevip_lab._network.network import Network
from kubevip_lab._network.subject import Subject
from kubevip_lab._programs.priority import become_punctual
from kubevip_lab._rounds.faults import FAULTS, Fault
from kubevip_lab._subjects.joined import prepare_joined
from kubevip_lab._subjects.keepalived import DEFAULT_SECONDS, prepare_keepalived
from kubevip_lab._subjects.kubevip import prepare_kubevip
from kubevip_lab._watch.measure import longest_silence
from kubevip_lab._watch.usage import usage
from kubevip_lab._watch.watch import ProbeSpec, Watch, arp_socket, icmp_socket, start_probers

PEER = "keepalived"
SUBJECTS = (PEER, "steady", "relaxed", "quick", "pair", "vrrp-1s", "vrrp-100ms")
PAIRS = ("keepalived-pair", "pair", "pair-members", "pair-relaxed", "pair-quick")
PING_SECONDS = 0.005
TIMEOUT_SECONDS = 60.0
#: After a disturbance, a lost lease has had its effect within this time.
AFTER_SECONDS = 1.5
#: Longer than any subject needs to take part again after its restart.
REST_SECONDS = 5.0
IDLE_SECONDS = 15.0
#: The worst moment for a pause is this long before an advertisement.
WORST_PHASE_SECONDS = 0.05
VRRP = 112

HELD = Condition(holds=True)
DROPPED = Condition(loss=1.0)
OUTAGES = {"stop": "term", "crash": "kill", "power cut": "poweroff"}


@frozen
class Disturbance:
    """For `seconds`, the cables of the holder, of the others or of all have a condition; the nodes may pause too."""

    whom: str
    seconds: float
    condition: Condition
    pauses: bool = False
    is_at_worst_phase: bool = False


def list_disturbances() -> Mapping[str, Disturbance]:
    found = {"undisturbed": Disturbance("all", 2, Condition())}
    for seconds in (0.2, 0.5, 1, 2):
        for frames, condition in (("held", HELD), ("dropped", DROPPED), ("answered", Condition())):
            case = f"holder pauses {seconds} s, frames {frames}"
            found[case] = Disturbance("holder", seconds, condition, pauses=True)
    for seconds in (0.5, 2):
        found[f"others pause {seconds} s, frames held"] = Disturbance("others", seconds, HELD, pauses=True)
        found[f"others pause {seconds} s, frames dropped"] = Disturbance("others", seconds, DROPPED, pauses=True)
        found[f"all pause {seconds} s"] = Disturbance("all", seconds, HELD, pauses=True)
    for percent in (1, 5):
        found[f"loss of {percent} % for 15 s"] = Disturbance("holder", 15, Condition(loss=percent / 100))
    for delay in (200, 400):
        found[f"queue of {delay} ms for 8 s"] = Disturbance("holder", 8, Condition(delay_seconds=delay / 1000))
    found["switch stops for 1 s"] = Disturbance("all", 1, DROPPED)
    return found


class Site:
    """A running subject with its client."""

    def __init__(self, lab: Lab, watch: Watch) -> None:
        self._lab = lab
        self._watch = watch
        self._cables = Cables(lab.nodes)
        self._rng = Random(1)

    def breaks_connections(self, disturbance: Disturbance) -> bool:
        lab = self._lab
        self._move_on()
        holder = self._wait_for_holder()
        others = [node for node in lab.nodes if node != holder]
        nodes = {"holder": [holder], "others": others, "all": [holder, *others]}[disturbance.whom]
        pids = [pid for node in nodes if disturbance.pauses for pid in lab.subject.daemons[node].tree()]
        with ExitStack() as stack:
            with lab.client.entered():
                connections = [
                    stack.enter_context(socket.create_connection((str(VIP), VIP_PORT), 10)) for _ in range(4)
                ]
            busy = connections[:2]
            self._keep_sending(busy, self._rng.random())  # meet each phase of the heartbeats
            if disturbance.is_at_worst_phase:
                self._wait_for_worst_phase(holder)
            send(pids, signal.SIGSTOP)
            with self._cables.disturbed(nodes, disturbance.condition):
                self._keep_sending(busy, disturbance.seconds)
            send(pids, signal.SIGCONT)
            self._keep_sending(busy, AFTER_SECONDS)
            return not all(map(_gets_response, connections))

    def measure_outage(self, fault: Fault) -> float:
        """Return for how many milliseconds the address is down after a fault of its holder."""
        self._wait_for_holder()
        self._watch.pump(REST_SECONDS + self._rng.random())
        holder = self._wait_for_holder()
        pings = self._watch.probers["icmp"]
        began = monotonic()
        fault.inject(self._lab, holder)
        self._watch.pump(REST_SECONDS)
        self._wait_until(lambda: bool(pings.since(monotonic() - 0.1)))
        answers = pings.since(0)
        outage = longest_silence(answers, began, answers[-1].received)
        fault.repair(self._lab, holder)
        return outage.seconds * 1000

    def measure_cpu(self) -> Sequence[float]:
        """Return the percentage of a CPU that each node uses at rest, the holder's first."""
        holder = self._wait_for_holder()
        nodes = sorted(self._lab.nodes, key=lambda node: node != holder)

        def read_seconds(node: str) -> float:
            return sum(usage(pid).cpu_seconds for pid in self._lab.subject.daemons[node].tree())

        self._watch.pump(IDLE_SECONDS)  # new members compare their configurations more often
        before = {node: read_seconds(node) for node in nodes}
        self._watch.pump(IDLE_SECONDS)
        return [(read_seconds(node) - seconds) / IDLE_SECONDS * 100 for node, seconds in before.items()]

    def _move_on(self) -> None:
        """Let the nodes take turns as the holder, because raft's leader and its followers behave differently."""
        nodes = self._lab.nodes
        holder = self._wait_for_holder()
        with suppress(KubevipError):  # VRRP moves a group only in a pair
            self._lab.subject.move(holder, nodes[nodes.index(holder) - 1])

    def _wait_for_worst_phase(self, holder: str) -> None:
        """Time two VRRP advertisements, and return shortly before the third."""
        listener_node = next(node for node in self._lab.nodes if node != holder)  # it has joined the multicast group
        with self._lab.network.hosts[listener_node].entered():
            listener = socket.socket(socket.AF_INET, socket.SOCK_RAW, VRRP)
        with listener:
            listener.settimeout(TIMEOUT_SECONDS)
            listener.recv(1)
            first = monotonic()
            listener.recv(1)
        self._watch.pump(monotonic() - first - WORST_PHASE_SECONDS)

    def _wait_for_holder(self) -> str:
        """Return the only node that answers ARP, when all are ready. Constant requests would cost them CPU time."""
        watch = self._watch
        watch.forget(monotonic() - 1)
        with start_probers(watch, [ProbeSpec("arp", "arp", arp_socket(self._lab.arp_probe_host), 10, VIP)]):
            self._wait_until(lambda: not self._lab.subject.trouble() and len(watch.macs(0.5)) == 1)
            return str(self._lab.node_of(watch.probers["arp"].since(0)[-1].by))

    def _wait_until(self, is_done: Callable[[], bool]) -> None:
        end = monotonic() + TIMEOUT_SECONDS
        while not is_done():
            if monotonic() > end:
                raise KubevipError(self._lab.subject.trouble() or "the address has no holder, or several")
            self._watch.pump(0.3)

    def _keep_sending(self, connections: Sequence[socket.socket], seconds: float) -> None:
        end = monotonic() + seconds
        while (left := end - monotonic()) > 0:
            for connection in connections:
                with suppress(OSError):
                    connection.send(b"x")
            self._watch.pump(min(left, 0.1))


def _gets_response(connection: socket.socket) -> bool:
    try:
        connection.sendall(b"\r\n\r\n")
        return connection.recv(1024).startswith(b"HTTP/1.1 200")
    except OSError:
        return False


def prepare(name: str, directory: Path, network: Network, layout: Plan) -> Subject:
    for node in layout.nodes:
        with network.hosts[node].netlink() as route:
            route.route("add", dst="default", gateway=str(network.hosts[CLIENT].address))
    if name == PEER:
        return prepare_keepalived(network, layout, directory, DEFAULT_SECONDS)
    if name in PAIRS:
        return prepare_pair(name, directory, network, layout)
    election, _, interval = name.partition("-")
    if election != "vrrp":
        return prepare_joined(network, layout, directory, name)
    subject = prepare_kubevip(network, evolve(layout, uses_vrrp=True), directory, "native")
    for file in subject.files:
        file.write_text(file.read_text().replace("interval: 100ms", f"interval: {interval}"))
    return subject


def prepare_pair(name: str, directory: Path, network: Network, layout: Plan) -> Subject:
    if name.startswith(PEER):
        keepalived = prepare_keepalived(network, layout, directory, DEFAULT_SECONDS)
        for daemon in keepalived.daemons.values():
            drained = daemon.log.with_suffix(".drained")
            drained.write_text("0\n")
            file = daemon.log.with_suffix(".conf")
            text = file.read_text().replace("nopreempt\n", "nopreempt\ntrack_file {\ndrained weight 0\n}\n")
            file.write_text(f"track_file drained {{\nfile {drained}\n}}\n{text}")
        return keepalived
    variant = name.partition("-")[2]
    timing = variant if variant in ("relaxed", "quick") else "steady"
    subject = prepare_joined(network, evolve(layout, uses_vrrp=True), directory, timing)
    if variant == "members":
        members = ", ".join(f"{{name: {node}}}" for node in layout.nodes)
        for file in subject.files:
            file.write_text(file.read_text().replace("  vrrp:\n", f"  vrrp:\n    members: [{members}]\n"))
        subject.reload()
    return subject


@contextmanager
def open_site(name: str) -> Generator[Site]:
    """Start a subject and its client. Call this in a sandbox."""
    layout = plan(2 if name in PAIRS else 3, backends=0, serves_on_nodes=True)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        lab = stack.enter_context(open_lab(layout, partial(prepare, name, directory)))
        watch = Watch(client=lab.client, address=VIP, port=VIP_PORT, interval=PING_SECONDS)
        stack.enter_context(start_probers(watch, [ProbeSpec("icmp", "icmp", icmp_socket(lab.client), 1, VIP)]))
        site = Site(lab, watch)
        become_punctual()  # or a busy machine would prolong the disturbances
        yield site


def measure(name: str, rounds: int, only: str) -> Sequence[Row]:
    """Return the rows of one subject. Runs in a sandbox."""
    rows: list[Row] = []
    with open_site(name) as site:
        if re.search(only, "CPU at rest"):
            holder, *others = site.measure_cpu()
            rows += [row("CPU at rest: holder", [holder], "%"), row("CPU at rest: others", others, "%")]
        for case, disturbance in list_disturbances().items():
            if re.search(only, case):
                broken = sum(site.breaks_connections(disturbance) for _ in range(rounds))
                rows.append(row(case, [broken], f"of {rounds} rounds broken"))
        for case, fault in OUTAGES.items():
            if re.search(only, f"outage: {case}"):
                outages = [site.measure_outage(FAULTS[fault]) for _ in range(rounds)]
                rows.append(row(f"outage: {case}", outages, "ms"))
    return [evolve(each, subject=name) for each in rows]


def measure_in_sandbox(measure_subject: Callable[[str], Sequence[Row]], name: str) -> Sequence[Row]:
    return [Row(**fields) for fields in sandbox.call(lambda: [asdict(each) for each in measure_subject(name)])]


def compare(
    measure_subject: Callable[[str], Sequence[Row]], subjects: Sequence[str], peer_name: str, jobs: int
) -> Sequence[Row]:
    """Measure each subject in a sandbox of its own. Return the rows by case, with their ratios to the peer."""
    with ProcessPoolExecutor(jobs, get_context("fork")) as pool:
        columns = list(pool.map(partial(measure_in_sandbox, measure_subject), subjects))
    rows: list[Row] = []
    for same_case in zip(*columns, strict=True):
        peer = next((each.median for each in same_case if each.subject == peer_name), 0.0)
        for each in same_case:
            has_ratio = peer > 0 and each.subject != peer_name
            rows.append(evolve(each, peer=peer_name, ratio=each.median / peer) if has_ratio else each)
    return rows


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--subjects", nargs="+", choices=sorted({*SUBJECTS, *PAIRS}), default=SUBJECTS)
    parser.add_argument("--only", default="", metavar="PATTERN", help="measure only the cases that match")
    parser.add_argument("--jobs", type=int, default=1, help="how many subjects run side by side")
    options = parser.parse_args()
    measure_subject = partial(measure, rounds=options.rounds, only=options.only)
    publish(compare(measure_subject, options.subjects, PEER, options.jobs), options.json)
