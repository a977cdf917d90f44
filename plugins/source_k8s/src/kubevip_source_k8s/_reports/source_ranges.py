"""Warns of source ranges in `mode: configmap`, whose load balancers admit all clients."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import sleep

from kubevip import in_turns
from kubevip_k8s import SERVICES, Notice
from kubevip_source_k8s._objects.service import find_source_ranges

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip_k8s import EventWriter, JsonObject

#: The review is repeated, because the rate limit may hold an Event back, and because Events expire.
REVIEW_SECONDS = 5.0

#: Some charts set these ranges by default.
_ALL_CLIENTS = {"0.0.0.0/0", "::/0"}

_NOTE = (
    "kubevip does not enforce source ranges for the addresses of a ConfigMap; filter the clients in a firewall, or "
    "serve this Service with `kubevip manifest daemonset --services`"
)


async def warn_of_source_ranges(list_services: Callable[[], Sequence[JsonObject]], event_writer: EventWriter) -> None:
    """Send an Event for each Service that has source ranges, until cancelled."""
    while True:
        await sleep(REVIEW_SECONDS)
        async for service in in_turns(list_services()):
            path, ranges = find_source_ranges(service)
            if set(ranges) - _ALL_CLIENTS and event_writer.has_room(service):
                note = f"{path[-1]}: {_NOTE}"
                event_writer.send(Notice(about=service, kind=SERVICES.kind, reason="Ignored", note=note))
