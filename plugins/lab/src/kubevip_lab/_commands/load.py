"""`kubevip lab load`: checks that no node loses its virtual IP while all CPUs and the proxy are under full load.

Busy loops occupy the CPUs, and "storm" processes flood the load balancer with requests. Meanwhile an ARP monitor probes
each node on a separate interface (the spy interface), and records the stretches of time in which the node answers for
the virtual IP. Any gap between those stretches is a failure.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from time import monotonic
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_lab._network.lab import VIP, VIP_PORT
from kubevip_lab._programs.record import ANSWERED
from kubevip_lab._rounds.show import Result, Show
from kubevip_lab._subjects.kubevip import Kubevip
from kubevip_lab._watch.arp_monitor import open_arp_monitor
from kubevip_lab._watch.measure import longest_gap, without_blind_moments
from kubevip_lab._watch.watch import Prober, Watch

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator

    from kubevip_lab._network.lab import Lab
    from kubevip_lab._watch.measure import Stretch

CONNECTIONS = 50
_STORMS = 2
_PROGRESS_SECONDS = 30.0
_EDGE_SECONDS = 0.05


@frozen(kw_only=True)
class UnderLoad(Result):
    """The result of `seconds` of load. No fault is injected, so `elections`, `lapses` and `breaks` should be 0.

    `elections` and `lapses` come from the nodes' status, and `signs` describes each lapse. `breaks` counts the periods
    in which no node answered on its spy interface, and `longest_break_ms` is the longest. `blind_moments` counts the
    periods in which the holder did not answer for its own address either. The network or the prober causes those, so
    they are not breaks. `processors` is the number of CPUs that were kept busy.
    """

    subject: str
    timing: str
    seconds: float
    processors: int
    requests_per_second: float
    elections: int
    lapses: int
    signs: tuple[str, ...]
    breaks: int
    longest_break_ms: float
    blind_moments: int
    watcher_late_ms: float

    @property
    def is_good(self) -> bool:
        """Whether no node lost an address while the proxy served requests."""
        return not (self.elections or self.lapses or self.breaks) and self.requests_per_second > 0

    def summary(self) -> Iterator[str]:
        """Yield the lines of a summary for people."""
        yield (
            f"{self.seconds:.0f} s, {self.processors} busy CPUs, {self.requests_per_second:.0f} requests/s:"
            f" {self.elections} elections, {self.lapses} lapsed leases, {self.breaks} times no node answered"
            f" ({self.longest_break_ms} ms at most); the lab itself missed answers {self.blind_moments} times"
        )
        yield from self.signs


def run_load(lab: Lab, show: Show, *, seconds: float, timeout: float, timing: str) -> UnderLoad:
    """Put the cluster under load for `seconds`.

    :raises KubevipError: the nodes are not ready within `timeout` seconds, or one does not answer.
    """
    nodes = lab.subject
    assert isinstance(nodes, Kubevip)  # this command does not support other products
    with open_arp_monitor(lab, [VIP], probes_own_address=True) as monitor:
        monitor.wait_until_ready(timeout)
        with _generate_load(monitor.watch) as storms, lab.client.spinning() as processors:
            monitor.watch_holders(1.0)  # let the load build up
            before = nodes.counters()
            monitor.begin()
            start = monotonic()
            answers_at_start = _count_answers(storms)
            while (left := start + seconds - monotonic()) > 0:
                monitor.watch_holders(min(left, _PROGRESS_SECONDS))
                rate = (_count_answers(storms) - answers_at_start) / (monotonic() - start)
                show.report_progress(f"{monotonic() - start:.0f} s, {rate:.0f} requests/s")
            end = monotonic()
            total = _count_answers(storms) - answers_at_start
        after = nodes.counters()
        lapses = after.lapses_since(before)
        stretches, blind = without_blind_moments(monitor.stretches(), monitor.own.stretches())
        count, longest = breaks(stretches, str(VIP), start, end)
        return UnderLoad(
            subject=lab.subject.name,
            timing=timing,
            seconds=round(end - start, 1),
            processors=processors,
            requests_per_second=round(total / (end - start), 1),
            elections=after.term - before.term,
            lapses=len(lapses),
            signs=tuple(lapses),
            breaks=count,
            longest_break_ms=round(longest * 1000, 1),
            blind_moments=blind,
            watcher_late_ms=round(monitor.late_seconds * 1000, 1),
        )


@contextmanager
def _generate_load(watch: Watch) -> Generator[list[Prober]]:
    """Keep the proxy busy inside the block; yield the probers that count the requests."""
    storms = [Prober(interval=1.0) for _ in range(_STORMS)]
    with ExitStack() as stack:
        for number, storm in enumerate(storms):
            stack.enter_context(watch.running("storm", (VIP, VIP_PORT, CONNECTIONS), {f"storm {number}": storm}))
        yield storms


def _count_answers(storms: Iterable[Prober]) -> int:
    return sum(each.number for storm in storms for each in storm.records[ANSWERED])


def breaks(stretches: Iterable[Stretch], address: str, start: float, end: float) -> tuple[int, float]:
    """Return how often no node held the address between `start` and `end`, and the longest such time in seconds.

    A gap of up to `_EDGE_SECONDS` before the first reply or after the last is ignored, because probing itself causes
    it.
    """
    own_stretches = sorted((each for each in stretches if each.address == address), key=lambda each: each.start)
    if not own_stretches:
        return 1, end - start
    longest, _ = longest_gap(own_stretches, address, start, end)
    edges = sum(
        gap > _EDGE_SECONDS for gap in (own_stretches[0].start - start, end - max(each.end for each in own_stretches))
    )
    if len(own_stretches) == 1 and not edges:
        return 0, 0.0
    return len(own_stretches) - 1 + edges, longest
