"""A node that leads a group and does not get its addresses or listeners up becomes unfit, whatever hangs."""

from __future__ import annotations

import math
from contextlib import asynccontextmanager

import pytest
from anyio import sleep, sleep_forever
from attrs import evolve
from tests.support.node_rig import API, BOUND, WEB, Rig, fitness_of

from kubevip import Kind
from kubevip.errors import ProxyError
from kubevip.testing import FakeAnnouncer, FakeProxy, ManualElection

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

ANNOUNCER = "vip api: one of its announcers (address, arp) has neither started nor failed within 4 s"
LISTENER = "vip api: its listener apiserver has neither started nor failed within 4 s"
BOTH = evolve(API, announcers=("address", "arp"))


class HangsInPrepare(FakeAnnouncer):
    @asynccontextmanager
    async def prepare(self, vip):
        await sleep_forever()
        yield


class HangsInBatch(FakeAnnouncer):
    async def raise_all(self, led):
        await sleep_forever()

    async def silence_all(self, tenures):
        return True


class FollowsFitness(ManualElection):
    follows_fitness = True


def rig_with(tmp_path, **services) -> Rig:
    """Return a rig whose election leaves a group with an unfit holder."""
    rig = Rig(tmp_path)
    rig.election = services.setdefault("raft", FollowsFitness(rig.record))
    for name, service in services.items():
        kind = {"raft": Kind.ELECTION, "tcp": Kind.PROXY}.get(name, Kind.ANNOUNCER)
        rig.providers[kind, name] = rig._provider(name, service)
    return rig


def ignore(word: str) -> None:
    pass


@pytest.mark.parametrize(
    ("services", "reason"),
    [
        (lambda: {"arp": FakeAnnouncer(ignore, enter_seconds=math.inf)}, ANNOUNCER),
        (lambda: {"arp": HangsInPrepare(ignore)}, ANNOUNCER),
        (lambda: {"address": HangsInBatch(ignore), "arp": HangsInBatch(ignore)}, ANNOUNCER),
        (lambda: {"tcp": FakeProxy(ignore, enter_seconds=math.inf)}, LISTENER),
    ],
    ids=["announce", "prepare", "batch", "listener"],
)
async def test_holder_is_unfit_when_a_part_hangs(tmp_path, caplog, services, reason: str) -> None:
    rig = rig_with(tmp_path, **services())
    async with rig.running(rig.resolved(BOTH, evolve(WEB, group="api"), balancers=(BOUND,))):
        await sleep(30)
        assert fitness_of(rig) == [100]
        rig.election.lead("api", 1000)
        await sleep(3.9)
        assert fitness_of(rig) == [100]
        await sleep(2.5)
        assert [(it.fitness, it.problem) for it in rig.store.snapshot().groups] == [(0, reason)]
        await sleep(30)
    (line,) = [it.getMessage() for it in caplog.records if it.levelname == "ERROR"]
    assert line.startswith(f"group api is not served on this node: {reason}")


async def test_stalled_holder_releases_in_any_election(tmp_path) -> None:
    rig = Rig(tmp_path)
    rig.providers[Kind.ANNOUNCER, "arp"] = rig._provider("arp", FakeAnnouncer(ignore, enter_seconds=math.inf))
    async with rig.running(rig.resolved(BOTH)):
        rig.election.lead("api", 1000)
        await sleep(6.5)
        assert "release api" in rig.record.words


async def test_node_is_fit_again_when_the_address_comes_up(tmp_path) -> None:
    rig = rig_with(tmp_path, arp=FakeAnnouncer(ignore, enter_seconds=10))
    async with rig.running(rig.resolved(BOTH)):
        rig.election.lead("api", 1000)
        await sleep(9)
        assert fitness_of(rig) == [0]
        await sleep(2.5)
        assert fitness_of(rig) == [100]


async def test_node_that_stalls_again_waits_longer_for_a_try(tmp_path) -> None:
    rig = rig_with(tmp_path, arp=FakeAnnouncer(ignore, enter_seconds=math.inf))
    waited = []
    async with rig.running(rig.resolved(BOTH)):
        for _ in range(3):
            rig.election.lead("api", 1000)
            await sleep(7)
            rig.election.follow("api", "n2")
            waited.append(0)
            while fitness_of(rig) == [0]:
                await sleep(1)
                waited[-1] += 1
    assert waited == [pytest.approx(it, abs=1) for it in (4, 13, 49)]


async def test_slow_announcer_gets_the_time_that_it_declares(tmp_path) -> None:
    slow = FakeAnnouncer(ignore, enter_seconds=20)
    slow.max_start_seconds = 30
    rig = rig_with(tmp_path, arp=slow)
    seen = set()
    async with rig.running(rig.resolved(BOTH)):
        rig.election.lead("api", 1000)
        for _ in range(40):
            await sleep(1)
            seen.update(fitness_of(rig))
    assert seen == {100}


async def test_addresses_that_come_up_in_turn_have_not_stalled(tmp_path) -> None:
    class InTurn(FakeAnnouncer):
        @asynccontextmanager
        async def announce(self, vip, tenure, report):
            await sleep(int(vip.name) / 2)
            yield

    rig = rig_with(tmp_path, arp=InTurn(ignore))
    seen = set()
    async with rig.running(rig.resolved(*(evolve(BOTH, name=str(it), address=API.address + it) for it in range(40)))):
        rig.election.lead("api", 1000)
        for _ in range(30):
            await sleep(1)
            seen.update(fitness_of(rig))
        assert (seen, all(it.is_held for it in rig.store.snapshot().vips)) == ({100}, True)


async def test_raised_address_in_the_queue_has_not_stalled(tmp_path) -> None:
    class Batching(FakeAnnouncer):
        async def raise_all(self, led):
            return [vip.name for vip, _ in led]

        async def silence_all(self, tenures):
            return True

    rig = rig_with(tmp_path, address=Batching(ignore), arp=Batching(ignore))
    async with rig.running(rig.resolved(BOTH)):
        rig.reconciler._shared.context.queue.call_later([tuple] * 10_000)  # the work of 15 s comes first
        rig.election.lead("api", 1000)
        await sleep(10)
        assert (fitness_of(rig), rig.store.vips["api"].is_held) == ([100], False)


async def test_holder_is_unfit_when_its_last_tenure_never_ends(tmp_path) -> None:
    rig = rig_with(tmp_path, arp=FakeAnnouncer(ignore, leave_seconds=60))
    async with rig.running(rig.resolved(BOTH)):
        rig.election.lead("api", 1)
        await sleep(2)
        rig.election.lead("api", 1000)
        await sleep(7)
        assert fitness_of(rig) == [0]


async def test_failed_proxy_is_no_stall_because_all_may_share_it(tmp_path) -> None:
    rig = rig_with(tmp_path)
    seen = set()
    rig.opening["tcp"] = ProxyError("no workers")
    async with rig.running(rig.resolved(BOTH, balancers=(BOUND,))):
        rig.election.lead("api", 1000)
        for _ in range(40):
            await sleep(1)
            seen.update(fitness_of(rig))
    assert seen == {2}
