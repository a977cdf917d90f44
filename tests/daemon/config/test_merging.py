"""Large snapshots are merged beside the event loop, in real time and real threads."""

from __future__ import annotations

import threading  # noqa: TID251 a thread is to wait until the event loop has gone on
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import pytest
from anyio import create_task_group, fail_after, sleep_forever
from tests.support.waiting import until

from kubevip import Desired, Feed, Instance, Kind, Latest, Section, Snapshot
from kubevip._plugins.plugin import built_in, load_plugin
from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._config import parts as resolution
from kubevip_daemon._config.resolve import resolve_shared
from kubevip_daemon._config.sources import Sources

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from kubevip_daemon._config.resolve import SharedSettings

pytestmark = pytest.mark.anyio

BASE = Desired(instances=(Instance(kind=Kind.SOURCE, name="told", section=Section(provider="static")),))


class Slow:
    """Resolving that begins, and goes on only when the test lets it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.began = threading.Event()
        self.may_go_on = threading.Event()
        self._resolve = resolve_shared
        monkeypatch.setattr(resolution, "resolve_shared", self)
        monkeypatch.setattr(resolution, "PER_TURN", -1)  # every snapshot counts as large

    def __call__(self, *args: object) -> SharedSettings:
        self.began.set()
        assert self.may_go_on.wait(5), "the event loop stood still meanwhile"
        return self._resolve(*args)


@asynccontextmanager
async def followed() -> AsyncGenerator[tuple[Sources, Feed]]:
    merged = Sources(
        BASE, PluginRegistry([load_plugin(built_in())]), status=Latest(Snapshot()), report=lambda problems, digest: None
    )
    feeds: Latest[Feed | None] = Latest(None)

    class Source:
        async def run(self, feed: Feed) -> None:
            feeds.set(feed)
            await sleep_forever()

    with fail_after(10):
        async with create_task_group() as tg:
            tg.start_soon(merged.run)
            tg.start_soon(merged.follow, "told", Source())
            feed = await feeds.wait_until(lambda feed: feed is not None)
            assert feed is not None
            yield merged, feed
            tg.cancel_scope.cancel()


async def test_event_loop_goes_on_while_the_core_resolves(monkeypatch: pytest.MonkeyPatch) -> None:
    async with followed() as (merged, feed):
        slow = Slow(monkeypatch)
        feed.publish(Desired(digest="first"))
        await until(slow.began.is_set)
        feed.publish(Desired(digest="second"))
        assert merged.wanted.value is not None
        assert merged.wanted.value.digest == ""
        slow.may_go_on.set()
        await merged.wanted.wait_until(lambda resolved: resolved is not None and resolved.digest.startswith("second"))


async def test_daemon_stops_at_once_while_the_core_resolves(monkeypatch: pytest.MonkeyPatch) -> None:
    async with followed() as (merged, feed):
        slow = Slow(monkeypatch)
        feed.publish(Desired(digest="first"))
        await until(slow.began.is_set)
    assert merged.wanted.value.digest == ""  # it stopped before the result was there
    slow.may_go_on.set()
