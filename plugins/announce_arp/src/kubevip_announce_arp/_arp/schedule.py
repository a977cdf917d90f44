"""Decides when to announce a virtual IP by ARP or NDP, and how fast.

`announcer.py` keeps an `AnnouncementSchedule` and a `ConflictPolicy` for each address that this node holds, and one
`Timetable` for all of them. Each interface has a `TokenBucket`. Nothing here does I/O or reads a clock: callers pass
the time, in seconds.
"""

from __future__ import annotations

import heapq
import itertools
import math
from typing import Generic, TypeVar

T = TypeVar("T")


class AnnouncementSchedule:
    """When one address is to be announced: at once, `count - 1` times every `interval`, then every `refresh`.

    :param refresh: 0 turns the later repetitions off.
    """

    ANSWER_INTERVAL = 1.0  # the minimum seconds between answers to probes, however many nodes probe

    def __init__(self, count: int, interval: float, refresh: float, now: float) -> None:
        self._count = count
        self._interval = interval
        self._refresh = refresh
        self._sent = 0
        self._sent_at = -math.inf
        self.due_at = now

    def sent(self, now: float) -> None:
        """Note that the address was announced, and set when it is due again."""
        self._sent += 1
        self._sent_at = now
        self.due_at = now + self._pause()

    def set_timing(self, count: int, interval: float, refresh: float) -> None:
        """Change the settings, as if they had already applied at the last announcement."""
        self._count = count
        self._interval = interval
        self._refresh = refresh
        if self._sent:
            self.due_at = self._sent_at + self._pause()

    def _pause(self) -> float:
        if self._sent < self._count:
            return self._interval
        return self._refresh or math.inf

    def bring_forward(self, now: float) -> None:
        """Make the announcement due now because a node probed, but no sooner than ANSWER_INTERVAL after the last."""
        self.due_at = min(self.due_at, max(now, self._sent_at + self.ANSWER_INTERVAL))

    def restart(self, now: float) -> None:
        """Begin the schedule again: the address or its link is back, or the address must be defended."""
        self._sent = 0
        self.due_at = now


class TokenBucket:
    """Lets `rate` frames per second pass, and `burst` at once."""

    def __init__(self, rate: float, burst: float, now: float) -> None:
        self._rate = rate
        self._burst = burst
        self._tokens = burst
        self._at = now

    def take_tokens(self, now: float, frames: int) -> float:
        """Take tokens for `frames` in any case; return how many seconds to wait before sending them."""
        self._tokens = min(self._burst, self._tokens + (now - self._at) * self._rate) - frames
        self._at = now
        return max(0.0, -self._tokens / self._rate)


class ConflictPolicy:
    """Decides whether to report and to answer another machine that claims a held address.

    RFC 5227 2.4 (c): defend at most once in DEFEND_INTERVAL, or two hosts that both insist flood the network.
    """

    DEFEND_INTERVAL = 10.0
    QUIET_SECONDS = 60.0  # after that the conflict counts as settled

    def __init__(self, *, may_defend: bool) -> None:
        self.may_defend = may_defend
        self._defended_at = self._logged_at = self._seen_at = -math.inf

    def note_claim(self, now: float) -> tuple[bool, bool]:
        """Note a foreign claim; return whether to log it, and whether to announce the address again."""
        self._seen_at = now
        should_log = now - self._logged_at >= self.DEFEND_INTERVAL
        if should_log:
            self._logged_at = now
        defend = self.may_defend and now - self._defended_at >= self.DEFEND_INTERVAL
        if defend:
            self._defended_at = now
        return should_log, defend

    @property
    def settled_at(self) -> float:
        """When the conflict counts as settled unless it is seen again."""
        return self._seen_at + self.QUIET_SECONDS


class Timetable(Generic[T]):
    """Keeps one due time for each of many hashable items: a heap whose entries can be replaced."""

    def __init__(self) -> None:
        self._entries: list[tuple[float, int, T]] = []  # a heap of (due time, serial number, item)
        self._due_at: dict[T, tuple[float, int]] = {}  # the valid entries; other entries are out of date
        self._numbers = itertools.count()

    def set(self, item: T, due_at: float) -> None:
        """Make `item` due at `due_at`, instead of any earlier time; never, if that is infinite."""
        if due_at == math.inf:
            self._due_at.pop(item, None)
            return
        entry = self._due_at[item] = (due_at, next(self._numbers))
        heapq.heappush(self._entries, (*entry, item))

    def remove(self, item: T) -> None:
        """Forget `item`."""
        self._due_at.pop(item, None)

    @property
    def next_at(self) -> float:
        """When the next item is due; infinite for never."""
        while self._entries:
            due_at, number, item = self._entries[0]
            if self._due_at.get(item) == (due_at, number):
                return due_at
            heapq.heappop(self._entries)  # the entry was replaced or removed
        return math.inf

    def take_due(self, now: float) -> list[T]:
        """Remove and return the due items, in order."""
        due: list[T] = []
        while self.next_at <= now:
            _, _, item = heapq.heappop(self._entries)
            due.append(item)
            del self._due_at[item]
        return due
