"""Figures from answers: the holders of an address, the silences between them, and their overlaps. Pure.

Times are readings of one clock in seconds at which the kernel received an answer. A host holds from the first answer of
an unbroken row of them to the last: every probe in between was answered. So a stretch is never longer than the host
held, and two stretches of an address that overlap are two holders at one instant, without any allowance.
"""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING

from attrs import define, evolve, field, frozen

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


_AT_ONCE_SECONDS = 0.01  # two probes on one way within so much are lost, or not, together


@frozen(kw_only=True)
class Answer:
    """One answered probe: its number, when it was asked, when the answer was here, and who answered."""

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
        """The overlap's length; 0.0 is an instant, and counts."""
        return self.end - self.start


@define
class Tracker:
    """Makes stretches of answers, which come in the order of their probes for each address and host.

    A stretch goes on while the numbers of two answers differ by `widest_step` at most.
    """

    widest_step: float = 1
    _done: list[Stretch] = field(factory=list[Stretch])
    _open: dict[tuple[str, str], tuple[int, float, float]] = field(
        factory=dict[tuple[str, str], tuple[int, float, float]]
    )

    def add(self, address: str, host: str, answer: Answer) -> None:
        """Record one answer of `host` about `address`."""
        before = self._open.get((address, host))
        if before is not None and answer.number - before[0] <= self.widest_step:
            self._open[address, host] = answer.number, before[1], answer.received
            return
        if before is not None:
            self._done.append(Stretch(address=address, host=host, start=before[1], end=before[2]))
        self._open[address, host] = answer.number, answer.received, answer.received

    def stretches(self) -> list[Stretch]:
        """Return the finished and the open stretches, by their beginning."""
        going_on = (
            Stretch(address=address, host=host, start=start, end=end)
            for (address, host), (_, start, end) in self._open.items()
        )
        return sorted((*self._done, *going_on), key=lambda each: (each.start, each.end))


def overlaps(stretches: Iterable[Stretch], tolerance: float = 0.0) -> list[Overlap]:
    """Return where two hosts held one address at once, for longer than `tolerance` seconds where that is above 0."""
    found: list[Overlap] = []
    going_on: dict[str, list[Stretch]] = {}
    for each in sorted(stretches, key=lambda stretch: stretch.start):
        others = [other for other in going_on.get(each.address, []) if other.end >= each.start]
        for other in others:
            end = min(each.end, other.end)
            if other.host != each.host and (not tolerance or end - each.start > tolerance):
                hosts = (other.host, each.host)
                found.append(Overlap(address=each.address, hosts=hosts, start=each.start, end=end))
        going_on[each.address] = [*others, each]
    return found


def without_blind_moments(stretches: Iterable[Stretch], references: Iterable[Stretch]) -> tuple[list[Stretch], int]:
    """Join two stretches of a host if it did not answer for its own address in between, either.

    Then the network or the asker lost the probes or the answers. Also returns the number of joins.

    :param references: when each host answered for its own address.
    """
    answered, found = sorted(references, key=lambda it: it.start), list(stretches)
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
    gaps = [silence.seconds for silence in _silences(held, start, end)]
    return max(gaps), sum(gaps)


def _silences(answered: Iterable[tuple[float, float]], start: float, end: float) -> Iterator[Silence]:
    """Yield the parts of `start`..`end` that no span of `answered` covers; the last part may be empty."""
    for first, last in sorted(answered):
        if start < min(first, end):
            yield Silence(start=start, end=min(first, end))
        start = max(start, last)
    yield Silence(start=min(start, end), end=end)


def longest_silence(answers: Iterable[Answer], start: float, end: float) -> Silence:
    """Return the longest time between two consecutive receipts that overlaps `start`..`end`.

    This is the silence as the asker saw it, with nothing subtracted: with probes every millisecond an undisturbed
    run gives about a millisecond. So it is never less than the time in which no probe was answered, and longer
    by one interval between probes at most. A silence that had begun before `start` counts from its
    beginning. Without an answer before, it counts from `start`; without one after, to `end`: so ask only when the
    answers of some time after `end` are in.
    """
    receipts = [answer.received for answer in answers]
    first = max((at for at in receipts if at <= start), default=start)
    last = min((at for at in receipts if at > end), default=end)
    return max(_silences(((at, at) for at in receipts), first, last), key=lambda silence: silence.seconds)


def two_holders_seconds(answers: Iterable[Answer], interval: float, quiet: float = 0.1) -> float:
    """Return for how long two or more hosts answered for the address.

    `answers` are answers to a broadcast "who has it", `by` the hardware address, `number` the probe's place in a
    row of probes that are `interval` apart. A host is taken to hold the address from the first probe it
    answered to the last one, unless it was silent for more than `quiet` between two of its answers: then it is taken
    to have let go meanwhile. The result is `interval` times the number of probes during which two or more held:
    so one probe that two answered counts, and so does B's answer between two answers of A; a hand-over, where all
    of B's answers are to later probes than all of A's, does not. 0.0 means that nothing of the kind was seen.
    """
    by_probe = (Answer(number=it.number, sent=0.0, received=it.number, by=it.by) for it in answers)
    found = overlaps(stretches(by_probe, interval, quiet))
    return len({number for it in found for number in range(int(it.start), int(it.end) + 1)}) * interval


def stretches(answers: Iterable[Answer], interval: float, quiet: float = 0.1) -> list[Stretch]:
    """Return the stretches in which each host answered for one address; a silence of `quiet` seconds ends none."""
    tracker = Tracker(widest_step=quiet / interval)
    for answer in sorted(answers, key=lambda each: each.number):
        tracker.add("", answer.by, answer)
    return tracker.stretches()
