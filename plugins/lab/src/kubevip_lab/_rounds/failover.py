"""`kubevip lab failover`: injects the same fault repeatedly, and measures the outages that a client sees.

Each round injects the fault into the holder, waits for the failover, and repairs the fault. Meanwhile probers send
pings, ARP and HTTP requests, and `Watch` collects the replies. A silence is a period without a reply. The subject is
the program under test.
"""

from __future__ import annotations

from contextlib import ExitStack, closing
from datetime import UTC, datetime
from statistics import median
from time import monotonic
from typing import TYPE_CHECKING

from attrs import asdict, frozen

from kubevip_lab._network.lab import ARP_PROBE_HOST, CLIENT, VIP
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import START_SECONDS, Round, run_round, wait_until_ready
from kubevip_lab._rounds.timeline import Wire, write_timeline
from kubevip_lab._watch.measure import stretches
from kubevip_lab._watch.watch import open_watch

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from kubevip_lab._network.lab import Lab
    from kubevip_lab._rounds.show import Show
    from kubevip_lab._watch.watch import Watch


_TIMELINE_SECONDS = 4.0


@frozen(kw_only=True)
class Figures:
    """All rounds of one fault."""

    fault: str
    subject: str
    interval_ms: float
    rounds: tuple[Round, ...]

    @property
    def is_good(self) -> bool:
        """Whether every round was good."""
        return all(each.is_good for each in self.rounds)

    @property
    def two_holders_ms(self) -> float:
        """The longest time for which two hosts answered ARP in a round."""
        return max(each.two_holders_ms for each in self.rounds)

    def report(self) -> dict[str, object]:
        """Return the object that `--json` prints."""
        outages = [each.outage_ms for each in self.rounds]
        tcp_outages = [each.tcp_outage_ms for each in self.rounds]
        return {
            "fault": self.fault,
            "subject": self.subject,
            "interval_ms": self.interval_ms,
            "rounds": [asdict(each) for each in self.rounds],
            "median_ms": round(median(outages), 1),
            "worst_ms": max(outages),
            "tcp_median_ms": round(median(tcp_outages), 1),
            "tcp_worst_ms": max(tcp_outages),
        }


def measure(
    lab: Lab,
    show: Show,
    *,
    fault: str,
    rounds: int,
    interval: float,
    timeout: float,
    keep_open: int,
    hold: float,
    timelines: Path | None = None,
) -> Figures:
    """Inject one fault `rounds` times, while the probers send a probe every `interval` seconds.

    Each fault is repaired `hold` seconds or more after the failover. If `timelines` is a directory, the frames and log
    lines that follow each fault are written to `round-N.txt` there.

    :raises KubevipError: the nodes are not ready within `timeout` seconds before or after a round. The first round
        waits at least START_SECONDS.
    """
    done: list[Round] = []
    with ExitStack() as stack:
        watch = stack.enter_context(open_watch(lab, interval))
        wire = None
        if timelines is not None:
            wire = stack.enter_context(closing(Wire(vip=VIP)))
            stack.enter_context(watch.reading(wire.fileno(), wire.read_frames))
        for number in range(rounds):
            if number and (rest_seconds := FAULTS[fault].rest_seconds):
                watch.pump(rest_seconds)
            holder = wait_until_ready(lab, watch, timeout if number else max(timeout, START_SECONDS))

            def report_round(text: str, number: int = number) -> None:
                show.report_progress(f"round {number + 1} of {rounds}: {text}")

            result = run_round(
                lab, watch, FAULTS[fault], holder, timeout, keep_open=keep_open, hold=hold, report_line=report_round
            )
            done.append(result)
            if wire is not None and timelines is not None:
                logs = [daemon.log for daemon in lab.subject.daemons.values()]
                at = datetime.fromisoformat(result.at)
                events = [*wire.frames, *_find_silences(result, at.timestamp()), *_find_arp_claims(lab, watch)]
                write_timeline(timelines / f"round-{number + 1}.txt", events, logs, at, _TIMELINE_SECONDS)
                wire.frames.clear()
            show.add(result)
    figures = Figures(fault=fault, subject=lab.subject.name, interval_ms=round(interval * 1000, 3), rounds=tuple(done))
    report = figures.report()
    show.report_progress(
        f"outage of ping: median {report['median_ms']} ms, worst {report['worst_ms']} ms;"
        f" of HTTP: median {report['tcp_median_ms']} ms, worst {report['tcp_worst_ms']} ms"
    )
    return figures


def _find_silences(result: Round, at: float) -> Iterator[tuple[float, str, str]]:
    """Yield when the client's longest silences began and ended, in wall-clock seconds."""
    for protocol, after, outage in (
        ("ping", result.outage_after_ms, result.outage_ms),
        ("HTTP", result.tcp_outage_after_ms, result.tcp_outage_ms),
    ):
        yield at + after / 1000, CLIENT, f"the longest silence to {protocol} begins"
        yield at + (after + outage) / 1000, CLIENT, f"the longest silence to {protocol} ends after {outage} ms"


def _find_arp_claims(lab: Lab, watch: Watch) -> Iterator[tuple[float, str, str]]:
    """Yield when a host began and ceased to answer ARP for the address, in wall-clock seconds."""
    offset = datetime.now(UTC).timestamp() - monotonic()
    for held in stretches(watch.probers["arp"].since(0), watch.interval):
        yield held.start + offset, ARP_PROBE_HOST, f"{lab.node_of(held.host)} answers ARP for {VIP}: first answer"
        yield held.end + offset, ARP_PROBE_HOST, f"{lab.node_of(held.host)} answers ARP for {VIP}: last answer"
