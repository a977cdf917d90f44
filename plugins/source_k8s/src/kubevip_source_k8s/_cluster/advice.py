"""Sends Events about lasting conditions of Services that are no errors."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import Event, sleep

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_source_k8s._objects.fields import Key
    from kubevip_source_k8s._objects.wish import Wish

#: Advice has to hold for so long: a cloud provider gives a new Service its address within a second.
PATIENCE_SECONDS = 5.0


class Advice:
    """Sends the advice of each address request.

    :param send: takes the owner of the wish, the reason and the note.
    """

    def __init__(self, send: Callable[[str, str, str], None]) -> None:
        self._send = send
        self._waiting: dict[Key, Wish] = {}
        self._news = Event()

    def set_wish(self, key: Key, wish: Wish | None) -> None:
        """Set the current request of a Service; None: it has none."""
        if wish is None or not wish.advice:
            self._waiting.pop(key, None)
        else:
            self._waiting[key] = wish
            self._news.set()

    async def run(self) -> None:
        """Send the advice that still holds after a while, until cancelled."""
        while True:
            await self._news.wait()
            self._news, due = Event(), tuple(self._waiting)
            await sleep(PATIENCE_SECONDS)
            for key in due:
                if (wish := self._waiting.pop(key, None)) is not None:
                    for reason, note in wish.advice:
                        self._send(wish.owner, reason, note)
