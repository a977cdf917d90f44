"""Decides which node really holds each group: the elected node, but only while an address of the group is up there.

An election says which node may hold a group. That node may never get the addresses, for example because another machine
has them. So the events of the election pass through `Holders`, which also learns whether each address is up on this
node, or known to be down on the network. The log, the history and the outages in the status follow from the result.
"""

from __future__ import annotations

import math
from collections import defaultdict
from typing import TYPE_CHECKING, Protocol

from anyio import current_time
from attrs import Factory, define, evolve

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip._contract.tenure import Cause
    from kubevip._runtime.reports.moves import HolderChanged

#: An election that catches up may name a past holder for a moment. That does not end an outage.
_MIN_HELD_SECONDS = 0.1
#: After this time a holder is presumed to serve, because this node may have missed its announcements.
_MAX_UNSEEN_SECONDS = 3.0


class Address(Protocol):
    """One task of an address. An edit may replace the task by another of the same name."""

    def has_answered(self, since: float) -> bool | None:
        """Return whether another node has answered for the address after `since`; None if that cannot be known."""
        ...


@define(eq=False)
class GroupRecord:
    """Tracks the elected node and the real holder of one group, as this node sees them."""

    elected: HolderChanged | None = None
    """The election's last event."""
    addresses: set[Address] = Factory(set[Address])
    down: dict[Address, str] = Factory(dict[Address, str])
    """The reason for each address that is known to be down."""
    is_up_here: bool = False
    """Whether an address has come up on this node since the election's last event."""
    holder: str | None = None
    last_holder: str | None = None
    """The current holder, or else the most recent one."""
    cause: Cause | None = None
    """Why `last_holder` got the group."""
    unheld_since: float | None = None
    """When the group last lost its holder."""
    lost_holder: str | None = None
    """The holder until `unheld_since`."""
    other_holder_since: float = -math.inf
    """When another node last got the group after it had no holder."""
    answered_after: float = -math.inf
    """The `other_holder_since` of the last holder that this node saw answer. That holder ended the earlier outage."""

    def find_holder(self, node: str) -> str | None:
        """Return the elected node, unless no address is up there. `node` is this node."""
        elected = self.elected and self.elected.holder
        is_up = self.is_up_here if elected == node else len(self.down) < len(self.addresses)
        return elected if is_up or not self.addresses else None

    def explain(self) -> str:
        """Return why the group has no holder; "" if that is not known."""
        if self.elected is None:
            return ""
        if self.elected.holder == self.holder:
            return self.elected.explain()
        reason = next(iter(self.down.values()), "")
        return f"{self.elected.holder} was elected, but has not assigned an address" + (f": {reason}" if reason else "")


class Holders:
    """The record of each group. `report` gets the election's events, with the real holder instead of the elected."""

    def __init__(self, node: str, report: Callable[[HolderChanged], None]) -> None:
        self._node = node
        self._report = report
        self._groups = defaultdict[str, GroupRecord](GroupRecord)

    def note_elected(self, event: HolderChanged) -> None:
        """Note that the election names another holder, or none."""
        record = self._groups[event.group]
        record.elected = event
        record.is_up_here = False
        self._publish(record, event._replace(is_lost=event.is_lost and record.holder == self._node))

    def note_up(self, group: str) -> GroupRecord:
        """Note that an address of the group has come up on this node."""
        record = self._groups[group]
        record.is_up_here = True
        self._publish_change(record)
        return record

    def set_address(self, group: str, address: Address, down_reason: str | None) -> None:
        """Record why an address is known to be down: "" if it is not, and None if it has left the group."""
        record = self._groups[group]
        record.addresses.add(address)
        record.down.pop(address, None)
        if down_reason is None:
            record.addresses.remove(address)
            self._drop_if_unused(group)
            return
        if down_reason:
            record.down[address] = down_reason
        self._publish_change(record)

    def may_have_answered(self, group: str, since: float) -> bool:
        """Return False if this node watches all addresses of a group, and no other node has answered after `since`."""
        addresses = self._groups[group].addresses if group in self._groups else ()
        return not addresses or any(address.has_answered(since) is not False for address in addresses)

    def end_candidacy(self, group: str) -> None:
        """Forget the holders of a group."""
        before = self._groups[group]
        self._groups[group] = GroupRecord(addresses=before.addresses, down=before.down)
        self._drop_if_unused(group)

    def _drop_if_unused(self, group: str) -> None:
        if self._groups[group].elected is None and not self._groups[group].addresses:
            del self._groups[group]

    def _publish_change(self, record: GroupRecord) -> None:
        if record.elected is not None and record.find_holder(self._node) != record.holder:
            self._publish(record, record.elected._replace(is_lost=False))

    def _has_served(self, group: str, record: GroupRecord) -> bool:
        """Return whether the holder has ended the group's previous outage. If not, that outage goes on."""
        seconds = current_time() - record.other_holder_since
        if record.unheld_since is None or record.holder == self._node or seconds > _MAX_UNSEEN_SECONDS:
            return True
        if seconds < _MIN_HELD_SECONDS:
            return False
        # A new holder announces its addresses. The same holder does not, if only this node was out of touch.
        since = record.unheld_since - _MIN_HELD_SECONDS  # the announcement may be read before the election's report
        return record.holder == record.lost_holder or self.may_have_answered(group, since)

    def _publish(self, record: GroupRecord, event: HolderChanged) -> None:
        holder = record.find_holder(self._node)
        now = current_time()
        if holder is None and record.holder is not None and self._has_served(event.group, record):
            record.lost_holder = record.holder
            noticed_late = event.cause.silent_since if event.cause and event.holder is None else None
            record.unheld_since = now if noticed_late is None else noticed_late
            since = record.other_holder_since - _MIN_HELD_SECONDS  # its announcement may have been read first
            if record.holder != self._node and any(address.has_answered(since) for address in record.addresses):
                record.answered_after = record.other_holder_since
        elif record.holder is None and holder not in (None, self._node):
            record.other_holder_since = now
        if holder is not None:
            record.cause = event.cause and _restate(event.cause, record.last_holder, event.withdraws_when_unfit)
            record.last_holder = holder
        record.holder = holder
        self._report(event._replace(holder=holder, explain=record.explain, cause=record.cause))


def _restate(cause: Cause, previous: str | None, withdraws: bool) -> Cause:
    """Add to a cause what the election cannot know."""
    if previous is not None and withdraws and cause.kind in ("stopped", "first"):  # a failed check ends the candidacy
        return evolve(cause, why=f"{previous} failed its health check or stopped", kind="stopped", may_be_fault=True)
    if previous is not None and cause.kind == "first":
        return evolve(cause, why="the group had lost its holder", may_be_fault=True)
    return cause
