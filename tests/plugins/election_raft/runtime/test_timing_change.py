"""Members change their timing while they hold."""

from __future__ import annotations

import pytest
from tests.simulators.raft.group import Group
from tests.simulators.raft.scenarios import HARMS, Scenario
from tests.simulators.raft.simulator import World

from kubevip_election_raft._consensus.values.timing import FAST, QUICK, RELAXED


@pytest.mark.parametrize(("old", "new"), [(QUICK, RELAXED), (RELAXED, QUICK), (RELAXED, FAST), (FAST, RELAXED)])
def test_no_lease_lapses_on_the_way_to_another_timing(old, new) -> None:
    group = Group(3, timing=old)
    group.advance(4 * old.promise_seconds + 0.07)
    (holder,) = group.holders
    tenure = group[holder].state.holdings["g"].tenure
    for name in group.members:
        for timing in (old.towards(new), new):
            group.do(name, lambda node, now, timing=timing: node.set_timing(timing, now))
            group.advance(RELAXED.promise_seconds)
    assert group[holder].state.holdings["g"].tenure == tenure


@pytest.mark.computing
def test_invariants_hold_while_timings_change_at_once() -> None:
    for seed in range(8):
        World(seed, scenario=Scenario(harms=(*HARMS, *["retime"] * 10))).run()
