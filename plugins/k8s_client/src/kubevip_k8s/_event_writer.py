"""Sends Kubernetes Events."""

from __future__ import annotations

import logging
from collections import deque
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from anyio import Event, current_time

from kubevip_k8s._errors import AlreadyExists, ApiError, NotFound
from kubevip_k8s._events import EventLimit, event_of, identity_of
from kubevip_k8s._resources import EVENTS

if TYPE_CHECKING:
    from kubevip_k8s._api import Api
    from kubevip_k8s._events import Notice

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 5.0


class EventWriter:
    """Creates Events, one after the other. Nobody waits for them; one that the server refuses is logged and forgotten.

    :param controller: the reporting controller: "kubevip.io/source-k8s".
    :param node: the node that it runs on.
    """

    def __init__(self, api: Api, *, controller: str, node: str, is_on: bool = True) -> None:
        self._api, self._controller, self._node, self._is_on = api, controller, node, is_on
        self._limit = EventLimit()
        self._waiting: deque[Notice] = deque()  # bounded by the limit
        self._news = Event()
        self._is_refused = False

    @property
    def dropped(self) -> int:
        """How many were not sent because there were too many."""
        return self._limit.dropped

    def send(self, notice: Notice) -> None:
        """Send an Event, unless it was sent already or there are too many."""
        if self._is_on and self._limit.permits(notice, current_time()):
            self._waiting.append(notice)
            self._news.set()

    async def run(self) -> None:
        """Create the Events, until cancelled."""
        while True:
            await self._news.wait()
            self._news = Event()
            while self._waiting:
                await self._create(self._waiting.popleft())

    async def _create(self, notice: Notice) -> None:
        namespace, name, _ = identity_of(notice.about)
        # wall-clock time, shown to people
        now = datetime.now(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
        body = event_of(notice, controller=self._controller, node=self._node, now=now)
        try:
            await self._api.request("POST", EVENTS.path(namespace), body=body, timeout_seconds=REQUEST_SECONDS)
        except (AlreadyExists, NotFound):  # another node was faster; or the namespace has gone
            pass
        except ApiError as error:
            level = logging.DEBUG if self._is_refused else logging.WARNING
            log.log(level, "cannot create an Event of %s/%s: %s", namespace, name, error)
            self._is_refused = True
        else:
            self._is_refused = False
