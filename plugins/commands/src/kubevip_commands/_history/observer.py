"""Records the daemon's events, such as failovers, for `kubevip history`.

A thread writes the file, so no failover waits for the disk.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

import anyio
from anyio import CapacityLimiter, create_task_group, move_on_after, sleep, to_thread

from kubevip import FitnessScale, __version__, in_background
from kubevip.status import HistoryRow, list_some, number, read_row, text
from kubevip_commands._history.file import FILE_NAME, MAX_RECORDS, HistoryFile, read_records

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Sequence

    from kubevip import Event, Host

logger = logging.getLogger("kubevip.history")

#: Events are collected for this long, and then written in one batch.
GATHER_SECONDS = 0.1

#: The pause before a failed write is retried.
RETRY_SECONDS = 10.0
#: How long a stopping daemon waits for the last write.
CLOSE_SECONDS = 0.5

#: The events that are recorded unchanged. "fitness" events are merged into "health" records instead.
_RECORDED = frozenset(
    ("failover", "move", "unheld", "split-brain", "backends", "member", "configuration", "command", "daemon")
)


@asynccontextmanager
async def open_history(host: Host) -> AsyncGenerator[History]:
    """Record events while the context is open. An error of the history file is logged, and does not stop the daemon."""
    history = History(host.node_name, HistoryFile(host.state_dir / FILE_NAME))
    history.add("daemon", f"kubevip {__version__} started on {host.node_name}")
    async with create_task_group() as tg:
        tg.start_soon(history.run)
        try:
            yield history
        finally:
            tg.cancel_scope.cancel()
            history.add("daemon", f"kubevip stopped on {host.node_name}")
            with move_on_after(CLOSE_SECONDS, shield=True):
                await history.save()


class History:
    """Keeps this node's recent records in memory, and saves them to the file. See `kubevip.abc.SupportsHistory`."""

    def __init__(self, node: str, file: HistoryFile) -> None:
        self._node = node
        self._file = file
        self._records = deque[HistoryRow](maxlen=MAX_RECORDS)
        self._unsaved = deque[HistoryRow](maxlen=MAX_RECORDS)
        # Health changes that have no record yet, by state: the time of the first change, and the reason of each group.
        self._health: dict[str, tuple[float, dict[str, str]]] = {}
        self._degraded_groups: set[str] = set()
        self._changed = anyio.Event()
        self._has_failed = False

    def history(self) -> Sequence[HistoryRow]:
        """Return the records, the newest last."""
        return tuple(self._records)

    def notify(self, event: Event) -> None:
        """Record `event` if the history includes events of its kind."""
        if event.name in _RECORDED:
            self.add(event.name, event.message, **event.fields)
        elif event.name == "fitness":
            self._note_fitness(event)

    def add(self, kind: str, message: str, **fields: object) -> None:
        """Add a record. `fields` are further fields of `HistoryRow`."""
        record = read_row(HistoryRow, {"time": _now(), **fields, "kind": kind, "message": message})
        record = record._replace(time=round(record.time, 3))
        self._records.append(record)
        self._unsaved.append(record)
        self._changed.set()

    def _note_fitness(self, event: Event) -> None:
        """Note a change of this node's health for one group.

        Groups with the same change share one record, because a single fault can affect thousands of groups. Their
        reasons may still differ, because a reason names an address.
        """
        group = text(event.fields, "group")
        fitness = number(event.fields, "fitness") or 0
        reason = ""
        if fitness >= FitnessScale.SERVES_ALL:
            if group not in self._degraded_groups:
                return
            self._degraded_groups.remove(group)
            state = "is healthy again for"
        elif event.fields.get("is_drained"):
            self._degraded_groups.add(group)
            state = "is drained from"
        else:
            self._degraded_groups.add(group)
            state = "is less fit for" if fitness else "is unfit for"
            reason = text(event.fields, "reason")
        self._health.setdefault(state, (_now(), {}))[1][group] = reason
        self._changed.set()

    async def run(self) -> None:
        """Read the earlier records, then save each new one, until cancelled."""
        with suppress(OSError):  # the first write fails for the same reason, and logs the error
            earlier = await in_background(partial(read_records, self._file.path))
            self._records = deque((*earlier, *self._records), maxlen=MAX_RECORDS)
        while True:
            await self._changed.wait()
            await sleep(GATHER_SECONDS)
            self._changed = anyio.Event()
            await self.save()
            if self._has_failed:
                self._changed.set()
                await sleep(RETRY_SECONDS)

    async def save(self) -> None:
        """Write the unsaved records. If the write fails, keep the records in memory for the next attempt."""
        for state, (since, reasons) in self._health.items():
            groups = [*reasons]
            message = f"{self._node} {state} group{'s' if len(groups) > 1 else ''} {list_some(groups)}"
            if different := [*dict.fromkeys(filter(None, reasons.values()))]:
                message += f": {list_some(different, separator='; ')}"
            self.add("health", message, time=since, groups=groups)
        self._health.clear()
        records = tuple(self._unsaved)
        if not records:
            return
        self._unsaved.clear()
        # A limiter for each write, so that the last write of a stop does not wait for a cancelled one that still syncs.
        limiter = CapacityLimiter(1)
        try:
            await to_thread.run_sync(self._file.append, records, limiter=limiter, abandon_on_cancel=True)
        except OSError as error:
            self._unsaved = deque((*records, *self._unsaved), maxlen=MAX_RECORDS)
            if not self._has_failed:
                logger.warning("the history cannot be saved in %s: %s", self._file.path, error.strerror)
            self._has_failed = True
        else:
            self._has_failed = False


def _now() -> float:
    return time.time()  # noqa: TID251 -- the time is only displayed
