"""Every reason for which a member comes to hold a group has a kind."""

import pytest

from kubevip import Cause
from kubevip_election_raft._candidates import _cause_of, _decode_cause

from .simulator import World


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
