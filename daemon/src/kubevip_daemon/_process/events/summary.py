"""Summarizes a failover in two log lines, even if its groups and addresses moved in many batches.

With many virtual IPs, a line for each would flood the log. The runtime therefore reports each group and each batch
here, and the lines say which groups this node took or gave up, and how long their addresses needed.
"""

from __future__ import annotations

import logging
import math

from anyio import Event, current_time, sleep

from kubevip._contract.toolbox.sizes import FEW
from kubevip._runtime.reports.moves import GroupQueued, MoveEvent
from kubevip.status import list_some

logger = logging.getLogger("kubevip.takeover")

#: A failover is over when no batch has come for this long. A longer failover is logged after `MAX_WAITS` such periods.
QUIET_SECONDS = 0.15
MAX_WAITS = 20


class Summary:
    """Collects the groups and addresses that this node took or gave away, and logs them while `run` runs."""

    def __init__(self) -> None:
        self._is_taking = True  # whether the addresses come to this node, or leave it
        self._groups: list[str] = []
        self._addresses = 0
        self._began = math.inf
        self._ended = -math.inf
        self._has_more = Event()

    def notify(self, event: MoveEvent) -> None:
        """Add a group or a batch of addresses to the summary."""
        if isinstance(event, GroupQueued):
            self._continue_failover(event.is_taking)
            self._groups.append(event.group)
        elif event.addresses:
            self._continue_failover(event.is_taking)
            self._addresses += event.addresses
            self._began = min(self._began, event.began)
            self._ended = current_time()

    async def run(self) -> None:
        """Log each failover when it is over, until cancelled; the last one is logged at the end."""
        try:
            while True:
                await self._has_more.wait()
                for _ in range(MAX_WAITS):
                    self._has_more = Event()
                    await sleep(QUIET_SECONDS)
                    if not self._has_more.is_set():
                        break
                self._write()
        finally:
            self._write()

    def _write(self) -> None:
        leading = "leading" if self._is_taking else "no longer leading"
        verb = "assigned" if self._is_taking else "silenced"
        if len(self._groups) == 1:
            logger.info("%s group=%s", leading, self._groups[0])
        elif self._groups:
            logger.info("%s groups %s", leading, list_some(sorted(self._groups)))
        if self._addresses > FEW:
            logger.info("%s %d addresses in %.0f ms", verb, self._addresses, 1000 * (self._ended - self._began))
        self._groups = []
        self._addresses = 0
        self._began = math.inf

    def _continue_failover(self, is_taking: bool) -> None:
        """Note that the failover goes on. If its direction has changed, first log what was collected."""
        if is_taking != self._is_taking:  # the log keeps the order
            self._write()
            self._is_taking = is_taking
        self._has_more.set()
