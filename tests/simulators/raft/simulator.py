"""Deterministic simulation of a raft group: virtual time, one seed a schedule, invariants after every step.

The faults: messages dropped, delayed, reordered and duplicated; links cut in one or both directions; crashes that lose
what was not synced; pauses; clocks at rates up to 8.3 % off; disks that stall; mixed timings; false and true hints that
a connection ended; keepers that say goodbye; graceful stops, moves, resignations, changes of fitness; members that vote
and hold nothing; one that never comes back; members that start late, and one whose disk is lost while the group lives,
which is then replaced: by an operator, or in every second schedule by the leader, because of its certificate.

The invariants, checked after every step:
- election safety: at most one leader a term (Raft thesis 3.2);
- log matching: entries of one index and term are the same everywhere, and so are the entries before them;
- leader completeness: a leader has every entry that any member knows to be committed;
- state-machine safety: no two members take different entries of one index as committed;
- **at most one holder of a group at any instant of real time**, where a process that got a holding counts as a holder
  to the very end of its lease, even when it was killed, frozen or deposed, unless it released or its keeper spoke;
- votes, requests for votes and answers to entries vouch only for the state on the disk;
- no term is taken back by a restart; and once the network is good again, every group is soon held;
- nobody is disturbed for nothing: a new term begins only after a majority said that it would vote (9.6), or after the
  leader's own word or its keeper's (3.10); nobody leads on that a majority does not answer (6.2);
- a node that waits lets time pass.

After the faults `liveness` checks that each voter can vote and each member can hold. Then a machine is reinstalled, and
sometimes most of them; the same has to hold again, and a holder is powered off.

In two schedules of five the members are reckless: they vote and stand without PreVote and stickiness, because safety
must not depend on these.

    python -m tests.simulators.raft.simulator --seeds 100000      # prints each failing seed
    python -m tests.simulators.raft.simulator --replay 4711       # with a trace of everything that happened
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

from tests.simulators.raft.cluster import ViolationError
from tests.simulators.raft.faults import World
from tests.simulators.raft.scenarios import Scenario

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.timing import QUICK, RELAXED, STEADY, Timing

TIMINGS = {"steady": (STEADY,), "mixed": (STEADY, STEADY, RELAXED, QUICK)}


def failures(
    seeds: Iterable[int],
    *,
    scenario: Scenario | None = None,
    prepare: Callable[[Node], None] | None = None,
    syncs: bool = True,
) -> Iterable[ViolationError]:
    """Play the faults of each seed and yield its violation; for the search in a broken variant of the protocol."""
    for seed in seeds:
        world = World(seed, scenario=scenario, prepare=prepare, syncs=syncs)
        world.checks_readiness = False
        world.has_certificates = False
        try:
            world.play_faults()
        except ViolationError as violation:
            yield violation


def _make_with_timings(make: Callable[..., World], timings: tuple[Timing, ...], seed: int, **options: bool) -> World:
    world = make(seed, **options)
    world.use_timings(timings)
    return world


def _play(make: Callable[..., World], seed: int) -> str:
    """Return the violation in one schedule, or ""."""
    try:
        make(seed).run()
    except ViolationError as violation:
        return str(violation)
    return ""


def _play_all(make: Callable[..., World], seeds: range, jobs: int) -> Iterator[str]:
    if jobs == 1:
        yield from map(partial(_play, make), seeds)
    else:
        with ProcessPoolExecutor(jobs or None, get_context("fork")) as pool:  # a fork keeps the logging settings
            yield from pool.map(partial(_play, make), seeds)


def main(arguments: list[str], make: Callable[..., World] = World, name: str = "simulator") -> int:
    """Run the command line of the module `name` with the worlds that `make` makes.

    Returns exit status 1 if an invariant did not hold, and prints how to replay the schedule.
    """
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=1000, help="how many schedules to play")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--replay", type=int, help="play this seed alone and print everything that happens")
    parser.add_argument("--parts", type=int, default=1, help="divide the seeds into this many parts")
    parser.add_argument("--part", type=int, default=1, help="the part to play, counted from 1")
    parser.add_argument("--jobs", type=int, default=1, help="how many processes play; 0 for one on each CPU")
    parser.add_argument("--timing", choices=TIMINGS, help="instead of mostly the default timing")
    options = parser.parse_args(arguments)
    if options.timing:
        make = partial(_make_with_timings, make, TIMINGS[options.timing])
        name += f" --timing {options.timing}"
    if not 1 <= options.part <= options.parts:
        parser.error("--part must be from 1 to --parts")
    if options.replay is not None:
        world = make(options.replay, trace=True)
        try:
            world.run()
        except ViolationError as violation:
            world.trace = [*(world.trace or ()), str(violation)]
        print("\n".join(world.trace or ()))
        return 0
    found = 0
    seeds = range(options.first, options.first + options.seeds)[options.part - 1 :: options.parts]
    for seed, violation in zip(seeds, _play_all(make, seeds, options.jobs), strict=True):
        if violation:
            found += 1
            print(f"{violation}\n  {sys.executable} -m tests.simulators.raft.{name} --replay {seed}", flush=True)
    print(f"{len(seeds)} schedules, {found} failed")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
