"""Fitness follows from the current facts: every order of the same reports gives the same result."""

from __future__ import annotations

import math
from itertools import permutations

import pytest
from anyio import create_task_group, sleep
from attrs import evolve
from tests.support.node_rig import API, WEB, Rig, fitness_of

from kubevip import Health, Kind, Latest, Level, Tenure
from kubevip._runtime.leadership.fitness import Fitness
from kubevip.testing import FakeAnnouncer

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

GONE = Health(level=Level.FAILED, reason="eth1 is gone")
CANNOT_SEND = Health(level=Level.DEGRADED, reason="no frame can be sent")
NO_BACKENDS = Health(level=Level.DEGRADED, reason="no backend answers", shortfall=1, settle_seconds=2)

#: Each replaces one fact. `tenure` is the cell that the fitness follows.
FACTS = {
    "api is wanted": lambda it, tenure: it.expect("vip api"),
    "web is wanted": lambda it, tenure: it.expect("vip web"),
    "api is up": lambda it, tenure: it.note_up("vip api"),
    "api is gone": lambda it, tenure: it.report("vip api", GONE),
    "web is gone": lambda it, tenure: it.report("vip web", GONE),
    "web is in use": lambda it, tenure: it.refuse("vip web", "in use", is_known_in_advance=False),
    "web has stalled": lambda it, tenure: it.report_stall("vip web", "hangs"),
    "web lacks a router": lambda it, tenure: it.report("vip web", Health(shortfall=0.5)),
    "port 80 is lost": lambda it, tenure: it.report("listener 80", NO_BACKENDS, address="vip api"),
    "port 443 is well": lambda it, tenure: it.report("listener 443", Health(), address="vip api"),
    "check is doubted": lambda it, tenure: it.report_check("check", None, last_probe_failed=True),
    "check 2 fails": lambda it, tenure: it.report_check("check 2", "refused", last_probe_failed=True),
    "check 3 is pending": lambda it, tenure: it.expect_check("check 3"),
    "second choice": lambda it, tenure: it.set_choice(is_second=True),
    "many holders": lambda it, tenure: setattr(it, "has_many_holders", True),
    "holder": lambda it, tenure: tenure.set(Tenure("api", 1, math.inf)),
}


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ("api is wanted, web is wanted, api is up, web is gone, holder", (46, 46, True, "vip web: eth1 is gone")),
        ("api is wanted, web is wanted, api is gone, web is gone, holder", (0, 0, True, "vip api: eth1 is gone")),
        (
            "api is wanted, web is wanted, web is in use, port 80 is lost, port 443 is well",
            (46, 46, True, "vip web: in use"),
        ),
        ("api is wanted, web is wanted, api is up, web has stalled, holder", (0, 0, True, "vip web: hangs")),
        ("web is wanted, web lacks a router, many holders, holder", (100, 100, True, "")),
        (
            "api is wanted, port 80 is lost, port 443 is well, second choice, holder",
            (23, 23, True, "listener 80: no backend answers"),
        ),
        ("api is wanted, check is doubted, check 3 is pending, holder", (100, 100, True, "")),
        ("api is wanted, api is gone, check is doubted, check 2 fails", (0, 0, False, "check 2: refused")),
    ],
)
async def test_every_order_of_the_facts_gives_one_fitness(facts: str, expected: tuple) -> None:
    nodes = []
    async with create_task_group() as tg:
        for order in permutations(facts.split(", ")):
            tenure = Latest(None)
            nodes.append(fitness := Fitness(tenure))
            tg.start_soon(fitness.run)
            for fact in order:
                FACTS[fact](fitness, tenure)
        await sleep(3)
        tg.cancel_scope.cancel()
    assert {(it.value.value, it.offered.value, it.passes_checks.value, it.reason) for it in nodes} == {expected}


class Reporting(FakeAnnouncer):
    """Lets the test report on the address `web`."""

    def announce(self, vip, tenure, report):
        if vip.name == "web":
            self.report_web = report
        return super().announce(vip, tenure, report)


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
async def test_worst_announcer_counts_in_any_order_of_reports(tmp_path, order: tuple[int, ...]) -> None:
    rig = Rig(tmp_path)
    announcers = [Reporting(rig.record, name=name) for name in ("address", "arp", "third")]
    for name, announcer in zip(("address", "arp", "third"), announcers, strict=True):
        rig.providers[Kind.ANNOUNCER, name] = rig._provider(name, announcer)
    web = evolve(WEB, group="api", announcers=("address", "arp", "third"))
    async with rig.running(rig.resolved(API, web)):
        rig.election.lead("api", 1000)
        await sleep(1)
        for index in order:
            announcers[index].report_web((GONE, CANNOT_SEND, Health())[index])
            await sleep(0.01)
        await sleep(10)
        assert (fitness_of(rig), rig.store.vips["web"].health) == ([46], GONE)
        announcers[0].report_web(Health())
        await sleep(0.1)
        assert (fitness_of(rig), rig.store.vips["web"].health) == ([50], CANNOT_SEND)
