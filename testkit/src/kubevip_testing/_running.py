"""Runs a whole node inside a test, without configuration files, signals or a parent process.

The test passes the desired state and the providers (the services of plugins, real or fake) to `running_app`. It can
then change the desired state, and wait for the node's status.

`kubevip.abc` describes the seven kinds of service, such as announcers, agents and observers.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import create_task_group, move_on_after
from attrs import evolve, field, frozen

from kubevip._contract.desired import Desired, Instance, Kind, Section
from kubevip._contract.toolbox.latest import Latest
from kubevip._plugins.plugin import Origin, Plugin, built_in, load_plugin
from kubevip._plugins.registry import PluginRegistry
from kubevip._runtime.status_store import StatusStore
from kubevip.abc import Provider
from kubevip_daemon._config.sources import Sources
from kubevip_daemon._process.wiring import Core
from kubevip_testing._duty import plain_failures
from kubevip_testing._fakes import make_host

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
    from pathlib import Path

    from kubevip._contract.calls.feed import Feed
    from kubevip._contract.calls.host import Host
    from kubevip._contract.snapshot import Snapshot
    from kubevip.abc import (
        AgentProvider,
        AnnouncerProvider,
        AnyProvider,
        CheckProvider,
        ConfigSource,
        ElectionProvider,
        ObserverProvider,
        ProxyProvider,
        SourceProvider,
    )

#: The source that publishes the test's desired state.
TEST_SOURCE = "desired-by-the-test"


@frozen
class _Nothing:
    """There is nothing to configure."""


@frozen(eq=False)
class _TestSource:
    """The configuration source that publishes each desired state that the test sets."""

    desired: Latest[Desired]

    async def run(self, feed: Feed) -> None:
        seen: Desired | None = None
        while True:
            seen = await self.desired.wait_for_change(seen)
            feed.publish(seen)


@frozen(kw_only=True, eq=False)
class RunningApp:
    """The object with which your test observes and controls the node that `running_app` has started."""

    _desired: Latest[Desired] = field(alias="desired")
    _board: StatusStore = field(alias="board")
    _sources: Sources = field(alias="sources")

    def status(self) -> Snapshot:
        """Return the node's current status."""
        return self._board.snapshot()

    def set(self, desired: Desired) -> None:
        """Replace the node's configuration (its desired state) with `desired`."""
        self._desired.set(desired)

    def reload(self) -> None:
        """Ask all configuration sources to read their input again, as SIGHUP does."""
        self._sources.read_again()

    async def wait_until(self, test: Callable[[Snapshot], bool], *, seconds: float = 10.0) -> Snapshot:
        """Wait until the function `test` returns true for the node's status, and return that status.

        :raises AssertionError: if `test` has not returned true within `seconds`. The message shows the last status.
        """
        with move_on_after(seconds):
            return await self._board.published.wait_until(test)
        raise AssertionError(f"not within {seconds:g} s: {self.status()}")


@asynccontextmanager
async def running_app(
    desired: Desired,
    *,
    state_dir: Path,
    elections: Iterable[ElectionProvider] = (),
    announcers: Iterable[AnnouncerProvider] = (),
    proxies: Iterable[ProxyProvider] = (),
    sources: Iterable[SourceProvider] = (),
    agents: Iterable[AgentProvider] = (),
    checks: Iterable[CheckProvider] = (),
    observers: Iterable[ObserverProvider] = (),
    node_name: str = "n1",
    seed: int = 1,
) -> AsyncGenerator[RunningApp]:
    """Run kubevip's core inside your test, with the configuration `desired`, while the `async with` block runs.

    When the block ends, the core withdraws its virtual IPs and closes its services.

    The configuration can use the providers that you pass, and the two providers that are built into the core: the
    election "single" and the source "static".

    :param state_dir: an existing directory in which the services can store their files.
    """
    given: tuple[tuple[Kind, Iterable[AnyProvider]], ...] = (
        (Kind.ELECTION, elections),
        (Kind.ANNOUNCER, announcers),
        (Kind.PROXY, proxies),
        (Kind.SOURCE, sources),
        (Kind.AGENT, agents),
        (Kind.CHECK, checks),
        (Kind.OBSERVER, observers),
    )
    wanted = Latest(desired)

    @asynccontextmanager
    async def open_source(config: _Nothing, host: Host) -> AsyncGenerator[ConfigSource]:
        yield _TestSource(wanted)

    source = Provider(name=TEST_SOURCE, summary="The test's desired state", config=_Nothing, open=open_source)
    providers = [(kind, provider) for kind, some in given for provider in some]
    plugin = Plugin(
        origin=Origin(name="test", distribution="the test", load=lambda: None),
        providers=((Kind.SOURCE, source), *providers),
    )
    section = Section(provider=TEST_SOURCE)
    base = Desired(instances=(Instance(kind=Kind.SOURCE, name=TEST_SOURCE, section=section),))

    async def status() -> Mapping[str, object]:
        return core.prepare_status(core.store.snapshot())()

    host = evolve(make_host(state_dir, node_name=node_name, seed=seed), status=status)
    core = Core(base, PluginRegistry([load_plugin(built_in()), plugin]), host)
    with plain_failures():
        async with create_task_group() as tg:
            tg.start_soon(core.run)
            await core.sources.has_published.wait()
            await core.wait_until_applied()
            yield RunningApp(desired=wanted, board=core.store, sources=core.sources)
            tg.cancel_scope.cancel()
