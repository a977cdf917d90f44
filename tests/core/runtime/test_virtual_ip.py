"""One virtual IP: after any cancellation its listeners and announcers are left in order, and nothing stays."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from random import Random
from typing import Any

import pytest
from anyio import CancelScope, Event, create_task_group, fail_after, sleep, sleep_forever
from anyio.abc import TaskGroup
from anyio.lowlevel import checkpoint
from attrs import evolve

from kubevip import Health, Latest, Leading, Level, LoadBalancer, Placement, Tenure, VirtualIP
from kubevip._contract.toolbox.persistent_map import PersistentMap
from kubevip._runtime.address_mover import AddressMover
from kubevip._runtime.bound_listeners import LISTEN_SECONDS, BoundListener
from kubevip._runtime.context import Context, Observers
from kubevip._runtime.leadership.campaign import Campaign
from kubevip._runtime.leadership.delays import RISE_SECONDS
from kubevip._runtime.leadership.fitness import Fitness
from kubevip._runtime.slot import Slot
from kubevip._runtime.status_store import StatusStore
from kubevip._runtime.virtual_ip import VirtualIPTask
from kubevip.abc import Announcer, Proxy
from kubevip.errors import AnnounceError, Permanent, ProxyError
from kubevip.testing import FakeAnnouncer, FakeProxy, FakeStandbyProxy, ManualElection, Recorder

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

API = VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api", announcers=("address", "arp"))
PORT = LoadBalancer(name="port", protocol="tcp", proxy="tcp", port=6443, bind_to=("api",))

#: The order of the steps down, by the steps up; "release" comes last of all.
COUNTERPART = {
    "listen port": "close port",
    "address announce api": "address withdraw api",
    "arp announce api": "arp withdraw api",
}


class Rig:
    """A virtual IP over fakes: the listener takes 20 ms to listen, each announcer 20 ms to enter and 10 to leave."""

    def __init__(self, proxy: type[FakeProxy] = FakeProxy) -> None:
        self.record = Recorder()
        self.election = ManualElection(self.record)
        self.address = FakeAnnouncer(self.record, enter_seconds=0.02, leave_seconds=0.01, name="address")
        self.arp = FakeAnnouncer(self.record, enter_seconds=0.02, leave_seconds=0.01, name="arp")
        self.proxy = proxy(self.record, enter_seconds=0.02)
        self.announcers = (Slot[Announcer](), Slot[Announcer]())
        for slot, announcer in zip(self.announcers, (self.address, self.arp), strict=True):
            slot.put(announcer)
        self.proxies = Slot[Proxy]()
        self.proxies.put(self.proxy)
        self.store = StatusStore(node="n1", instance="test")
        self.context = Context(store=self.store, observers=Observers(), rng=Random(1))
        self.campaign = Campaign("api", AddressMover(self.context.queue))
        self.fitness = Fitness()

    @asynccontextmanager
    async def tasks(self) -> AsyncGenerator[TaskGroup]:
        async with self.campaign.mover.running(), create_task_group() as tg:
            yield tg

    def bound(self, balancer: LoadBalancer = PORT) -> BoundListener:
        return BoundListener(balancer=balancer, proxy=self.proxies)

    def task(self, vip: VirtualIP = API, *balancers: LoadBalancer) -> VirtualIPTask:
        listeners = Latest(tuple(self.bound(balancer) for balancer in balancers))
        return VirtualIPTask(vip, self.campaign, self.announcers, listeners, self.fitness, self.context)

    async def stand(self) -> None:
        await self.campaign.run(
            self.election.campaign, fitness=self.fitness.value, placement=Placement(), grace_seconds=1.0
        )

    @asynccontextmanager
    async def leading(self, *tasks: VirtualIPTask, seconds: float = 1000) -> AsyncGenerator[None]:
        async with self.tasks() as tg:
            tg.start_soon(self.fitness.run)
            tg.start_soon(self.stand)
            async with create_task_group() as items:
                for task in tasks:
                    items.start_soon(task.run)
                await sleep(0.01)
                self.election.lead("api", seconds)
                yield
                items.cancel_scope.cancel()
            tg.cancel_scope.cancel()

    @property
    def holding(self) -> list[str]:
        """The recorded words that belong to tenures."""
        return [word for word in self.record.words if word.split()[0] not in ("ready", "relay", "unready")]

    @property
    def held(self) -> list[tuple[str, bool, Health]]:
        return [(vip.name, vip.is_held, vip.health) for vip in self.store.snapshot().vips]


@pytest.fixture
def rig() -> Rig:
    return Rig()


@pytest.fixture
def ready_rig() -> Rig:
    """Return a rig whose proxy can stand by."""
    return Rig(FakeStandbyProxy)


@pytest.fixture(params=[FakeProxy, FakeStandbyProxy])
def any_rig(request: pytest.FixtureRequest) -> Rig:
    """Return a rig for each kind of proxy."""
    return Rig(request.param)


def assert_unwound(words: list[str]) -> None:
    """Everything that came up went down, the listener first, the first announcer last."""
    up = [word for word in words if word in COUNTERPART]
    down = [word for word in words if word in COUNTERPART.values()]
    order = [word for word in ("listen port", "arp announce api", "address announce api") if word in up]
    assert down == [COUNTERPART[word] for word in order], words


# Cancelled at any moment


@pytest.mark.parametrize("milliseconds", range(0, 80, 3))
async def test_cancelled_address_is_withdrawn_before_the_release(any_rig: Rig, milliseconds: int) -> None:
    async with any_rig.tasks() as tg:
        tg.start_soon(any_rig.stand)
        tg.start_soon(any_rig.task(API, PORT).run)
        await sleep(0.01)
        any_rig.election.lead("api", 1000)
        await sleep(milliseconds / 1000)
        tg.cancel_scope.cancel()
    assert_unwound(any_rig.record.words)
    assert any_rig.holding[-1] == "release api"
    assert any_rig.store.listeners.now == PersistentMap()


@pytest.mark.parametrize("milliseconds", range(0, 80, 3))
async def test_tenure_that_ends_early_leaves_nothing(any_rig: Rig, milliseconds: int) -> None:
    async with any_rig.leading(any_rig.task(API, PORT)):
        await sleep(milliseconds / 1000)
        any_rig.election.follow("api", "n2")
        await sleep(1)
        assert_unwound(any_rig.record.words)
        assert [held for _, held, _ in any_rig.held] == [False]


@pytest.mark.parametrize("passes", range(40))
async def test_cancelled_address_is_withdrawn_in_order_at_any_step(any_rig: Rig, passes: int) -> None:
    for fake in (any_rig.address, any_rig.arp, any_rig.proxy):
        fake._enter = 0.0  # all that is left are the steps of the scheduler
    async with any_rig.tasks() as tg:
        tg.start_soon(any_rig.stand)
        tg.start_soon(any_rig.task(API, PORT).run)
        await sleep(0.01)
        any_rig.election.lead("api", 1000)
        for _ in range(passes):
            await checkpoint()
        tg.cancel_scope.cancel()
    assert_unwound(any_rig.record.words)
    assert any_rig.holding[-1] == "release api"


@pytest.mark.parametrize("milliseconds", range(0, 80, 3))
async def test_address_returns_when_its_announcer_is_back(any_rig: Rig, milliseconds: int) -> None:
    async with any_rig.leading(any_rig.task(API, PORT)):
        await sleep(milliseconds / 1000)
        await any_rig.announcers[1].empty()
        assert "arp announce api" not in any_rig.record.words or "arp withdraw api" in any_rig.record.words
        await sleep(1)
        assert_unwound(any_rig.record.words)
        any_rig.record.clear()
        any_rig.announcers[1].put(any_rig.arp)
        await sleep(1)
        assert any_rig.holding == ["listen port", "address announce api", "arp announce api"]


# Failures


async def test_address_returns_after_its_announcer_crashed(rig: Rig) -> None:
    crash = Latest(0)

    class Crashing(FakeAnnouncer):
        @asynccontextmanager
        async def announce(
            self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]
        ) -> AsyncGenerator[None]:
            async with super().announce(vip, tenure, report), create_task_group() as tg:

                async def fall() -> None:
                    seen = crash.value
                    await crash.wait_for_change(seen)
                    raise AnnounceError("api: the device went away")

                tg.start_soon(fall)
                yield
                tg.cancel_scope.cancel()

    rig.announcers[1].put(Crashing(rig.record, name="arp"))
    async with rig.leading(rig.task(API, PORT)):
        await sleep(1)
        rig.record.clear()
        crash.set(1)
        await sleep(0.5)
        assert sorted(rig.record.words) == ["address withdraw api", "arp withdraw api", "close port"]
        assert rig.record.words.index("arp withdraw api") < rig.record.words.index("address withdraw api")
        assert (rig.fitness.value.value, rig.fitness.reason) == (0, "vip api: api: the device went away")
        await sleep(2)
        assert rig.record.words[3:] == ["listen port", "address announce api", "arp announce api"]
        await sleep(3)
        assert rig.fitness.value.value == 100
        assert rig.held == [("api", True, Health())]


async def test_refusal_of_an_announcer_takes_the_others_down(rig: Rig) -> None:
    rig.arp.refusal = AnnounceError("api: no such device eth7")
    async with rig.leading(rig.task(API, PORT)):
        await sleep(0.5)
        assert sorted(rig.record.words[1:]) == [
            "address announce api",
            "address withdraw api",
            "close port",
            "listen port",
        ]
        assert rig.held == [("api", False, Health(level=Level.FAILED, reason="api: no such device eth7"))]


class Refused(Permanent, AnnounceError):
    pass


async def test_address_refused_for_good_is_not_tried_again(rig: Rig) -> None:
    rig.address.refusal = Refused("api: not permitted")
    async with rig.leading(rig.task(API), seconds=1e6):
        await sleep(1000)
        rig.address.refusal = None
        await sleep(1000)
        assert "address announce api" not in rig.record.words
        assert rig.fitness.value.value == 0


async def test_address_is_raised_again_after_a_failed_withdrawal(rig: Rig) -> None:
    failing = [True]

    class Stuck(FakeAnnouncer):
        @asynccontextmanager
        async def announce(
            self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]
        ) -> AsyncGenerator[None]:
            async with super().announce(vip, tenure, report):
                try:
                    yield
                finally:
                    if failing.pop() if failing else False:
                        raise AnnounceError("api: cannot be taken off eth0")

    rig.announcers[0].put(Stuck(rig.record, name="address"))
    async with rig.leading(rig.task(API)):
        await sleep(1)
        rig.election.follow("api", "n2")
        await sleep(1)
        rig.record.clear()
        rig.election.lead("api", 100)
        await sleep(3)
        assert rig.record.words == ["address announce api", "arp announce api"]


# Listeners


class NotListening(Permanent, ProxyError):
    pass


async def test_hanging_listener_delays_the_address_by_a_second(rig: Rig) -> None:
    rig.proxy._enter = 1e6
    async with rig.leading(rig.task(API, PORT)):
        await sleep(LISTEN_SECONDS + 0.1)
        assert rig.record.words[1:] == ["address announce api", "arp announce api"]


async def test_new_listeners_do_not_disturb_a_held_address(rig: Rig) -> None:
    task = rig.task(API)
    async with rig.leading(task):
        await sleep(1)
        rig.record.clear()
        task.listeners.set((rig.bound(),))
        await sleep(1)
        task.listeners.set((rig.bound(evolve(PORT, port=6444)),))
        await sleep(1)
        assert sorted(rig.record.words) == ["close port", "drain port 10", "listen port", "listen port"]
        assert [status.on for status in rig.store.snapshot().listeners] == ["192.0.2.1:6444"]


async def test_removed_listener_no_longer_counts(rig: Rig) -> None:
    rig.proxy.refusal = ProxyError("192.0.2.1:6443 is taken")
    task = rig.task(API, PORT)
    async with rig.leading(task):
        await sleep(1)
        assert rig.fitness.value.value == 50
        task.listeners.set(())
        await sleep(RISE_SECONDS + 0.1)
        assert rig.fitness.value.value == 100


async def test_load_balancer_on_two_addresses_counts_for_each(rig: Rig) -> None:
    """One port that is taken on one address is not outvoted by the other, which is well."""

    class TakenOnOne(FakeProxy):
        @asynccontextmanager
        async def serve(self, listener: Any, report: Any) -> AsyncGenerator[Any]:
            if listener.address == API.address:
                raise NotListening("192.0.2.1:6443 is not permitted")
            async with super().serve(listener, report) as serving:
                yield serving

    rig.proxies.put(TakenOnOne(rig.record, enter_seconds=0.5))
    api6 = evolve(API, name="api6", address=IPv4Address("192.0.2.6"))
    async with rig.leading(rig.task(API, PORT), rig.task(api6, PORT)):
        await sleep(10)
        assert rig.fitness.value.value == 50


async def test_removed_address_takes_listener_troubles_along(rig: Rig) -> None:
    rig.proxy.refusal = ProxyError("192.0.2.1:6443 is taken")
    async with rig.leading():
        async with create_task_group() as tg:
            tg.start_soon(rig.task(API, PORT).run)
            await sleep(1)
            assert rig.fitness.value.value == 50
            tg.cancel_scope.cancel()
        await sleep(RISE_SECONDS + 0.1)
        assert rig.fitness.value.value == 100


# Listeners that stand by


async def test_standby_listener_relays_when_the_address_is_there(
    ready_rig: Rig,
) -> None:
    rig = ready_rig
    task = rig.task(API, PORT)
    async with ready_rig.tasks() as tg:
        tg.start_soon(task.run)
        await sleep(1)
        assert rig.record.words == ["ready port"]
        assert rig.store.listeners.now == PersistentMap()
        tg.start_soon(rig.stand)
        await sleep(0.01)
        for _ in range(2):
            rig.record.clear()
            rig.election.lead("api", 1000)
            await sleep(1)
            assert rig.record.words == ["listen port", "address announce api", "arp announce api", "relay port"]
            assert [status.is_listening for status in rig.store.snapshot().listeners] == [True]
            rig.election.follow("api", "n2")
            await sleep(1)
            assert rig.record.words[4:] == ["close port", "arp withdraw api", "address withdraw api"]
            assert rig.store.listeners.now == PersistentMap()
        tg.cancel_scope.cancel()
    assert sorted(rig.record.words[-2:]) == ["release api", "unready port"]


async def test_node_is_less_fit_when_a_listener_cannot_stand_by(ready_rig: Rig) -> None:
    rig = ready_rig
    rig.proxy.refusal = ProxyError("192.0.2.1:6443 is taken")
    async with ready_rig.tasks() as tg:
        tg.start_soon(rig.task(API, PORT).run)
        await sleep(1)
        assert (rig.fitness.value.value, rig.fitness.reason) == (
            1,
            "listener port of vip api: 192.0.2.1:6443 is taken",
        )
        tg.cancel_scope.cancel()


@pytest.mark.parametrize("repaired", [(evolve(PORT, port=6444),), ()], ids=["moved", "removed"])
async def test_standby_recovers_slowly_from_a_repaired_listener(ready_rig: Rig, repaired) -> None:
    """The holder may get the same edit later, and has to keep the group until then."""
    rig = ready_rig
    rig.proxy.refusal = ProxyError("192.0.2.1:6443 is taken")
    task = rig.task(API, PORT)
    async with rig.tasks() as tg:
        tg.start_soon(rig.fitness.run)
        tg.start_soon(task.run)
        await sleep(5)
        rig.proxy.refusal = None
        task.listeners.set(tuple(map(rig.bound, repaired)))
        await sleep(RISE_SECONDS - 0.1)
        assert rig.fitness.value.value < 100
        await sleep(0.2)
        assert (rig.fitness.value.value, rig.fitness.reason) == (100, "")
        tg.cancel_scope.cancel()


async def test_listener_that_cannot_listen_delays_nothing(ready_rig: Rig) -> None:
    rig = ready_rig
    assert isinstance(rig.proxy, FakeStandbyProxy)
    rig.proxy.deafness = ProxyError("192.0.2.1:6443 is taken")
    task = rig.task(API, PORT)
    async with ready_rig.tasks() as tg:
        tg.start_soon(task.run)
        await sleep(1)
        tg.start_soon(rig.stand)
        await sleep(0.01)
        rig.record.clear()
        rig.election.lead("api", 1000)
        await sleep(0.1)
        assert rig.record.words == ["unready port", "address announce api", "arp announce api"]
        assert [status.health.problem for status in rig.store.snapshot().listeners] == ["192.0.2.1:6443 is taken"]
        assert rig.fitness.value.value == 1
        rig.proxy.deafness = None
        await sleep(3)
        assert rig.record.words[3:] == ["ready port", "listen port", "relay port"]
        assert [status.is_listening for status in rig.store.snapshot().listeners] == [True]
        tg.cancel_scope.cancel()


async def test_proxy_that_comes_back_listens_and_relays(ready_rig: Rig) -> None:
    rig = ready_rig
    async with rig.leading(rig.task(API, PORT)):
        await sleep(1)
        rig.record.clear()
        await rig.proxies.empty()
        assert rig.record.words == ["close port", "unready port"]
        rig.proxies.put(rig.proxy)
        await sleep(1)
        assert rig.record.words[2:] == ["ready port", "listen port", "relay port"]


async def test_removed_listener_is_cut_when_its_address_goes(any_rig: Rig) -> None:
    rig = any_rig
    task = rig.task(API, PORT)
    async with rig.leading(task):
        await sleep(1)
        rig.record.clear()
        task.listeners.set(())
        await sleep(0.1)
        assert [word for word in rig.record.words if word != "unready port"] == ["drain port 10", "close port"]


class SlowToDrain(FakeProxy):
    """Relays its connections until it is cut, and takes 50 ms for that."""

    @asynccontextmanager
    async def serve(self, listener: Any, report: Any) -> AsyncGenerator[Any]:
        cut = Event()

        class Draining:
            def set_drain(self, seconds: float) -> None:
                if seconds == 0:
                    cut.set()

        try:
            yield Draining()
        finally:
            with CancelScope(shield=True):
                await cut.wait()
                await sleep(0.05)
            self._record(f"close {listener.name}")


async def test_draining_clients_hear_of_the_end_before_it() -> None:
    rig = Rig(SlowToDrain)
    task = rig.task(API, PORT)
    async with rig.leading(task):
        await sleep(1)
        rig.record.clear()
        task.listeners.set(())
        await sleep(1)
        assert rig.record.words == []
        rig.election.follow("api", "n2")
        await sleep(1)
        assert rig.record.words == ["close port", "arp withdraw api", "address withdraw api"]


class SlowToGiveUp(FakeProxy):
    """Never listens, and takes 5 s to give up."""

    @asynccontextmanager
    async def serve(self, listener: Any, report: Any) -> AsyncGenerator[Any]:
        try:
            await sleep_forever()
        finally:
            with CancelScope(shield=True):
                await sleep(5)
        yield


async def test_address_let_go_during_a_hang_is_not_raised() -> None:
    rig = Rig(SlowToGiveUp)
    async with rig.leading(rig.task(API, PORT)):
        await sleep(LISTEN_SECONDS / 2)
    assert [word for word in rig.record.words if "announce" in word] == []


async def test_address_is_withdrawn_when_its_listener_will_not_close() -> None:
    class Unclosable(FakeStandbyProxy):
        @asynccontextmanager
        async def stand_by(self, listener: Any, report: Any) -> AsyncGenerator[Any]:
            async with super().stand_by(listener, report) as standby:
                close = standby.close

                async def fail() -> None:
                    await close()
                    raise RuntimeError("a mistake in the proxy")

                standby.close = fail
                try:
                    yield standby
                finally:
                    standby.close = close

    rig = Rig(Unclosable)
    with fail_after(1000):
        async with rig.leading(rig.task(API, PORT)):
            await sleep(1)
            rig.record.clear()
            rig.election.follow("api", "n2")
            await sleep(1)
            assert rig.record.words == ["close port", "arp withdraw api", "address withdraw api"]
            assert [held for _, held, _ in rig.held] == [False]


# Standing


async def test_waiting_address_does_not_delay_its_siblings(rig: Rig) -> None:
    rig.announcers[1].put(None)
    sibling = evolve(API, name="web", announcers=("address",))
    listeners: Latest[tuple[BoundListener, ...]] = Latest(())
    other = VirtualIPTask(sibling, rig.campaign, rig.announcers[:1], listeners, rig.fitness, rig.context)
    async with rig.leading(rig.task(API), other):
        await sleep(1)
        assert rig.record.words[1:] == ["address announce web"]


async def test_renewals_disturb_no_held_address(rig: Rig) -> None:
    async with rig.leading(rig.task(API, PORT), seconds=1):
        for _ in range(100):
            await sleep(0.5)
            rig.election.lead("api", 1, term=1)
        assert rig.record.words[1:] == ["listen port", "address announce api", "arp announce api"]


async def test_election_waits_for_the_withdrawal(rig: Rig) -> None:
    withdrawn: list[list[str]] = []

    class Handing:
        async def campaign(self, candidacy: Any) -> None:
            candidacy.report(Leading(term=1, valid_until=1e9))
            await sleep(1)
            rig.election.candidacies["api"] = candidacy
            rig.election.follow("api", "n2")
            await candidacy.withdrawn()
            withdrawn.append(list(rig.record.words))
            await sleep_forever()

    async with rig.tasks() as tg:
        tg.start_soon(rig.task(API, PORT).run)

        async def stand() -> None:
            await rig.campaign.run(Handing().campaign, fitness=Latest(100), placement=Placement(), grace_seconds=1.0)

        tg.start_soon(stand)
        await sleep(5)
        tg.cancel_scope.cancel()
    (words,) = withdrawn
    assert words[-1] == "address withdraw api"
    assert_unwound(words)


async def test_stop_ends_in_bounded_time(rig: Rig) -> None:
    """An announcer that takes its time leaving is waited for, but no longer than it says."""
    rig.address._leave = 0.9
    scope = CancelScope()
    async with rig.tasks() as tg:

        async def run() -> None:
            with scope:
                async with create_task_group() as inner:
                    inner.start_soon(rig.stand)
                    inner.start_soon(rig.task(API).run)

        tg.start_soon(run)
        await sleep(0.01)
        rig.election.lead("api", 1000)
        await sleep(1)
        scope.cancel()
    times = dict((word, at) for at, word in rig.record.entries)
    assert times["release api"] - times["arp withdraw api"] == pytest.approx(0.9, abs=0.01)
