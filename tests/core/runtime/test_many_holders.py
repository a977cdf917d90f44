"""Ranks of tenures, and groups that every fit node holds."""

from contextlib import asynccontextmanager
from ipaddress import ip_address

import pytest
from anyio import current_time, wait_all_tasks_blocked
from attrs import evolve, frozen

from kubevip import Desired, Group, Leading, Provider, VirtualIP
from kubevip.testing import ManualElection, running_app

pytestmark = pytest.mark.anyio

GROUP = Group(name="api", election="all")
VIP = VirtualIP(name="api", address=ip_address("192.0.2.1"), group="api", announcers=("routes",))


@frozen
class Nothing:
    pass


def provide(name, service, **marks):
    @asynccontextmanager
    async def open_service(config, host):
        yield service

    return Provider(name=name, summary=name, config=Nothing, open=open_service, **marks)


class RankRecorder:
    def __init__(self):
        self.seen = []

    @asynccontextmanager
    async def announce(self, vip, tenure, report):
        def record():
            self.seen.append((tenure.rank, tenure.is_draining))

        record()
        tenure.follow_rank(record)
        yield


def running(tmp_path, election, announcer, **marks):
    return running_app(
        Desired(groups=(GROUP,), vips=(VIP,)),
        state_dir=tmp_path,
        elections=[provide("all", election, has_many_holders=True)],
        announcers=[provide("routes", announcer, **marks)],
    )


async def test_announcer_follows_the_rank_within_one_tenure(tmp_path):
    election = ManualElection()
    announcer = RankRecorder()
    async with running(tmp_path, election, announcer) as app:
        await wait_all_tasks_blocked()
        report = election.candidacies["api"].report
        leading = Leading(term=1, valid_until=current_time() + 600, rank=7)
        report(leading)
        status = await app.wait_until(lambda status: all(it.is_held for it in status.vips) and bool(status.vips))
        report(leading)
        report(evolve(leading, rank=0))
        report(evolve(leading, rank=0, is_draining=True))
    assert announcer.seen == [(7, False), (0, False), (0, True)]
    assert status.groups[0].has_many_holders


async def test_election_learns_that_the_node_is_drained(tmp_path):
    election = ManualElection()
    async with running(tmp_path, election, RankRecorder()) as app:
        await wait_all_tasks_blocked()
        candidacy = election.candidacies["api"]
        assert not candidacy.is_drained.value
        app.set(Desired(groups=(evolve(GROUP, is_drained=True),), vips=(VIP,)))
        await app.wait_until(lambda status: [it.fitness for it in status.groups] == [0])
        assert (candidacy.is_drained.value, candidacy.is_last_choice.value) == (True, False)
        app.set(Desired(groups=(evolve(GROUP, is_last_choice=True),), vips=(VIP,)))
        await app.wait_until(lambda status: [group.fitness for group in status.groups] == [2])
        assert (candidacy.is_drained.value, candidacy.is_last_choice.value) == (False, True)


async def test_announcer_for_one_holder_is_refused_with_many(tmp_path):
    async with running(tmp_path, ManualElection(), RankRecorder(), needs_one_holder=True) as app:
        status = app.status()
    assert not status.vips
    assert "announcer 'routes' needs one holder, and every fit node holds group 'api'" in str(status.problems)
