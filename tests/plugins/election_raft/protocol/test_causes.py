"""Every reason for which a member comes to hold a group has a kind."""

from types import SimpleNamespace

import pytest
from anyio import current_time, sleep
from tests.simulators.raft.group import Group
from tests.simulators.raft.simulator import World

from kubevip import Candidacy, Cause, Latest, Placement
from kubevip_election_raft._candidates import Candidates, _cause_of, _decode_cause

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize(
    ("why", "kind"),
    [
        ("moved", "moved"),
        ("n4 stopped", "stopped"),
        ("n4 was being removed", "stopped"),
        ("n4 was removed", "lost"),
        ("n4 did something new", "other"),
    ],
)
def test_reason_gets_its_kind_by_whole_words(why, kind):
    assert _decode_cause(why) == Cause(why=why, kind=kind)


@pytest.mark.computing
def test_every_reason_of_the_simulator_has_a_kind():
    kinds = {}

    class Watched(World):
        def _check_holders(self, machine, state):
            kinds.update({it.failover.why: _cause_of(it.failover, 0.0).kind for it in state.holdings.values()})
            super()._check_holders(machine, state)

    for seed in range(8):
        world = Watched(seed)
        world.checks_readiness = False  # these seeds have every kind without those messages
        world.run()
    assert {"first", "unfit", "lost", "restarted", "returned"} <= {*kinds.values()} <= {*Cause.KINDS} - {"other"}


@pytest.mark.anyio
async def test_late_renewal_does_not_repeat_the_earlier_cause():
    """The node renews its lease in time, but the process stalls before the candidacy learns of that."""
    group = Group(3)
    group.elect()
    group.advance(10)
    reports = []
    candidacy = Candidacy(
        group="g", report=reports.append, fitness=Latest(100), placement=Placement(), grace_seconds=1, shares_lease=True
    )
    candidates = Candidates(
        "n1", group["n1"].state, {}, SimpleNamespace(now=lambda: group.now), lambda name: None, None
    )
    candidates.report_renewal(group["n1"].state)
    with candidates.registered(candidacy):
        group.advance(1)
        await sleep(1)
        candidates.report_renewal(group["n1"].state)
    first, second = reports
    assert (first.cause.kind, second.cause.kind) == ("first", "returned")
    assert second.cause.silent_since == first.lease.valid_until < current_time()
