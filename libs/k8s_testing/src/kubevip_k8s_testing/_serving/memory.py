"""A Kubernetes client for tests that calls the fake API server directly.

`MemoryApi` has the same interface as the HTTP client. It uses no sockets, so tests can run it on a virtual clock. The
HTTP front end of the fake server shares the other helpers here, which apply injected faults and time the events of a
watch. While a test has frozen the cluster, every request waits.
"""

from __future__ import annotations

import copy
import json
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Protocol

from anyio import Event, current_time, fail_after, move_on_after, sleep, sleep_forever
from anyio.lowlevel import checkpoint

from kubevip_k8s import BadAnswer, TimedOut, Unreachable, error_of_status
from kubevip_k8s._api import JSON, NO_QUERY
from kubevip_k8s_testing._objects.document import Document
from kubevip_k8s_testing._objects.requests import Request
from kubevip_k8s_testing._objects.status import Refusal
from kubevip_k8s_testing._serving.faults import Delay, Drop, Fail, Fault, Raw, Stall

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping

    from kubevip_k8s_testing._objects.requests import Answer
    from kubevip_k8s_testing._serving.watch import Watch


class Cluster(Protocol):
    """The part of a fake cluster that is needed here."""

    is_frozen: bool
    bookmark_seconds: float

    def fault_of(self, request: Request) -> Fault | None: ...
    def answer(self, request: Request) -> Answer: ...
    def open_watch(self, request: Request) -> Watch: ...
    def close_watch(self, watch: Watch) -> None: ...
    def on_wake(self, listener: Callable[[], None]) -> Callable[[], None]: ...


class Waker:
    """Wakes the tasks that wait for a change of the cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._event = Event()
        self.stop = cluster.on_wake(self._wake)

    def _wake(self) -> None:
        self._event.set()

    async def wait(self, seconds: float) -> bool:
        """Return True as soon as the cluster changes, False after `seconds`."""
        with move_on_after(seconds):
            await self._event.wait()
        is_woken = self._event.is_set()
        self._event = Event()
        return is_woken


async def thawed(cluster: Cluster) -> None:
    """Wait until a cluster is not frozen."""
    waker = Waker(cluster)
    try:
        while cluster.is_frozen:
            await waker.wait(float("inf"))
    finally:
        waker.stop()


async def delay_or_drop(cluster: Cluster, fault: Fault | None, request: Request) -> Fail | Raw | None:
    """Apply a fault of the connection. Return any other fault: it replaces the answer.

    :raises Unreachable: the connection is dropped.
    """
    if isinstance(fault, Delay):
        await sleep(fault.seconds)
        return None
    if isinstance(fault, Stall | Drop):
        if fault.is_carried_out:
            cluster.answer(request)
        if isinstance(fault, Stall):
            await sleep_forever()
        raise Unreachable("the connection was reset")
    return fault


class MemoryApi:
    """An `Api` with the permissions of one token; change `token` to rotate it."""

    def __init__(self, cluster: Cluster, token: str | None) -> None:
        self._cluster = cluster
        self.token = token

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] = NO_QUERY,
        body: object = None,
        content_type: str = JSON,
        timeout_seconds: float,
        each: Callable[[object], None] | None = None,
    ) -> Document:
        """See Api."""
        request = self._request(method, path, query, body, content_type)
        try:
            with fail_after(timeout_seconds):
                await self._reach_cluster(request)
                answer = self._cluster.answer(request)
        except TimeoutError:
            raise TimedOut(f"no answer to {method} {path} within {timeout_seconds} s") from None
        if answer.status >= 400:
            raise error_of_status(answer.status, answer.body)
        found = _object(answer.body)
        if each is not None:
            for item in found.pop("items", None) or ():
                each(item)
        return found

    async def _reach_cluster(self, request: Request) -> None:
        """Return when the cluster is to answer the request; raise the error of a fault."""
        await checkpoint()
        fault = await delay_or_drop(self._cluster, self._cluster.fault_of(request), request)
        match fault:
            case Fail():
                refusal = Refusal(fault.status, fault.reason, fault.message)
                raise error_of_status(fault.status, refusal.document, fault.retry_after_seconds)
            case Raw(status=status) if status >= 400:
                raise error_of_status(status, fault.body.decode(errors="replace"))
            case Raw():
                raise BadAnswer(f"not JSON: {fault.body[:60]!r}")
            case None:
                await thawed(self._cluster)

    @asynccontextmanager
    async def watch(
        self, path: str, *, query: Mapping[str, str], idle_seconds: float
    ) -> AsyncGenerator[AsyncIterator[Document]]:
        """See Api."""
        request = self._request("GET", path, {**query, "watch": "true"}, None, JSON)
        try:
            with fail_after(idle_seconds):
                await self._reach_cluster(request)
                watch = self._cluster.open_watch(request)
        except TimeoutError:
            raise TimedOut(f"no answer to a watch of {path} within {idle_seconds} s") from None
        except Refusal as refusal:
            raise error_of_status(refusal.status, refusal.document) from None
        waker = Waker(self._cluster)
        try:
            yield _Events(self._cluster, watch, waker, idle_seconds)
        finally:
            waker.stop()
            self._cluster.close_watch(watch)

    def _request(self, method: str, path: str, query: Mapping[str, str], body: object, content_type: str) -> Request:
        body = json.loads(json.dumps(body))  # a body that is no JSON fails here, as it would on the wire
        return Request(
            method=method, path=path, query=dict(query), content_type=content_type, body=body, token=self.token
        )


class Stream:
    """The events of a watch as they come due: changes at once, bookmarks after a quiet time, then the end."""

    def __init__(self, cluster: Cluster, watch: Watch, waker: Waker) -> None:
        self._cluster = cluster
        self._watch = watch
        self._waker = waker
        self._ends_at = current_time() + watch.timeout_seconds
        self._sent_at = current_time()

    async def next(self, until: float) -> tuple[Document, ...] | None:
        """Return the next events, () at the time `until`, None at the watch's end.

        :raises Unreachable: its connection was broken.
        """
        watch = self._watch
        while True:
            if not self._cluster.is_frozen and (events := watch.pop_events()):
                self._sent_at = current_time()
                return events
            if watch.is_cut:
                raise Unreachable("the connection was reset")
            if watch.is_over or current_time() >= self._ends_at:
                return None
            due = self._sent_at + self._cluster.bookmark_seconds
            if watch.wants_bookmarks and not self._cluster.is_frozen and current_time() >= due:
                self._sent_at = current_time()
                return (watch.bookmark(),)
            if current_time() >= until:
                return ()
            wakes_at = min(self._ends_at, until)
            if watch.wants_bookmarks and not self._cluster.is_frozen:
                wakes_at = min(wakes_at, due)
            await self._waker.wait(wakes_at - current_time())


class _Events:
    def __init__(self, cluster: Cluster, watch: Watch, waker: Waker, idle_seconds: float) -> None:
        self._stream = Stream(cluster, watch, waker)
        self._idle_seconds = idle_seconds
        self._ready: list[Document] = []

    def __aiter__(self) -> _Events:
        return self

    async def __anext__(self) -> Document:
        await checkpoint()
        if not self._ready:
            events = await self._stream.next(current_time() + self._idle_seconds)
            if events is None:
                raise StopAsyncIteration
            if not events:
                raise TimedOut(f"a watch said nothing for {self._idle_seconds} s")
            self._ready = list(events)
        return self._ready.pop(0)


def _object(body: Document | str) -> Document:
    if isinstance(body, str):
        raise BadAnswer(f"not JSON: {body[:60]!r}")
    return copy.deepcopy(body)
