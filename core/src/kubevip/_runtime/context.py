"""The objects that all tasks of the runtime share, and the delivery of events to observers.

An exception in one observer affects no other observer.
"""

from __future__ import annotations

import logging
from random import Random
from typing import TYPE_CHECKING

from anyio import sleep_forever
from attrs import Factory, field, frozen

from kubevip._contract.calls.events import Event
from kubevip._runtime.leadership.stalls import StallWatch
from kubevip._runtime.reports.holders import Holders
from kubevip._runtime.reports.interruptions import Interruptions
from kubevip._runtime.reports.pauses import Pauses
from kubevip._runtime.work_queue import WorkQueue
from kubevip.abc import SupportsHistory, SupportsPeers

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip._contract.calls.host import Handover
    from kubevip._runtime.reports.moves import MoveEvent, MoveObserver
    from kubevip._runtime.status_store import StatusStore
    from kubevip.abc import Observer, SupportsBatches
    from kubevip.status import HistoryRow

logger = logging.getLogger("kubevip.observe")


class Observers:
    """Sends events to the open observer plugins, and to the core's own `move_observers`, which log failovers."""

    def __init__(self) -> None:
        self.move_observers: Sequence[MoveObserver] = ()
        self._observers: dict[str, Observer] = {}

    async def follow(self, name: str, observer: Observer) -> None:
        """Send all events to `observer` from now on, until cancelled."""
        self._observers[name] = observer
        try:
            await sleep_forever()
        finally:
            self._observers.pop(name, None)

    def history(self) -> Sequence[HistoryRow]:
        """Return the records of the observer that keeps the history; none if no such observer is open."""
        return next((it.history() for it in self._observers.values() if isinstance(it, SupportsHistory)), ())

    async def ask_peers(self, verb: str, args: Mapping[str, object], node: str | None = None) -> Mapping[str, object]:
        """Ask the other members, as `SupportsPeers.ask_peers` does; return nothing if no observer can."""
        for observer in self._observers.values():
            if isinstance(observer, SupportsPeers):
                return await observer.ask_peers(verb, args, node)
        return {}

    def record(self, row: HistoryRow) -> None:
        """Send a plugin's record to all observers; see `Host.record`."""
        fields = {key: value for key, value in row._asdict().items() if key not in ("time", "kind", "message")}
        self.notify(row.kind, row.message, **fields)

    def report_move(self, event: MoveEvent) -> None:
        """Send an event to the core's own observers."""
        for observer in self.move_observers:
            observer.notify(event)

    def notify(self, name: str, message: str, **fields: object) -> None:
        """Send an event to all observers; log and ignore their exceptions."""
        if not self._observers:
            return
        event = Event(name=name, message=message, fields=fields)
        for observer_name, observer in tuple(self._observers.items()):
            try:
                observer.notify(event)
            except Exception:  # a failure stays with its observer
                logger.exception("observer %s failed on event %s", observer_name, name)


@frozen(kw_only=True, eq=False)
class Context:
    """The objects that all tasks share."""

    store: StatusStore
    observers: Observers
    rng: Random
    """Seeded in tests."""
    queue: WorkQueue = field(factory=WorkQueue)
    handed_over: dict[tuple[str, str], Handover] = field(factory=dict[tuple[str, str], "Handover"])
    """After an upgrade: the state that the previous version left for each service, until that service is open."""
    adopting: list[SupportsBatches] = field(factory=list["SupportsBatches"])
    """The open announcers that took over addresses in an upgrade."""
    interruptions: Interruptions = field(factory=Interruptions)  # the restarts that the last edit has caused
    stalls: StallWatch = field(factory=StallWatch)  # detects addresses that hang while they start
    pauses: Pauses = field(factory=Pauses)
    holders: Holders = Factory(lambda self: Holders(self.store.node), takes_self=True)
