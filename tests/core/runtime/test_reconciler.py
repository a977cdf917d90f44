"""The reconciler starts, changes and stops units in order."""

from __future__ import annotations

from ipaddress import IPv4Address
from itertools import pairwise
from pathlib import Path

import pytest
from anyio import current_time, sleep
from attrs import evolve
from tests.support.node_rig import (
    API,
    BOUND,
    SHOP,
    WEB,
    DrainingProxy,
    GivingAway,
    MarkedElection,
    NoConfig,
    RelievedElection,
    Rig,
)

from kubevip import Backend, Kind
from kubevip._contract.toolbox.sizes import PAUSE_SECONDS, REST_SECONDS, STOP_BATCH
from kubevip._runtime.reconciler import TRANSFER_SECONDS
from kubevip._runtime.resolved import ResolvedInstance
from kubevip._runtime.unit_tasks import STOP_DRAIN_SECONDS

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.fixture
def rig(tmp_path: Path) -> Rig:
    return Rig(tmp_path)


async def test_node_raises_and_withdraws_in_order(
    rig: Rig,
) -> None:
    async with rig.running(rig.resolved(API, balancers=(BOUND,))):
        rig.record.clear()
        rig.election.lead("api", 100)
        await sleep(1)
        assert rig.record.words == ["listen apiserver", "address announce api", "arp announce api"]
        rig.record.clear()
        await rig.change(rig.resolved())
        assert rig.record.words == ["close apiserver", "arp withdraw api", "address withdraw api", "release api"]


MANY_VIPS = [evolve(API, name=f"v{number}", address=IPv4Address("198.18.0.1") + number) for number in range(150)]


@pytest.mark.parametrize("edited", [[], [evolve(vip, interface="e1") for vip in MANY_VIPS]], ids=["remove", "restart"])
async def test_edit_withdraws_many_addresses_together(rig, edited):
    """One withdrawal takes 0.1 s."""
    async with rig.running(rig.resolved(API, *MANY_VIPS)):
        rig.election.lead("api", 100)
        await sleep(5)
        await rig.change(rig.resolved(API, *edited), seconds=2)
        withdrawn = {line.split()[-1] for line in rig.record.words if line.startswith("address withdraw")}
        assert withdrawn == {vip.name for vip in MANY_VIPS}
        assert len(rig.store.snapshot().vips) == 1 + len(edited)


@pytest.mark.parametrize("has_own_groups", [False, True])
async def test_standby_sleeps_between_batches_of_a_removal(rig, has_own_groups):
    """A standby waits for no plugin, and virtual time passes only while all tasks sleep."""
    vips = [evolve(vip, group=vip.name) if has_own_groups else vip for vip in MANY_VIPS[: 3 * STOP_BATCH]]
    async with rig.running(rig.resolved(API, *vips)):
        await sleep(5)
        rig.wanted.set(rig.resolved(API))
        counts = []
        for _ in range(40):
            counts.append(len(rig.context.stalls.addresses) + len(rig.store.groups))
            await sleep(PAUSE_SECONDS / 2)
    assert counts[-1] == 2
    assert max(before - after for before, after in pairwise(counts)) == STOP_BATCH


@pytest.mark.parametrize("seconds", [0.05, 0.11, 0.15, 5])
async def test_group_is_released_after_its_last_address(rig, seconds):
    """Also if the node stops in the middle of the edit."""
    async with rig.running(rig.resolved(*MANY_VIPS)):
        rig.election.lead("api", 100)
        await sleep(5)
        await rig.change(rig.resolved(), seconds)
    before_release = rig.record.words[: rig.record.words.index("release api")]
    assert sum(line.startswith("address withdraw") for line in before_release) == len(MANY_VIPS)


async def test_node_closes_the_listener_before_a_lost_address(rig: Rig) -> None:
    async with rig.running(rig.resolved(API, balancers=(BOUND,))):
        rig.election.lead("api", 100)
        await sleep(1)
        rig.record.clear()
        rig.election.follow("api", "n2")
        await sleep(1)
        assert rig.record.words == ["close apiserver", "arp withdraw api", "address withdraw api"]
        assert rig.store.snapshot().vips[0].holder == "n2"


async def test_node_withdraws_then_releases_when_it_stops(rig: Rig) -> None:
    async with rig.running(rig.resolved(API, balancers=(BOUND, SHOP))):
        rig.election.lead("api", 100)
        await sleep(1)
        rig.record.clear()
    order = [word for word in rig.record.words if " shop" not in word]
    assert order[:5] == ["close apiserver", "arp withdraw api", "address withdraw api", "release api", "released"]
    assert sorted(order[5:]) == ["close address", "close arp", "close raft", "close tcp"]


@pytest.mark.parametrize(("seconds", "takes", "words"), [(0.2, 0.2, ["relieved"]), (60.0, TRANSFER_SECONDS, [])])
async def test_node_lets_others_take_over_before_it_withdraws(
    tmp_path: Path, seconds: float, takes: float, words: list[str]
) -> None:
    rig = Rig(tmp_path)
    rig.providers[Kind.ELECTION, "raft"] = rig._provider("raft", RelievedElection(rig.record, seconds))
    async with rig.running(rig.resolved(API)):
        rig.record.clear()
        began = current_time()
        await rig.reconciler.transfer_groups()
        assert current_time() - began == pytest.approx(takes)
        assert rig.record.words == words


async def test_node_is_quiet_after_it_gave_everything_away(rig: Rig) -> None:
    rig.election = GivingAway(rig.record)
    rig.providers[Kind.ELECTION, "raft"] = rig._provider("raft", rig.election)
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 100)
        await sleep(1)
        rig.record.clear()
        began = current_time()
        await rig.reconciler.transfer_groups()
        assert rig.record.words == ["arp withdraw api", "address withdraw api"]
        assert current_time() - began == pytest.approx(0.1 + REST_SECONDS)  # the address takes 0.1 s to leave


async def test_plugins_learn_the_marks_of_the_nodes_of_a_group(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        assert rig.reconciler.marks("api") == ()  # ManualElection knows none
    marked = Rig(rig.reconciler._shared.host.state_dir)
    marked.providers[Kind.ELECTION, "raft"] = marked._provider("raft", MarkedElection(marked.record))
    async with marked.running(marked.resolved(API)):
        assert marked.reconciler.marks("api") == ("n1 of api", "n2 of api")
        assert marked.reconciler.marks("web") == ()


async def test_node_stops_when_an_election_cannot_be_relieved(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 1000)
        await sleep(1)
        await rig.reconciler.transfer_groups()  # ManualElection knows nothing of it
    assert "release api" in rig.record.words


@pytest.mark.parametrize(("drained_before", "drains_on"), [(1.0, STOP_DRAIN_SECONDS), (9.0, 1.0)])
async def test_node_cuts_short_a_drain_when_it_stops(rig: Rig, drained_before: float, drains_on: float) -> None:
    rig.providers[Kind.PROXY, "tcp"] = rig._provider("tcp", DrainingProxy())
    shop = evolve(SHOP, drain_seconds=10.0)
    async with rig.running(rig.resolved(balancers=(shop,))):
        await rig.change(rig.resolved(), seconds=drained_before)
        asked = current_time()
    assert current_time() - asked == pytest.approx(drains_on)


@pytest.mark.parametrize(("transfer", "stop"), [(1.0, 1.0 + STOP_DRAIN_SECONDS), (3.0, STOP_DRAIN_SECONDS), (60, 6)])
async def test_long_transfer_leaves_time_for_the_stop_hooks(rig: Rig, transfer: float, stop: float) -> None:
    election = RelievedElection(rig.record, transfer)
    election.relief_seconds = 6
    rig.providers[Kind.ELECTION, "raft"] = rig._provider("raft", election)
    rig.providers[Kind.PROXY, "tcp"] = rig._provider("tcp", DrainingProxy())
    async with rig.running(rig.resolved(API, balancers=(evolve(SHOP, drain_seconds=10.0),))):
        asked = current_time()
        await rig.reconciler.transfer_groups()
    assert current_time() - asked == pytest.approx(stop, abs=0.2)


async def test_node_stands_on_while_a_source_drains_a_group(rig: Rig) -> None:
    usual = rig.resolved(API, WEB)
    drained = evolve(usual, groups=(evolve(usual.groups[0], is_drained=True), usual.groups[1]))
    async with rig.running(drained):
        for resolved, fitness in ((drained, 0), (usual, 100), (drained, 0)):
            await rig.change(resolved)
            groups = [rig.store.groups[name]() for name in ("api", "web")]
            assert [(it.fitness, it.problem) for it in groups] == [(fitness, ""), (100, "")]
            assert rig.record.words == []


async def test_node_opens_announcers_before_it_stands(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        assert rig.record.words.index("stand api") == len(rig.record.words) - 1


async def test_address_stays_while_its_listeners_change(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 1000)
        await sleep(1)
        await rig.change(rig.resolved(API, balancers=(BOUND,)))
        assert rig.record.words == ["listen apiserver"]
        await rig.change(
            rig.resolved(API, balancers=(evolve(BOUND, backends=(Backend(address="192.0.2.9", port=1),)),))
        )
        assert rig.record.words == ["backends apiserver 1"]
        await rig.change(rig.resolved(API))
        assert rig.record.words == ["drain apiserver 10", "close apiserver"]


async def test_changed_address_comes_up_before_the_old_one_goes(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 1000)
        await sleep(1)
        await rig.change(rig.resolved(evolve(API, address=IPv4Address("192.0.2.7"))))
        assert rig.record.words == [
            "address announce api",
            "arp announce api",
            "arp withdraw api",
            "address withdraw api",
        ]
        status = rig.store.snapshot().vips
        assert [(vip.address, vip.is_held) for vip in status] == [(IPv4Address("192.0.2.7"), True)]


async def test_change_of_one_address_leaves_the_other_alone(rig: Rig) -> None:
    async with rig.running(rig.resolved(API, WEB)):
        rig.election.lead("api", 1000)
        rig.election.lead("web", 1000)
        await sleep(1)
        await rig.change(rig.resolved(evolve(API, interface="eth1"), WEB))
        assert not [word for word in rig.record.words if "web" in word]
        assert "address announce api" in rig.record.words


async def test_changed_service_brings_its_users_back(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 1000)
        await sleep(1)
        changed = rig.resolved(API)
        address = ResolvedInstance(
            kind=Kind.ANNOUNCER, name="arp", provider=rig.providers[Kind.ANNOUNCER, "arp"], config=NoConfig(1)
        )
        kept = tuple(it for it in changed.instances if it.name != "arp")
        await rig.change(evolve(changed, instances=(*kept, address)))
        assert rig.record.words == [
            "arp withdraw api",
            "address withdraw api",
            "close arp",
            "open arp",
            "address announce api",
            "arp announce api",
        ]
