"""Logs when listeners start to delay or reject clients, and when they recover.

A listener at its connection limit accepts a client whenever another leaves, so its problem comes and goes all the time.
Therefore a problem only ends after it has been absent for a while. Listeners that have the same problem at the same
time share one log line.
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

#: How long to wait for other listeners with the same problem before logging it.
GATHER_SECONDS = 0.1

#: A problem has ended when it has been absent for this long.
QUIET_SECONDS = 5.0

#: The maximum number of listeners that a log line names. The rest are only counted.
MAX_NAMED = 3


@define(kw_only=True)
class _Problem:
    """The current or recent problem of one listener."""

    problem: str
    since: float
    is_logged: bool = False
    absent_since: float | None = None
    """When the listener stopped reporting the problem; None while the problem lasts."""

    @property
    def due_at(self) -> float | None:
        """When the start or the end of the problem has to be logged; None if nothing is due."""
        if not self.is_logged:
            return self.since + GATHER_SECONDS
        return None if self.absent_since is None else self.absent_since + QUIET_SECONDS


class ProblemTracker:
    """Tracks the problems of listeners and decides which lines to log. The caller passes in the time."""

    def __init__(self) -> None:
        self._known: dict[str, _Problem] = {}

    def follow(self, listener: str, problem: str, now: float) -> bool:
        """Record the problem of `listener` ("" for none). Return whether a log line may become due."""
        known = self._known.get(listener)
        if not problem:
            if known is None or known.absent_since is not None:
                return False
            known.absent_since = now
        elif known is None or known.problem != problem:
            self._known[listener] = _Problem(problem=problem, since=now if known is None else known.since)
        else:
            known.absent_since = None
        return True

    def forget(self, listener: str) -> None:
        """Forget a listener that was closed."""
        self._known.pop(listener, None)

    def due(self, now: float) -> Iterator[tuple[int, str]]:
        """Yield level and text of the log lines that are due."""
        begun: defaultdict[str, list[str]] = defaultdict(list)  # listeners, by their problem
        over: defaultdict[int, list[str]] = defaultdict(list)  # listeners, by the duration in seconds
        for listener, state in tuple(self._known.items()):
            if state.due_at is None or state.due_at > now:
                continue
            if not state.is_logged:
                state.is_logged = True
                begun[state.problem].append(listener)
            elif state.absent_since is not None:
                del self._known[listener]
                over[max(1, round(state.absent_since - state.since))].append(listener)
        for problem, listeners in begun.items():
            yield logging.WARNING, f"{_named(listeners)}: {problem}"
        for seconds, listeners in over.items():
            yield logging.INFO, f"{_named(listeners)}: clients are served again, after {seconds} s"

    def next_at(self) -> float | None:
        """Return when the next log line is due, None if there is none."""
        return min((at for it in self._known.values() if (at := it.due_at) is not None), default=None)


def _named(listeners: Sequence[str]) -> str:
    return f"listener{'s' if len(listeners) > 1 else ''} {list_some(listeners, MAX_NAMED)}"


@define(eq=False)
class ProblemLog:
    """Logs the problems of listeners while `run` is running."""

    _problems: ProblemTracker = field(factory=ProblemTracker, init=False)
    _changed: Event = field(factory=Event, init=False)

    def follow(self, listener: str, problem: str) -> None:
        """Record the problem of `listener`; "" means that it has none."""
        if self._problems.follow(listener, problem, current_time()):
            self._changed.set()

    def forget(self, listener: str) -> None:
        """Forget a listener that was closed."""
        self._problems.forget(listener)

    async def run(self) -> None:
        """Write the log lines as they become due, until cancelled."""
        while True:
            next_at = self._problems.next_at()
            with move_on_after(None if next_at is None else max(next_at - current_time(), 0.0)):
                await self._changed.wait()
            await sleep(GATHER_SECONDS)
            self._changed = Event()
            for level, text in self._problems.due(current_time()):
                logger.log(level, "%s", text)
