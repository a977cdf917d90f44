"""Runs `kubevip lab chaos`: rounds of random faults and maintenance on a test cluster in network namespaces.

An ARP monitor checks all the time that no two nodes hold the same virtual IP. After each round, one node must answer
for each address, each load balancer must serve, and each node's status and history must agree with what the client
saw. The run ends with the first round that fails, because the later rounds need a healthy cluster.
"""

from __future__ import annotations

import json
from contextlib import contextmanager
from datetime import UTC, datetime
from time import monotonic
from typing import TYPE_CHECKING

from attrs import define, evolve, field

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_lab._chaos.actions import ACTIONS, promises_no_refusal
from kubevip_lab._chaos.arp_inspection import ArpInspection, open_tap, read_tap
from kubevip_lab._chaos.checks import plan_balancers
from kubevip_lab._chaos.cluster import Cluster
from kubevip_lab._chaos.joined_actions import JOINED_ACTIONS
from kubevip_lab._chaos.report import ChaosReport, Outcome
from kubevip_lab._chaos.rounds import Round
from kubevip_lab._chaos.timetable import open_timetable
from kubevip_lab._network.lab import VIP, VIP_PORT, second_address
from kubevip_lab._programs.record import REFUSED
from kubevip_lab._subjects.joined import JoinedSetup
from kubevip_lab._watch.arp_monitor import INTERVAL_SECONDS, open_arp_monitor
from kubevip_lab._watch.measure import longest_silence
from kubevip_lab._watch.watch import Prober

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable
    from pathlib import Path

    from kubevip_lab._chaos.schedule import Step
    from kubevip_lab._network.lab import Lab, Plan
    from kubevip_lab._rounds.show import Show

_CLIENT_EVERY = 10  # intervals between two requests of the client: a request costs far more than a probe
_STATUS_SECONDS = 2.0


@contextmanager
def open_chaos(
    lab: Lab, plan: Plan, show: Show, directory: Path, *, timeout: float, interval: float = INTERVAL_SECONDS
) -> Generator[Chaos]:
    """Watch the addresses inside the block, and yield when all nodes are ready. Each step goes to `rounds.log`.

    :raises KubevipError: when the nodes are not ready within `timeout` seconds.
    """
    vips = [VIP + number for number in range(1 + len(plan.more_vips))]
    groups = 1 if plan.is_one_group else len(vips)
    second_vips = [second_address(number).ip for number in range(groups if plan.has_second_device else 0)]
    client = Prober(interval=interval * _CLIENT_EVERY)
    with (
        (directory / "rounds.log").open("w", buffering=1) as log,
        open_tap(lab) as tap,
        open_arp_monitor(lab, vips, second_vips=second_vips, interval=interval) as monitor,
        monitor.watch.running("probes", (client.interval, f"http:{VIP_PORT}:1:{VIP}"), {"http": client}),
    ):

        def report_line(text: str) -> None:
            show.report_progress(text)
            log.write(f"{datetime.now(UTC).isoformat(timespec='milliseconds')} {text}\n")

        cluster = Cluster(lab, plan, monitor, plan_balancers(plan), timeout, lambda text: report_line(f"  {text}"))
        inspection = ArpInspection({*vips, *second_vips})
        monitor.on_collect = lambda: read_tap(tap, lab.nodes, inspection)
        report_line("waiting until every address is held and all nodes are ready")
        try:
            cluster.wait_until_ready()
        except KubevipError as error:
            raise KubevipError(f"the nodes were not ready: {error}") from None
        monitor.begin()
        yield Chaos(cluster, client, inspection, directory, cluster.members, report_line)


@define
class Chaos:
    """A run and its results so far. `client` continuously probes the first load balancer. Created by `open_chaos`."""

    cluster: Cluster
    client: Prober
    inspection: ArpInspection
    directory: Path
    first_members: tuple[str, ...]
    report_line: Callable[[str], None]
    _start: float = field(factory=monotonic)
    _outcomes: list[Outcome] = field(factory=list[Outcome])
    _steps: list[Step] = field(factory=list["Step"])
    _ended: list[str] = field(factory=list[str])  # messages about daemons that exited unexpectedly
    _recovery_seconds: float = 0.0

    def play(self, rounds: Iterable[Round], seconds: float, *, ends_with_failover: bool = False) -> None:
        """Play rounds until one fails. Start no new round after `seconds`.

        :param ends_with_failover: add a final round that proves that each member can hold an address.
        """
        for planned in rounds:
            if not self._play_round(planned):
                return
            if monotonic() - self._start >= seconds:
                break
        if ends_with_failover and self._outcomes[-1].round.action != "failover":
            self._play_round(Round(number=len(self._outcomes) + 1, action="failover", nodes=self.cluster.members))

    def report(self, seed: int) -> ChaosReport:
        """Return the results so far."""
        monitor = self.cluster.monitor
        return ChaosReport(
            subject=self.cluster.lab.subject.name,
            nodes=self.first_members,
            addresses=tuple(str(vip) for vip in monitor.vips),
            seed=seed,
            start=self._start,
            end=monotonic(),
            steps=tuple(self._steps),
            rounds=tuple(self._outcomes),
            stretches=tuple(monitor.stretches()),
            overlaps=tuple(monitor.overlaps()),
            trouble=next((f"{it.round}: {it.failure}" for it in self._outcomes if it.failure), ""),
            recovery_seconds=self._recovery_seconds,
            ended=tuple(self._ended),
            late_seconds=monitor.late_seconds,
        )

    def _play_round(self, planned: Round) -> bool:
        """Carry out a round and check its result; return whether it passed."""
        self.report_line(str(planned))
        start = monotonic()
        self.client.forget(start)
        was_current = self._runs_this_version()
        failure = self._carry_out(planned)
        if not failure and was_current and self._runs_this_version():
            failure = self._find_harm()
        self.inspection.violations.clear()
        end = monotonic()
        refused = sum(it.sent >= start for it in self.client.since(start, REFUSED))
        if not failure and refused and promises_no_refusal(self.cluster, planned.action):
            failure = f"{refused} connections to {VIP}:{VIP_PORT} were refused or reset"
        overlaps = self.cluster.monitor.overlaps()
        if overlaps:  # a split brain matters more than any other failure
            overlap = overlaps[0]
            failure = f"{' and '.join(overlap.hosts)} held {overlap.address} at the same time"
        outcome = Outcome(
            round=planned,
            at=start - self._start,
            seconds=end - start,
            outage_seconds=longest_silence(self.client.since(start), start, end).seconds,
            refused=refused,
            failure=failure,
        )
        self._outcomes.append(outcome)
        self.report_line(f"  {outcome.describe()}")
        if failure:
            self._save_statuses()
        return not failure

    def _carry_out(self, planned: Round) -> str:
        """Run the round's action, and wait until the nodes are ready. Return why the round failed, or ""."""
        cluster = self.cluster
        try:
            if planned.is_holder:
                cluster.move_address(planned.address, planned.nodes[0])
            if planned.action == "faults":
                self._inject_faults(planned)
            elif planned.action in JOINED_ACTIONS and isinstance(cluster.setup, JoinedSetup):
                JOINED_ACTIONS[planned.action](cluster, planned)
            else:
                ACTIONS[planned.action](cluster, planned)
        except KubevipError as error:
            unanswered = cluster.find_unanswered()
            return str(error) if unanswered in str(error) else f"{error}; {unanswered}"
        repaired = monotonic()
        try:
            cluster.wait_until_ready()
        except KubevipError as error:
            return str(error)
        finally:
            self._recovery_seconds = monotonic() - repaired
        try:
            cluster.wait_until_true()
            # The earlier records are those of another version, or about other groups.
            if planned.action in ("upgrade", "rollback", "rolling-edit"):
                cluster.audited_since = monotonic()
            cluster.check_histories()
        except KubevipError as error:
            return str(error)
        return ""

    def _runs_this_version(self) -> bool:
        """Return whether all members run this version. The nodes have to reply to another version at its rate."""
        return set(self.cluster.members) <= set(self.cluster.list_audited())

    def _find_harm(self) -> str:
        """Return how the nodes' ARP has broken its limits in this round, or does not come to rest after it; or ""."""
        try:
            if not self.inspection.violations:
                self.cluster.wait_for(self.inspection.find_restless)
        except KubevipError as error:
            return str(error)
        return "; ".join(self.inspection.violations.values())

    def _inject_faults(self, planned: Round) -> None:
        """Run the random faults of a round, and record them with times relative to the start of the whole run."""
        offset = monotonic() - self._start
        for step in planned.steps:
            until = None if step.until is None else step.until + offset
            self._steps.append(evolve(step, at=step.at + offset, until=until))
            if step.fault == "freeze" and until is not None:
                self.cluster.thawed_at.setdefault(step.node, []).append(self._start + until)
        with open_timetable(self.cluster.lab, self.cluster.monitor, self.cluster.report_line) as timetable:
            timetable.carry_out(planned.steps)
        self._ended += timetable.ended
        if timetable.ended:
            raise KubevipError(timetable.ended[0])

    def _save_statuses(self) -> None:
        """Write each member's status beside the logs, as evidence of a failure."""
        for node in self.cluster.members:
            try:
                status = Client(self.directory / node, timeout_seconds=_STATUS_SECONDS).request("status")
            except KubevipError as error:
                status = {"error": str(error)}
            (self.directory / f"{node}-status.json").write_text(json.dumps(status, indent=2))
