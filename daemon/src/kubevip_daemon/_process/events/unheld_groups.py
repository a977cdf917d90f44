"""Logs when a group of virtual IPs has no holder, why, and when it has a holder again.

Clients notice a missing holder, so the line is a warning. A node that lost a group logs the loss a moment later, when
it knows which peers still respond. An unknown holder is logged only after some seconds, because most failovers finish
sooner. Groups with the same outcome at the same time share one line.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_at, sleep
from attrs import define, evolve, frozen

from kubevip._contract.calls.events import ignore_event
from kubevip._runtime.reports.moves import CandidacyEnded, HolderChanged, MoveEvent
from kubevip.status import list_some

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence

logger = logging.getLogger("kubevip.leadership")

#: A lost group is logged after this time: dead peers have missed some heartbeats by then.
LOST_SECONDS = 0.4

#: A group is logged when no holder has been known for this long.
UNKNOWN_SECONDS = 5.0

#: The reason logged for a lost group when its election gives none.
LAPSED = "its lease expired before it was renewed"

#: Thousands of groups change their holder one after the other; the log gathers the changes at this interval.
GATHER_SECONDS = 0.1

#: This many names or addresses are listed; more are counted.
MAX_LISTED = 3


@define(kw_only=True, eq=False)
class _UnheldGroup:
    """A group without a known holder."""

    since: float
    explain: Callable[[], str]
    is_lost: bool
    """Whether this node held the group, and did not mean to give it away."""
    cause: str = ""
    """Why this node lost the group, if that was known at the time."""
    holder: str | None = None
    """The new holder, if it was known before anything was logged."""
    is_logged: bool = False

    @property
    def due_at(self) -> float:
        return self.since + (LOST_SECONDS if self.is_lost else UNKNOWN_SECONDS)


@frozen(kw_only=True)
class Outcome:
    """The outcome for some groups: `holder` has them now (None: unknown); `reason` may be empty.

    `seconds` is set when a holder is known again, and says how long the group had no holder.
    """

    is_lost: bool = False
    holder: str | None = None
    reason: str = ""
    seconds: int | None = None


class UnheldGroupsLog:
    """Follows the holder of each group, and logs while `run` runs.

    `addresses_of` returns each group's addresses; `notify` sends an event to the plugins that observe events.
    """

    def __init__(
        self,
        addresses_of: Callable[[], Awaitable[Mapping[str, Collection[str]]]],
        node: str = "",
        notify: Callable[..., None] = ignore_event,
    ) -> None:
        self._addresses_of = addresses_of
        self._node = node
        self._notify_plugins = notify
        self._unheld: dict[str, _UnheldGroup] = {}
        # Groups that were logged as unheld, and whose new holder is not logged yet.
        self._recovered: defaultdict[Outcome, list[str]] = defaultdict(list)
        self._changed = Event()

    def notify(self, event: MoveEvent) -> None:
        """Note an event of the runtime."""
        if isinstance(event, HolderChanged):
            self.follow(event.group, event.holder, event.explain, is_lost=event.is_lost, cause=event.why_not_candidate)
        elif isinstance(event, CandidacyEnded):
            self.forget(event.group)

    def follow(
        self, group: str, holder: str | None, explain: Callable[[], str], *, is_lost: bool = False, cause: str = ""
    ) -> None:
        """Note the holder of `group`.

        :param explain: says why no holder is known, "" if there is nothing to say; called when that is logged.
        :param is_lost: whether this node held the group until now, and did not mean to give it away.
        :param cause: why this node lost the group, if that is known now.
        """
        if is_lost or (holder is None and group not in self._unheld):
            self._unheld[group] = _UnheldGroup(since=current_time(), explain=explain, is_lost=is_lost, cause=cause)
        unheld = self._unheld.get(group)
        if unheld is None:
            return
        if holder is None or (unheld.is_lost and not unheld.is_logged):
            unheld.holder = holder
        else:
            del self._unheld[group]
            if not unheld.is_logged:
                return
            self._recovered[Outcome(holder=holder, seconds=max(1, round(current_time() - unheld.since)))].append(group)
        self._changed.set()

    def forget(self, group: str) -> None:
        """Forget a group that is no longer configured."""
        self._unheld.pop(group, None)

    async def run(self) -> None:
        """Write the lines that are due, until cancelled."""
        while True:
            with move_on_at(min((it.due_at for it in self._unheld.values() if not it.is_logged), default=None)):
                await self._changed.wait()
            await sleep(GATHER_SECONDS)
            self._changed = Event()
            due = tuple(self._take_due(current_time()))
            if due:
                addresses = await self._addresses_of()
                for outcome, groups in due:
                    level = logging.INFO if outcome.seconds is not None else logging.WARNING
                    message = describe(outcome, groups, addresses, self._node)
                    logger.log(level, "%s", message)
                    self._notify_plugins("unheld", message, groups=tuple(groups), holder=outcome.holder)

    def _take_due(self, now: float) -> Iterator[tuple[Outcome, Sequence[str]]]:
        """Yield the outcomes that are due for the log, each with its groups."""
        found: defaultdict[Outcome, dict[str, str]] = defaultdict(dict)  # the reason of each group
        for group, unheld in tuple(self._unheld.items()):
            if not unheld.is_logged and unheld.due_at <= now:
                unheld.is_logged = True
                reason = unheld.cause or unheld.explain() or (LAPSED if unheld.is_lost else "")
                found[Outcome(is_lost=unheld.is_lost, holder=unheld.holder)][group] = reason
                if unheld.holder is not None:
                    del self._unheld[group]
        recovered = self._recovered
        self._recovered = defaultdict(list)
        yield from recovered.items()
        for outcome, reasons in found.items():  # each reason may name an address of its group
            different = [*dict.fromkeys(filter(None, reasons.values()))]
            yield evolve(outcome, reason=list_some(different, MAX_LISTED, separator="; ")), [*reasons]


def describe(outcome: Outcome, groups: Sequence[str], addresses: Mapping[str, Collection[str]], node: str = "") -> str:
    """Return the line that `node` logs for groups with the same outcome; `addresses` has each group's addresses."""
    held = [address for group in groups for address in addresses.get(group, ())]
    what = list_some(held, MAX_LISTED) or "its leadership"
    whose = f"group{'s' if len(groups) > 1 else ''} {list_some(sorted(groups), MAX_LISTED)}"
    reason = f": {outcome.reason}" if outcome.reason else ""
    if outcome.seconds is not None:
        return f"{whose}: {outcome.holder} holds {what} now, after {outcome.seconds} s"
    if not outcome.is_lost:
        return f"{whose}: no node is known to hold {what}{reason}"
    if outcome.holder == node:
        return f"{whose}: lost {what} for a moment{reason}"
    new_holder = f", {outcome.holder} has it now" if outcome.holder else ""
    return f"{whose}: gave up {what}{new_holder}{reason}"
