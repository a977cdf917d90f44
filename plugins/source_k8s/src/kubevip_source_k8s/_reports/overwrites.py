"""Reports another controller that keeps overwriting the status of a Service, such as the ServiceLB of k3s.

kube-proxy follows the status, so each such write interrupts the clients until kubevip has repaired it. Writing faster
would not help, because kube-proxy limits how often it changes its rules.
"""

from __future__ import annotations

import logging
import math
from collections import Counter
from typing import TYPE_CHECKING

from anyio import current_time

from kubevip_k8s import SERVICES, Notice

if TYPE_CHECKING:
    from kubevip_k8s import EventWriter, JsonObject
    from kubevip_k8s.fields import Key

log = logging.getLogger("kubevip.k8s")

#: A migration needs this many writes of the same addresses, if the previous controller clears the status when it stops.
MAX_QUIET_WRITES = 2
#: The counts start again at this interval.
PERIOD_SECONDS = 3600.0

_NOTE = (
    "another controller keeps overwriting the addresses in the status, which interrupts clients each time; turn it off "
    "(k3s: --disable servicelb), or create the Service again with kubevip's loadBalancerClass"
)


class OverwriteReports:
    """Counts how often this node has had to write the same addresses into each Service."""

    def __init__(self, event_writer: EventWriter) -> None:
        self._event_writer = event_writer
        self._writes: Counter[Key] = Counter()
        self._counted_since = -math.inf

    def count_write(self, key: Key, service: JsonObject) -> None:
        """Count a write that has changed the addresses in the status, and warn if there are too many."""
        if current_time() > self._counted_since + PERIOD_SECONDS:
            self._counted_since = current_time()
            self._writes.clear()
        self._writes[key] += 1
        if self._writes[key] == MAX_QUIET_WRITES + 1:
            log.warning("Service %s/%s: %s", *key, _NOTE)
        if self._writes[key] > MAX_QUIET_WRITES and self._event_writer.has_room(service):
            self._event_writer.send(Notice(about=service, kind=SERVICES.kind, reason="StatusOverwritten", note=_NOTE))

    def forget(self, key: Key) -> None:
        """Forget a Service that is deleted, or has got other addresses."""
        self._writes.pop(key, None)
