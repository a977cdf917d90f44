"""The merger of all sources: its result, refusals, and the log."""

from __future__ import annotations

import logging
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, Any

import pytest
from anyio import create_task_group, fail_after, move_on_after, sleep, sleep_forever, to_thread
from anyio.lowlevel import checkpoint
from attrs import evolve

from kubevip import (
    Backend,
    Desired,
    Feed,
    Group,
    Instance,
    Kind,
    LoadBalancer,
    Place,
    Places,
    Problem,
    Provider,
    Section,
    Severity,
    VirtualIP,
)
from kubevip._plugins.plugin import Origin, Plugin, built_in, load_plugin
from kubevip._plugins.registry import PluginRegistry
from kubevip._runtime.status_store import StatusStore
from kubevip_daemon._config.reports import fold
from kubevip_daemon._config.resolve import resolve
from kubevip_daemon._config.sources import Sources
from kubevip_daemon._config.validation import problems_to_log

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


def source(name: str) -> Instance:
    return Instance(kind=Kind.SOURCE, name=name, section=Section(provider="static"))


def announcing() -> PluginRegistry:
    from kubevip._plugins.builtin import SingleConfig

    bgp: Provider[Any, Any] = Provider(name="bgp", summary="", config=SingleConfig, open=lambda config, host: None)
    plugin = Plugin(origin=Origin(name="bgp", distribution="x", load=lambda: None), providers=((Kind.ANNOUNCER, bgp),))
    return PluginRegistry([load_plugin(built_in()), plugin])


def vip(name: str, last: int) -> VirtualIP:
    return VirtualIP(name=name, address=IPv4Address(f"192.0.2.{last}"), group="all", announcers=("bgp",))


GROUP = Group(name="all", election="single")
ONE = Desired(groups=(GROUP,), vips=(vip("api", 1),), digest="aaaaaaaa", text_digest="0123abcd")
BROKEN = Problem(place=Place(file="config.yaml", line=3), message="expected a mapping")


class Rig:
    """Two sources, "first" and "second", that publish the test's snapshots."""

    def __init__(self, loaded: Mapping[str, Desired] | None = None) -> None:
        self.store = StatusStore(node="n1", instance="test")
        base = Desired(instances=(source("first"), source("second")))
        self.sources = Sources(
            base, announcing(), status=self.store.published, report=self.store.report_configuration, loaded=loaded
        )
        self.feeds: dict[str, Feed] = {}

    async def run(self, feed: Feed) -> None:
        self.feeds[f"{len(self.feeds)}"] = feed
        await sleep_forever()

    async def start(self, tg: Any) -> tuple[Feed, Feed]:
        tg.start_soon(self.sources.run)
        for name in ("first", "second"):
            tg.start_soon(self.sources.follow, name, self)
            await sleep(0.1)
        return self.feeds["0"], self.feeds["1"]

    async def publish(self, feed: Feed, *snapshots: Desired) -> None:
        for desired in snapshots:
            feed.publish(desired)
            await sleep(0.1)

    def refused(self) -> tuple[Problem, ...]:
        return self.sources.refused.problems if self.sources.refused is not None else ()

    @property
    def wanted(self) -> list[tuple[str, int]]:
        resolved = self.sources.wanted.value
        assert resolved is not None
        return [(it.name, int(it.address) & 0xFF) for it in resolved.vips]


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> Rig:
    async def at_once(merge: Callable[[], object], **how: object) -> object:
        await checkpoint()
        return merge()

    monkeypatch.setattr(to_thread, "run_sync", at_once)  # real threads know nothing of virtual time
    return Rig()


async def test_sources_are_merged(rig: Rig) -> None:
    async with create_task_group() as tg:
        first, second = await rig.start(tg)
        assert not rig.sources.has_published.is_set()
        await rig.publish(second, Desired(vips=(vip("web", 2),)))
        await rig.publish(first, ONE)
        assert rig.sources.has_published.is_set()
        assert rig.wanted == [("api", 1), ("web", 2)]
        tg.cancel_scope.cancel()


async def test_first_configured_source_wins_when_names_are_equal(rig: Rig) -> None:
    async with create_task_group() as tg:
        first, second = await rig.start(tg)
        await rig.publish(second, Desired(groups=(GROUP,), vips=(vip("api", 9), vip("web", 2))))
        await rig.publish(first, ONE)
        assert rig.wanted == [("api", 1), ("web", 2)]
        assert any("api" in problem.message for problem in rig.store.problems)
        tg.cancel_scope.cancel()


async def test_newest_snapshot_of_a_source_replaces_its_last(rig: Rig) -> None:
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        await rig.publish(first, ONE)
        await rig.publish(first, evolve(ONE, vips=(vip("web", 2),)))
        assert rig.wanted == [("web", 2)]
        tg.cancel_scope.cancel()


async def test_snapshot_changes_nothing_when_it_says_nothing_new(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="kubevip.config")
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        await rig.publish(first, ONE)
        before = rig.sources.wanted.value
        await rig.publish(first, evolve(ONE))
        assert rig.sources.wanted.value is before
        assert [record.getMessage() for record in caplog.records] == [
            "configuration in effect source=first digest=0123abcd"
        ]
        tg.cancel_scope.cancel()


async def test_refusal_is_shown_until_a_good_snapshot_follows(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        await rig.publish(first, ONE)
        caplog.clear()
        first.reject([BROKEN])
        first.reject([BROKEN])  # as one that polls does; the log has it once
        assert rig.wanted == [("api", 1)]
        assert rig.refused() == (BROKEN,)
        assert caplog.messages == [
            "config.yaml:3: expected a mapping",
            "config.yaml is refused: the previous configuration stays in effect",
        ]
        await rig.publish(first, ONE)  # mended: the same as before
        assert rig.refused() == ()
        tg.cancel_scope.cancel()


async def test_refusal_of_one_source_hides_no_other(rig: Rig) -> None:
    async with create_task_group() as tg:
        first, second = await rig.start(tg)
        first.reject([BROKEN])
        second.reject([evolve(BROKEN, message="later")])
        await rig.publish(second, Desired())
        assert rig.refused() == (BROKEN,)
        tg.cancel_scope.cancel()


async def test_snapshot_of_a_source_stands_when_the_source_restarts(rig: Rig) -> None:
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        await rig.publish(first, ONE)
        async with create_task_group() as inner:
            inner.start_soon(rig.sources.follow, "first", rig)
            await sleep(1)
            inner.cancel_scope.cancel()
        assert rig.wanted == [("api", 1)]
        tg.cancel_scope.cancel()


async def test_snapshot_goes_when_its_source_is_no_longer_named(rig: Rig) -> None:
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        await rig.publish(first, evolve(ONE, instances=(source("third"),)))
        tg.start_soon(rig.sources.follow, "third", rig)
        await sleep(0.1)
        await rig.publish(rig.feeds["2"], Desired(vips=(vip("web", 2),)))
        rig.feeds["2"].reject([BROKEN])
        assert rig.wanted == [("api", 1), ("web", 2)]
        await rig.publish(first, ONE)
        assert rig.wanted == [("api", 1)]
        assert rig.refused() == ()
        await rig.publish(rig.feeds["2"], Desired(vips=(vip("late", 3),)))
        assert rig.wanted == [("api", 1)]
        tg.cancel_scope.cancel()


async def test_problem_is_logged_again_when_it_comes_back(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    lost = evolve(vip("lost", 3), group="nowhere")
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        for _ in range(2):
            await rig.publish(first, evolve(ONE, vips=(lost,)))
            await rig.publish(first, evolve(ONE, vips=(lost, vip("web", 2))))
            await rig.publish(first, ONE)
        tg.cancel_scope.cancel()
    told = [record for record in caplog.records if "virtual IP 'lost'" in record.getMessage()]
    assert len(told) == 2
    assert rig.store.problems == ()


async def test_sources_log_warnings_as_warnings(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    unused = evolve(ONE, groups=(GROUP, Group(name="unused", election="nobody")))
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        await rig.publish(first, unused)
        assert rig.wanted == [("api", 1)]
        resolved = rig.sources.wanted.value
        assert resolved is not None
        levels = {str(problem): problem.severity for problem in resolved.problems}
        for record in caplog.records:
            expected = logging.WARNING if levels[record.getMessage()] is Severity.WARNING else logging.ERROR
            assert record.levelno == expected
        tg.cancel_scope.cancel()


async def test_reload_reaches_every_source(rig: Rig) -> None:
    async with create_task_group() as tg:
        first, second = await rig.start(tg)
        rig.sources.reload.set(1)
        assert (first.reload.value, second.reload.value) == (1, 1)
        assert first.status is rig.store.published
        tg.cancel_scope.cancel()


async def test_sources_log_a_change_only_when_a_person_made_it(caplog: pytest.LogCaptureFixture) -> None:
    """A snapshot with a digest comes from a file that a person changed; objects of a cluster change all the time."""
    caplog.set_level(logging.INFO, logger="kubevip.config")

    def wanted(port: int, *, digest: str = "") -> Desired:
        backends = (Backend(address="192.0.2.9", port=port),)
        balancer = LoadBalancer(name="shop", protocol="tcp", proxy="tcp", port=80, bind_to=("api",), backends=backends)
        return evolve(ONE, load_balancers=(balancer,), digest=digest)

    rig = Rig()
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        first.publish(wanted(1))
        await sleep(1)
        before = len(caplog.messages)
        seen = rig.sources.wanted.value
        for port in range(2, 10):
            first.publish(wanted(port))
            await sleep(1)
            assert rig.sources.wanted.value is not seen
            seen = rig.sources.wanted.value
        assert rig.sources.since is None
        assert caplog.messages[before:] == []
        first.publish(wanted(9, digest="a" * 8))
        await sleep(1)
        assert "configuration in effect source=first digest=0123abcd" in caplog.messages[before:]
        assert rig.sources.since is not None
        tg.cancel_scope.cancel()


async def test_source_need_not_repeat_what_was_loaded(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="kubevip.config")
    rig = Rig(loaded={"first": ONE})
    assert rig.sources.has_published.is_set()
    assert rig.wanted == [("api", 1)]
    assert caplog.messages == ["configuration in effect source=first digest=0123abcd"]
    async with create_task_group() as tg:
        first, second = await rig.start(tg)
        assert (first.known, second.known) == ("0123abcd", "")
        tg.cancel_scope.cancel()


async def test_source_publishes_all_when_it_restarts_after_a_refusal() -> None:
    rig = Rig(loaded={"first": ONE})
    async with create_task_group() as tg:
        first, _ = await rig.start(tg)
        first.reject([BROKEN])
        tg.start_soon(rig.sources.follow, "first", rig)
        await sleep(0.1)
        assert rig.feeds["2"].known == ""
        tg.cancel_scope.cancel()


def test_fold_counts_items_that_one_setting_leaves_out() -> None:
    setting = Place(file="source k8s", path=("group",))
    elsewhere = Place(file="config.yaml", line=3)
    no_group = Problem(place=setting, message="group 'apps' is left out: no election is configured")
    reason = "it needs group 'apps'"
    left_out = [
        Problem(place=setting, message=f"virtual IP '192.0.2.{last}' is left out: {reason}", reason=reason)
        for last in range(1, 201)
    ]
    other = Problem(place=elsewhere, message="virtual IP 'x' is left out: it needs group 'apps'")
    warning = Problem(place=elsewhere, message="did you mean 'web'?", severity=Severity.WARNING)
    assert [str(problem) for problem in fold([no_group, *left_out, no_group, other, warning, warning])] == [
        "source k8s: group: group 'apps' is left out: no election is configured",
        "source k8s: group: virtual IP '192.0.2.1' is left out: it needs group 'apps' (and 199 more)",
        "config.yaml:3: virtual IP 'x' is left out: it needs group 'apps'",
        "config.yaml:3: did you mean 'web'?",
    ]


def test_problems_of_a_text_are_told_by_their_cause() -> None:
    """Each object of a cluster that is left out gets a problem: its owner waits for it."""

    def place(number: int, line: int) -> Places:
        return Places(root=Place(file="config.yaml" if line else f"Service shop/{number}", line=line))

    def told(*lines: int) -> list[str]:
        vips = tuple(
            evolve(vip(f"v{number}", number), group=f"g{number}", places=place(number, line))
            for number, line in enumerate(lines, 1)
        )
        found = problems_to_log(resolve([Desired(vips=vips)], announcing()))
        return [str(problem).partition(", so no machine")[0] for problem in found]

    assert told(3, 4) == ["config.yaml:3: group: no election is configured"]
    assert told(0) == [
        "Service shop/1: group: group 'g1' is left out: no election is configured",
        "Service shop/1: group: virtual IP 'v1' is left out: it needs group 'g1'",
    ]


async def test_reload_waits_for_the_verdict_on_a_second_file(tmp_path) -> None:
    class Slow:
        async def run(self, feed: Feed) -> None:
            await feed.reload.wait_until(bool)
            await sleep(5)
            feed.reject([BROKEN])

    section = Section(provider="file", data={"path": str(tmp_path / "more.yaml")})
    base = Desired(instances=(Instance(kind=Kind.SOURCE, name="more", section=section), source("silent")))
    store = StatusStore(node="n1", instance="test")
    sources = Sources(base, PluginRegistry.load(["file"]), status=store.published, report=store.report_configuration)
    async with create_task_group() as tg:
        tg.start_soon(sources.follow, "more", Slow())
        tg.start_soon(sources.follow, "silent", Rig())
        await sleep(1)
        refusal = await sources.read_and_wait()
        assert (refusal.origin, refusal.problems) == ("config.yaml", (BROKEN,))
        tg.cancel_scope.cancel()


async def test_reload_is_answered_when_its_edit_restarts_a_file(tmp_path) -> None:
    """The first source ends before it has read again. The text is unchanged, which spares a source its verdict."""

    class Once:
        async def run(self, feed: Feed) -> None:
            if feed.known != ONE.text_digest:
                feed.publish(ONE)
            await feed.reload.wait_until(bool)

    async def follow_twice() -> None:
        for _ in range(2):
            await sources.follow("more", Once())

    section = Section(provider="file", data={"path": str(tmp_path / "more.yaml")})
    base = Desired(instances=(Instance(kind=Kind.SOURCE, name="more", section=section),))
    store = StatusStore(node="n1", instance="test")
    sources = Sources(base, PluginRegistry.load(["file"]), status=store.published, report=store.report_configuration)
    async with create_task_group() as tg:
        tg.start_soon(follow_twice)
        await sleep(1)
        with fail_after(10):
            assert await sources.read_and_wait() is None


async def test_reload_reports_the_refusal_of_any_source(rig: Rig) -> None:
    async with create_task_group() as tg:
        _, second = await rig.start(tg)
        assert await rig.sources.read_and_wait() is None
        second.reject([BROKEN])
        assert (await rig.sources.read_and_wait()).problems == (BROKEN,)
        tg.cancel_scope.cancel()


async def test_reload_does_not_wait_for_a_source_that_is_a_file_no_more(tmp_path) -> None:
    section = Section(provider="file", data={"path": str(tmp_path / "more.yaml")})
    store = StatusStore(node="n1", instance="test")
    feeds = Rig()
    sources = Sources(
        Desired(instances=(source("first"),)),
        PluginRegistry.load(["file"]),
        status=store.published,
        report=store.report_configuration,
    )
    async with create_task_group() as tg:
        tg.start_soon(sources.run)
        tg.start_soon(sources.follow, "first", feeds)
        await sleep(1)
        for more in (Instance(kind=Kind.SOURCE, name="more", section=section), source("more")):
            await feeds.publish(feeds.feeds["0"], Desired(instances=(more,)))
            with move_on_after(1):
                await sources.follow("more", feeds)
        with fail_after(10):
            assert await sources.read_and_wait() is None
        tg.cancel_scope.cancel()
