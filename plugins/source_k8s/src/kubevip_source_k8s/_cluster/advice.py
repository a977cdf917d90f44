"""Sends Events about lasting conditions of Services that are no errors."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import Event, sleep

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._objects.request import AddressRequest

#: Advice has to hold for so long: a cloud provider gives a new Service its address within a second.
DELAY_SECONDS = 5.0


class Advice:
    """Sends the advice of each address request.

    :param send: takes the owner of the request, the reason and the note.
    """

    def __init__(self, send: Callable[[str, str, str], None]) -> None:
        self._send = send
        self._waiting: dict[Key, AddressRequest] = {}
        self._wakeup = Event()

    def set_request(self, key: Key, request: AddressRequest | None) -> None:
        """Set the current request of a Service; None: it has none."""
        if request is None or not request.advice:
            self._waiting.pop(key, None)
        else:
            self._waiting[key] = request
            self._wakeup.set()

    async def run(self) -> None:
        """Send the advice that still holds after a while, until cancelled."""
        while True:
            await self._wakeup.wait()
            self._wakeup, due = Event(), tuple(self._waiting)
            await sleep(DELAY_SECONDS)
            for key in due:
                if (request := self._waiting.pop(key, None)) is not None:
                    for reason, note in request.advice:
                        self._send(request.owner, reason, note)
