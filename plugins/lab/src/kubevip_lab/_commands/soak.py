"""`kubevip lab soak`: repeats failovers in a test cluster for a long time, to find resource leaks and wrong responses.

After each failover, the command samples the memory, descriptors and threads of every kubevip process. Meanwhile a
client on each node keeps fetching the metrics and the status page, which the two `OBSERVERS` plugins serve.
"""

from __future__ import annotations

import json
import sys
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from statistics import median
from time import monotonic
from typing import TYPE_CHECKING, Any

from attrs import define, field, frozen

from kubevip.errors import KubevipError
from kubevip_lab._commands.idle import processes_of
from kubevip_lab._network.lab import VIP
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import run_round, wait_until_ready
from kubevip_lab._rounds.show import Result, Show
from kubevip_lab._watch.usage import usage
from kubevip_lab._watch.watch import open_watch

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_lab._network.lab import Lab
    from kubevip_lab._watch.watch import Watch

#: Faults that move the address but leave all processes running, so that no restart hides a leak. No link is cut,
#: because a node whose link fails repeatedly gets the address less and less often.
MOVES = ("move", "partition", "move", "freeze")
#: The pages to fetch on each node, as WORD=URL. Every correct response contains the word.
PAGES = ("kubevip_vip_held{=http://127.0.0.1:2112/metrics", f"{VIP}=http://127.0.0.1:2113/")
OBSERVERS = ("metrics", "web")

_INTERVAL_SECONDS = 0.02  # the probers' interval is long, to keep the soak cheap
_WARM_UP = 0.1  # the fraction of samples to skip while caches fill
#: A process leaks if its last samples exceed its first samples by more than these margins. Memory is compared by the
#: median. Descriptors and threads are compared by the maximum, because the holder has a few more.
_GROWTH = 0.05
_TOLERANCE_MB = 2.0
_TOLERANCE_COUNT = 2
_SAMPLES = 12


@define(eq=False)
class Samples:
    """The resources of one process after each failover: private memory in megabytes, descriptors and threads."""

    memory: list[float] = field(factory=list[float])
    descriptors: list[int] = field(factory=list[int])
    threads: list[int] = field(factory=list[int])

    def sample_process(self, pid: int) -> None:
        """Add one sample of a process.

        :raises OSError: the process has ended.
        """
        self.memory.append(usage(pid).private_bytes / 1e6)
        self.descriptors.append(len(list(Path(f"/proc/{pid}/fd").iterdir())))
        self.threads.append(len(list(Path(f"/proc/{pid}/task").iterdir())))


@frozen(kw_only=True)
class ProcessGrowth:
    """The resources of a process at the start and at the end."""

    node: str
    process: str
    memory_mb: tuple[float, float]
    descriptors: tuple[int, int]
    threads: tuple[int, int]

    @property
    def trouble(self) -> str:
        """The resources that grew; "" when none did."""
        grown = list[str]()
        first_mb, last_mb = self.memory_mb
        if last_mb > first_mb * (1 + _GROWTH) + _TOLERANCE_MB:
            grown.append("memory")
        grown += [
            what
            for what, (before, after) in (("descriptors", self.descriptors), ("threads", self.threads))
            if after > before + _TOLERANCE_COUNT
        ]
        return f"{self.node} {self.process}: more {' and '.join(grown)}" if grown else ""


@frozen(kw_only=True)
class SoakResult(Result):
    """The result of `takeovers` failovers in `seconds`. Of `answers` page responses, `wrong` were incorrect.

    `troubles` describes the failed failovers, the processes that exited, and the resources that grew.
    """

    subject: str
    seconds: float
    takeovers: int
    worst_outage_ms: float
    answers: int
    longest_answer_ms: float
    wrong: int
    first_wrong: tuple[str, ...]
    processes: tuple[ProcessGrowth, ...]
    troubles: tuple[str, ...]

    @property
    def is_good(self) -> bool:
        """Whether nothing leaked, every response was correct, and the address always had one holder."""
        return not self.troubles and not self.wrong and self.answers > 0

    def summary(self) -> Iterator[str]:
        """Yield the lines of a summary for people."""
        yield (
            f"{self.seconds:.0f} s, {self.takeovers} failovers (the worst took {self.worst_outage_ms:.0f} ms),"
            f" {self.answers} answers read ({self.longest_answer_ms:.0f} ms at most), {self.wrong} wrong"
        )
        yield f"{'NODE':<6}{'PROCESS':<9}{'MEMORY OF ITS OWN':<21}{'DESCRIPTORS':<13}THREADS"
        for it in self.processes:
            memory = f"{it.memory_mb[0]:.1f} -> {it.memory_mb[1]:.1f} MB"
            descriptors = f"{it.descriptors[0]} -> {it.descriptors[1]}"
            yield f"{it.node:<6}{it.process:<9}{memory:<21}{descriptors:<13}{it.threads[0]} -> {it.threads[1]}"
        yield from self.first_wrong
        yield from self.troubles


def run_soak(lab: Lab, show: Show, *, seconds: float, every: float, timeout: float) -> SoakResult:
    """Move the address every `every` seconds, while the pages of all nodes are fetched.

    :raises KubevipError: the nodes are not ready within `timeout` seconds, at the start or after a failover.
    """
    samples: dict[tuple[str, str, int], Samples] = {}
    troubles = list[str]()
    outages = list[float]()
    directory = Path(lab.subject.daemons[lab.nodes[0]].log).parent
    with ExitStack() as stack:
        watch = stack.enter_context(open_watch(lab, _INTERVAL_SECONDS))
        holder = wait_until_ready(lab, watch, timeout, show.report_progress)
        for node in lab.nodes:
            command = [sys.executable, "-P", "-m", "kubevip_lab._programs.reader", *PAGES]
            output = stack.enter_context((directory / f"{node}.pages").open("wb"))
            reader = lab.network.hosts[node].start(command, output=output)
            stack.callback(reader.wait)
            stack.callback(reader.kill)
        began = monotonic()
        moves = cycle(MOVES)
        while monotonic() - began < seconds:
            next_at = monotonic() + every
            try:
                done = run_round(lab, watch, FAULTS[next(moves)], holder, timeout)
            except KubevipError as error:  # a refused move; `_wait_for_next_move` detects worse problems
                troubles.append(f"after {monotonic() - began:.0f} s: {error}")
            else:
                outages.append(done.outage_ms)
                if done.trouble:
                    troubles.append(f"{done.at} {done.fault}: {done.trouble}")
            _sample_processes(lab, samples)
            if len(outages) % 30 == 0:
                show.report_progress(f"{monotonic() - began:.0f} s, {len(outages)} failovers, {len(troubles)} problems")
            holder = _wait_for_next_move(lab, watch, next_at, timeout)
        took = monotonic() - began
        pages = [_last_totals(directory / f"{node}.pages") for node in lab.nodes]
    count = max((len(it.memory) for it in samples.values()), default=0)
    ended = [
        f"{node} {kind} {pid} ran for a part of the time only"
        for (node, kind, pid), it in samples.items()
        if len(it.memory) < count
    ]
    processes = tuple(_compare(node, kind, it) for (node, kind, _), it in samples.items() if len(it.memory) == count)
    return SoakResult(
        subject=lab.subject.name,
        seconds=round(took, 1),
        takeovers=len(outages),
        worst_outage_ms=max(outages, default=0.0),
        answers=sum(int(it["answers"]) for it in pages),
        longest_answer_ms=max(float(it["longest_ms"]) for it in pages),
        wrong=sum(int(it["wrong"]) for it in pages),
        first_wrong=tuple(wrong for it in pages for wrong in it["first_wrong"]),
        processes=processes,
        troubles=(*troubles, *ended, *(it.trouble for it in processes if it.trouble)),
    )


def _wait_for_next_move(lab: Lab, watch: Watch, until: float, timeout: float) -> str:
    """Wait until the time `until` and until the nodes are ready. Return the holder."""
    watch.pump(max(until - monotonic(), 0.0))
    watch.forget(monotonic() - 1.0)
    return wait_until_ready(lab, watch, timeout)


def _sample_processes(lab: Lab, samples: dict[tuple[str, str, int], Samples]) -> None:
    for node in lab.nodes:
        for pid, kind in processes_of(lab, node).items():
            try:
                samples.setdefault((node, kind, pid), Samples()).sample_process(pid)
            except OSError:  # the process has exited; its missing samples reveal that later
                continue


def _compare(node: str, kind: str, samples: Samples) -> ProcessGrowth:
    """Summarize a process's first samples after the warm-up, and its last samples."""
    first = int(len(samples.memory) * _WARM_UP)
    window = min(_SAMPLES, max((len(samples.memory) - first) // 2, 1))
    begin = slice(first, first + window)
    end = slice(-window, None)
    return ProcessGrowth(
        node=node,
        process=kind,
        memory_mb=(round(median(samples.memory[begin]), 2), round(median(samples.memory[end]), 2)),
        descriptors=(max(samples.descriptors[begin]), max(samples.descriptors[end])),
        threads=(max(samples.threads[begin]), max(samples.threads[end])),
    )


def _last_totals(path: Path) -> dict[str, Any]:
    """Return the last totals that a reader of pages printed.

    :raises KubevipError: the reader printed no totals.
    """
    lines = path.read_text().splitlines()
    if not lines or not lines[-1].startswith("{"):
        raise KubevipError(f"{path.name}: the reader of pages has said nothing: {' '.join(lines[-3:])}")
    totals: dict[str, Any] = json.loads(lines[-1])
    return totals
