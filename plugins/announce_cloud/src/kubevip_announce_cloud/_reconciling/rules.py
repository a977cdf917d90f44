"""Decides for one address when to read, whether to write, and how healthy this node is. No I/O.

The election and the fence decide which node may answer. The cloud only decides where packets go, so a wrong assignment
causes an outage, but never a split brain. Therefore:

- A node that gives an address up writes nothing, and the next holder does not wait for it.
- The holder reads first, and writes only if the answer is wrong.
- The holder keeps reading. No API ties a write to a tenure, so a former holder's request can arrive late.
- The holder takes an address back only after two further renewals. It may have been paused, and replaced meanwhile.
- Standby nodes read too, so that a revoked token shows before a failover needs it.
- Without the API, only the node at which the cloud points can serve. An answer from before the present tenure is only a
  guess, because other nodes may have had the API since. A node that guesses is less fit than a node that knows.
  A standby guesses too while its first read hangs. Only the user can tell whose guess is right, by `kubevip move`.
- If another machine keeps taking the address, the holder waits longer and longer before it takes the address back.
- Reads may lag behind a move. A stale read causes a needless correction, so only lasting corrections prove a rival.
- A failed move lowers the fitness, so that another node tries. If no node does better, the address is at fault. Its
  group then stays, because each failover would interrupt the other addresses. The first node that tries keeps
  offering the group, because the other nodes may be down, unless it lacks room for an address that it never saw in use.
- The longer a move has failed, the rarer are its retries, because all addresses share the provider's rate limit.
"""

from __future__ import annotations

from attrs import define, evolve, field

from kubevip import Cause, Health, Level
from kubevip_announce_cloud._driver import CloudError, Intervals, Location, RefusedError

#: For this long after the beginning or the end of a tenure, a node reads at the quick interval.
QUICK_PERIOD_SECONDS = 60.0
#: How long a new holder retries before it lets a fitter node try.
PATIENCE_SECONDS = 5.0
#: If a holder still has the group after its moves have failed for so long, no node is fitter. This is shorter than
#: `FIRST_PENALTY_SECONDS`, so that the group does not return to the nodes that have tried.
OFFER_SECONDS = 15.0
#: The longest pause after a move that has failed without a refusal, unless `poll` is longer.
MAX_RETRY_SECONDS = 60.0
#: If more than `FEW_FAILURES` moves fail on a node, each further one adds this to the pause after a refusal.
REFUSAL_SECONDS = 60.0
FEW_FAILURES = 5

#: A holder corrects an address this often within `CONTEST_SECONDS` without a pause.
FREE_CORRECTIONS = 3
CONTEST_SECONDS = 300.0
FIRST_PAUSE_SECONDS = 10.0
#: Shorter than `CONTEST_SECONDS`, so that neither of two rivals concludes that the other has gone.
MAX_PAUSE_SECONDS = 240.0
#: How long stale reads explain corrections: until a read has shown the address at the new holder, and afterwards. See
#: "Eventual consistency" in the Amazon EC2 Developer Guide.
FIRST_LAG_SECONDS = 120.0
LAG_SECONDS = 30.0

#: How long a failed move lowers the fitness after the tenure. No read shows whether the next move would succeed.
FIRST_PENALTY_SECONDS = 30.0
MAX_PENALTY_SECONDS = 600.0

#: The `Health.shortfall` of a node that has only an old answer "here". Of two such nodes, the holder keeps the group.
#: Both are small enough to beat "elsewhere" also at a halved fitness, as with a Service's address outside the subnet.
_GUESSING_HOLDER_SHORTFALL = 0.125
_GUESSING_STANDBY_SHORTFALL = 0.375
#: How long a guessing standby is as fit as a guessing holder when `kubevip move` has named it.
_MOVE_SECONDS = 30.0
#: How long a standby stays fit without an answer, in the first read after its start or its tenure.
SLOW_READ_SECONDS = 2.0

#: The kinds of `Cause` which show that the group has not come from a node that failed to move an address.
_UNTRIED_KINDS = ("first", "lost", "stopped", "drained", "restarted", "returned", "upgraded")

_MAX_DOUBLINGS = 20

CONTESTED = (
    "something else keeps moving the address away, so this node now waits before it moves the address back: look for "
    "a second cluster, a script, or a partition between the nodes"
)
_UNANSWERED = "the cloud's API has not answered yet"


def quick_interval(poll_seconds: float) -> float:
    """Return the interval for the time in which a late request is likely. It follows `poll`, for scarce APIs."""
    return min(poll_seconds, max(poll_seconds / 10, 1.5))


@define
class _Holding:
    """The facts about an address that end with the tenure."""

    is_first_to_try: bool = False
    is_confirmed: bool = False  # by a move or by a read
    was_read_here: bool = False
    is_refused: bool = False  # whether the last failed move has raised `RefusedError`
    failing_since: float | None = None  # when the moves began to fail
    corrections: list[float] = field(factory=list[float])  # when the holder has moved the address back

    @property
    def is_contested(self) -> bool:
        lag = LAG_SECONDS if self.was_read_here else FIRST_LAG_SECONDS
        return len(self.corrections) >= FREE_CORRECTIONS and self.corrections[-1] - self.corrections[0] > lag

    def note_read(self, location: Location, now: float) -> None:
        have_reads_caught_up = location.is_here and not self.was_read_here
        if have_reads_caught_up or (self.corrections and now - self.corrections[-1] >= CONTEST_SECONDS):
            self.corrections.clear()
        self.was_read_here |= location.is_here

    def count_correction(self, now: float) -> float:
        """Count a correction, and return the seconds until the next one is allowed."""
        if len(self.corrections) < FREE_CORRECTIONS:
            self.corrections = [time for time in self.corrections if now - time < CONTEST_SECONDS]
        self.corrections.append(now)
        excess = len(self.corrections) - FREE_CORRECTIONS
        return 0.0 if excess < 0 else _double(FIRST_PAUSE_SECONDS, excess, MAX_PAUSE_SECONDS)


@define
class AddressState:
    """This node's knowledge of one address. `location` is the cloud's last answer."""

    location: Location
    quick_seconds: float
    is_held: bool = False
    does_group_work: bool = False
    """Whether this node holds the address, and the cloud points here for any address of the same tenure."""
    needs_answer: bool = True
    """Whether no read has succeeded since this node's start, or since the end of its last tenure."""
    _holding: _Holding = field(factory=_Holding)
    _is_read_slow: bool = False
    _named_until: float = 0.0  # see `allow_move`
    _answered_at: float | None = None  # the end of the last request; None while a first read is due
    _quick_until: float = 0.0
    _wait_until: float = 0.0  # the end of a holder's pause between two moves, or of a former holder's penalty
    _read_error: str = ""
    _move_error: str = ""
    _failures: int = 0  # the reads that have failed in a row
    _penalty_seconds: float = 0.0

    def begin_tenure(self, now: float, cause: Cause | None) -> None:
        """Note that this node holds the address from now on."""
        self.is_held = True
        is_untried = cause is not None and cause.kind in _UNTRIED_KINDS and not cause.may_be_fault
        self._holding.is_first_to_try = is_untried and not self._penalty_seconds
        self._answered_at = None
        self._wait_until = now
        self._failures = 0
        self._is_read_slow = False

    def continue_tenure(self, now: float) -> None:
        """Note that `location` is an answer from this tenure, which the previous version has begun."""
        if self.location.is_here:
            self._note_here(now)

    def allow_move(self, now: float) -> bool:
        """Let a guessing standby take the address from a guessing holder; return whether this node is one."""
        if self.is_held or not self._is_guessing:
            return False
        self._named_until = now + _MOVE_SECONDS
        return True

    def end_tenure(self, now: float) -> None:
        """Note that this node has given the address up."""
        if self._is_address_at_fault:
            self._move_error = ""
        if self._move_error:
            self._penalty_seconds = min(2 * self._penalty_seconds or FIRST_PENALTY_SECONDS, MAX_PENALTY_SECONDS)
        self.is_held = False
        self.does_group_work = False
        self._holding = _Holding()
        self.needs_answer = True
        self._named_until = 0.0
        self._answered_at = now
        self._quick_until = now + QUICK_PERIOD_SECONDS
        self._wait_until = now + self._penalty_seconds

    def note_read(self, location: Location, now: float, failing_count: int) -> bool:
        """Record the cloud's answer, and return whether to move the address here.

        :param failing_count: how many addresses this node cannot move.
        """
        self.location = location
        self._answered_at = now
        self._read_error = ""
        self._failures = 0
        self.needs_answer = False
        self._is_read_slow = False
        if self.is_held:
            self._holding.note_read(location, now)
        elif now >= self._wait_until + MAX_PENALTY_SECONDS:  # an old fault must not slow down the next failover
            self._penalty_seconds = 0.0
        if location.is_here:
            self._note_here(now)
            return False
        if location.problem or (not self.is_held and now >= self._wait_until):
            self._move_error = ""
        if not self.is_held or location.problem or now < self._wait_until + self._shared_pause(failing_count):
            return False
        if self._holding.is_confirmed and not self._move_error:  # else the move is the first one, or a retry
            self._wait_until = now + self._holding.count_correction(now)
        return True

    def note_moved(self, now: float) -> None:
        """Record that the cloud has confirmed a move to this node."""
        self.location = evolve(self.location, is_here=True)
        self._answered_at = now
        self._note_here(now)

    def note_slow_read(self) -> None:
        """Record that a read has taken `SLOW_READ_SECONDS` so far. A holder keeps waiting, as the API may be slow."""
        self._is_read_slow = self.needs_answer and not self.is_held

    def note_read_error(self, error: str, now: float) -> None:
        """Record a failed read. The last answer is kept, because the API may be down for all nodes."""
        self._read_error = error
        self._answered_at = now
        self._failures += 1

    def note_move_error(self, error: CloudError, now: float) -> None:
        """Record a failed move. The next read shows whether it has taken effect all the same."""
        holding = self._holding
        if holding.failing_since is None:
            holding.failing_since = now
        holding.is_refused = isinstance(error, RefusedError)
        self._move_error = str(error)
        self._answered_at = now
        failing_seconds = now - holding.failing_since
        pause = failing_seconds + self.quick_seconds / 3  # doubles with each retry
        pause = max(pause, self._penalty_seconds / 4)  # earlier tenures have failed too
        limit = MAX_PAUSE_SECONDS
        if not holding.is_refused:  # the fault may end at any time
            limit = min(max(failing_seconds, self._penalty_seconds) / 4, MAX_RETRY_SECONDS)
        self._wait_until = now + min(pause, max(limit, 10 * self.quick_seconds))

    def next_read_at(self, intervals: Intervals, now: float) -> float:
        """Return when the next read is due."""
        if self._answered_at is None:
            return now
        is_known_here = self.location.is_here and self._holding.is_confirmed
        if self._failures and self.is_held and not is_known_here:  # clients wait, or the group is about to leave
            return self._answered_at + _double(self.quick_seconds / 3, self._failures - 1, 10 * self.quick_seconds)
        interval = intervals.holder if self.is_held else intervals.standby
        # A late request may take the address from a new holder, and the next holder takes it from a former one.
        may_leave = self._holding.is_confirmed if self.is_held else self.location.is_here
        if self._failures:
            interval = _double(4 * self.quick_seconds, self._failures - 1, interval)
        elif may_leave and self._answered_at < self._quick_until:
            interval = min(interval, self.quick_seconds)
        times = [self._answered_at + interval, self._wait_until]
        if self._holding.failing_since is not None:  # the offer has to end in time, however long the pause is
            times.append(self._holding.failing_since + OFFER_SECONDS)
        return min(time for time in times if time > self._answered_at)

    @property
    def was_confirmed(self) -> bool:
        """Whether the cloud has pointed at this node during the present tenure."""
        return self._holding.is_confirmed

    @property
    def is_failing(self) -> bool:
        """Whether this node holds the address, and its last move has failed."""
        return self._holding.failing_since is not None

    @property
    def _is_guessing(self) -> bool:
        """Whether only an answer from before the present tenure says that clients arrive at this node."""
        lacks_answer = bool(self._read_error) or self._is_read_slow
        return lacks_answer and self.location.is_here and not self._holding.is_confirmed

    @property
    def _can_serve(self) -> bool:
        """Whether clients arrive at this node, or no failure says that they would not after a move."""
        if self.location.problem:
            return False
        if self._read_error:
            return self.location.is_here
        # If the API refuses a part of the move, it refuses that part to every node.
        return not self._move_error or self.location.is_partly_here

    @property
    def is_settled(self) -> bool:
        """Whether a new holder has no reason to wait for the cloud any longer."""
        serves_despite_error = bool(self._read_error or self._move_error) and self._can_serve
        return self._holding.is_confirmed or bool(self.location.problem) or serves_despite_error

    @property
    def health(self) -> Health:
        """The health of the address on this node. It lowers the fitness only if another node could do better."""
        if self.location.problem:  # a missing address is missing for all nodes, and must not move its group around
            return _degraded(self.location.problem, shortfall=float(self.location.is_node_at_fault))
        if self._is_guessing:
            is_named = (self._answered_at or 0.0) < self._named_until
            shortfall = _GUESSING_HOLDER_SHORTFALL if self.is_held or is_named else _GUESSING_STANDBY_SHORTFALL
            return _degraded(self._read_error or _UNANSWERED, shortfall=shortfall)
        if error := self._read_error or self._move_error:
            return _degraded(error, shortfall=0.0 if self._can_serve or self._is_address_at_fault else 1.0)
        if self._is_read_slow:
            return _degraded(_UNANSWERED, shortfall=1.0)
        if self._holding.is_contested:
            return _degraded(CONTESTED, shortfall=0.0)
        return Health()

    @property
    def _is_address_at_fault(self) -> bool:
        """Whether the move would fail on any other node too. Failed reads alone cost all nodes the same."""
        holding = self._holding
        if holding.failing_since is None or self._answered_at is None:
            return False
        has_offered = self._answered_at >= holding.failing_since + OFFER_SECONDS
        may_fit_elsewhere = not holding.is_refused or (self.location.has_worked and not holding.was_read_here)
        if self.does_group_work:  # a failover would interrupt clients
            return (has_offered and not holding.is_first_to_try) or not may_fit_elsewhere
        return has_offered and not may_fit_elsewhere

    def _shared_pause(self, failing_count: int) -> float:
        """Return the further pause by which refused addresses share one rate. One that had clients does not wait."""
        if self.is_failing and self._holding.is_refused and not self.location.has_worked:
            return REFUSAL_SECONDS * max(failing_count - FEW_FAILURES, 0)
        return 0.0

    def _note_here(self, now: float) -> None:
        if self.is_held and not self._holding.is_confirmed:
            self._holding.is_confirmed = True
            self._quick_until = now + QUICK_PERIOD_SECONDS  # only now, because a move may take a minute
        if not self._holding.corrections:
            self._wait_until = now
        self._move_error = ""
        self._holding.failing_since = None
        self._penalty_seconds = 0.0


def _double(first: float, times: int, limit: float) -> float:
    return min(first * (1 << min(times, _MAX_DOUBLINGS)), limit)


def _degraded(reason: str, *, shortfall: float) -> Health:
    return Health(level=Level.DEGRADED, reason=reason, shortfall=shortfall, settle_seconds=PATIENCE_SECONDS)
