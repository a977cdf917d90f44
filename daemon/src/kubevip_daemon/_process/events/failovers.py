"""Logs each failover with its cause and its outage: "group web moved from n1 to n3, because n1 stopped responding".

The runtime reports the single steps to `FailoverLog.notify`. Each log line is also sent to the observers.

Groups that move together share one line. The new holder writes the line when its addresses are up, and adds the length
of the outage. The other nodes write it when they have seen an address answer, if they can see that. The new holder logs
an unplanned failover as a warning; the other nodes log it at INFO.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, current_time, move_on_at
from attrs import define, evolve

from kubevip._contract.tenure import Cause
from kubevip._runtime.reports.moves import AddressAnnounced, CandidacyEnded, HolderChanged, LeadershipEnded, MoveEvent
from kubevip.status import list_some
from kubevip.status._words import millis

if TYPE_CHECKING:
    from collections.abc import Callable

logger = logging.getLogger("kubevip.failover")

#: A failover is over when nothing has moved for QUIET_SECONDS, or after MAX_SECONDS.
QUIET_SECONDS = 0.15
MAX_SECONDS = 3.0
#: The announcement of a new holder may be read this much sooner than the election's report.
_EARLY_SECONDS = 0.1

_FIRST = Cause(why="first", kind="first")

#: The reasons for the causes whose `why` is only their kind.
_REASONS = {
    "first": "the group had no holder",
    "moved": "an operator ran `kubevip move`",
    "preferred": "the configuration prefers {holder}",
}


class Failover(NamedTuple):
    """A change of the holder. `previous` and `cause` are None if this node does not know them."""

    previous: str | None
    holder: str
    cause: Cause | None

    @property
    def is_planned(self) -> bool:
        """Whether the cause is known to be no fault."""
        return self.cause is not None and self.cause.is_planned


@define(kw_only=True, eq=False)
class _Batch:
    """The groups of one failover; `outage_ms` has the phases of the longest outage of their addresses."""

    time: float
    began_at: float
    due_at: float
    groups: dict[str, str]
    """For each group, why this node was less fit, if it is the previous holder. The reasons may all differ."""
    outage_ms: tuple[float, ...] = ()
    was_frozen: bool = False
    """Whether one of the outages began while this node was frozen, so that the longest is unknown."""


class FailoverLog:
    """Tracks the holder of each group, and logs the changes while `run` runs. `notify` sends an event.

    :param may_have_answered: as in `Holders`.
    """

    def __init__(self, node: str, notify: Callable[..., None], may_have_answered: Callable[[str, float], bool]) -> None:
        self._may_have_answered = may_have_answered
        self._node = node
        self._notify_plugins = notify
        self._holders: dict[str, str] = {}
        self._unseen: dict[str, Failover] = {}  # by group: the last failover, if this node has not seen it answer
        self._losses: dict[str, LeadershipEnded] = {}
        self._batches: dict[Failover, _Batch] = {}
        self._unlogged: dict[str, Failover] = {}  # by group
        self._changed = Event()

    def notify(self, event: MoveEvent) -> None:
        """Note an event of the runtime."""
        match event:
            case HolderChanged(holder=str(holder)):
                self.note_holder(event.group, holder, event.cause)
            case HolderChanged():
                self._settle(event.group)
            case LeadershipEnded():
                self._losses[event.group] = event
            case AddressAnnounced():
                self.note_address(event.group, event.outage_ms, was_frozen=event.was_frozen)
            case CandidacyEnded():
                self._retract(event.group)
                self._holders.pop(event.group, None)
                self._unseen.pop(event.group, None)
                self._losses.pop(event.group, None)
            case _:
                pass

    def note_holder(self, group: str, holder: str, cause: Cause | None) -> None:
        """Note the holder of `group`."""
        if cause is not None and cause.kind == "unserved":  # the node that was elected before never had the group
            self._retract(group)
        if holder == self._node or holder != self._holders.get(group):
            self._settle(group)
        previous = self._holders.get(group)
        unseen = self._unseen.pop(group, None)
        if unseen is not None and cause is not None:
            if holder == self._node and cause.kind == "lost":  # the cause names that node
                previous = unseen.holder
            elif cause.is_planned and unseen.cause is not None and not unseen.is_planned:  # the fault began the outage
                cause = unseen.cause
        self._holders[group] = holder
        loss = self._losses.pop(group, None)
        if previous != self._node or loss is None:
            loss = LeadershipEnded(group, own_fault="")
        if holder != self._node and previous in (None, holder):  # this node has seen no change
            return
        if cause is None and previous == holder:  # `UnheldGroupsLog` says all that is known
            return
        cause = cause or (_FIRST if previous is None else loss.cause)
        if cause is not None and cause.kind == "upgraded":
            return

        # Without its times, the cause is the same for all groups that move together.
        failover = Failover(previous, holder, cause and evolve(cause, silent_since=None, stood_at=None))
        if failover not in self._batches:
            now = current_time()
            wall_time = time.time()  # noqa: TID251 -- shown to people, decides nothing
            self._batches[failover] = _Batch(time=wall_time, began_at=now, due_at=now, groups={})
            self._changed.set()
        self._batches[failover].groups[group] = loss.own_fault
        self._unlogged[group] = failover
        self._wait_until_quiet(self._batches[failover])

    def note_address(self, group: str, outage_ms: tuple[float, ...], *, was_frozen: bool = False) -> None:
        """Note that an address of `group` is up on this node, after an outage whose phases took these times."""
        failover = self._unlogged.get(group)
        if failover is not None and failover.holder == self._node:
            batch = self._batches[failover]
            batch.outage_ms = max(batch.outage_ms, outage_ms, key=sum)
            batch.was_frozen |= was_frozen
            self._wait_until_quiet(batch)

    async def run(self) -> None:
        """Log each failover when it is over, until cancelled; the last ones are logged at the end."""
        try:
            while True:
                with move_on_at(min((batch.due_at for batch in self._batches.values()), default=None)):
                    await self._changed.wait()
                self._changed = Event()
                for failover, batch in tuple(self._batches.items()):
                    if batch.due_at <= current_time():
                        self._write_if_answered(failover)
        finally:
            for failover in tuple(self._batches):
                if failover.holder == self._node:
                    self._write(failover)

    @staticmethod
    def _wait_until_quiet(batch: _Batch) -> None:
        batch.due_at = min(current_time() + QUIET_SECONDS, batch.began_at + MAX_SECONDS)

    def _has_answered(self, group: str, failover: Failover) -> bool:
        if failover.holder == self._node:
            return True
        began_at = self._batches[failover].began_at
        # If the election names several nodes in a row, as when all stop, an answer may be that of any of them.
        is_brief = current_time() < began_at + _EARLY_SECONDS
        return not is_brief and self._may_have_answered(group, began_at - _EARLY_SECONDS)

    def _write_if_answered(self, failover: Failover) -> None:
        """Log a failover if one of its groups has answered; otherwise look again later, at growing intervals."""
        batch = self._batches[failover]
        if not batch.groups or any(self._has_answered(group, failover) for group in batch.groups):
            self._write(failover)
        else:
            batch.due_at = current_time() + min((current_time() - batch.began_at) / 2, MAX_SECONDS)

    def _settle(self, group: str) -> None:
        """Before a group's holder changes again, log its previous failover, or forget it if nothing has answered."""
        failover = self._unlogged.get(group)
        if failover is not None and self._has_answered(group, failover):
            self._write(failover)
        else:
            self._retract(group)

    def _retract(self, group: str) -> None:
        """Forget a failover to another node that is not logged yet, because no address has come up there."""
        failover = self._unlogged.get(group)
        if failover is not None and failover.holder != self._node and failover.previous is not None:
            del self._unlogged[group], self._batches[failover].groups[group]
            self._holders[group] = failover.previous
            self._unseen[group] = failover

    def _write(self, failover: Failover) -> None:
        """Log a failover, and send its event."""
        batch = self._batches.pop(failover)
        groups = tuple(batch.groups)
        if not groups:
            return
        for group in groups:
            del self._unlogged[group]
        message = _describe(failover, batch)
        is_warning = failover.holder == self._node and not failover.is_planned
        label = "planned move" if failover.is_planned else "failover"
        logger.log(logging.WARNING if is_warning else logging.INFO, "%s: %s", label, message)
        self._notify_plugins(
            "move" if failover.is_planned else "failover",
            message,
            time=batch.time,
            groups=groups,
            previous=failover.previous,
            holder=failover.holder,
            cause=failover.cause and failover.cause.kind,
            why=failover.cause and failover.cause.why,
            outage_ms=() if batch.was_frozen else tuple(round(part, 1) for part in batch.outage_ms),
        )


def _describe(failover: Failover, batch: _Batch) -> str:
    """Return the line for a failover: "group web moved from n1 to n3, because n1 stopped responding; outage 190 ms"."""
    previous, holder, cause = failover
    groups = [*batch.groups]
    own_faults = [*dict.fromkeys(filter(None, batch.groups.values()))]
    line = f"group {groups[0]}" if len(groups) == 1 else f"groups {list_some(groups)}"
    if previous is None:
        line += f" went to {holder}"
    elif previous == holder:
        line += f" came back to {holder}"
    else:
        line += f" moved from {previous} to {holder}"
    if cause is not None and cause.why:
        is_only_kind = cause.kind in _REASONS and cause.why == cause.kind
        line += f", because {_REASONS[cause.kind].format(holder=holder) if is_only_kind else cause.why}"
    if own_faults:
        line += f" ({list_some(own_faults, 1, separator='; ')})"
    if batch.was_frozen:
        line += f"; the length of the outage is unknown, because {holder} was frozen"
    elif batch.outage_ms:
        line += f"; outage {millis(sum(batch.outage_ms))}"
    return line
