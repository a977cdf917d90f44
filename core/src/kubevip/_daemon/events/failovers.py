"""Logs each failover with its cause and its outage: "group web moved from n1 to n3, because n1 is silent".

A failover is a change of a group's holder, the node that answers for the group's virtual IPs. The runtime reports the
single steps to `FailoverLog.notify`. Each log line is also sent to the observers (plugins that receive events).

Groups that move together share one line. The new holder writes the line when its addresses are up, because only then
does it know the length of the outage. The new holder logs an unplanned failover as a warning; the other nodes log it at
INFO.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, NamedTuple

from anyio import Event, sleep
from attrs import define

from kubevip._contract.tenure import Cause
from kubevip._runtime.reports.moves import AddressAnnounced, CandidacyEnded, HolderChanged, LeadershipEnded, MoveEvent
from kubevip.status import list_some
from kubevip.status._words import millis

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

logger = logging.getLogger("kubevip.failover")

#: A failover is over when nothing has moved for QUIET_SECONDS. A longer failover is logged after MAX_WAITS such
#: periods.
QUIET_SECONDS = 0.15
MAX_WAITS = 20

_FIRST = Cause(why="first", kind="first")

#: The reasons for the causes whose `why` is only their kind.
_REASONS = {
    "first": "the group had no holder",
    "moved": "an operator ran `kubevip move`",
    "preferred": "the configuration prefers {holder}",
}


class Failover(NamedTuple):
    """A change of the holder. `previous` and `cause` are None if this node does not know them.

    `own_fault` is the reason why this node was less fit, if it is the previous holder.
    """

    previous: str | None
    holder: str
    cause: Cause | None
    own_fault: str = ""

    @property
    def is_planned(self) -> bool:
        """Whether the cause is known to be no fault."""
        return self.cause is not None and self.cause.is_planned


@define(kw_only=True, eq=False)
class _Batch:
    """The groups of one failover; `outage_ms` has the phases of the longest outage of their addresses."""

    time: float
    groups: dict[str, None]
    outage_ms: tuple[float, ...] = ()


class FailoverLog:
    """Tracks the holder of each group, and logs the changes while `run` runs. `notify` sends an event."""

    def __init__(self, node: str, notify: Callable[..., None]) -> None:
        self._node = node
        self._notify_plugins = notify
        self._holders: dict[str, str] = {}
        self._own_faults: dict[str, str] = {}
        self._batches: dict[Failover, _Batch] = {}
        self._taken: dict[str, _Batch] = {}  # the groups that this node has taken
        self._not_up: set[str] = set()  # those of them that have no address up yet
        self._changed = Event()

    def notify(self, event: MoveEvent) -> None:
        """Note an event of the runtime."""
        match event:
            case HolderChanged(holder=str(holder)):
                self.note_holder(event.group, holder, event.cause, withdraws=event.withdraws_when_unfit)
            case LeadershipEnded():
                self.note_loss(event.group, event.own_fault)
            case AddressAnnounced():
                self.note_address(event.group, event.outage_ms)
            case CandidacyEnded():
                self._holders.pop(event.group, None)
                self._own_faults.pop(event.group, None)
            case _:
                pass

    def note_loss(self, group: str, own_fault: str) -> None:
        """Note that this node no longer holds `group`; `own_fault` is the reason why it is less fit, if any."""
        self._own_faults[group] = own_fault
        self._not_up.discard(group)

    def note_holder(self, group: str, holder: str, cause: Cause | None, *, withdraws: bool = False) -> None:
        """Note the holder of `group`, when an election names it; `withdraws` is `Group.withdraws_when_unfit`."""
        previous = self._holders.get(group)
        self._holders[group] = holder
        own_fault = self._own_faults.pop(group, "")
        if holder != self._node and previous in (None, holder):  # this node has seen no change
            return
        if cause is None and previous == holder:  # `UnheldGroupsLog` says all that is known
            return
        if cause is None and previous is None:
            cause = _FIRST
        if cause is not None and cause.kind == "upgraded":
            return
        failover = Failover(previous, holder, cause and _restate(cause, previous, withdraws=withdraws), own_fault)
        if failover in self._batches and group in self._batches[failover].groups:  # the group goes back and forth
            self._write()
        now = time.time()  # noqa: TID251 -- shown to people, decides nothing
        batch = self._batches.setdefault(failover, _Batch(time=now, groups={}))
        batch.groups[group] = None
        if holder == self._node:
            self._taken[group] = batch
            self._not_up.add(group)
        self._changed.set()

    def note_address(self, group: str, outage_ms: tuple[float, ...]) -> None:
        """Note that an address of `group` is up on this node, after an outage whose phases took these times."""
        batch = self._taken.get(group)
        if batch is not None:
            batch.outage_ms = max(batch.outage_ms, outage_ms, key=sum)
            self._not_up.discard(group)
            self._changed.set()

    async def run(self) -> None:
        """Log each failover when it is over, until cancelled; the last one is logged at the end."""
        try:
            while True:
                await self._changed.wait()
                for _ in range(MAX_WAITS):
                    self._changed = Event()
                    await sleep(QUIET_SECONDS)
                    if not self._changed.is_set() and not self._not_up:
                        break
                self._write()
        finally:
            self._write()

    def _write(self) -> None:
        """Log all collected failovers, and send an event for each."""
        for failover, batch in self._batches.items():
            groups = tuple(batch.groups)
            message = describe(failover, groups, batch.outage_ms)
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
                outage_ms=tuple(round(part, 1) for part in batch.outage_ms),
            )
        self._batches.clear()
        self._taken.clear()
        self._not_up.clear()


def _restate(cause: Cause, previous: str | None, *, withdraws: bool) -> Cause:
    """Return the cause without its times, so that groups share a line. Add what the election cannot know."""
    if previous is not None and withdraws and cause.kind in ("stopped", "first"):  # a failed check ends the candidacy
        return Cause(why=f"{previous} failed its health check or stopped", kind="stopped", may_be_fault=True)
    if previous is not None and cause.kind == "first":
        return Cause(why="the group had lost its holder", kind="first", may_be_fault=True)
    return Cause(why=cause.why, kind=cause.kind, may_be_fault=cause.may_be_fault)


def describe(failover: Failover, groups: Sequence[str], outage_ms: Sequence[float]) -> str:
    """Return the line for a failover: "group web moved from n1 to n3, because n1 is silent; outage 190 ms"."""
    previous, holder, cause, own_fault = failover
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
    if own_fault:
        line += f" ({own_fault})"
    if outage_ms:
        line += f"; outage {millis(sum(outage_ms))}"
    return line
