"""`kubevip lab many`: measures the outage of each of thousands of virtual IPs when their node crashes or stops.

The command waits until the test cluster holds all addresses, measures its idle CPU usage, and then injects each fault
into the node with the most addresses. A `Pinger` on the client measures the outages. `lab.subject` is the program under
test: kubevip, or keepalived for comparison.
"""

from __future__ import annotations

import os
import select
import signal
from collections import Counter
from statistics import median
from time import monotonic
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip.errors import KubevipError
from kubevip_lab._network.daemon import send
from kubevip_lab._network.kernel import open_pidfd
from kubevip_lab._programs.priority import become_punctual
from kubevip_lab._rounds.busyness import busy_note
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.show import Result, Show
from kubevip_lab._rounds.stress import Stress, run_stress
from kubevip_lab._subjects.kubevip import Kubevip
from kubevip_lab._watch.pinger import WIDE_SAMPLE, Pinger, open_pinger
from kubevip_lab._watch.usage import usage

if TYPE_CHECKING:
    from collections.abc import Sequence
    from ipaddress import IPv4Address, IPv6Address

    from kubevip_lab._network.lab import Lab

FAULT_DESCRIPTIONS = {
    "kill": "control process killed",
    "crash": "all processes killed, link cut",
    "term": "stopped (SIGTERM)",
}
"""The description of each fault of `plugin.MANY_FAULTS`."""

_BEFORE_SECONDS = 0.3  # the client pings the watched addresses this long before the fault
_AFTER_SECONDS = 0.5
_SETTLE_SECONDS = 3.0
_MOVE_SECONDS = 30.0
_EXIT_SECONDS = 1.0
_REPORT_SECONDS = 10.0
_PAUSE_SECONDS = 1.0  # between two status requests, which are costly because a status lists every address


@frozen(kw_only=True)
class Move:
    """The effect of one fault on the addresses of the node that held the most addresses.

    `median_ms` and `worst_ms` describe their outages. `missing` counts the addresses that no other node answered for
    within 30 seconds. `two_holders_ms` is the time from the first to the last probe that two nodes answered, or 0.
    `terms` counts the elections until all nodes were ready again. `log_lines` counts the lines logged until all
    addresses had moved. `client_late_ms` is the longest delay of the client itself.
    """

    fault: str
    moved: int
    missing: int
    median_ms: float
    worst_ms: float
    two_holders_ms: float
    terms: int
    log_lines: int
    client_late_ms: float


@frozen(kw_only=True)
class Case:
    """The results for one product. It held `held` addresses `held_seconds` after the start.

    `terms` and `log_lines` are counted until all nodes were ready. `cpu_percent` is the idle CPU usage of all nodes
    together, in per cent of one CPU. `problem` says why the measurement ended early, or is "".
    """

    subject: str
    held: int
    held_seconds: float
    terms: int = 0
    log_lines: int = 0
    cpu_percent: float | None = None
    stress: Stress | None = None
    moves: tuple[Move, ...] = ()
    problem: str = ""


@frozen(kw_only=True)
class Many(Result):
    """The result of `kubevip lab many`. `groups` is "one" or "own", and applies only to kubevip."""

    addresses: int
    groups: str
    cases: tuple[Case, ...]

    @property
    def is_good(self) -> bool:
        """Whether kubevip held all addresses, kept them under stress, and all moved, each to one node."""
        kubevip_case = self.cases[0]
        if kubevip_case.stress is not None and not kubevip_case.stress.is_good:
            return False
        return not kubevip_case.problem and not any(move.missing or move.two_holders_ms for move in kubevip_case.moves)


def measure_many(
    lab: Lab,
    show: Show,
    addresses: Sequence[IPv4Address | IPv6Address],
    *,
    faults: Sequence[str],
    rest_seconds: float,
    timeout: float,
    stress_seconds: float = 0.0,
) -> Case:
    """Wait until the new nodes hold all addresses, measure their idle cost, then inject `faults`.

    Before the faults, kubevip runs under stress for `stress_seconds`. If the nodes do not hold all addresses or do not
    get ready within `timeout` seconds, the result reports that as its `problem`.
    """
    started = monotonic()
    name = lab.subject.name
    become_punctual()
    with open_pinger(lab.client, addresses) as pinger:
        show.report_progress(f"{name}: waiting until {len(addresses)} addresses are held")
        pinger.pump(timeout, lambda: not pinger.outages.due or bool(_describe_exited_daemon(lab)))
        held = len(addresses) - len(pinger.outages.due)
        seconds = max(max(pinger.outages.came) - started, 0.0)
        show.report_progress(f"{name}: {held} of {len(addresses)} addresses held after {seconds:.1f} s")
        case = Case(subject=name, held=held, held_seconds=round(seconds, 2))
        try:
            unheld = len(pinger.outages.due)
            problem = _describe_exited_daemon(lab) or (f"{unheld} addresses are held by no node" if unheld else "")
            if problem:
                raise KubevipError(f"{problem}{busy_note()}")
            _wait_until_ready(lab, show, pinger, timeout)
            case = evolve(case, terms=_count_elections(lab), log_lines=_count_log_lines(lab))
            if rest_seconds:
                case = evolve(case, cpu_percent=_measure_idle_cpu(lab, pinger, rest_seconds))
                show.report_progress(f"{name}: at rest all nodes together use {case.cpu_percent} % of a CPU")
            if stress_seconds and isinstance(lab.subject, Kubevip):
                case = evolve(case, stress=run_stress(lab.subject, lab.client, show, pinger, stress_seconds))
                show.report_progress(f"{name}: {case.stress}")
            for fault in faults:
                case = evolve(case, moves=(*case.moves, move_addresses(lab, show, pinger, fault, timeout)))
                show.report_progress(f"{name}: {_describe_move(case.moves[-1])}")
        except KubevipError as error:
            case = evolve(case, problem=str(error), log_lines=case.log_lines or _count_log_lines(lab))
            show.report_progress(f"{name}: {error}")
        return case


def move_addresses(lab: Lab, show: Show, pinger: Pinger, fault: str, timeout: float) -> Move:
    """Inject a fault into the node with the most addresses, wait until they have moved, and repair the fault."""
    (mac, _), *_ = Counter(pinger.holders).most_common(1)
    node = lab.node_of(mac.hex())
    if node is None:
        raise KubevipError(f"{mac.hex(':')} answers for most addresses, and is not a node")
    daemon = lab.subject.daemons[node]
    terms = _count_elections(lab)
    log_lines = _count_log_lines(lab)
    tree = daemon.tree()
    control = lab.subject.control_process(node)

    # A node that shuts down with many groups may release them in batches, which the pinger measures differently.
    tenures = lab.subject.counters().tenures if isinstance(lab.subject, Kubevip) else {}
    has_many_groups = sum(holder == node for holder, _ in tenures) > WIDE_SAMPLE
    pinger.watch_over(mac, may_move_in_batches=fault == "term" and has_many_groups)
    pinger.pump(_BEFORE_SECONDS)
    pinger.begin(monotonic())

    if fault == "crash":
        _crash(lab, pinger, node, tree)
    elif fault == "kill" and control is not None:
        os.kill(control, signal.SIGKILL)
    else:
        os.kill(tree[0], signal.SIGTERM)
    pinger.pump(_MOVE_SECONDS, lambda: not pinger.outages.due)
    pinger.pump(_AFTER_SECONDS)
    silences = pinger.outages.silences()
    missing = len(pinger.outages.due)
    late_seconds = pinger.late_seconds
    log_lines = _count_log_lines(lab) - log_lines

    if fault == "crash":
        daemon.reap(tree)
    FAULTS["poweroff" if fault == "crash" else fault].repair(lab, node)
    _wait_until_ready(lab, show, pinger, timeout)
    pinger.pause(_SETTLE_SECONDS)  # a restarted node needs time to learn the holders
    doubles = pinger.doubles
    return Move(
        fault=fault,
        moved=len(pinger.outages.places) - missing,
        missing=missing,
        median_ms=round(median(silences) * 1000, 1),
        worst_ms=round(max(silences) * 1000, 1),
        two_holders_ms=round((doubles[-1] - doubles[0]) * 1000 + 1, 1) if doubles else 0.0,
        terms=_count_elections(lab) - terms,
        log_lines=log_lines,
        client_late_ms=round(late_seconds * 1000, 1),
    )


def _crash(lab: Lab, pinger: Pinger, node: str, tree: Sequence[int]) -> None:
    """Kill all processes, then cut the link, because the kernel would otherwise keep answering for the addresses.

    Unlike a power failure, this lets the kernel close the processes' connections, as after a real crash.
    """
    pidfds = [open_pidfd(pid) for pid in tree]
    try:
        send(tree, signal.SIGSTOP)  # so that no process can react to the death of another
        send(tree, signal.SIGKILL)
        pinger.pump(_EXIT_SECONDS, lambda: len(select.select(pidfds, (), (), 0)[0]) == len(pidfds))
        lab.network.cut(node)
    finally:
        for pidfd in pidfds:
            os.close(pidfd)


def _describe_move(move: Move) -> str:
    left = f", {move.missing} did not" if move.missing else ""
    return (
        f"{FAULT_DESCRIPTIONS[move.fault]}: {move.moved} addresses moved{left}; silent for {move.median_ms:.0f} ms"
        f" (median), {move.worst_ms:.0f} ms (worst); two holders for {move.two_holders_ms:.0f} ms;"
        f" terms {move.terms}, log lines {move.log_lines}"
    )


def _wait_until_ready(lab: Lab, show: Show, pinger: Pinger, seconds: float) -> None:
    """Wait until every address answers and every node is ready. Regularly report what is still missing.

    :raises KubevipError: that takes longer than `seconds`.
    """
    start = monotonic()
    trouble = "?"
    reported_periods = 0
    while trouble and monotonic() < start + seconds:
        pinger.pump(_PAUSE_SECONDS)
        silent = pinger.unanswered()
        trouble = f"{silent} addresses do not answer" if silent else lab.subject.trouble()
        if trouble and (periods := int((monotonic() - start) / _REPORT_SECONDS)) > reported_periods:
            show.report_progress(f"{lab.subject.name}: still waiting: {trouble}")
            reported_periods = periods
    if trouble:
        raise KubevipError(f"the nodes were not ready within {seconds:.0f} s: {trouble}{busy_note()}")


def _measure_idle_cpu(lab: Lab, pinger: Pinger, seconds: float) -> float:
    """Return the idle CPU usage of all nodes together, in per cent of one CPU."""
    pinger.pause(_SETTLE_SECONDS)
    processes = [pid for daemon in lab.subject.daemons.values() for pid in daemon.tree()]
    began = monotonic()
    before = [usage(pid).cpu_seconds for pid in processes]
    pinger.pause(seconds)
    used = sum(usage(pid).cpu_seconds for pid in processes) - sum(before)
    return round(100 * used / (monotonic() - began), 2)


def _describe_exited_daemon(lab: Lab) -> str:
    """Return which daemon has ended, or ""."""
    for node, daemon in lab.subject.daemons.items():
        if daemon.exit_status is not None:
            return f"{lab.subject.name} on {node} has ended with status {daemon.exit_status}"
    return ""


def _count_elections(lab: Lab) -> int:
    """Return how many elections there have been; other products have none."""
    return lab.subject.counters().term if isinstance(lab.subject, Kubevip) else 0


def _count_log_lines(lab: Lab) -> int:
    return sum(daemon.log.read_bytes().count(b"\n") for daemon in lab.subject.daemons.values())
