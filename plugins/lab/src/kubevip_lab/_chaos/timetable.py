"""Injects the scheduled faults of `kubevip lab chaos` at their times, and repairs each fault when it is due to end.

A `Step` is one fault on one node. Between events, the ARP monitor keeps recording which nodes answer for each virtual
IP.
"""

from __future__ import annotations

import subprocess
from contextlib import contextmanager
from heapq import heappop, heappush
from itertools import count
from time import monotonic
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip.errors import KubevipError
from kubevip_lab._rounds.faults import FAULTS

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence

    from kubevip_lab._chaos.schedule import Step
    from kubevip_lab._network.lab import Lab
    from kubevip_lab._watch.arp_monitor import ArpMonitor

_STOPS = ("term", "killall", "poweroff")  # the faults that end a node's daemon
_POLL_SECONDS = 0.1  # between two checks of a daemon that received SIGTERM
_STOP_SECONDS = 15.0


@define
class Timetable:
    """Injects and repairs the faults of a schedule. `down` lists the nodes whose daemon is known to be stopped."""

    lab: Lab
    monitor: ArpMonitor
    report_line: Callable[[str], None]
    ended: list[str] = field(factory=list[str])  # messages about daemons that exited or failed to stop
    down: set[str] = field(factory=set[str])
    moves: list[subprocess.Popen[bytes]] = field(factory=list[subprocess.Popen[bytes]])
    # A heap of (time, tie-breaker, fault, is_repair).
    _due: list[tuple[float, int, Step, bool]] = field(factory=list[tuple[float, int, "Step", bool]])
    _order: count[int] = field(factory=count)

    def carry_out(self, steps: Sequence[Step]) -> None:
        """Inject and repair each fault at its time."""
        for step in steps:
            self._plan(step.at, step, is_repair=False)
        start = monotonic()
        while self._due:
            now = monotonic() - start
            due = self._due[0][0]
            if now < due:
                self.monitor.watch_holders(due - now)
                self._record_exited_daemons()
                continue
            _, _, step, is_repair = heappop(self._due)
            if is_repair:
                self._repair(step, now)
            else:
                self._inject(step, now)

    def _plan(self, at: float, step: Step, *, is_repair: bool) -> None:
        heappush(self._due, (at, next(self._order), step, is_repair))

    def _inject(self, step: Step, now: float) -> None:
        self.report_line(str(step))
        if step.fault in _STOPS and step.node in self.down:
            self.report_line(f"  left out: {step.node} is still stopping")  # two overlapping repairs would conflict
            return
        if step.until is not None:
            self._plan(max(step.until, now), step, is_repair=True)
        try:
            match step.fault:
                case "partition" | "oneway":
                    self.lab.network.partition(step.node, step.others, is_one_way=step.fault == "oneway")
                case "move":
                    self._move(step)
                case fault:
                    if fault in _STOPS:
                        self.down.add(step.node)
                    FAULTS[fault].inject(self.lab, step.node)
        except KubevipError as error:
            self.report_line(f"  {error}")  # for example, the process to kill has not been restarted yet

    def _repair(self, step: Step, now: float) -> None:
        daemon = self.lab.subject.daemons[step.node]
        if step.fault == "term" and daemon.pid is not None:
            if step.until is not None and now < step.until + _STOP_SECONDS:
                self._plan(now + _POLL_SECONDS, step, is_repair=True)
                return
            self.ended.append(f"{step.node} did not stop within {_STOP_SECONDS:.0f} s")
            daemon.kill()
        if step.fault in ("partition", "oneway"):
            self.lab.network.heal()
        else:
            FAULTS[step.fault].repair(self.lab, step.node)
        if step.fault in _STOPS:
            self.down.discard(step.node)

    def _move(self, step: Step) -> None:
        arguments = self.lab.subject.move_command(step.node, step.others[0], step.number)
        if arguments:
            self.moves.append(self.lab.network.hosts[step.node].start(arguments))

    def _record_exited_daemons(self) -> None:
        for node, daemon in self.lab.subject.daemons.items():
            if daemon.pid is None and node not in self.down:
                self.down.add(node)
                self.ended.append(f"{node} ended by itself with status {daemon.exit_status}")
                self.report_line(f"  {self.ended[-1]}")


@contextmanager
def open_timetable(lab: Lab, monitor: ArpMonitor, report_line: Callable[[str], None]) -> Generator[Timetable]:
    """Yield a timetable; the commands that it has started are killed afterwards."""
    timetable = Timetable(lab, monitor, report_line)
    try:
        yield timetable
    finally:
        for move in timetable.moves:
            move.kill()
            move.wait()
