"""Decides which node really holds one group, and emits each change as a finished record. No I/O.

An election only says which node may hold a group. That node may fail first, or find that another machine has the
addresses. So a `Move` is emitted only when the new holder is confirmed, and no record is ever taken back.

| state    | event                                                              | next state      |
|----------|--------------------------------------------------------------------|-----------------|
| UNHELD   | This node is elected, and an address is up.                        | PRESUMED        |
| UNHELD   | Another node is elected, and not all addresses are known as down.  | PRESUMED        |
| PRESUMED | `has_proof` is true for this group, or for one that moves with it. | HELD, a `Move`  |
| any      | The election names another node or none, or all addresses go down. | UNHELD          |

A group that stays UNHELD, or that this node has lost, emits a `Vacancy`, and another when that is over.
"""

from __future__ import annotations

import math
from enum import Enum, auto
from typing import TYPE_CHECKING, Protocol

from attrs import Factory, define, evolve

from kubevip._contract.tenure import Cause
from kubevip._runtime.reports.moves import Change, Elected, Loss, Move, Vacancy

if TYPE_CHECKING:
    from collections.abc import Callable

#: An announcement may be read this much sooner than the election's report. An election that catches up may also name a
#: past holder for this long.
_SKEW_SECONDS = 0.1
#: If this node cannot watch the addresses, the winner of a failover has to last as long as conflict probes take.
_UNWATCHED_SECONDS = 0.8
#: After this time an outage is presumed to be over, because this node may have missed the announcements.
_MAX_UNSEEN_SECONDS = 3.0
#: A shorter time without a holder does not date an outage. Any election names no holder for a moment.
_MIN_UNHELD_SECONDS = 0.5
#: A lost group is reported after this time: dead peers have missed some heartbeats by then.
LOST_SECONDS = 0.4
#: Any other group is reported when no holder has been known for this long. Most failovers finish sooner.
UNKNOWN_SECONDS = 5.0

#: The causes for which the election knows only its last contact with the previous holder.
_SILENT_KINDS = ("lost", "restarted", "unserved")
_FIRST = Cause(why="first", kind="first")


class State(Enum):
    """How sure this node is that a group has a holder."""

    UNHELD = auto()
    PRESUMED = auto()  # the status names the holder, but the history does not yet
    HELD = auto()


class Address(Protocol):
    """One task of an address. An edit may replace the task by another of the same name."""

    def has_answered(self, since: float) -> bool | None:
        """Return whether another node has answered for the address after `since`; None if that cannot be known."""
        ...


@define(eq=False)
class _Gap:
    """A time without a holder. `is_lost` and `reason` are as in `Vacancy`."""

    since: float
    is_lost: bool = False
    reason: str = ""
    is_reported: bool = False

    @property
    def due_at(self) -> float:
        return math.inf if self.is_reported else self.since + (LOST_SECONDS if self.is_lost else UNKNOWN_SECONDS)


@define(eq=False)
class HolderState:
    """The holder of `group`, as `node` sees it. `emit` gets the records."""

    node: str
    group: str
    emit: Callable[[Move | Vacancy], None]
    addresses: set[Address] = Factory(set[Address])
    down: dict[Address, str] = Factory(dict[Address, str])
    """The reason for each address that is known to be down."""
    elected: Elected | None = None
    """The election's last report; None while this node is no candidate."""
    state: State = State.UNHELD
    move: Move | None = None
    """How the holder got the group; None while UNHELD."""
    _previous: str | None = None  # the last confirmed holder, or else the first one that was named
    _skipped: Change | None = None  # the last change since then that was never confirmed
    _loss: Loss | None = None  # how this node's last leadership ended
    _gap: _Gap | None = None
    _known_since: float = math.inf  # when the first holder was named
    _down_since: float | None = None  # the start of the outage that no holder has ended yet

    @property
    def holder(self) -> str | None:
        """The node that holds the group, as far as this node knows."""
        return None if self.move is None else self.move.change.holder

    @property
    def unconfirmed(self) -> Change | None:
        """The change that waits for a proof."""
        return None if self.move is None or self.state is State.HELD else self.move.change

    # Events

    def note_elected(self, elected: Elected, now: float) -> None:
        """Note a report of the election."""
        self.elected = elected
        if elected.loss is not None and not elected.loss.is_planned and self.holder == self.node:
            self._gap = _Gap(now, is_lost=True, reason=elected.loss.why_not_candidate)
        if elected.holder == self.node:  # a new tenure, which has no address yet
            self._vacate(now)
        self._loss = elected.loss or self._loss
        self.follow(now)

    def follow(self, now: float, *, is_up_here: bool = False) -> None:
        """Change the state after `elected` or `down` has changed, or an address has come up on this node."""
        elected = self.elected
        if elected is None:
            return
        if elected.holder == self.node:
            is_up = is_up_here or self.holder == self.node
        else:
            is_up = len(self.down) < len(self.addresses)
        if elected.holder is None or (self.addresses and not is_up):
            self._vacate(now)
            if self._down_since is None and self._previous is not None:
                noticed_late = elected.cause.silent_since if elected.cause and elected.holder is None else None
                self._down_since = now if noticed_late is None else noticed_late
        elif self.move is None or self.move.change.holder != elected.holder:
            self._vacate(now)
            self._begin_move(elected, elected.holder, now)
        self._follow_gap(now)

    def note_outage(self, outage_ms: tuple[float, ...], *, was_frozen: bool) -> None:
        """Add the outage of an address that has come up on this node. The move keeps the longest."""
        if self.move is not None and self.holder == self.node:
            longest = max(self.move.outage_ms, outage_ms, key=sum)
            self.move = self.move._replace(outage_ms=longest, was_frozen=was_frozen or self.move.was_frozen)

    def confirm(self, now: float) -> None:
        """Enter HELD and emit the move, unless it is so recent that the proof may belong to an earlier holder."""
        move = self.move
        if move is None or self.state is State.HELD or self._is_brief(move, now):
            return
        if _is_news(move.change, self.node):
            self.emit(move)
        self.state = State.HELD
        self._previous = move.change.holder
        self._skipped = None

    def review(self, now: float) -> float:
        """Do what is due; return the time of the next review, or infinity."""
        if self.holder != self.node:  # an address that comes up later on this node still needs the outage's start
            self._review_outage(now)
        self._follow_gap(now)
        gap = self._gap
        due_at = math.inf
        if gap is not None:
            if gap.due_at <= now:
                self._report_gap(gap)
            due_at = gap.due_at
        if self.move is None or self.state is State.HELD:
            return due_at
        seconds = now - self.move.at  # the intervals grow once the holder is overdue
        return min(due_at, now + min(max(seconds - _UNWATCHED_SECONDS, 0) / 2, _MAX_UNSEEN_SECONDS))

    # Questions

    def has_proof(self, now: float) -> bool:
        """Return whether the holder that waits for confirmation has served the group."""
        move = self.move
        if move is None or self.state is State.HELD or self._is_brief(move, now):
            return False
        if self.holder in (self.node, self._previous):  # the same holder announces nothing, if this node was cut off
            return True
        answer = self._has_answered(move.at)
        if answer is None:
            return move.change.is_planned or now >= move.at + _UNWATCHED_SECONDS
        return answer

    def presume_outage_start(self, cause: Cause | None, elected_at: float) -> float | None:
        """Return when the outage that this node ends began, as far as the election has shown; None if it has not."""
        starts: list[float] = []
        if cause is not None and cause.silent_since is not None:
            heard_at = cause.silent_since
            knew_none = self.move is None or self.move.change.previous is None
            if cause.kind in _SILENT_KINDS and (knew_none or heard_at < self._known_since - _MIN_UNHELD_SECONDS):
                return None  # this process never saw the group held, so the outage may be older than the process
            starts.append(heard_at)
        if self._down_since is not None and self._down_since <= elected_at - _MIN_UNHELD_SECONDS:
            starts.append(self._down_since)
        return min(starts, default=None)

    def _has_answered(self, since: float) -> bool | None:
        """Return whether another node has answered for any address since then; None if this node cannot tell."""
        answers: set[bool | None] = set()
        for address in self.addresses:
            answers.add(address.has_answered(since - _SKEW_SECONDS))
            if True in answers:
                return True
        return False if answers == {False} else None

    def _is_brief(self, move: Move, now: float) -> bool:
        return move.change.holder != self.node and now < move.at + _SKEW_SECONDS

    # Transitions

    def _begin_move(self, elected: Elected, holder: str, now: float) -> None:
        """Leave UNHELD."""
        previous = self._previous
        self.state = State.PRESUMED
        loss = self._loss if previous == self.node else None
        change = self._describe_change(elected, holder, loss)
        self.move = Move(self.group, change, now, loss.own_fault if loss else "")
        self._previous = previous or holder
        self._known_since = min(self._known_since, now)

    def _describe_change(self, elected: Elected, holder: str, loss: Loss | None) -> Change:
        """Add to the election's cause what the election cannot know."""
        previous = self._previous
        skipped = self._skipped
        if elected.cause is None:
            own_cause = loss.cause if loss is not None and holder != self.node else None
            return Change(previous, holder, _FIRST if previous is None else own_cause)
        # Without its times, the cause is the same for all groups that move together.
        cause = Cause(why=elected.cause.why, kind=elected.cause.kind, may_be_fault=elected.cause.may_be_fault)
        if previous is not None and elected.withdraws_when_unfit and cause.kind in ("stopped", "first"):
            cause = Cause(why=f"{previous} failed its health check or stopped", kind="stopped", may_be_fault=True)
        elif previous is not None and cause.kind == "first":
            cause = evolve(cause, why="the group had lost its holder", may_be_fault=True)
        elif skipped is not None and cause.is_planned and not skipped.is_planned:  # that fault began the outage
            cause = skipped.cause or cause
        return Change(previous, holder, cause)

    def _vacate(self, now: float) -> None:
        """Enter UNHELD, after a last look at whether the holder has served."""
        if self.has_proof(now):
            self.confirm(now)
        self._review_outage(now)
        if self.unconfirmed is not None and self.unconfirmed.holder != self._previous:
            self._skipped = self.unconfirmed
        self.state = State.UNHELD
        self.move = None

    def _review_outage(self, now: float) -> None:
        """End the outage, unless the holder is known not to have answered."""
        move = self.move
        if move is None or self._is_brief(move, now):
            return
        is_over = self.state is State.HELD or now > move.at + _MAX_UNSEEN_SECONDS
        if self._down_since is not None and (is_over or self._has_answered(self._down_since) is not False):
            self._down_since = None

    def _follow_gap(self, now: float) -> None:
        """Begin or end the time without a holder. A loss is reported even if it is over."""
        gap = self._gap
        if gap is None:
            self._gap = _Gap(now) if self.holder is None else None
        elif self.holder is not None and gap.is_reported:
            self.emit(Vacancy(self.group, self.holder, seconds=max(1, round(now - gap.since))))
            self._gap = None
        elif self.holder is not None and not gap.is_lost:
            self._gap = None

    def _report_gap(self, gap: _Gap) -> None:
        self.emit(Vacancy(self.group, self.holder, is_lost=gap.is_lost, reason=gap.reason or self._explain()))
        gap.is_reported = True
        if self.holder is not None:
            self._gap = None

    def _explain(self) -> str:
        """Return why the group has no holder; "" if that is not known."""
        if self.elected is None:
            return ""
        if self.elected.holder == self.holder:
            return self.elected.explain()
        reason = next(iter(self.down.values()), "")
        return f"{self.elected.holder} was elected, but has not assigned an address" + (f": {reason}" if reason else "")


def _is_news(change: Change, node: str) -> bool:
    """Return whether `node` has seen a change that belongs in its history."""
    if change.holder != node and change.previous in (None, change.holder):
        return False
    if change.cause is None:  # if the group came back, its `Vacancy` says all that is known
        return change.previous != change.holder
    return change.cause.kind != "upgraded"
