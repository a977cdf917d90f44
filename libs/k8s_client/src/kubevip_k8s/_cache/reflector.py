"""Keeps a local copy of a collection of Kubernetes objects up to date, across lost connections.

A plugin makes one `Reflector` for each kind of object that it needs, and runs it with a callback for the changes. The
reflector lists the objects, watches them, and retries with a backoff after any error. If the first list fails, it can
start from a copy that an earlier process saved. `Reflection` has the copy itself, and this module does the I/O.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING, Generic

from anyio import current_time, move_on_at, sleep
from anyio.lowlevel import checkpoint

from kubevip import Backoff, Latest
from kubevip_k8s._api import SupportsRecovery
from kubevip_k8s._cache.reflection import Change, KeptT, Reflection
from kubevip_k8s._errors import (
    ApiError,
    BadAnswer,
    Forbidden,
    Gone,
    NotFound,
    ServerError,
    TimedOut,
    TooLarge,
    TooManyRequests,
    Unreachable,
)
from kubevip_k8s.fields import Key

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from random import Random

    from kubevip_k8s._api import Api, JsonObject
    from kubevip_k8s._resources import Resource

log = logging.getLogger("kubevip.k8s")

PAGE_OBJECTS = 500
#: If a page is too large or too slow, the page size is divided by this number. Each successful page doubles the size.
PAGE_SHRINKS = 8
LIST_SECONDS = 30.0
#: The server sends a bookmark about once a minute, except for a kind that has not changed since the server started. So
#: a longer silence may or may not mean a dead connection, and the watch is reopened to find out.
IDLE_SECONDS = 75.0
#: Each watch asks for a random timeout between this value and twice this value, so that nodes do not reconnect
#: together.
WATCH_SECONDS = 300.0
#: The first and the longest pause after a failure, each jittered to between half of it and the whole.
FIRST_PAUSE_SECONDS = 0.2
MAX_PAUSE_SECONDS = 30.0
#: When the server responds again, each waiting reflector resumes after a random delay up to this limit.
RECOVERY_SECONDS = 1.0
#: A watch that ends normally in less time than this is treated as a failure. Otherwise a proxy that closes watches at
#: once would cause hundreds of requests a second.
MIN_WATCH_SECONDS = 1.0
#: This many changes of a list are reported in one go, about 2 ms of work for the receiver; then other tasks run.
SLICE_CHANGES = 25
#: The timeout of the first list if a saved copy exists, which is used if the list fails.
RECALL_SECONDS = 3.0
#: This many consecutive 429 responses are not a problem, because a healthy server sends them while it fills its cache.
MAX_NORMAL_THROTTLES = 3


class Reflector(Generic[KeptT]):
    """A local copy of the objects of `resource` that match the selectors, like client-go's Reflector.

    `objects` is the copy. `synced` becomes true once the first complete copy has been reported. `problem` says why the
    copy may be out of date, and is "" while the watch works. Objects are replaced, never modified.

    :param namespace: None means all namespaces.
    :param keep: returns the fields of an object to keep; the rest is dropped at once. It must be a pure function.
    :param recall: returns a saved copy and its version, or None. The copy is used if the first list fails. Changes
        since that version are reported when the server responds. A copy without a version is listed again then.
    :param is_optional: a collection that is forbidden from the start is treated as empty, without a problem.
    :param is_custom: a custom resource whose definition is not installed is treated as empty, without a problem.
    """

    def __init__(
        self,
        api: Api,
        resource: Resource,
        *,
        keep: Callable[[JsonObject], KeptT],
        rng: Random,
        namespace: str | None = None,
        field_selector: str = "",
        label_selector: str = "",
        recall: Callable[[], tuple[str | None, Mapping[Key, KeptT]] | None] = lambda: None,
        is_optional: bool = False,
        is_custom: bool = False,
    ) -> None:
        self.synced = Latest(False)
        self.problem = ""
        self.refusal = Latest("")
        """The error while the collection is forbidden (403) or does not exist (404), and otherwise ""."""
        self.requests = 0
        """How many lists (pages) and watches were asked for."""
        self._api = api
        self._rng = rng
        self._recall = recall
        self._path = resource.path(namespace)
        selectors = {"fieldSelector": field_selector, "labelSelector": label_selector}
        self._selectors = {key: text for key, text in selectors.items() if text}
        self._reflection = Reflection(keep)
        self._backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        self._woken_at = -math.inf  # when the server's recovery last cut a pause short
        self._must_check_version = False  # set after an outage; see `_check_version`
        self._throttles = 0  # consecutive 429 responses
        self._is_optional = is_optional
        self._is_custom = is_custom
        self._page_objects = PAGE_OBJECTS

    @property
    def objects(self) -> Mapping[Key, KeptT]:
        """The copy, by namespace and name."""
        return self._reflection.objects

    @property
    def path(self) -> str:
        """The path of the collection in the API, with the selectors, so that no two reflectors of one kind share it."""
        return "?".join((self._path, *(f"{key}={text}" for key, text in self._selectors.items())))

    @property
    def version(self) -> str | None:
        """The resourceVersion of the copy, or None while there is no complete copy."""
        return self._reflection.version if self.synced.value else None

    async def run(self, on_changes: Callable[[Sequence[Change[KeptT]]], None]) -> None:
        """Follow the collection until cancelled.

        `on_changes` is called with the difference that each list makes, a few changes at a time and at least once, and
        with each change that a watch brings; `objects` has the change already.
        """
        while True:
            began = current_time()
            is_outage = False
            try:
                if self._reflection.version is None:
                    await self._list(on_changes)
                await self._watch(on_changes)
            except Gone as error:
                log.info("%s: listing again: %s", self._path, error)
                self._reflection.begin_list()
                pause = self._next_pause()
            except ApiError as error:
                is_outage = isinstance(error, Unreachable | ServerError)
                self._must_check_version |= is_outage
                await self._note_failure(error, on_changes)
                pause = self._next_pause()
                if isinstance(error, TooManyRequests) and error.retry_after_seconds is not None:
                    pause = max(pause, error.retry_after_seconds)
            else:
                pause = 0.0 if current_time() - began >= MIN_WATCH_SECONDS else self._next_pause()
            await self._wait(pause, is_outage=is_outage)

    async def _note_failure(self, error: ApiError, on_changes: Callable[[Sequence[Change[KeptT]]], None]) -> None:
        """Record a failed list or watch. If there is no copy yet, start with an empty or a saved one."""
        is_absent = self._is_custom and isinstance(error, NotFound)
        if (is_absent or (self._is_optional and isinstance(error, Forbidden))) and not self.objects:
            self.problem = ""
            if not self.synced.value:
                await self._report_changes([], on_changes)
            return
        self._throttles += isinstance(error, TooManyRequests)
        if not isinstance(error, TooManyRequests) or self._throttles > MAX_NORMAL_THROTTLES:
            if not self.problem:
                log.warning("cannot follow %s: %s", self._path, error)
            self.problem = str(error)
        if isinstance(error, BadAnswer):  # a watch from the same version would send it again
            self._reflection.begin_list()
        if not self.synced.value:  # also after a 403, because a running process would keep its copy too
            await self._begin_with_copy(on_changes)
        if isinstance(error, Forbidden | NotFound) and self.refusal.value != self.problem:
            self.refusal.set(self.problem)

    async def _list(self, on_changes: Callable[[Sequence[Change[KeptT]]], None]) -> None:
        self._reflection.begin_list()
        query = dict(self._selectors)
        seconds = LIST_SECONDS if self.synced.value or self._recall() is None else RECALL_SECONDS
        while (token := self._reflection.end_page(await self._read_page(query, seconds))) is not None:
            query["continue"] = token
        changes = self._reflection.end_list()
        self._note_success()
        await self._report_changes(changes, on_changes)

    async def _read_page(self, query: Mapping[str, str], seconds: float) -> JsonObject:
        """Read the next page of a list, with as many objects as fit into an answer."""
        while True:
            self.requests += 1
            limit = self._page_objects
            try:
                page = await self._api.request(
                    "GET",
                    self._path,
                    query={**query, "limit": str(limit)},
                    timeout_seconds=seconds,
                    each=self._reflection.add_item,
                )
            except (BadAnswer, TimedOut) as error:
                self._page_objects = max(1, limit // PAGE_SHRINKS)
                if limit == 1 or not isinstance(error, TooLarge):
                    raise
            else:
                self._page_objects = min(PAGE_OBJECTS, 2 * limit)
                return page

    async def _begin_with_copy(self, on_changes: Callable[[Sequence[Change[KeptT]]], None]) -> None:
        copy = self._recall()
        if copy is None:
            return
        version, objects = copy
        log.warning("%s: begins with the %d objects that it knew before", self._path, len(objects))
        self._must_check_version = True
        await self._report_changes(self._reflection.restore(version, objects), on_changes)

    async def _report_changes(
        self, changes: list[Change[KeptT]], on_changes: Callable[[Sequence[Change[KeptT]]], None]
    ) -> None:
        """Report the changes that a whole new copy brings, a few at a time."""
        while len(changes) > SLICE_CHANGES:
            on_changes(changes[:SLICE_CHANGES])
            del changes[:SLICE_CHANGES]
            await checkpoint()
        self.synced.set(True)  # the call below reports the last changes
        on_changes(changes)

    async def _watch(self, on_changes: Callable[[Sequence[Change[KeptT]]], None]) -> None:
        query = {
            **self._selectors,
            "watch": "true",
            "allowWatchBookmarks": "true",
            "resourceVersion": self._reflection.version or "",
            "timeoutSeconds": str(int(WATCH_SECONDS * self._rng.uniform(1, 2))),
        }
        self.requests += 1
        async with self._api.watch(self._path, query=query, idle_seconds=IDLE_SECONDS) as events:
            if self._must_check_version:
                await self._check_version()
            if self.problem:
                log.info("follows %s again", self._path)
            self._note_answer()
            try:
                async for event in events:
                    change = self._reflection.apply_event(event)
                    self._note_success()
                    if change is not None:
                        on_changes((change,))
                        await checkpoint()  # events that arrive together would not let other tasks run
            except TimedOut as error:
                log.debug("%s: watching again: %s", self._path, error)

    async def _check_version(self) -> None:
        """Check that the server still has the version that the watch starts from.

        During an outage the server may have been restored from a backup. Its versions are then lower than ours, and the
        watch would send nothing until they catch up, which may take days.

        :raises Gone: the server no longer has the version.
        """
        self.requests += 1
        query = {**self._selectors, "limit": "1"}
        page = await self._api.request(
            "GET", self._path, query=query, timeout_seconds=LIST_SECONDS, each=lambda item: None
        )
        self._must_check_version = False
        if self._reflection.is_ahead_of(page):
            raise Gone(410, "", "the server has gone back to an older version, as after a restored backup")

    async def _wait(self, seconds: float, *, is_outage: bool) -> None:
        """Wait for `seconds`. During an outage, stop waiting when the server answers another request of this process.

        That happens at most once in `MAX_PAUSE_SECONDS`, because the server may be failing only for this reflector.
        """
        if not is_outage or not isinstance(self._api, SupportsRecovery):
            await sleep(seconds)
            return
        end = current_time() + seconds
        with move_on_at(end):
            await sleep(max(0.0, self._woken_at + MAX_PAUSE_SECONDS - current_time()))
            await self._api.recovered()
            self._woken_at = current_time()
            await sleep(RECOVERY_SECONDS * self._rng.random())

    def _note_success(self) -> None:
        self._note_answer()
        self._backoff.reset()

    def _note_answer(self) -> None:
        self.problem = ""
        self._throttles = 0
        if self.refusal.value:
            self.refusal.set("")

    def _next_pause(self) -> float:
        return self._backoff.next(self._rng.random())
