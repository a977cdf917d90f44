"""Logs which listeners make their clients wait or turn them away, and when that is over.

A listener at its limit takes a client for each one that leaves, so it has a trouble every other moment: it is over when
it has been away for a while. Listeners that have the same trouble at the same time share one line.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_after, sleep
from attrs import define, field

from kubevip.status import list_some

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

logger = logging.getLogger("kubevip.dataplane")

#: For so long is waited whether others have the same trouble.
GATHER_SECONDS = 0.1

#: A trouble is over when it has been away for so long.
QUIET_SECONDS = 5.0

#: So many listeners are named; more are counted.
MOST_NAMED = 3


@define(kw_only=True)
class _Trouble:
    problem: str
    since: float
    is_logged: bool = False
    away_since: float | None = None

    @property
    def due_at(self) -> float | None:
        if not self.is_logged:
            return self.since + GATHER_SECONDS
        return None if self.away_since is None else self.away_since + QUIET_SECONDS


class Troubles:
    """The troubles of listeners, by their names in the log. Decides what to say; does not read the clock."""

    def __init__(self) -> None:
        self._known: dict[str, _Trouble] = {}

    def follow(self, listener: str, problem: str, now: float) -> bool:
        """Record the problem of `listener`, "": nothing; return whether there is something to tell later."""
        known = self._known.get(listener)
        if not problem:
            if known is None or known.away_since is not None:
                return False
            known.away_since = now
        elif known is None or known.problem != problem:
            self._known[listener] = _Trouble(problem=problem, since=now if known is None else known.since)
        else:
            known.away_since = None
        return True

    def forget(self, listener: str) -> None:
        """Leave out a listener that is closed."""
        self._known.pop(listener, None)

    def due(self, now: float) -> Iterator[tuple[int, str]]:
        """Yield level and text of the log lines that are due."""
        begun: defaultdict[str, list[str]] = defaultdict(list)
        over: defaultdict[int, list[str]] = defaultdict(list)
        for listener, trouble in tuple(self._known.items()):
            if trouble.due_at is None or trouble.due_at > now:
                continue
            if not trouble.is_logged:
                trouble.is_logged = True
                begun[trouble.problem].append(listener)
            elif trouble.away_since is not None:
                del self._known[listener]
                over[max(1, round(trouble.away_since - trouble.since))].append(listener)
        for problem, listeners in begun.items():
            yield logging.WARNING, f"{_named(listeners)}: {problem}"
        for seconds, listeners in over.items():
            yield logging.INFO, f"{_named(listeners)}: clients are served again, after {seconds} s"

    def next_at(self) -> float | None:
        """Return when the next log line is due, None if there is none."""
        return min((at for it in self._known.values() if (at := it.due_at) is not None), default=None)


def _named(listeners: Sequence[str]) -> str:
    return f"listener{'s' if len(listeners) > 1 else ''} {list_some(listeners, MOST_NAMED)}"


@define(eq=False)
class TroubleLog:
    """Writes the log of troubles while `run` runs."""

    _troubles: Troubles = field(factory=Troubles, init=False)
    _changed: Event = field(factory=Event, init=False)

    def follow(self, listener: str, problem: str) -> None:
        """Record the problem of `listener`, "": nothing."""
        if self._troubles.follow(listener, problem, current_time()):
            self._changed.set()

    def forget(self, listener: str) -> None:
        """Leave out a listener that is closed."""
        self._troubles.forget(listener)

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            next_at = self._troubles.next_at()
            with move_on_after(None if next_at is None else max(next_at - current_time(), 0.0)):
                await self._changed.wait()
            await sleep(GATHER_SECONDS)
            self._changed = Event()
            for level, said in self._troubles.due(current_time()):
                logger.log(level, "%s", said)
