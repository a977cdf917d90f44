"""Computes holders, outages and split brain from the replies to probes. Does no I/O.

All times are the kernel's receive timestamps, in seconds on one clock. A *stretch* is a period in which one host
answered every probe for an address. It runs from the first reply to the last, so it is never longer than the time for
which the host really held the address. Two overlapping stretches therefore prove a split brain, and need no tolerance.
"""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING

from attrs import define, evolve, field, frozen

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


_AT_ONCE_SECONDS = 0.01  # two probes on one path within this time are lost together or not at all


@frozen(kw_only=True)
class ProbeRecord:
    """One answered probe: its number, when it was sent, when the reply arrived, and who replied."""

    number: int
    sent: float
    received: float
    by: str = ""


@frozen(kw_only=True)
class Silence:
    """A time without an answer: from the last answer before it to the first one after it."""

    start: float
    end: float

    @property
    def seconds(self) -> float:
        """The silence's length."""
        return self.end - self.start


@frozen(kw_only=True)
class Stretch:
    """`host` answered every probe about `address` from `start` to `end`."""

    address: str
    host: str
    start: float
    end: float


@frozen(kw_only=True)
class Overlap:
    """Two hosts held `address` at once from `start` to `end`."""

    address: str
    hosts: tuple[str, str]
    start: float
    end: float

    @property
    def seconds(self) -> float:
        """The length of the overlap. An overlap of 0.0 seconds is still a split brain."""
        return self.end - self.start


@define
class Tracker:
    """Merges replies into stretches. For each address and host, replies must be added in probe order.

    A stretch continues while the numbers of consecutive replies differ by at most `widest_step`.
    """

    widest_step: float = 1
    _done: list[Stretch] = field(factory=list[Stretch])
    _open: dict[tuple[str, str], tuple[int, float, float]] = field(
        factory=dict[tuple[str, str], tuple[int, float, float]]
    )

    def add(self, address: str, host: str, answer: ProbeRecord) -> None:
        """Record one answer of `host` about `address`."""
        before = self._open.get((address, host))
        if before is not None:
            last_number, start, end = before
            if answer.number - last_number <= self.widest_step:
                self._open[address, host] = answer.number, start, answer.received
                return
            self._done.append(Stretch(address=address, host=host, start=start, end=end))
        self._open[address, host] = answer.number, answer.received, answer.received

    def stretches(self) -> list[Stretch]:
        """Return the finished and the open stretches, by their beginning."""
        ongoing = (
            Stretch(address=address, host=host, start=start, end=end)
            for (address, host), (_, start, end) in self._open.items()
        )
        return sorted((*self._done, *ongoing), key=lambda each: (each.start, each.end))


def overlaps(stretches: Iterable[Stretch], tolerance: float = 0.0) -> list[Overlap]:
    """Return the periods in which two hosts held one address. A `tolerance` above 0 ignores shorter periods."""
    found: list[Overlap] = []
    ongoing: dict[str, list[Stretch]] = {}
    for each in sorted(stretches, key=lambda stretch: stretch.start):
        others = [other for other in ongoing.get(each.address, []) if other.end >= each.start]
        for other in others:
            end = min(each.end, other.end)
            if other.host != each.host and (not tolerance or end - each.start > tolerance):
                hosts = (other.host, each.host)
                found.append(Overlap(address=each.address, hosts=hosts, start=each.start, end=end))
        ongoing[each.address] = [*others, each]
    return found


def without_blind_moments(stretches: Iterable[Stretch], references: Iterable[Stretch]) -> tuple[list[Stretch], int]:
    """Join two stretches of a host if the host did not answer for its own address between them either.

    Such a gap means that the network or the prober lost packets, not that the host released the virtual IP. Return the
    stretches and the number of joins.

    :param references: when each host answered for its own address.
    """
    answered = sorted(references, key=lambda it: it.start)
    found = list(stretches)
    silences = [
        evolve(one, start=one.end, end=other.start)
        for host in {each.host for each in answered}
        for one, other in pairwise(each for each in answered if each.host == host)
    ]
    joined: list[Stretch] = []
    for each in sorted(found, key=lambda it: (it.address, it.start)):
        before = joined[-1] if joined else None
        if before is None or (before.address, before.host) != (each.address, each.host):
            joined.append(each)
        elif any(
            it.host == each.host
            and it.start <= before.end + _AT_ONCE_SECONDS
            and it.end >= each.start - _AT_ONCE_SECONDS
            for it in silences
        ):
            joined[-1] = evolve(before, end=each.end)
        else:
            joined.append(each)
    return joined, len(found) - len(joined)


def longest_gap(stretches: Iterable[Stretch], address: str, start: float, end: float) -> tuple[float, float]:
    """Return for how long no host held `address` between two moments: the longest time, and the sum."""
    held = ((it.start, it.end) for it in stretches if it.address == address)
    gaps = [silence.seconds for silence in _find_silences(held, start, end)]
    return max(gaps), sum(gaps)


def _find_silences(answered: Iterable[tuple[float, float]], start: float, end: float) -> Iterator[Silence]:
    """Yield the parts of `start`..`end` that no span of `answered` covers; the last part may be empty."""
    for first, last in sorted(answered):
        if start < min(first, end):
            yield Silence(start=start, end=min(first, end))
        start = max(start, last)
    yield Silence(start=min(start, end), end=end)


def longest_silence(answers: Iterable[ProbeRecord], start: float, end: float) -> Silence:
    """Return the longest gap between two consecutive replies that overlaps `start`..`end`.

    Nothing is subtracted: with a probe every millisecond, an undisturbed run gives about a millisecond. The result is
    never shorter than the real outage, and at most one probe interval longer. A gap that began before `start` is
    measured from its beginning. Without an earlier reply it is measured from `start`, and without a later reply up to
    `end`. So call this only after some replies from after `end` have been collected.
    """
    receipts = [answer.received for answer in answers]
    first = max((at for at in receipts if at <= start), default=start)
    last = min((at for at in receipts if at > end), default=end)
    return max(_find_silences(((at, at) for at in receipts), first, last), key=lambda silence: silence.seconds)


def two_holders_seconds(answers: Iterable[ProbeRecord], interval: float, quiet: float = 0.1) -> float:
    """Return for how long two or more hosts answered ARP for the address (split brain); 0.0 if never.

    In each answer, `by` is the hardware address and `number` is the index of the probe. Probes are `interval` seconds
    apart. A host counts as a holder from the first probe that it answered to the last, except during a gap longer than
    `quiet` seconds. The result is `interval` times the number of probes that had two or more holders. This includes a
    probe that two hosts answered, and a reply from B between two replies from A. It excludes a clean failover, in which
    B answers only later probes than A.
    """
    by_probe = (ProbeRecord(number=it.number, sent=0.0, received=it.number, by=it.by) for it in answers)
    found = overlaps(stretches(by_probe, interval, quiet))
    return len({number for it in found for number in range(int(it.start), int(it.end) + 1)}) * interval


def stretches(answers: Iterable[ProbeRecord], interval: float, quiet: float = 0.1) -> list[Stretch]:
    """Return each host's stretches for one address. A gap of up to `quiet` seconds does not end a stretch."""
    tracker = Tracker(widest_step=quiet / interval)
    for answer in sorted(answers, key=lambda each: each.number):
        tracker.add("", answer.by, answer)
    return tracker.stretches()
