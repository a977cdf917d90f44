"""Following a collection through every way in which a connection to the API ends; in virtual time."""

from __future__ import annotations

from contextlib import asynccontextmanager
from random import Random
from typing import TYPE_CHECKING, Any

import pytest
from anyio import Event, create_task_group, current_time, move_on_after, sleep, sleep_forever
from anyio.lowlevel import checkpoint

from kubevip_k8s import (
    CONFIG_MAPS,
    BadAnswer,
    Forbidden,
    Gone,
    Reflector,
    ServerError,
    TimedOut,
    TooManyRequests,
    Unreachable,
)
from kubevip_k8s._cache.reflector import SLICE_CHANGES
from kubevip_k8s._errors import TooLarge

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence

    from kubevip_k8s import ApiError, Change, JsonObject

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


def thing(name: str, version: int) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "shop", "resourceVersion": str(version)}}


def whole(found: JsonObject) -> JsonObject:
    return found


class Script:
    """An API whose lists are `things`; each watch plays the next of `watches`, the last one again and again."""

    def __init__(self, *watches: Sequence[object]) -> None:
        self.things = [thing("a", 1)]
        self.watches = list(watches)
        self.lists: list[ApiError] = []
        self.asked: list[tuple[float, Mapping[str, str]]] = []

    async def request(
        self, method: str, path: str, *, query: Mapping[str, str], each: Callable[[object], None], **_: object
    ) -> JsonObject:
        self.asked.append((current_time(), dict(query)))
        await sleep(0.01)
        if self.lists:
            raise self.lists.pop(0)
        for thing in self.things:
            each(thing)
        return {"metadata": {"resourceVersion": "5"}}

    @asynccontextmanager
    async def watch(
        self, path: str, *, query: Mapping[str, str], idle_seconds: float
    ) -> AsyncGenerator[AsyncIterator[JsonObject]]:
        self.asked.append((current_time(), dict(query)))
        await sleep(0.01)
        play = self.watches.pop(0) if len(self.watches) > 1 else self.watches[0]
        if play and isinstance(play[0], Exception):
            raise play[0]
        events = self._play(play)
        try:
            yield events
        finally:
            await events.aclose()

    async def _play(self, play: Sequence[object]) -> AsyncGenerator[Any]:
        for step in play:
            if isinstance(step, Exception):
                raise step
            if isinstance(step, float):
                await sleep(step)
            else:
                yield step


FOR_EVER = (1e9,)


async def follow(script: Script, seconds: float) -> tuple[Reflector[JsonObject], list[tuple[str, str]]]:
    told: list[tuple[str, str]] = []

    def tell(changes: Sequence[Change[JsonObject]]) -> None:
        told.extend((change.kind.value, change.key[1]) for change in changes)

    reflector = Reflector(script, CONFIG_MAPS, keep=whole, rng=Random(1), namespace="shop")
    with move_on_after(seconds):
        await reflector.run(tell)
    return reflector, told


async def test_reflector_watches_from_the_version_of_the_list() -> None:
    script = Script(FOR_EVER)
    reflector, told = await follow(script, 1)
    assert told == [("added", "a")]
    assert reflector.synced.value
    assert [query.get("resourceVersion") for _, query in script.asked] == [None, "5"]
    assert script.asked[1][1]["allowWatchBookmarks"] == "true"


async def test_reflector_lists_in_smaller_pages_after_a_bad_answer() -> None:
    script = Script((0.1, BadAnswer("a line that is too long")), FOR_EVER)
    script.lists = [TooLarge("too long"), TooLarge("too long")]
    reflector, told = await follow(script, 5)
    assert [query.get("limit") for _, query in script.asked] == ["500", "62", "7", None, "14", None]
    assert (told, reflector.problem) == ([("added", "a")], "")


async def test_reflector_pauses_while_it_tells_a_long_list() -> None:
    script = Script(FOR_EVER)
    script.things = [thing(f"t{number}", number) for number in range(1000)]
    told, in_a_turn, at_once = list[str](), list[int](), list[bool]()
    reflector = Reflector(script, CONFIG_MAPS, keep=whole, rng=Random(1))

    def tell(changes: Sequence[Change[JsonObject]]) -> None:
        if not told:
            tg.start_soon(look)
        told.extend(change.key[1] for change in changes)
        at_once.append(reflector.synced.value)

    async def look() -> None:
        while len(told) < 1000:
            before = len(told)
            await checkpoint()
            in_a_turn.append(len(told) - before)

    async with create_task_group() as tg:
        tg.start_soon(reflector.run, tell)
        await sleep(1)
        tg.cancel_scope.cancel()
    assert len(told) == 1000
    assert max(in_a_turn) <= 2 * SLICE_CHANGES  # trio: of two tasks whose turn it is either goes first
    assert at_once == [False] * (len(at_once) - 1) + [True]  # synced with the last slice, and not before


async def test_reflector_keeps_only_what_keep_returns() -> None:
    script = Script(({"type": "MODIFIED", "object": thing("a", 7)}, 1e9))
    told: list[Change[str]] = []
    reflector = Reflector(script, CONFIG_MAPS, keep=lambda found: str(found["metadata"]), rng=Random(1))
    with move_on_after(1):
        await reflector.run(told.extend)
    old, new = str(thing("a", 1)["metadata"]), str(thing("a", 7)["metadata"])
    assert [(change.old, change.object) for change in told] == [(None, old), (old, new)]
    assert reflector.objects == {("shop", "a"): new}


async def test_reflector_resumes_when_a_watch_ends() -> None:
    bookmark = {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "40"}}}
    script = Script((10.0, bookmark, 10.0), FOR_EVER)
    await follow(script, 60)
    assert [query.get("resourceVersion") for _, query in script.asked] == [None, "5", "40"]


@pytest.mark.parametrize(
    "failure",
    [Gone(410, "Expired", "too old"), {"type": "ERROR", "object": {"code": 410, "message": "too old"}}],
    ids=["as HTTP", "as an event"],
)
async def test_reflector_lists_again_when_its_version_is_gone(failure: object) -> None:
    script = Script((1.0, failure) if isinstance(failure, dict) else (failure,), FOR_EVER)
    async with create_task_group() as tg:

        async def change() -> None:
            await sleep(0.015)
            script.things = [thing("b", 6)]

        tg.start_soon(change)
        _, told = await follow(script, 10)
    assert told == [("added", "a"), ("deleted", "a"), ("added", "b")]


async def test_reflector_restarts_the_list_when_a_page_expired() -> None:
    script = Script(FOR_EVER)
    script.lists = [Gone(410, "Expired", "the continue token is too old")]
    reflector, told = await follow(script, 5)
    assert told == [("added", "a")]
    assert reflector.synced.value


@pytest.mark.parametrize(
    "play",
    [(), (ServerError(502, "", "<html>"),), (Forbidden(403, "Forbidden", "no"),), (0.0, TimedOut("nothing for 75 s"))],
    ids=["closed at once", "502", "403", "silent"],
)
async def test_reflector_pauses_after_each_failure(play: Sequence[object]) -> None:
    script = Script(play)
    await follow(script, 600)
    assert len(script.asked) < 45
    assert script.asked[-1][0] - script.asked[0][0] > 500


async def test_reflector_reopens_a_silent_watch_without_a_problem(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A server sends no bookmarks of a kind of which nothing has changed since it started."""
    script = Script((75.0, TimedOut("nothing for 75 s")))
    reflector, told = await follow(script, 620)
    assert (reflector.problem, caplog.messages) == ("", [])
    assert [round(at - script.asked[0][0]) for at, _ in script.asked[1:]] == [75 * turn for turn in range(9)]
    assert told == [("added", "a")]


async def test_reflector_tells_when_a_dead_watch_cannot_reopen() -> None:
    script = Script((75.0, TimedOut("nothing for 75 s")), (Unreachable("no route to host"),))
    reflector, _ = await follow(script, 80)
    assert reflector.problem == "no route to host"


class SharedScript(Script):
    """An API that other clients share: `again` is set when they are answered again."""

    def __init__(self, *watches: Sequence[object]) -> None:
        super().__init__(*watches)
        self.again = Event()

    async def recovered(self) -> None:
        await self.again.wait()

    def recover(self) -> None:
        self.again.set()
        self.again = Event()

    def asked_since(self, at: float) -> list[float]:
        return [asked_at - at for asked_at, _ in self.asked if asked_at > at]


@asynccontextmanager
async def following_after(script: SharedScript, seconds: float) -> AsyncGenerator[float]:
    """Follow `script` for `seconds`, and on inside the block; yield the current time."""
    reflector = Reflector(script, CONFIG_MAPS, keep=whole, rng=Random(1))
    async with create_task_group() as tg:
        tg.start_soon(reflector.run, lambda changes: None)
        await sleep(seconds)
        yield current_time()
        tg.cancel_scope.cancel()


async def test_reflector_goes_on_when_the_server_answers_others() -> None:
    script = SharedScript((Unreachable("connection refused"),))
    async with following_after(script, 200) as now:
        script.recover()
        await sleep(1.1)
        assert len(script.asked_since(now)) == 1


async def test_reflector_is_woken_at_most_twice_a_minute() -> None:
    """Else a reflector that fails for its own reason would retry as often as other clients are answered."""
    script = SharedScript((Unreachable("cut off by a proxy"),))
    async with following_after(script, 200) as now:
        for _ in range(600):
            script.recover()
            await sleep(0.5)
        assert len(script.asked_since(now)) <= 2 * 300 / 15
        assert len(script.asked_since(now)) >= 300 / 31


async def test_reflector_is_not_woken_after_a_refusal() -> None:
    script = SharedScript((Forbidden(403, "Forbidden", "may not watch"),))
    async with following_after(script, 200) as now:
        before = script.asked_since(now)
        script.recover()
        await sleep(1.1)
        assert script.asked_since(now) == before


async def test_reflector_says_its_problem_until_it_follows() -> None:
    script = Script((Forbidden(403, "Forbidden", "may not watch"),), (Forbidden(403, "Forbidden", "may not watch"),))
    reflector, _ = await follow(script, 5)
    assert reflector.problem == reflector.refusal.value == "403 Forbidden: may not watch"
    script = Script((Forbidden(403, "Forbidden", "may not watch"),), FOR_EVER)
    reflector, _ = await follow(script, 5)
    assert reflector.problem == reflector.refusal.value == ""


async def test_reflector_tells_an_outage_from_a_refusal() -> None:
    reflector, _ = await follow(Script((ServerError(500, "", "x"),)), 5)
    assert (reflector.problem, reflector.refusal.value) == ("500: x", "")


async def test_reflector_waits_as_long_as_the_server_asks() -> None:
    busy = TooManyRequests(429, "TooManyRequests", "later")
    busy.retry_after_seconds = 20.0
    script = Script(FOR_EVER)
    script.lists = [busy]
    await follow(script, 60)
    assert script.asked[1][0] - script.asked[0][0] >= 20.0


@pytest.mark.parametrize(("seconds", "problem"), [(25, ""), (35, "429 TooManyRequests: storage is (re)initializing")])
async def test_server_that_fills_its_cache_is_no_problem_at_first(seconds: int, problem: str) -> None:
    busy = TooManyRequests(429, "TooManyRequests", "storage is (re)initializing")
    busy.retry_after_seconds = 10.0
    script = Script(FOR_EVER)
    script.lists = [busy] * 4
    reflector, _ = await follow(script, seconds)
    assert reflector.problem == problem


async def test_reflector_keeps_its_copy_while_the_api_is_away() -> None:
    script = Script((1.0, TimedOut("gone")), (ServerError(500, "", "x"),))
    reflector, told = await follow(script, 300)
    assert told == [("added", "a")]
    assert list(reflector.objects) == [("shop", "a")]


async def test_reflector_ends_at_once_when_cancelled() -> None:
    script = Script(FOR_EVER)
    began = current_time()
    async with create_task_group() as tg:

        async def run() -> None:
            reflector = Reflector(script, CONFIG_MAPS, keep=whole, rng=Random(1))
            await reflector.run(lambda changes: None)
            await sleep_forever()

        tg.start_soon(run)
        await sleep(2)
        tg.cancel_scope.cancel()
    assert current_time() - began == pytest.approx(2, abs=0.1)
