"""The election "anycast" inside the core, on virtual time."""

from contextlib import asynccontextmanager
from ipaddress import ip_address

import pytest
from anyio import create_task_group, current_time, sleep
from attrs import evolve, frozen

from kubevip import (
    Candidacy,
    CheckResult,
    Desired,
    Following,
    Group,
    Instance,
    Kind,
    Latest,
    LoadBalancer,
    NodeCheck,
    Placement,
    Provider,
    Section,
    VirtualIP,
)
from kubevip.testing import FakeProxy, Recorder, make_host, running_app
from kubevip_announce_bgp._config import AnycastConfig, WhenUnfit
from kubevip_announce_bgp.plugin import ANYCAST

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@asynccontextmanager
async def standing(tmp_path, fitness=100, **config):
    """Yield the election, its candidacy, and the last report as (rank, is_draining); None while it does not lead."""
    last = Latest("nothing")

    def report(now):
        last.set(None if isinstance(now, Following) else (now.rank, now.is_draining))

    candidacy = Candidacy(
        group="api", report=report, fitness=Latest(fitness), placement=Placement(), grace_seconds=1, shares_lease=True
    )
    async with ANYCAST.open(AnycastConfig(**config), make_host(tmp_path)) as election, create_task_group() as tg:
        tg.start_soon(election.campaign, candidacy)
        await sleep(0.01)
        yield election, candidacy, last
        tg.cancel_scope.cancel()


async def states_at(last, *times):
    began, seen = current_time(), []
    for it in times:
        await sleep(began + it - current_time())
        seen.append(last.value)
    return seen


async def test_unfit_node_keeps_its_routes_as_the_last_resort(tmp_path):
    async with standing(tmp_path) as (_, candidacy, last):
        assert last.value == (None, False)
        candidacy.fitness.set(0)
        assert await states_at(last, 0.01, 60) == [(0, False)] * 2
        candidacy.fitness.set(25)
        assert await states_at(last, 0.01) == [(25, False)]
        candidacy.fitness.set(50)
        assert await states_at(last, 0.01) == [(None, False)]


async def test_unfit_node_leaves_in_three_steps_if_so_configured(tmp_path):
    async with standing(tmp_path, when_unfit=WhenUnfit.WITHDRAW) as (_, candidacy, last):
        candidacy.fitness.set(0)
        assert await states_at(last, 0.2, 0.3, 0.9, 1.1) == [(0, False), (0, True), (0, True), None]


async def test_node_that_starts_unfit_holds_nothing_if_so_configured(tmp_path):
    async with standing(tmp_path, fitness=0, when_unfit=WhenUnfit.WITHDRAW) as (_, _, last):
        assert last.value is None


async def test_drain_that_is_undone_in_time_keeps_the_tenure(tmp_path):
    async with standing(tmp_path) as (_, candidacy, last):
        candidacy.is_drained.set(True)
        assert await states_at(last, 0.5) == [(0, True)]
        candidacy.is_drained.set(False)
        assert await states_at(last, 0.01, 5) == [(None, False)] * 2


async def test_stop_lingers_for_one_second_at_most(tmp_path):
    async with standing(tmp_path, linger=30) as (election, _, last):
        began = current_time()
        await election.relieve()
        assert (last.value, current_time() - began) == (None, pytest.approx(1.0, abs=0.01))


@frozen
class Nothing:
    pass


def provide(name, service, **more):
    @asynccontextmanager
    async def open_service(config, host):
        yield service

    return Provider(name=name, summary=name, config=Nothing, open=open_service, **more)


async def test_drained_node_withdraws_routes_before_it_closes_listeners(tmp_path):
    record = Recorder()

    class Routes:
        @asynccontextmanager
        async def announce(self, vip, tenure, report):
            tenure.follow_rank(lambda: record("withdraw" if tenure.is_draining else "demote"))
            yield

    group = Group(name="api", election="anycast")
    desired = Desired(
        instances=(Instance(kind=Kind.ELECTION, name="anycast", section=Section(provider="anycast")),),
        groups=(group,),
        vips=(VirtualIP(name="api", address=ip_address("192.0.2.1"), group="api", announcers=("routes",)),),
        load_balancers=(LoadBalancer(name="web", protocol="tcp", proxy="tcp", port=80, bind_to=("api",)),),
    )
    providers = {
        "elections": [ANYCAST],
        "announcers": [provide("routes", Routes())],
        "proxies": [provide("tcp", FakeProxy(record), protocols=("tcp",))],
    }
    async with running_app(desired, state_dir=tmp_path, **providers) as app:
        await sleep(5)
        record.clear()
        app.set(evolve(desired, groups=(evolve(group, is_drained=True),)))
        await sleep(5)
        times = {what: at for at, what in record.entries}
    assert times["demote"] < times["withdraw"] <= times["close web"] - 0.7


@pytest.mark.parametrize("when_unfit", ["demote", "withdraw"])
async def test_second_choice_keeps_its_routes_with_the_worst_preference(tmp_path, when_unfit):
    ranks = []

    class Routes:
        @asynccontextmanager
        async def announce(self, vip, tenure, report):
            def note():
                ranks.append("withdrawn" if tenure.is_draining else tenure.rank)

            note()
            tenure.follow_rank(note)
            yield

    group, section = Group(name="api", election="anycast"), Section(provider="anycast", data={"whenUnfit": when_unfit})
    desired = Desired(
        instances=(Instance(kind=Kind.ELECTION, name="anycast", section=section),),
        groups=(group,),
        vips=(VirtualIP(name="api", address=ip_address("192.0.2.1"), group="api", announcers=("routes",)),),
    )
    providers = {"elections": [ANYCAST], "announcers": [provide("routes", Routes())]}
    async with running_app(desired, state_dir=tmp_path, **providers) as app:
        for is_second_choice in (False, True, False):
            app.set(evolve(desired, groups=(evolve(group, is_second_choice=is_second_choice),)))
            await sleep(10)
        assert ranks == [None, 25, None]


@pytest.mark.parametrize(("seconds", "is_good", "announced"), [(1.5, True, [1.5]), (1.5, False, []), (60, True, [4.0])])
async def test_node_that_starts_announces_after_the_first_check(tmp_path, seconds, is_good, announced):
    times = []

    class SlowCheck:
        async def probe(self, target):
            await sleep(seconds)
            return CheckResult(is_good=is_good, reason="" if is_good else "starts")

    class Routes:
        @asynccontextmanager
        async def announce(self, vip, tenure, report):
            times.append(current_time() - began)
            yield

    section = Section(provider="anycast", data={"whenUnfit": "withdraw"})
    desired = Desired(
        instances=(
            Instance(kind=Kind.ELECTION, name="anycast", section=section),
            Instance(kind=Kind.CHECK, name="slow", section=Section(provider="slow")),
        ),
        groups=(Group(name="api", election="anycast", health_check=NodeCheck(check="slow", timeout_seconds=100)),),
        vips=(VirtualIP(name="api", address=ip_address("192.0.2.1"), group="api", announcers=("routes",)),),
    )
    providers = {"announcers": [provide("routes", Routes())], "checks": [provide("slow", SlowCheck())]}
    began = current_time()
    async with running_app(desired, state_dir=tmp_path, elections=[ANYCAST], **providers):
        await sleep(10)
    assert times == pytest.approx(announced, abs=0.2)
