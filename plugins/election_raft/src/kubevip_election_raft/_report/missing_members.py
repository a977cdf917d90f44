"""Logs which members are unreachable, because the loss of one more may cost the quorum."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence

from anyio import sleep

logger = logging.getLogger("kubevip.raft")

#: A member counts as missing after this much silence, which is longer than a restart takes.
MISSING_SECONDS = 3.0


class MissingMembers:
    """Tracks which members were missing at the last check. The tracking starts at `now`."""

    def __init__(self, now: float) -> None:
        self._began_at = now
        self._missing: frozenset[str] = frozenset()

    def find_changes(self, heard_at: Mapping[str, float], now: float) -> Iterator[tuple[int, str]]:
        """Yield level and text of a log line for each change.

        :param heard_at: when each of the other members was heard last.
        """
        missing = {name for name, at in heard_at.items() if now - max(at, self._began_at) > MISSING_SECONDS}
        count = count_heard(len(heard_at) + 1, len(missing))
        lost = sorted(missing - self._missing)
        if lost:
            yield logging.WARNING, f"{_listed(lost)} not responding: {count}"
        back = sorted((self._missing - missing) & heard_at.keys())
        if back:
            yield logging.INFO, f"{_listed(back)} responding again: {count}"
        self._missing = frozenset(missing)

    async def run(self, heard_at: Callable[[], Mapping[str, float]], clock: Callable[[], float]) -> None:
        """Look once a second and write the log, until cancelled."""
        while True:
            await sleep(1)
            for level, text in self.find_changes(heard_at(), clock()):
                logger.log(level, "%s", text)


def count_heard(members: int, silent: int) -> str:
    """Return a text with the number of reachable members, including this one, and the number that a quorum needs."""
    heard = members - silent
    needed = members // 2 + 1
    return f"{heard} of {members} members {_are(heard)} reachable, and a quorum needs {needed}"


def _listed(names: Sequence[str]) -> str:
    return f"{', '.join(names)} {_are(len(names))}"


def _are(count: int) -> str:
    return "is" if count == 1 else "are"
