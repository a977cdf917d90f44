"""Sums up a takeover for the log: two lines, in however many parts its groups and addresses came."""

from __future__ import annotations

import logging
import math

from anyio import Event, current_time, sleep

from kubevip._contract.toolbox.sizes import FEW
from kubevip.status import list_some

logger = logging.getLogger("kubevip.takeover")

#: A takeover is over when no part has come for so long. One that goes on is summed up after so many such times.
OVER_SECONDS, MOST_WAITS = 0.15, 20


class Summary:
    """Collects the groups and addresses that this node took or gave away, and logs them while `run` runs."""

    def __init__(self) -> None:
        self._is_taking = True
        self._groups: list[str] = []
        self._addresses, self._began, self._ended = 0, math.inf, -math.inf
        self._has_more = Event()

    def add_group(self, name: str, *, is_taking: bool) -> None:
        """Note a group that this node leads now, or leads no longer."""
        self._continue_takeover(is_taking)
        self._groups.append(name)

    def add_addresses(self, count: int, began: float, *, is_taking: bool) -> None:
        """Note that so many addresses were raised, or silenced, between `began` and now."""
        if count:
            self._continue_takeover(is_taking)
            self._addresses, self._began, self._ended = self._addresses + count, min(self._began, began), current_time()

    async def run(self) -> None:
        """Log each takeover when it is over, until cancelled; the last one is logged at the end."""
        try:
            while True:
                await self._has_more.wait()
                for _ in range(MOST_WAITS):
                    self._has_more = Event()
                    await sleep(OVER_SECONDS)
                    if not self._has_more.is_set():
                        break
                self._write()
        finally:
            self._write()

    def _write(self) -> None:
        leading, raised = ("leading", "raised") if self._is_taking else ("no longer leading", "silenced")
        if len(self._groups) == 1:
            logger.info("%s group=%s", leading, self._groups[0])
        elif self._groups:
            logger.info("%s groups %s", leading, list_some(sorted(self._groups)))
        if self._addresses > FEW:
            logger.info("%s %d addresses in %.0f ms", raised, self._addresses, 1000 * (self._ended - self._began))
        self._groups, self._addresses, self._began = [], 0, math.inf

    def _continue_takeover(self, is_taking: bool) -> None:
        if is_taking != self._is_taking:  # the log keeps the order
            self._write()
            self._is_taking = is_taking
        self._has_more.set()
