"""`kubevip lab demo`: stops, kills, freezes and disconnects the node that holds a virtual IP, and shows each failover.

The nodes and the client are network namespaces on this machine. A round is one fault, its failover and its repair.
"""

from __future__ import annotations

import signal
from contextlib import contextmanager
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import KubevipError
from kubevip_lab._network.lab import VIP
from kubevip_lab._rounds.busyness import busy_note
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import START_SECONDS, Round, run_round, wait_until_ready
from kubevip_lab._rounds.show import Result, Show
from kubevip_lab._watch.watch import open_watch

if TYPE_CHECKING:
    from collections.abc import Generator
    from types import FrameType

    from kubevip_lab._commands.connections import Download
    from kubevip_lab._network.lab import Lab

FAULT_NAMES = ("term", "kill", "freeze", "cut")
INTERVAL_SECONDS = 0.005  # the 1 ms of `lab failover` would overload a slow machine with two CPUs
TIMEOUT_SECONDS = 15.0
LIMIT_SECONDS = 100.0
"""The demonstration ends after this time at the latest."""


@frozen(kw_only=True)
class Demonstration(Result):
    """The demo's result: the backends that the client reached through the address, and a round for each fault."""

    subject: str
    backends: tuple[str, ...]
    rounds: tuple[Round, ...]
    download: Download | None = None

    @property
    def is_good(self) -> bool:
        """Whether the client reached the backends, every failover worked, and the download survived."""
        has_download_survived = self.download is None or self.download.has_survived
        return bool(self.backends) and all(each.is_good for each in self.rounds) and has_download_survived

    @property
    def verdict(self) -> str:
        """The last line of the output: success, or the problem."""
        if self.is_good:
            return "every failover worked, and two nodes never answered at the same time"
        if self.download is not None:
            return "every failover worked, but the download should have gone on"
        if not self.backends:
            return f"the client reached no backend through the address{busy_note()}"
        wrong = [f"{it.holder_before} {FAULTS[it.fault].done}: {it.trouble}" for it in self.rounds if it.trouble]
        return f"not every failover worked: {'; '.join(wrong)}{busy_note()}"

    def summary(self) -> tuple[str, ...]:
        """Return the download's line and the verdict."""
        return (self.verdict,) if self.download is None else (self.download.describe(), self.verdict)


def demonstrate(lab: Lab, show: Show) -> Demonstration:
    """Let each fault happen once to the node that holds the address.

    :raises KubevipError: when the nodes are not ready in time before or after a fault.
    """
    rounds: list[Round] = []
    with (
        _time_limit(LIMIT_SECONDS),
        open_watch(lab, INTERVAL_SECONDS) as watch,
    ):
        show.report_progress("waiting until a node holds the address and answers")
        holder = wait_until_ready(lab, watch, START_SECONDS, show.report_progress)
        backends: set[str] = set()

        def are_all_seen() -> bool:
            backends.update(each.by for each in watch.probers["http"].since(0))
            return backends >= set(lab.backends)

        watch.pump(TIMEOUT_SECONDS, are_all_seen)
        show.report_progress(f"{holder} holds {VIP}; the client reaches {', '.join(sorted(backends))} through it")
        for name in FAULT_NAMES:
            holder = wait_until_ready(lab, watch, TIMEOUT_SECONDS)
            rounds.append(
                run_round(lab, watch, FAULTS[name], holder, TIMEOUT_SECONDS, report_line=show.report_progress)
            )
            show.add(rounds[-1])
    return Demonstration(subject=lab.subject.name, backends=tuple(sorted(backends)), rounds=tuple(rounds))


@contextmanager
def _time_limit(seconds: float) -> Generator[None]:
    """Raise a `KubevipError` inside the block if it takes longer than `seconds`."""

    def end(number: int, frame: FrameType | None) -> None:
        raise KubevipError(f"the demonstration took more than {seconds:.0f} s{busy_note()}")

    before = signal.signal(signal.SIGALRM, end)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
