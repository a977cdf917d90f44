"""Makes Kubernetes Events, which show users the history of an object (`kubectl describe`).

A plugin describes an Event as a `Notice` and passes it to `EventWriter.send`, which returns at once. `EventLimit` drops
repetitions and applies a rate limit, and `EventWriter.run` creates the remaining Events in the background.

All nodes see the same problem of an object. An Event's name is derived from its content, so the server refuses the
copies of other nodes, and only one Event exists.

`kubectl describe` sorts Events by a field that the API events.k8s.io/v1 refuses, and so lists these Events in the order
of their names. A name therefore has the Event's time before the digest of its content.
"""

from __future__ import annotations

import logging
import math
import re
import zlib
from collections import OrderedDict, deque
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from anyio import Event, current_time
from attrs import define, frozen

from kubevip_k8s._errors import AlreadyExists, ApiError, NotFound
from kubevip_k8s._resources import EVENTS
from kubevip_k8s.fields import as_text, key_of, text
from kubevip_k8s.leases import micro_time

if TYPE_CHECKING:
    from kubevip_k8s._api import Api, JsonObject

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 5.0

#: The API events.k8s.io/v1 accepts a note of at most 1024 bytes.
MAX_NOTE_LENGTH = 1000
#: The rate limit for each namespace: a burst, then this many Events a second. 5,000 Services may fail over at once.
EVENT_BURST = 25
PER_SECOND = 1.0
#: The overall rate limit is this multiple of a namespace's limit, so that one namespace cannot starve the rest.
SHARES = 4
#: Sent Events are remembered to avoid repeating the request: this many, for as long as the server keeps Events.
#: That is an hour (--event-ttl), and up to a minute more (--lease-reuse-duration-seconds). An earlier repetition would
#: be refused as a duplicate, and a lasting problem would then have no Event for an hour.
MAX_REMEMBERED = 10_000
REMEMBERED_SECONDS = 3670.0


class EventWriter:
    """Creates Events one at a time, in the background. An Event that the server refuses is logged and dropped.

    :param controller: the reporting controller: "kubevip.io/source-k8s".
    :param node: the node that the controller runs on.
    """

    def __init__(self, api: Api, *, controller: str, node: str, is_on: bool = True) -> None:
        self._api = api
        self._controller = controller
        self._node = node
        self._is_on = is_on
        self._limit = EventLimit()
        self._waiting: deque[Notice] = deque()  # bounded by the limit
        self._wakeup = Event()
        self._is_refused = False  # whether the last request failed, so that only one failure is a warning

    @property
    def dropped(self) -> int:
        """The number of Events that the rate limit dropped."""
        return self._limit.dropped

    def has_room(self, about: JsonObject) -> bool:
        """Return whether the rate limit would let an Event about an object pass now."""
        namespace, _ = key_of(about)
        return self._limit.has_room(namespace, current_time())

    def send(self, notice: Notice) -> None:
        """Send an Event, unless it was sent already or there are too many."""
        if self._is_on and self._limit.permits(notice, current_time()):
            self._waiting.append(notice)
            self._wakeup.set()

    async def run(self) -> None:
        """Create the Events, until cancelled."""
        while True:
            await self._wakeup.wait()
            self._wakeup = Event()
            while self._waiting:
                await self._create(self._waiting.popleft())

    async def _create(self, notice: Notice) -> None:
        namespace, name, _ = identity_of(notice.about)
        body = event_of(notice, controller=self._controller, node=self._node, now=micro_time(datetime.now(UTC)))
        try:
            await self._api.request("POST", EVENTS.path(namespace), body=body, timeout_seconds=REQUEST_SECONDS)
        except AlreadyExists, NotFound:  # another node was faster; or the namespace has gone
            pass
        except ApiError as error:
            level = logging.DEBUG if self._is_refused else logging.WARNING
            log.log(level, "cannot create an Event of %s/%s: %s", namespace, name, error)
            self._is_refused = True
        else:
            self._is_refused = False


@frozen(kw_only=True)
class Notice:
    """The content of an Event about an object: `reason` is one CamelCase word, `note` a sentence.

    `when` distinguishes repetitions of the same notice, such as for an address that comes back to a node. If `when`
    is the Unix time with three decimals, `kubectl describe` lists the Events in that order, after those without `when`.
    """

    about: JsonObject
    kind: str
    reason: str
    note: str
    when: str = ""
    is_warning: bool = True


def event_of(notice: Notice, *, controller: str, node: str, now: str) -> JsonObject:
    """Return the Event to create.

    :param controller: the reporting controller: "kubevip.io/source-k8s".
    :param now: wall-clock time as "2026-11-22T10:15:02.123456Z".
    """
    namespace, name, uid = identity_of(notice.about)
    digest = zlib.crc32(f"{uid} {notice.reason} {notice.note} {notice.when}".rstrip().encode())
    order = re.sub(r"[^0-9]", "", notice.when)[:13] or "0"
    version = as_text(notice.about.get("apiVersion")) or "v1"
    regarding = {"apiVersion": version, "kind": notice.kind, "namespace": namespace, "name": name, "uid": uid}
    return {
        "apiVersion": "events.k8s.io/v1",
        "kind": "Event",
        "metadata": {"name": f"{name[:220]}.kubevip-{order}-{digest:08x}", "namespace": namespace},
        "eventTime": now,
        "type": "Warning" if notice.is_warning else "Normal",
        "reason": notice.reason,
        "action": notice.reason,
        "note": notice.note[:MAX_NOTE_LENGTH],
        "regarding": regarding,
        "reportingController": controller,
        "reportingInstance": node[:128],
    }


def identity_of(found: JsonObject) -> tuple[str, str, str]:
    """Return namespace, name and uid of an object, "" for a missing field."""
    return *key_of(found), text(found, "metadata", "uid")


@define
class _Bucket:
    """A token bucket with the size and rate of `shares` namespaces."""

    shares: int = 1
    tokens: float = math.inf
    at: float = 0.0  # when `tokens` was last refilled

    def has_token(self, now: float) -> bool:
        refilled = self.tokens + (now - self.at) * PER_SECOND * self.shares
        self.tokens = min(float(EVENT_BURST * self.shares), refilled)
        self.at = now
        return self.tokens >= 1


class EventLimit:
    """Remembers which Events were sent, and limits how many more may be."""

    def __init__(self) -> None:
        self._sent: OrderedDict[tuple[str, str, str, str], float] = OrderedDict()
        self._all = _Bucket(SHARES)
        self._namespaces: dict[str, _Bucket] = {}
        self.dropped = 0
        """The number of Events that the rate limit dropped."""

    def has_room(self, namespace: str, now: float) -> bool:
        """Return whether a new notice in a namespace would be permitted at `now` (seconds)."""
        return self._all.has_token(now) and self._namespaces.get(namespace, _Bucket()).has_token(now)

    def permits(self, notice: Notice, now: float) -> bool:
        """Record a notice at `now` (seconds); return whether it is to be sent."""
        namespace, name, uid = identity_of(notice.about)
        key = (uid or f"{namespace}/{name}", notice.reason, notice.note, notice.when)
        if now - self._sent.get(key, -math.inf) < REMEMBERED_SECONDS:
            return False
        own = self._namespaces.pop(namespace, None) or _Bucket()
        self._namespaces[namespace] = own
        if len(self._namespaces) > MAX_REMEMBERED:
            del self._namespaces[next(iter(self._namespaces))]
        if not (own.has_token(now) and self._all.has_token(now)):
            self.dropped += 1
            return False
        own.tokens -= 1
        self._all.tokens -= 1
        self._sent[key] = now
        self._sent.move_to_end(key)
        if len(self._sent) > MAX_REMEMBERED:
            self._sent.popitem(last=False)
        return True
