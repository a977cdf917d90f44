"""Decides which node really holds one group, and emits each change as a finished record. No I/O.

An election only says which node may hold a group. That node may fail first, or find that another machine has the
addresses. So a `Move` is emitted only when the new holder is confirmed, and no record is ever taken back.

| state    | event                                                              | next state      |
|----------|--------------------------------------------------------------------|-----------------|
| UNHELD   | This node is elected, and an address is up.                        | PRESUMED        |
| UNHELD   | Another node is elected, and not all addresses are known as down.  | PRESUMED        |
| PRESUMED | `has_proof` is true for this group, or for one that moves with it. | HELD, a `Move`  |
| any      | The election names another node or none, or all addresses go down. | UNHELD          |

`holders.py` calls `confirm` for all groups that move together. If two nodes are elected in quick succession, an answer
of the second can confirm the first.

`vacancies.py` reports a group that stays UNHELD, and `outage_start.py` remembers since when it is.
"""

from __future__ import annotations

from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Protocol

from attrs import Factory, define

from kubevip._runtime.reports.causes import describe_move, describe_vacancy
from kubevip._runtime.reports.moves import Change, Elected, Loss, Move, Vacancy
from kubevip._runtime.reports.outage_start import OutageStart
from kubevip._runtime.reports.vacancies import Vacancies

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip._contract.tenure import Cause

#: An announcement may be read this much sooner than the election's report. An election that catches up may also name a
#: past holder for this long.
_REPORT_DELAY_SECONDS = 0.1
#: If this node cannot watch the addresses, the winner of a failover has to last as long as conflict probes take.
_UNWATCHED_SECONDS = 0.8
#: After this time an outage is presumed to be over, because this node may have missed the announcements.
_MAX_WAIT_SECONDS = 3.0


class State(Enum):
    """How sure this node is that a group has a holder."""

    UNHELD = auto()
    PRESUMED = auto()  # a holder is named, but the history does not have it yet
    HELD = auto()


class Address(Protocol):
    """One task of an address. An edit may replace the task by another of the same name."""

    def has_answered(self, since: float) -> bool | None:
        """Return whether another node has answered for the address after `since`; None if that cannot be known."""
        ...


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
    _skipped: Cause | None = None  # of the last move since then that was never confirmed
    _loss: Loss | None = None  # how this node's last leadership ended
    _outage: OutageStart = Factory(OutageStart)
    _vacancies: Vacancies = Factory(lambda self: Vacancies(self.group, self.emit), takes_self=True)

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
            self._vacancies.note_loss(elected.loss.why_not_candidate, now)
        if elected.holder == self.node:  # a new tenure, which has no address yet
            self._vacate(now)
        self._loss = elected.loss or self._loss
        self.update_state(now)

    def update_state(self, now: float, *, is_up_here: bool = False) -> None:
        """Change the state after `elected` or `down` has changed, or an address has come up on this node."""
        elected = self.elected
        if elected is None:
            return
        if elected.holder == self.node:
            is_up = is_up_here or self.holder == self.node
        else:
            is_up = len(self.down) < len(self.addresses)

        if elected.holder is None:
            self._vacate(now)
            # An election may take a while to notice that it has lost contact.
            silent_since = elected.cause.silent_since if elected.cause else None
            self._outage.note_down(now if silent_since is None else silent_since)
        elif self.addresses and not is_up:
            self._vacate(now)
            self._outage.note_down(now)
        elif self.holder != elected.holder:
            self._vacate(now)
            self._begin_move(elected, elected.holder, now)
        self._vacancies.note_holder(self.holder, now)

    def note_outage(self, outage_ms: tuple[float, ...], *, was_frozen: bool) -> None:
        """Add the outage of an address that has come up on this node. The move keeps the longest."""
        if self.move is not None and self.holder == self.node:
            longest = max(self.move.outage_ms, outage_ms, key=sum)
            self.move = self.move._replace(outage_ms=longest, was_frozen=was_frozen or self.move.was_frozen)

    def confirm(self, now: float) -> None:
        """Enter HELD and emit the move, unless it is so recent that the proof may belong to an earlier holder."""
        move = self.move
        if move is None or self.state is State.HELD or self._is_recent(move, now):
            return
        if _is_worth_recording(move.change, self.node):
            self.emit(move)
        self.state = State.HELD
        self._previous = move.change.holder
        self._skipped = None

    def review(self, now: float) -> float:
        """Do what is due; return the time of the next review, or infinity."""
        if self.holder != self.node:  # an address that comes up later on this node still needs the outage's start
            self._review_outage(now)
        self._vacancies.note_holder(self.holder, now)
        if self._vacancies.due_at <= now:
            explain = partial(describe_vacancy, self.elected, self.holder, self.down.values())
            self._vacancies.report(self.holder, explain)
        if self.move is None or self.state is State.HELD:
            return self._vacancies.due_at
        # Look for a proof in each review at first, and less often once it is overdue.
        overdue_seconds = max(now - self.move.at - _UNWATCHED_SECONDS, 0)
        return min(self._vacancies.due_at, now + min(overdue_seconds / 2, _MAX_WAIT_SECONDS))

    # Questions

    def has_proof(self, now: float) -> bool:
        """Return whether the holder that waits for confirmation has served the group."""
        move = self.move
        if move is None or self.state is State.HELD or self._is_recent(move, now):
            return False
        # The previous holder may have served all the time, while this node was cut off. It then announces nothing.
        if self.holder in (self.node, self._previous):
            return True
        answer = self._has_answered(move.at)
        if answer is None:
            return move.change.is_planned or now >= move.at + _UNWATCHED_SECONDS
        return answer

    def presume_outage_start(self, cause: Cause | None, elected_at: float) -> float | None:
        """Return when the outage that this node ends began, as far as the election has shown; None if it has not."""
        has_previous_holder = self.move is not None and self.move.change.previous is not None
        return self._outage.estimate(cause, elected_at, has_previous_holder=has_previous_holder)

    def _has_answered(self, since: float) -> bool | None:
        """Return whether another node has answered for any address since then; None if this node cannot tell."""
        answers: set[bool | None] = set()
        for address in self.addresses:
            answers.add(address.has_answered(since - _REPORT_DELAY_SECONDS))
            if True in answers:
                return True
        return False if answers == {False} else None

    def _is_recent(self, move: Move, now: float) -> bool:
        """Return whether it is too early to judge a move to another node."""
        return move.change.holder != self.node and now < move.at + _REPORT_DELAY_SECONDS

    # Transitions

    def _begin_move(self, elected: Elected, holder: str, now: float) -> None:
        """Enter PRESUMED."""
        previous = self._previous
        # If the group leaves this node, this node may know more about the reason than the election tells it.
        loss = self._loss if previous == self.node else None
        own_cause = loss.cause if loss is not None and holder != self.node else None
        cause = describe_move(elected, previous, own_cause, self._skipped)
        self.state = State.PRESUMED
        self.move = Move(self.group, Change(previous, holder, cause), now, loss.own_fault if loss else "")
        if previous is None:
            self._previous = holder
        self._outage.note_holder(now)

    def _vacate(self, now: float) -> None:
        """Enter UNHELD, after a last look at whether the holder has served."""
        if self.has_proof(now):
            self.confirm(now)
        self._review_outage(now)
        if self.unconfirmed is not None and self.unconfirmed.holder != self._previous:
            self._skipped = self.unconfirmed.cause  # this move gets no record, so the next one may need its cause
        self.state = State.UNHELD
        self.move = None

    def _review_outage(self, now: float) -> None:
        """End the outage, unless the holder is new, unconfirmed, and known not to have answered."""
        move = self.move
        down_since = self._outage.down_since
        if move is None or down_since is None or self._is_recent(move, now):
            return
        is_over = self.state is State.HELD or now > move.at + _MAX_WAIT_SECONDS
        if is_over or self._has_answered(down_since) in (True, None):
            self._outage.note_up()


def _is_worth_recording(change: Change, node: str) -> bool:
    """Return whether a change belongs in the history of `node`."""
    if change.holder != node and change.previous in (None, change.holder):  # this node has seen no change
        return False
    if change.cause is None:  # if the group came back, its `Vacancy` says all that is known
        return change.previous != change.holder
    return change.cause.kind != "upgraded"
