"""The line and the event for each change of a holder."""

import logging
from contextlib import asynccontextmanager

import pytest
from anyio import current_time, sleep
from tests.daemon.process.holder_rig import logging_holders
from tests.support.node_rig import API
from tests.support.providers import providing

from kubevip import Cause, Desired, Following, Group
from kubevip._runtime.reports.moves import Loss
from kubevip.testing import FakeAnnouncer, ManualElection, Recorder, running_app

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

SILENT = Cause(why="n1 is silent", kind="lost", silent_since=1.0)


@asynccontextmanager
async def log_of_n2(caplog, groups=("web",)):
    """Yield the log of n2, which follows n1, and its events."""
    caplog.set_level(logging.INFO, "kubevip.failover")
    async with logging_holders("n2") as log:
        for group in groups:
            log.elect(group, "n1", None)
        yield log, log.events
        await sleep(10)


def lines(caplog):
    return [f"{it.levelname} {it.getMessage()}" for it in caplog.records]


@pytest.mark.parametrize(
    ("cause", "level", "reason"),
    [
        (SILENT, "WARNING failover", "n1 is silent"),
        (Cause(why="n1 is unfit", kind="unfit"), "WARNING failover", "n1 is unfit"),
        (Cause(why="n1 gave it up", kind="stopped", may_be_fault=True), "WARNING failover", "n1 gave it up"),
        (Cause(why="n1 stopped", kind="stopped"), "INFO planned move", "n1 stopped"),
        (Cause(why="n1 was drained", kind="drained"), "INFO planned move", "n1 was drained"),
        (Cause(why="moved", kind="moved"), "INFO planned move", "an operator ran `kubevip move`"),
    ],
)
async def test_new_holder_logs_one_line_when_its_address_is_up(caplog, cause, level, reason):
    async with log_of_n2(caplog) as (log, _):
        log.elect("web", "n2", cause)
        await sleep(0.1)
        log.holders.note_up("web").note_outage((150.0, 30.0, 5.0, 5.0), was_frozen=False)
    assert lines(caplog) == [f"{level}: group web moved from n1 to n2, because {reason}; outage 190 ms"]


async def test_groups_of_one_failover_share_a_line_and_an_event(caplog):
    groups = tuple(f"g{number}" for number in range(1000))
    async with log_of_n2(caplog, groups) as (log, events):
        for group in groups:
            log.elect(group, "n2", SILENT)
        for number, group in enumerate(groups):
            log.holders.note_up(group).note_outage((float(number),), was_frozen=False)
    assert lines(caplog) == [
        "WARNING failover: groups g0, g1, g2 and 997 more moved from n1 to n2, because n1 is silent; outage 999 ms"
    ]
    ((name, fields),) = events
    assert (name, fields["groups"], fields["cause"], fields["outage_ms"]) == ("failover", groups, "lost", (999.0,))


class Address:
    answered_at = -1.0

    def has_answered(self, since):
        return self.answered_at >= since


async def test_one_answer_confirms_all_groups_that_move_together(caplog):
    addresses = {f"g{number}": Address() for number in range(1000)}
    async with log_of_n2(caplog, addresses) as (log, events):
        for group, address in addresses.items():
            log.holders.set_address(group, address, "")
            log.elect(group, "n3", SILENT)
            await sleep(0.001)
        await sleep(5)
        assert events == []
        addresses["g500"].answered_at = current_time()
    assert [fields["groups"] for _, fields in events] == [tuple(addresses)]


async def test_repeated_move_is_recorded_twice_even_at_a_stop():
    async with logging_holders("n2") as log:
        await sleep(1)
        for cause in (None, SILENT, SILENT):
            log.elect("web", "n2", cause)
    assert [name for name, _ in log.events] == ["move", "failover", "failover"]


async def test_previous_holder_adds_its_own_fault(caplog):
    async with log_of_n2(caplog, ()) as (log, _):
        log.elect("web", "n2", Cause(why="upgraded", kind="upgraded"))
        log.elect("web", None, loss=Loss(is_planned=True, own_fault="health check: connection refused"))
        log.elect("web", "n3", Cause(why="n2 is unfit", kind="unfit"))
        log.elect("web", "n3", None)
    assert lines(caplog) == [
        "INFO failover: group web moved from n2 to n3, because n2 is unfit (health check: connection refused)"
    ]


async def test_faults_of_a_thousand_groups_share_a_line(caplog):
    groups = [f"g{number}" for number in range(1000)]
    async with log_of_n2(caplog, ()) as (log, _):
        for group in groups:
            log.elect(group, "n2", Cause(why="upgraded", kind="upgraded"))
            log.elect(group, None, loss=Loss(is_planned=True, own_fault=f"vip of-{group}: no link"))
            log.elect(group, "n3", Cause(why="n2 is unfit", kind="unfit"))
    assert lines(caplog) == [
        "INFO failover: groups g0, g1, g2 and 997 more moved from n2 to n3, because n2 is unfit "
        "(vip of-g0: no link; and 999 more)"
    ]


async def test_node_that_refuses_a_withdrawing_group_is_no_holder(caplog, tmp_path):
    caplog.set_level(logging.INFO, "kubevip.failover")
    election = ManualElection()
    group = Group(name="api", election="manual", withdraws_when_unfit=True)
    async with running_app(
        Desired(groups=(group,), vips=(API,)),
        state_dir=tmp_path,
        elections=[providing("manual", election)],
        announcers=[providing(name, FakeAnnouncer(Recorder())) for name in API.announcers],
    ):
        await sleep(1)
        for leader, seconds in (("n2", 10), ("n3", 0.1), (None, 6), ("n3", 0.1), (None, 6), ("n4", 10)):
            election.candidacies["api"].report(Following(leader=leader, cause=Cause(why="n3 stopped", kind="stopped")))
            await sleep(seconds)
    assert [it for it in lines(caplog) if "failover" in it or "move" in it] == [
        "INFO failover: group api moved from n2 to n4, because n2 failed its health check or stopped"
    ]
    assert caplog.text.count("no node is known to hold") == 1
