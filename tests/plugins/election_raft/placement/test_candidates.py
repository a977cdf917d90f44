"""`Candidates` passes the end of the shared lease to the core."""

from types import SimpleNamespace

import pytest
from anyio import sleep
from tests.simulators.raft.group import Group

from kubevip import Candidacy, Latest, Placement
from kubevip_election_raft._candidates import Candidates

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


async def test_only_a_renewal_extends_the_lease():
    """After a machine's pause, announcers take a later end as proof that no other node has taken over."""
    group = Group(3)
    group.elect()
    group.advance(10)
    clock = SimpleNamespace(stall=30e-6, now=lambda: group.now + clock.stall)
    reports = []
    candidacy = Candidacy(
        group="g", report=reports.append, fitness=Latest(100), placement=Placement(), grace_seconds=1, shares_lease=True
    )
    candidates = Candidates("n1", group["n1"].state, {}, clock, lambda name: None, None)
    candidates.report_renewal(group["n1"].state)
    with candidates.registered(candidacy):
        lease = reports[0].lease
        promised_until = lease.valid_until
        for stall in (20e-6, 10e-6):  # the two clocks are never read at the same instant
            clock.stall = stall
            candidates.report_change(group["n1"].state)
            assert lease.valid_until == promised_until

        group.advance(0.06)
        await sleep(0.06)
        candidates.report_renewal(group["n1"].state)
        assert lease.valid_until > promised_until + 0.04

        renewed_until = lease.valid_until
        group.now += 0.02  # the machine was suspended, which only the node's clock counts
        candidates.report_change(group["n1"].state)
        assert lease.valid_until == pytest.approx(renewed_until - 0.02, abs=0.001)
