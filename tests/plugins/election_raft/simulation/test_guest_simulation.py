"""Groups with guests keep every invariant of `simulator`, with any voters.

KUBEVIP_SEEDS=5000 plays more schedules.
"""

from __future__ import annotations

import os
import subprocess
import sys
from random import Random

import pytest
from tests.simulators.raft.guests import WithGuests, draw_guests
from tests.stages import two_quick

pytestmark = pytest.mark.computing

SEEDS = int(os.environ.get("KUBEVIP_SEEDS", "64"))


@pytest.mark.parametrize("seed", two_quick(range(SEEDS)))
def test_invariants_hold_with_guests(seed: int) -> None:
    WithGuests(seed).run()  # raises ViolationError


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(3527, id="a removed guest takes itself for a voter"),
        pytest.param(8671, id="the same, beside a single voter"),
        pytest.param(7207, id="a voter has a later term, and a list without the leader"),
        pytest.param(7979, id="a removal is given up"),
    ],
)
def test_every_member_takes_part_again_after_rare_faults(seed: int) -> None:
    world = WithGuests(seed)
    world.checks_readiness = False  # those messages would make another schedule of the seed
    world.play_faults()
    assert not world._find_wrong_members()


def test_simulator_draws_every_kind_of_group() -> None:
    drawn = [draw_guests(Random(seed)) for seed in range(200)]
    assert {(scenario.founders, scenario.max_voters) for scenario in drawn} == {(1, 3), (1, 5), (3, 3), (3, 5), (3, 0)}
    assert {scenario.is_reckless for scenario in drawn} == {True, False}


def test_guests_hold_in_the_schedules() -> None:
    """Otherwise the schedules would show nothing."""
    worlds = [WithGuests(seed) for seed in range(8)]
    for world in worlds:
        world.play_faults()
    assert sum(world.held_by_guests > 0 for world in worlds) >= 3


def test_schedule_depends_on_its_seed_alone() -> None:
    """Not on the order of sets, which is another one in each process: or else nobody could play a failure again."""
    program = (
        "from tests.simulators.raft.guests import WithGuests\n"
        "for seed in (21027, 21039, 21078):\n"
        "    world = WithGuests(seed, trace=True)\n"
        "    world.run()\n"
        "    print(*world.trace, sep='\\n')\n"
    )
    command = [sys.executable, "-c", program]
    played = [
        subprocess.run(command, env={**os.environ, "PYTHONHASHSEED": it}, stdout=subprocess.PIPE, check=True).stdout
        for it in ("1", "2")
    ]
    assert played[0] == played[1]
