"""A reconciler over fake services."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path
from random import Random
from typing import Any

from anyio import CancelScope, create_task_group, current_time, sleep, sleep_forever
from attrs import frozen

from kubevip import (
    Backend,
    CheckResult,
    Group,
    Health,
    Host,
    Kind,
    Latest,
    Listener,
    ListenerHealth,
    LoadBalancer,
    Provider,
    Serving,
    Target,
    VirtualIP,
)
from kubevip._runtime.context import Context, Observers
from kubevip._runtime.reconciler import Reconciler
from kubevip._runtime.resolved import Resolved, ResolvedInstance
from kubevip._runtime.status_store import StatusStore
from kubevip.errors import ElectionError, Permanent
from kubevip.testing import FakeAnnouncer, FakeProxy, ManualElection, Recorder, make_host
from kubevip_daemon._process.events.move_logs import logging_moves


@frozen
class NoConfig:
    generation: int = 0


class Rig:
    """A reconciler over fakes, all of which record into one list."""

    def __init__(self, state_dir: Path) -> None:
        self.record = Recorder()
        self.election = ManualElection(self.record)
        self.outer = FakeAnnouncer(self.record, leave_seconds=0.1, name="address")
        self.inner = FakeAnnouncer(self.record, name="arp")
        self.proxy = FakeProxy(self.record)
        self.opening: dict[str, Exception | None] = {}
        self.store = StatusStore(node="n1", instance="test")
        self.observers = Observers()
        self.context = Context(store=self.store, observers=self.observers, rng=Random(1))
        self.reconciler = Reconciler(make_host(state_dir), self.context, released=lambda: self.record("released"))
        self.wanted: Latest[Resolved | None] = Latest(None)
        services = {
            (Kind.ELECTION, "raft"): self.election,
            (Kind.ANNOUNCER, "address"): self.outer,
            (Kind.ANNOUNCER, "arp"): self.inner,
            (Kind.PROXY, "tcp"): self.proxy,
        }
        self.providers = {key: self._provider(key[1], service) for key, service in services.items()}

    def _provider(self, name: str, service: object) -> Provider[NoConfig, Any]:
        def open_fake(config: NoConfig, host: Host) -> AbstractAsyncContextManager[Any]:
            return self._open(name, service)

        return Provider(name=name, summary="", config=NoConfig, open=open_fake, protocols=("tcp",))

    @asynccontextmanager
    async def _open(self, name: str, service: object) -> AsyncGenerator[Any]:
        if (refusal := self.opening.get(name)) is not None:
            raise refusal
        self.record(f"open {name}")
        try:
            yield service
        finally:
            self.record(f"close {name}")

    def resolved(self, *vips: VirtualIP, balancers: tuple[LoadBalancer, ...] = (), generation: int = 0) -> Resolved:
        instances = tuple(
            ResolvedInstance(kind=kind, name=name, provider=provider, config=NoConfig(generation))
            for (kind, name), provider in self.providers.items()
        )
        groups = tuple(Group(name=name, election="raft") for name in dict.fromkeys(vip.group for vip in vips))
        return Resolved(instances=instances, groups=groups, vips=vips, load_balancers=balancers)

    @asynccontextmanager
    async def running(self, resolved: Resolved) -> AsyncGenerator[None]:
        async with logging_moves(self.context), create_task_group() as tg:
            tg.start_soon(self.reconciler.run, self.wanted)
            self.wanted.set(resolved)
            await sleep(0.1)
            yield
            tg.cancel_scope.cancel()

    async def change(self, resolved: Resolved, seconds: float = 1.0) -> None:
        self.record.clear()
        self.wanted.set(resolved)
        await sleep(seconds)


API = VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api")
WEB = VirtualIP(name="web", address=IPv4Address("192.0.2.2"), group="web")
BOUND = LoadBalancer(name="apiserver", protocol="tcp", proxy="tcp", port=6443, bind_to=("api",))
SHOP = LoadBalancer(name="shop", protocol="tcp", proxy="tcp", port=80)


class RelievedElection(ManualElection):
    """An election that places its groups elsewhere when it is asked to, or hangs."""

    def __init__(self, record: Callable[[str], None], seconds: float) -> None:
        super().__init__(record)
        self._note = record
        self._seconds = seconds

    async def relieve(self) -> None:
        await sleep(self._seconds)
        self._note("relieved")


class GivingAway(ManualElection):
    """Places its groups elsewhere, and returns when none of their addresses is up here."""

    async def relieve(self) -> None:
        for group, candidacy in self.candidacies.items():
            self.follow(group, "n2", seconds=10)
            assert candidacy.withdrawn is not None
            await candidacy.withdrawn()


class MarkedElection(ManualElection):
    """Knows its nodes by marks."""

    def marks(self, group: str) -> tuple[str, ...]:
        return (f"n1 of {group}", f"n2 of {group}")


class DrainingProxy:
    """A proxy whose listeners have connections that would drain for ever."""

    @asynccontextmanager
    async def serve(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Serving]:
        drained = CancelScope(shield=True, deadline=math.inf)

        class Draining:
            def set_backends(self, backends: Sequence[Backend]) -> None:
                pass

            def set_drain(self, seconds: float) -> None:
                drained.deadline = current_time() + seconds

        try:
            yield Draining()
        finally:
            with drained:
                await sleep_forever()


class Refused(Permanent, ElectionError):
    pass


class FakeCheck:
    """A health check that answers `is_good`."""

    is_good = True

    async def probe(self, target: Target) -> CheckResult:
        return CheckResult(is_good=self.is_good, reason="" if self.is_good else "/readyz: 500")


class Watching(FakeAnnouncer):
    """Reports the health of the prepared address."""

    outlook: Latest[Health]

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[Latest[Health]]:
        self.outlook = Latest(Health())
        yield self.outlook


def fitness_of(rig: Rig) -> list[int]:
    return [group.fitness for group in rig.store.snapshot().groups]


class Crashing(FakeProxy):
    """Reports every listener as broken."""

    def serve(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> Any:
        report(ListenerHealth(problem="its workers keep ending", is_broken=True))
        return super().serve(listener, report)
