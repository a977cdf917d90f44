"""The reconciler with failing units: fitness, retries and the status."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest
from anyio import CancelScope, current_time, sleep
from anyio.lowlevel import checkpoint
from attrs import evolve
from tests.support.node_rig import (
    API,
    BOUND,
    SHOP,
    WEB,
    Crashing,
    FakeCheck,
    NoConfig,
    Refused,
    Rig,
    Watching,
    fitness_of,
)

from kubevip import Cause, Health, Host, Kind, Leading, Level, LoadBalancer, NodeCheck, Tenure, VirtualIP
from kubevip._runtime.leadership.delays import RISE_SECONDS
from kubevip._runtime.resolved import Resolved, ResolvedInstance
from kubevip.errors import AnnounceError, ProxyError

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.fixture
def rig(tmp_path: Path) -> Rig:
    return Rig(tmp_path)


async def test_address_that_cannot_be_raised_fails_alone(
    rig: Rig,
) -> None:
    rig.election.follows_fitness = True  # as raft does
    api6 = VirtualIP(name="api6", address=IPv4Address("192.0.2.6"), group="api")
    async with rig.running(rig.resolved(API, api6)):
        original = rig.outer.announce

        def announce(vip: VirtualIP, tenure: Any, report: Callable[[Health], None]) -> Any:
            if vip.name == "api":
                raise AnnounceError("api: the address belongs to another host; remove it there")
            return original(vip, tenure, report)

        rig.outer.announce = announce
        rig.election.lead("api", 1000)
        await sleep(0.5)
        assert rig.election.candidacies["api"].fitness.value == 50
        assert "address announce api6" in rig.record.words
        assert not [word for word in rig.record.words if word.startswith(("release", "address withdraw"))]
        status = {vip.name: vip for vip in rig.store.snapshot().vips}
        assert status["api"].health == Health(
            level=Level.FAILED, reason="api: the address belongs to another host; remove it there"
        )
        assert status["api6"].is_held


async def test_node_is_fit_again_a_while_after_its_link_returned(rig: Rig) -> None:
    rig.election.follows_fitness = True  # as raft does
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 1000)
        await sleep(1)
        rig.outer.reports["api"](Health(level=Level.FAILED, reason="link e0 has no carrier"))
        rig.election.follow("api", "n2")
        await sleep(RISE_SECONDS - 0.5)
        assert rig.election.candidacies["api"].fitness.value == 0
        await sleep(1)
        assert rig.election.candidacies["api"].fitness.value == 100


async def test_address_does_not_fail_because_its_tenure_ended(rig: Rig) -> None:
    rig.election.follows_fitness = True  # as raft does
    async with rig.running(rig.resolved(API)):

        @asynccontextmanager
        async def announce(vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
            with CancelScope(shield=True):
                while tenure.remaining_seconds > 0:
                    await sleep(0.01)
            if tenure.remaining_seconds <= 0:
                raise AnnounceError("this node lost the leadership in the meantime")
            yield

        rig.inner.announce = announce
        rig.election.lead("api", 0.5)
        await sleep(1)
        assert rig.election.candidacies["api"].fitness.value == 100
        assert "address withdraw api" in rig.record.words


async def test_announcer_prepares_before_the_candidacy(rig: Rig) -> None:
    @asynccontextmanager
    async def prepare(vip: VirtualIP) -> AsyncGenerator[None]:
        rig.record(f"prepare {vip.name}")
        yield
        rig.record(f"unprepare {vip.name}")

    rig.inner.prepare = prepare
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 1000)
        await sleep(1)
        words = rig.record.words
        assert words.index("prepare api") < words.index("address announce api")
        assert words.count("prepare api") == 1


async def test_node_is_unfit_before_it_leads_when_it_cannot_announce(rig: Rig) -> None:
    @asynccontextmanager
    async def prepare(vip: VirtualIP) -> AsyncGenerator[None]:
        if vip.name == "api":
            raise AnnounceError("virtual IP api: this machine has no device ens19")
        yield

    rig.inner.prepare = prepare
    async with rig.running(rig.resolved(API)):
        assert rig.election.candidacies["api"].fitness.value == 0


async def test_node_is_partly_fit_when_it_cannot_announce_one(rig: Rig) -> None:
    @asynccontextmanager
    async def prepare(vip: VirtualIP) -> AsyncGenerator[None]:
        if vip.name == "api":
            raise AnnounceError("virtual IP api: this machine has no device ens19")
        yield

    rig.inner.prepare = prepare
    api6 = VirtualIP(name="api6", address=IPv4Address("192.0.2.6"), group="api")
    async with rig.running(rig.resolved(API, api6)):
        assert rig.election.candidacies["api"].fitness.value == 46
        await rig.change(rig.resolved(api6))
        assert rig.election.candidacies["api"].fitness.value == 100


async def test_drained_node_is_unfit_for_later_groups_too(rig: Rig) -> None:
    rig.election.follows_fitness = True  # as raft does
    async with rig.running(rig.resolved(API)):
        rig.reconciler.drain()
        await rig.change(rig.resolved(API, WEB))
        assert [rig.election.candidacies[group].fitness.value for group in ("api", "web")] == [0, 0]
        rig.reconciler.drain(undo=True)
        assert [rig.election.candidacies[group].fitness.value for group in ("api", "web")] == [100, 100]


async def test_unfit_leader_stands_aside_for_a_moment(
    rig: Rig,
) -> None:
    rig.outer.refusal = AnnounceError("no")
    async with rig.running(rig.resolved(API)):
        rig.record.clear()
        rig.election.lead("api", 1000)
        await sleep(1)
        assert rig.record.words == ["release api"]
        await sleep(2)
        assert rig.record.words == ["release api", "stand api"]


async def test_address_is_raised_although_a_port_is_taken(rig: Rig) -> None:
    rig.proxy.refusal = ProxyError("192.0.2.1:6443 is taken by process 42")
    async with rig.running(rig.resolved(API, balancers=(BOUND,))):
        rig.election.lead("api", 1000)
        await sleep(1)
        assert "address announce api" in rig.record.words
        (listener,) = rig.store.snapshot().listeners
        assert (listener.is_listening, listener.health.problem) == (False, "192.0.2.1:6443 is taken by process 42")
        rig.proxy.refusal = None
        await sleep(5)
        assert "listen apiserver" in rig.record.words
        assert rig.store.snapshot().listeners[0].is_listening


async def test_service_that_is_refused_for_good_is_not_tried_again(rig: Rig) -> None:
    rig.opening["raft"] = Refused("peers have no keys; see --insecure")
    async with rig.running(rig.resolved(API)):
        await sleep(1000)
        (task,) = (task for kind, _, task in rig.reconciler.services() if kind is Kind.ELECTION)
        assert task is not None
        assert isinstance(task.refused, Refused)
        assert "stand api" not in rig.record.words


async def test_service_that_fails_to_open_is_tried_again(rig: Rig) -> None:
    rig.opening["arp"] = AnnounceError("no such device")
    async with rig.running(rig.resolved(API)):
        await sleep(10)
        assert "stand api" not in rig.record.words
        del rig.opening["arp"]
        await sleep(60)
        assert rig.record.words[-1] == "stand api"


async def test_status_names_the_holder_of_each_address(rig: Rig) -> None:
    async with rig.running(rig.resolved(API, WEB)):
        rig.election.lead("api", 1000)
        rig.election.follow("web", "n3")
        await sleep(1)
        snapshot = rig.store.snapshot()
        assert [(vip.name, vip.is_held, vip.holder) for vip in snapshot.vips] == [
            ("api", True, "n1"),
            ("web", False, "n3"),
        ]
        assert [(group.name, group.is_leading, group.leader) for group in snapshot.groups] == [
            ("api", True, None),
            ("web", False, "n3"),
        ]
        assert {service.state for service in snapshot.services} == {"open"}


async def test_status_has_the_cause_and_outage_of_a_takeover(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        now = current_time()
        cause = Cause(why="n3 is silent", silent_since=now - 0.17, stood_at=now - 0.01)
        rig.election.candidacies["api"].report(Leading(term=1, valid_until=now + 100, cause=cause))
        await sleep(1)
        (vip,) = rig.store.snapshot().vips
        assert vip.why == "n3 is silent"
        assert vip.last_outage is not None
        assert [round(part) for part in vip.last_outage.parts] == [160, 10, 0, 0]
        rig.election.follow("api", "n2")
        await sleep(1)
        (vip,) = rig.store.snapshot().vips
        assert (vip.is_held, vip.why) == (False, "")
        assert vip.last_outage is not None


async def test_failover_of_unknown_length_does_not_show_the_outage_before_it(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        now = current_time()
        cause = Cause(why="n3 is silent", silent_since=now - 0.17)
        rig.election.candidacies["api"].report(Leading(term=1, valid_until=now + 100, cause=cause))
        await sleep(1)
        rig.election.follow("api", "n2")
        await sleep(1)
        rig.election.candidacies["api"].report(Leading(term=3, valid_until=now + 100))
        await sleep(1)
        (vip,) = rig.store.snapshot().vips
        assert (vip.is_held, vip.last_outage) == (True, None)


async def test_address_that_is_new_had_no_outage(rig: Rig) -> None:
    api6 = VirtualIP(name="api6", address=IPv4Address("192.0.2.6"), group="api")
    async with rig.running(rig.resolved(API)):
        now = current_time()
        cause = Cause(why="n3 is silent", silent_since=now - 0.17, stood_at=now - 0.01)
        rig.election.candidacies["api"].report(Leading(term=1, valid_until=now + 1000, cause=cause))
        await sleep(60)
        await rig.change(rig.resolved(API, api6))
        await sleep(1)
        outages = {vip.name: vip.last_outage for vip in rig.store.snapshot().vips}
        assert outages["api6"] is None
        assert outages["api"] is not None


async def test_address_raised_again_keeps_its_last_outage(rig: Rig) -> None:
    async with rig.running(rig.resolved(API)):
        now = current_time()
        cause = Cause(why="n3 is silent", silent_since=now - 0.17, stood_at=now - 0.01)
        rig.election.candidacies["api"].report(Leading(term=1, valid_until=now + 1000, cause=cause))
        await sleep(60)
        (before,) = rig.store.snapshot().vips
        address = ResolvedInstance(
            kind=Kind.ANNOUNCER, name="arp", provider=rig.providers[Kind.ANNOUNCER, "arp"], config=NoConfig(1)
        )
        changed = rig.resolved(API)
        kept = tuple(it for it in changed.instances if it.name != "arp")
        await rig.change(evolve(changed, instances=(*kept, address)))
        await sleep(1)
        assert rig.record.words[-1] == "arp announce api"
        (after,) = rig.store.snapshot().vips
        assert after.is_held
        assert after.last_outage == before.last_outage


async def test_health_check_changes_while_the_group_is_held(rig: Rig) -> None:
    check = FakeCheck()
    rig.providers[Kind.CHECK, "api"] = rig._provider("check", check)
    plain = rig.resolved(API)

    def checked(node_check: NodeCheck) -> Resolved:
        return evolve(plain, groups=(evolve(plain.groups[0], health_check=node_check),))

    async with rig.running(plain):
        await sleep(1)
        rig.record.clear()
        rig.wanted.set(checked(NodeCheck(check="api")))
        await sleep(10)
        check.is_good = False
        await sleep(7)  # three probes, and not in the instant of one
        (status,) = rig.store.snapshot().groups
        assert (status.fitness, status.problem) == (0, "health check: /readyz: 500")
        rig.wanted.set(checked(NodeCheck(check="api", fall=5)))
        await sleep(0.5)
        assert rig.store.snapshot().groups[0].fitness == 0
        rig.wanted.set(plain)
        await sleep(0.5)
        (status,) = rig.store.snapshot().groups
        assert (status.fitness, status.problem) == (100, "")
        assert rig.record.words == []  # no candidacy began again


async def test_reconciler_stops_all_in_order_when_a_unit_raises(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(task: object) -> None:
        await sleep(1)
        raise ZeroDivisionError

    monkeypatch.setattr("kubevip._runtime.virtual_ip.VirtualIPTask.run", fail)
    rig.wanted.set(rig.resolved(API))
    with pytest.raises(ExceptionGroup) as raised:
        await rig.reconciler.run(rig.wanted)
    assert raised.group_contains(ZeroDivisionError)
    assert rig.record.words.index("released") < rig.record.words.index("close raft")


@pytest.mark.parametrize(("is_taken", "events"), [(True, []), (False, ["close raft", "open raft"])])
async def test_service_is_reopened_unless_it_takes_the_change(rig: Rig, is_taken: bool, events: list[str]) -> None:
    offered = []

    def open_election(config: NoConfig, host: Host) -> AbstractAsyncContextManager[Any]:
        host.on_reconfigure(lambda new: offered.append(new) or is_taken)
        return rig._open("raft", rig.election)

    rig.providers[Kind.ELECTION, "raft"] = evolve(rig.providers[Kind.ELECTION, "raft"], open=open_election)
    async with rig.running(rig.resolved(API)):
        await rig.change(rig.resolved(API, generation=1))
        assert offered == [NoConfig(1)]
        assert [it for it in rig.record.words if it.endswith(" raft")] == events


async def test_standby_is_unfit_while_its_link_is_down(rig: Rig) -> None:
    announcer = Watching(rig.record)
    down = Health(level=Level.FAILED, reason="link eth1 has no carrier")
    rig.providers[Kind.ANNOUNCER, "address"] = rig._provider("address", announcer)
    async with rig.running(rig.resolved(API)):
        for _ in range(3):  # it is foreseen, so the delay does not grow
            announcer.outlook.set(down)
            assert (fitness_of(rig), rig.store.snapshot().vips[0].health) == ([0], down)
            announcer.outlook.set(Health())
            await sleep(RISE_SECONDS + 0.1)
            assert fitness_of(rig) == [100]
        rig.election.lead("api", 100)
        await sleep(1)
        announcer.outlook.set(down)
        assert fitness_of(rig) == [100]  # a holder's announcer reports by itself
        rig.election.follow("api", "n2")
        await sleep(1)
        assert fitness_of(rig) == [0]


@pytest.mark.parametrize(("balancer", "fitness"), [(BOUND, [0, 100]), (SHOP, [0, 0])])
async def test_broken_listener_makes_the_node_unfit(rig: Rig, balancer: LoadBalancer, fitness: list[int]) -> None:
    rig.providers[Kind.PROXY, "tcp"] = rig._provider("tcp", Crashing(rig.record))
    rig.election.follows_fitness = True
    async with rig.running(rig.resolved(API, WEB, balancers=(balancer,))):
        rig.election.lead("api", 100)
        await sleep(1)
        assert fitness_of(rig) == fitness
        await rig.change(rig.resolved(API, WEB))
        assert fitness_of(rig) == [100, 100]


async def test_log_blames_no_lease_for_a_reload(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 100)
        await sleep(1)
        await rig.change(rig.resolved(API, generation=1), seconds=0.3)
        rig.election.lead("api", 100)
        await sleep(1)
    assert caplog.messages == ["group api: lost 192.0.2.1 for a moment: election raft is restarting"]


def with_new_arp(resolved: Resolved) -> Resolved:
    changed = tuple(evolve(it, config=NoConfig(1)) if it.name == "arp" else it for it in resolved.instances)
    return evolve(resolved, instances=changed)


@pytest.mark.parametrize(("error", "fitness"), [(AnnounceError("its worker cannot start"), 0), (None, 100)])
async def test_node_is_unfit_while_an_announcer_fails(rig: Rig, error: Exception | None, fitness: int) -> None:
    """An announcer that is merely opened anew moves no group."""
    rig.election.follows_fitness = True
    async with rig.running(rig.resolved(API)):
        rig.election.lead("api", 1000)
        await sleep(1)
        rig.opening["arp"] = error
        await rig.change(with_new_arp(rig.resolved(API)))
        assert fitness_of(rig) == [fitness]
        assert rig.store.vips["api"].health.reason == ("announcer arp: its worker cannot start" if error else "")
        del rig.opening["arp"]
        await sleep(30)
        assert (fitness_of(rig), rig.store.vips["api"].is_held) == ([100], True)


async def test_edited_address_stays_down_while_its_announcer_is_refused(rig: Rig) -> None:
    rig.election.follows_fitness = True
    async with rig.running(rig.resolved(API)):
        rig.opening["arp"] = Refused("it is not permitted")
        await rig.change(with_new_arp(rig.resolved(API)))
        await rig.change(with_new_arp(rig.resolved(evolve(API, interface="eth1"))), 30)
        assert fitness_of(rig) == [0]
        assert rig.store.vips["api"].health.reason == "announcer arp: it is not permitted"


@pytest.mark.computing
async def test_address_that_is_removed_as_its_announcer_fails_leaves_the_node_fit(rig: Rig) -> None:
    """The failure reaches many addresses over several turns of the event loop."""
    rig.election.follows_fitness = True
    vips = [evolve(API, name=f"v{number}", address=API.address + number) for number in range(500)]
    async with rig.running(rig.resolved(*vips)):
        await sleep(5)
        rig.opening["arp"] = AnnounceError("its worker cannot start")
        rig.wanted.set(with_new_arp(rig.resolved(*vips)))
        while rig.store.vips["v0"].health.level is not Level.FAILED:
            await checkpoint()
        await rig.change(with_new_arp(rig.resolved(*vips[:-1])))
        del rig.opening["arp"]
        await sleep(60)
        assert fitness_of(rig) == [100]


async def test_status_keeps_the_problem_during_a_slow_retry(rig: Rig) -> None:
    @asynccontextmanager
    async def fail_slowly(config: NoConfig, host: Host) -> AsyncGenerator[None]:
        await sleep(100)
        raise AnnounceError("no answer")
        yield

    rig.providers[Kind.ANNOUNCER, "arp"] = evolve(rig.providers[Kind.ANNOUNCER, "arp"], open=fail_slowly)
    async with rig.running(rig.resolved(API)):
        await sleep(150)
        assert [it.problem for it in rig.store.snapshot().services if it.name == "arp"] == ["no answer"]
