"""Decides for one address when to read, whether to write, and how healthy this node is. No I/O.

The election and the fence decide which node may answer. The cloud only decides where packets go, so a wrong assignment
causes an outage, but never a split brain. Therefore:

- A node that gives an address up writes nothing, and the next holder does not wait for it.
- The holder reads first, and writes only if the answer is wrong.
- The holder keeps reading. No API ties a write to a tenure, so a former holder's request can arrive late.
- Standby nodes read too, so that a revoked token shows before a failover needs it.
- Without the API, only the node at which the cloud last pointed can serve. All other nodes lower their fitness.
- If another machine keeps taking the address, the holder waits longer and longer before it takes the address back.
"""

from __future__ import annotations

import math

from attrs import define, evolve, field

from kubevip import Health, Level
from kubevip_announce_cloud._driver import Intervals, Location

#: For this long after the beginning or the end of a tenure, a node reads at the quick interval.
QUICK_PERIOD_SECONDS = 60.0
#: How long a new holder retries before it lets a fitter node try.
PATIENCE_SECONDS = 5.0

#: A holder corrects an address this often within `CONTEST_SECONDS` without a pause.
FREE_CORRECTIONS = 3
CONTEST_SECONDS = 300.0
FIRST_PAUSE_SECONDS = 10.0
#: Shorter than `CONTEST_SECONDS`, so that neither of two rivals concludes that the other has gone.
MAX_PAUSE_SECONDS = 240.0

#: How long a failed move lowers the fitness after the tenure. No read shows whether the next move would succeed.
FIRST_PENALTY_SECONDS = 30.0
MAX_PENALTY_SECONDS = 600.0

_MAX_DOUBLINGS = 20

CONTESTED = (
    "something else keeps moving the address away, so this node now waits before it moves the address back: look for "
    "a second cluster, a script, or a partition between the nodes"
)


def quick_interval(poll_seconds: float) -> float:
    """Return the interval for the time in which a late request is likely. It follows `poll`, for scarce APIs."""
    return min(poll_seconds, max(poll_seconds / 10, 1.5))


@define
class AddressState:
    """What this node knows about one address. `location` is the cloud's last answer."""

    location: Location
    quick_seconds: float
    is_held: bool = False
    is_confirmed: bool = False
    """Whether the cloud has pointed at this node in the current tenure."""
    _changed_at: float = -math.inf  # the beginning or the end of the last tenure
    _answered_at: float = -math.inf  # the end of the last request; minus infinity makes a read due at once
    _read_error: str = ""
    _move_error: str = ""
    _failures: int = 0  # the requests that have failed since all was well
    _penalty_seconds: float = 0.0
    _corrections: list[float] = field(factory=list[float])  # when this tenure has moved the address back

    def begin_tenure(self) -> None:
        """Note that this node holds the address from now on."""
        self.is_held = True
        self._changed_at = math.inf  # the quick period begins with the confirmation, which may take a minute
        self._answered_at = -math.inf
        self._failures = 0

    def end_tenure(self, now: float) -> None:
        """Note that this node no longer holds the address."""
        self.is_held = False
        self.is_confirmed = False
        self._changed_at = now
        self._answered_at = now
        self._corrections.clear()
        if self._move_error:
            self._penalty_seconds = min(2 * self._penalty_seconds or FIRST_PENALTY_SECONDS, MAX_PENALTY_SECONDS)

    def note_read(self, location: Location, now: float) -> bool:
        """Record the cloud's answer, and return whether to move the address here."""
        self.location = location
        self._answered_at = now
        self._read_error = ""
        if self._corrections and now - self._corrections[-1] >= CONTEST_SECONDS:
            self._corrections.clear()
        if location.is_here:
            self._note_here(now)
            return False
        if location.problem or (not self.is_held and now >= self._changed_at + self._penalty_seconds):
            self._move_error = ""
        if not self._move_error:
            self._failures = 0
        if not self.is_held or location.problem:
            return False
        if self.is_confirmed and not self._move_error:  # else the move is the first one, or a retry
            return self._allow_correction(now)
        return True

    def note_moved(self, now: float) -> None:
        """Record that the cloud has confirmed a move to this node."""
        self.location = evolve(self.location, is_here=True)
        self._answered_at = now
        self._note_here(now)

    def note_read_error(self, error: str, now: float) -> None:
        """Record a failed read. The last answer remains valid, because nobody can move an address without the API."""
        self._read_error = error
        self._answered_at = now
        self._failures += 1

    def note_move_error(self, error: str, now: float) -> None:
        """Record a failed move. The next read shows whether it has taken effect all the same."""
        self._move_error = error
        self._answered_at = now
        self._failures += 1

    def next_read_at(self, intervals: Intervals) -> float:
        """Return when the next read is due."""
        interval = intervals.holder if self.is_held else intervals.standby
        if self._failures and self.is_held and not self.location.is_here:  # clients wait
            interval = _double(self.quick_seconds / 3, self._failures - 1, 10 * self.quick_seconds)
        elif self._failures:
            interval = _double(4 * self.quick_seconds, self._failures - 1, interval)
        elif self._is_changing():
            interval = min(interval, self.quick_seconds)
        ends = (self._pause_end(), self._changed_at + self._penalty_seconds)
        return min([self._answered_at + interval, *(end for end in ends if end > self._answered_at > -math.inf)])

    @property
    def is_settled(self) -> bool:
        """Whether a new holder has no reason to wait for the cloud any longer."""
        location = self.location
        serves_without_api = bool(self._read_error) and location.is_here
        serves_in_part = bool(self._move_error) and location.is_partly_here
        return self.is_confirmed or bool(location.problem) or serves_without_api or serves_in_part

    @property
    def health(self) -> Health:
        """The health of the address on this node. It lowers the fitness only if another node could do better."""
        location = self.location
        if location.problem:  # a missing address is missing for all nodes, and must not move its group around
            return _degraded(location.problem, is_unreachable=location.is_node_at_fault)
        if self._read_error:
            return _degraded(self._read_error, is_unreachable=not location.is_here)
        if self._move_error:  # if the API refuses a part of the move, it refuses that part to every node
            return _degraded(self._move_error, is_unreachable=not location.is_partly_here)
        if len(self._corrections) >= FREE_CORRECTIONS:
            return _degraded(CONTESTED, is_unreachable=False)
        return Health()

    def _note_here(self, now: float) -> None:
        if self.is_held and not self.is_confirmed:
            self.is_confirmed = True
            self._changed_at = now
        self._move_error = ""
        self._failures = 0
        self._penalty_seconds = 0.0

    def _is_changing(self) -> bool:
        """Return whether the answer may change soon: by a late request, or by the request of the next holder."""
        is_recent = self._answered_at - self._changed_at < QUICK_PERIOD_SECONDS
        return is_recent and (self.is_confirmed or (self.location.is_here and not self.is_held))

    def _allow_correction(self, now: float) -> bool:
        """Return whether the holder may move the address back now, and count the correction if so."""
        if now < self._pause_end():
            return False
        if len(self._corrections) < FREE_CORRECTIONS:
            self._corrections = [time for time in self._corrections if now - time < CONTEST_SECONDS]
        self._corrections.append(now)
        return True

    def _pause_end(self) -> float:
        """Return the earliest time for the next correction."""
        excess = len(self._corrections) - FREE_CORRECTIONS
        if excess < 0:
            return -math.inf
        return self._corrections[-1] + _double(FIRST_PAUSE_SECONDS, excess, MAX_PAUSE_SECONDS)


def _double(first: float, times: int, limit: float) -> float:
    return min(first * (1 << min(times, _MAX_DOUBLINGS)), limit)


def _degraded(reason: str, *, is_unreachable: bool) -> Health:
    return Health(level=Level.DEGRADED, reason=reason, shortfall=float(is_unreachable), settle_seconds=PATIENCE_SECONDS)
