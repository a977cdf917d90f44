"""Logs the addresses without a holder, the reason, and the end of the vacancy.

Clients notice it, so it is a warning. A holder that lost a group says so a moment later, when it is known which peers
are heard. That no holder is known is told when it lasts: most takeovers are over in a moment. Groups that have the same
fate at the same time share one line.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_after, sleep
from attrs import define, field, frozen

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence

logger = logging.getLogger("kubevip.leadership")

#: A lost group is logged after this time: dead peers have missed some heartbeats by then.
LOST_SECONDS = 0.4

#: That no holder is known is told when it has lasted for so long.
UNKNOWN_SECONDS = 5.0

#: The reason logged for a lost group when its election gives none.
LAPSED = "its lease ran out before it was renewed"

#: Thousands of groups change hands one after the other; the log gathers the changes at this interval.
GATHER_SECONDS = 0.1

#: So many names or addresses are listed; more are counted.
MOST_LISTED = 3


@define(kw_only=True, eq=False)
class _Vacancy:
    """A group without a known holder."""

    since: float
    explain: Callable[[], str]
    is_lost: bool
    """Whether this node held it, and did not mean to give it away."""
    cause: str = ""
    """Why this node lost it, if that was known at the time."""
    holder: str | None = None
    """The new holder, if it was known before anything was logged."""
    is_told: bool = False

    @property
    def due_at(self) -> float:
        return self.since + (LOST_SECONDS if self.is_lost else UNKNOWN_SECONDS)


@frozen(kw_only=True)
class Fate:
    """The fate of some groups: `holder` has them now (None: unknown); `reason` may be empty.

    `seconds` is set when it is over: so long no holder was known.
    """

    is_lost: bool = False
    holder: str | None = None
    reason: str = ""
    seconds: int | None = None


class Vacancies:
    """The groups of this node that have no known holder."""

    def __init__(self) -> None:
        self._open: dict[str, _Vacancy] = {}
        self._over: defaultdict[Fate, list[str]] = defaultdict(list)

    def follow(
        self, group: str, holder: str | None, now: float, explain: Callable[[], str], *, is_lost: bool, cause: str = ""
    ) -> bool:
        """Note the holder of `group`; return whether there is a line to log, now or later.

        :param explain: says why no holder is known, "" if there is nothing to say; asked when that is told.
        :param is_lost: whether this node held it until now, and did not mean to give it away.
        :param cause: why it lost it, if that is known now.
        """
        vacancy = self._open.get(group)
        if holder is None:
            if vacancy is None or is_lost:
                self._open[group] = _Vacancy(since=now, explain=explain, is_lost=is_lost, cause=cause)
            else:
                vacancy.holder = None
            return True
        if is_lost:  # the holder was known at once
            vacancy = self._open[group] = _Vacancy(since=now, explain=explain, is_lost=True, cause=cause)
        if vacancy is None:
            return False
        if vacancy.is_lost and not vacancy.is_told:
            vacancy.holder = holder
            return True
        del self._open[group]
        if vacancy.is_told:
            self._over[Fate(holder=holder, seconds=max(1, round(now - vacancy.since)))].append(group)
        return vacancy.is_told

    def forget(self, group: str) -> None:
        """Forget a group that is no longer configured."""
        self._open.pop(group, None)

    def due(self, now: float) -> Iterator[tuple[Fate, Sequence[str]]]:
        """Yield the outcomes that are due for the log, each with its groups."""
        found: defaultdict[Fate, list[str]] = defaultdict(list)
        for group, vacancy in tuple(self._open.items()):
            if not vacancy.is_told and vacancy.due_at <= now:
                vacancy.is_told = True
                reason = vacancy.cause or vacancy.explain() or (LAPSED if vacancy.is_lost else "")
                found[Fate(is_lost=vacancy.is_lost, holder=vacancy.holder, reason=reason)].append(group)
                if vacancy.holder is not None:
                    del self._open[group]
        over, self._over = self._over, defaultdict(list)
        yield from over.items()
        yield from found.items()

    def next_at(self) -> float | None:
        """Return when the next line is due; None if no line is."""
        return min((it.due_at for it in self._open.values() if not it.is_told), default=None)


def describe(fate: Fate, groups: Sequence[str], addresses: Mapping[str, Collection[str]], node: str = "") -> str:
    """Return the line that `node` logs for groups that had the same fate; `addresses` are those of each group."""
    what = (
        _listed([address for group in groups for address in addresses.get(group, ())], "addresses") or "its leadership"
    )
    whose = f"group {groups[0]}" if len(groups) == 1 else _listed(groups, "groups")
    reason = f": {fate.reason}" if fate.reason else ""
    if fate.seconds is not None:
        return f"{whose}: {fate.holder} holds {what} now, after {fate.seconds} s"
    if not fate.is_lost:
        return f"{whose}: nobody is known to hold {what}{reason}"
    if fate.holder == node:
        return f"{whose}: lost {what} for a moment{reason}"
    return f"{whose}: gave up {what}{f', {fate.holder} has it now' if fate.holder else ''}{reason}"


def _listed(names: Sequence[str], noun: str) -> str:
    """List a few names, or count more: "12 groups (a, b, c ...)"."""
    if len(names) <= MOST_LISTED:
        return ", ".join(names)
    return f"{len(names)} {noun} ({', '.join(sorted(names)[:MOST_LISTED])} ...)"


@define(eq=False)
class VacancyLog:
    """Writes the log of vacancies; `addresses_of` returns the addresses of each group."""

    addresses_of: Callable[[], Awaitable[Mapping[str, Collection[str]]]]
    node: str = ""
    _vacancies: Vacancies = field(factory=Vacancies, init=False)
    _changed: Event = field(factory=Event, init=False)

    def follow(
        self, group: str, holder: str | None, explain: Callable[[], str], *, is_lost: bool = False, cause: str = ""
    ) -> None:
        """Note the holder of `group`; see `Vacancies.follow`."""
        if self._vacancies.follow(group, holder, current_time(), explain, is_lost=is_lost, cause=cause):
            self._changed.set()

    def forget(self, group: str) -> None:
        """Forget a group that is no longer configured."""
        self._vacancies.forget(group)

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            next_at = self._vacancies.next_at()
            with move_on_after(None if next_at is None else max(next_at - current_time(), 0.0)):
                await self._changed.wait()
            await sleep(GATHER_SECONDS)
            self._changed = Event()
            if told := tuple(self._vacancies.due(current_time())):
                addresses = await self.addresses_of()
                for fate, groups in told:
                    level = logging.INFO if fate.seconds is not None else logging.WARNING
                    logger.log(level, "%s", describe(fate, groups, addresses, self.node))
