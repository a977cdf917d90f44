"""The line and the event for each change of a holder."""

import logging
from contextlib import asynccontextmanager

import pytest
from anyio import create_task_group, sleep
from tests.core.runtime.node_rig import API
from tests.testkit.test_running_app import providing

from kubevip import Cause, Desired, Following, Group
from kubevip._runtime.reports.moves import LeadershipEnded
from kubevip.testing import FakeAnnouncer, ManualElection, Recorder, running_app
from kubevip_daemon._process.events.failovers import FailoverLog

pytestmark = pytest.mark.anyio

SILENT = Cause(why="n1 is silent", kind="lost", silent_since=1.0)


@pytest.fixture
def anyio_backend(virtual_time):
    return virtual_time


@asynccontextmanager
async def log_of_n2(caplog, groups=("web",)):
    """Yield the log of n2, which follows n1, and its events."""
    caplog.set_level(logging.INFO, "kubevip.failover")
    events = []
    log = FailoverLog("n2", lambda name, message, **fields: events.append((name, fields)), lambda group, since: True)
    async with create_task_group() as tg:
        tg.start_soon(log.run)
        for group in groups:
            log.note_holder(group, "n1", None)
        yield log, events
        await sleep(10)
        tg.cancel_scope.cancel()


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
        log.note_holder("web", "n2", cause)
        await sleep(0.1)
        log.note_address("web", (150.0, 30.0, 5.0, 5.0))
    assert lines(caplog) == [f"{level}: group web moved from n1 to n2, because {reason}; outage 190 ms"]


async def test_groups_of_one_failover_share_a_line_and_an_event(caplog):
    groups = tuple(f"g{number}" for number in range(1000))
    async with log_of_n2(caplog, groups) as (log, events):
        for group in groups:
            log.note_holder(group, "n2", SILENT)
        for number, group in enumerate(groups):
            log.note_address(group, (float(number),))
    assert lines(caplog) == [
        "WARNING failover: groups g0, g1, g2 and 997 more moved from n1 to n2, because n1 is silent; outage 999 ms"
    ]
    ((name, fields),) = events
    assert (name, fields["groups"], fields["cause"], fields["outage_ms"]) == ("failover", groups, "lost", (999.0,))


async def test_previous_holder_adds_its_own_fault(caplog):
    async with log_of_n2(caplog, ()) as (log, _):
        log.note_holder("web", "n2", Cause(why="upgraded", kind="upgraded"))
        log.notify(LeadershipEnded("web", "health check: connection refused"))
        log.note_holder("web", "n3", Cause(why="n2 is unfit", kind="unfit"))
        log.note_holder("web", "n3", None)
    assert lines(caplog) == [
        "INFO failover: group web moved from n2 to n3, because n2 is unfit (health check: connection refused)"
    ]


async def test_faults_of_a_thousand_groups_share_a_line(caplog):
    groups = [f"g{number}" for number in range(1000)]
    async with log_of_n2(caplog, ()) as (log, _):
        for group in groups:
            log.note_holder(group, "n2", Cause(why="upgraded", kind="upgraded"))
            log.notify(LeadershipEnded(group, f"vip of-{group}: no link"))
            log.note_holder(group, "n3", Cause(why="n2 is unfit", kind="unfit"))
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
