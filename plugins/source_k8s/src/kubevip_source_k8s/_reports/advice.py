"""Sends the Events about conditions of a Service that are no errors, such as "this Service has no address yet"."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import current_time, sleep
from attrs import define

from kubevip import in_turns
from kubevip_k8s import SERVICES, Notice
from kubevip_source_k8s._objects.service import IGNORED

if TYPE_CHECKING:
    from kubevip_k8s import EventWriter, JsonObject
    from kubevip_k8s.fields import Key

log = logging.getLogger("kubevip.k8s")

#: Advice is sent only if it still applies after this time. A cloud provider gives a new Service its address within a
#: second.
ADVICE_SECONDS = 3.0
REVIEW_SECONDS = 2.0


@define
class _Entry:
    service: JsonObject
    advice: tuple[tuple[str, str], ...]
    due_at: float
    is_logged: bool = False
    is_sent: bool = False


class Advice:
    """Sends the advice for a Service after each change of that Service. The writer drops the repetitions.

    A Service with an ignored setting looks healthy, so that advice must not get lost. It is also logged, because Events
    may be off, and sent again, because Events expire and the rate limit drops some.
    """

    def __init__(self, event_writer: EventWriter) -> None:
        self._event_writer = event_writer
        self._entries: dict[Key, _Entry] = {}

    def set_advice(self, key: Key, service: JsonObject, advice: tuple[tuple[str, str], ...]) -> None:
        """Set the reason and the note of each Event that a Service should have."""
        entry = self._entries.get(key)
        if not advice:
            self._entries.pop(key, None)
        elif entry is None or entry.advice != advice:
            self._entries[key] = _Entry(service, advice, due_at=current_time() + ADVICE_SECONDS)
        else:
            entry.service = service
            entry.is_sent = False

    async def run(self) -> None:
        """Send the advice that is due, until cancelled."""
        while True:
            await sleep(REVIEW_SECONDS)
            async for key, entry in in_turns(list(self._entries.items())):
                if current_time() >= entry.due_at:
                    self._send(key, entry)

    def _send(self, key: Key, entry: _Entry) -> None:
        for reason, note in entry.advice:
            if reason == IGNORED and not entry.is_logged:
                log.warning("Service %s/%s: %s", *key, note)
            is_due = self._event_writer.has_room(entry.service) if reason == IGNORED else not entry.is_sent
            if is_due:
                self._event_writer.send(Notice(about=entry.service, kind=SERVICES.kind, reason=reason, note=note))
        entry.is_logged = True
        entry.is_sent = True
