"""The faults of a simulated schedule, and the machines that they happen to."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping
from random import Random
from typing import Any

from attrs import define, evolve, field, frozen

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import Process, Saved
from kubevip_election_raft._consensus.values.epoch import members_of
from kubevip_election_raft._consensus.values.ready import Holding, Ready
from kubevip_election_raft._consensus.values.timing import Timing

#: How far a clock may be slewed to either side.
LARGEST_RATE_ERROR = 0.083

#: The faults of machines; a fault that is listed twice is twice as likely.
HARMS = (
    *("crash", "crash", "crash_quickly", "pause", "pause"),
    *("cut", "cut_off", "mute", "mute", "mend"),
    *("stop", "move", "move", "resign", "change_fitness"),
    *("hint", "suspend", "stand", "stand", "die", "die"),
    *("reshape", "reshape", "reshape"),
    *("stall_disk", "stall_disk", "stall_disk"),
)


@frozen(kw_only=True)
class Scenario:
    """The size of a simulated cluster, and the rates of its faults, as probabilities for each message or second."""

    members: int = 3
    seconds: float = 4.0
    loss: float = 0.02
    duplication: float = 0.02
    slow: float = 0.05  # of messages
    slowest: float = 0.25  # how late they are at most
    faults_per_second: float = 6.0
    skew: float = LARGEST_RATE_ERROR
    mixed_timing: bool = False
    is_reckless: bool = False
    groups: int = 2
    disk: tuple[float, ...] = (0.0002, 0.001, 0.001, 0.03)  # how long a save takes
    harms: tuple[str, ...] = HARMS
    bystanders: int = 0  # members that vote and stand for nothing, as witnesses do
    loses_one: bool = False  # for good; not the bystander
    latest_start: float = 0.0  # of a machine
    promises: tuple[float, ...] = (0.0,)  # for how long at least a process asks for them: one without a fence
    splits: float = 0.0  # how often the network falls in two just as members change, or a member begins to hold


def draw_scenario(rng: Random) -> Scenario:
    """Return a random scenario."""
    scenario = Scenario(
        members=rng.choice((2, 3, 3, 4, 5)),
        seconds=rng.uniform(1.5, 4.0),
        loss=rng.choice((0.0, 0.02, 0.2)),
        duplication=rng.choice((0.0, 0.05)),
        slow=rng.choice((0.0, 0.05, 0.3)),
        slowest=rng.choice((0.25, 1.0)),
        faults_per_second=rng.choice((2.0, 6.0, 12.0)),
        skew=rng.choice((0.0, LARGEST_RATE_ERROR)),
        mixed_timing=rng.random() < 0.2,
        is_reckless=rng.random() < 0.4,
        groups=rng.choice((1, 2, 3)),
        bystanders=rng.choice((0, 0, 1)),
        latest_start=rng.choice((0.0, 0.0, 1.5)),
        promises=rng.choice(((0.0,), (0.0,), (0.0, 0.5))),
    )
    if rng.random() < 0.25 and not scenario.mixed_timing:
        return evolve(scenario, harms=(*(harm for harm in HARMS if harm != "reshape"), "wipe", "wipe", "wipe"))
    if scenario.bystanders and not scenario.mixed_timing and rng.random() < 0.5:  # a majority of the members is left
        return evolve(scenario, loses_one=True, harms=tuple(harm for harm in HARMS if harm != "reshape"))
    return scenario


class RecklessNode(Node):
    """A member without the rules that only keep the peace: it asks nobody before it stands, and sticks to no leader."""

    def __init__(self, **options: Any) -> None:  # Any: those of Node
        super().__init__(**options)
        self.voter.free_at = lambda name: -math.inf
        self.raft._start_pre_vote = self.raft._start_election


@define(kw_only=True, eq=False)
class Machine:
    """One member's machine: its clock, its disk, and the process that runs on it, if one does."""

    name: str
    timing: Timing
    rate: float
    offset: float
    disk: Saved = field(factory=Saved)
    run: int = 0  # counts its processes, with any disk
    incarnation: int = 0  # counts them in the state directory, so it is lost with the disk
    node: Node | None = None
    frozen_until: float = 0.0
    is_syncing: bool = False
    stalls_until: float = 0.0  # its disk
    queue: deque[Callable[[Node, float], Ready]] = field(factory=deque)
    admitted: set[Process] = field(factory=set[Process])  # the senders that its process has accepted
    tick_at: float = math.inf
    holds_until: dict[str, float] = field(
        factory=dict[str, float]
    )  # by group and its own clock: the latest end reported
    withdrawing: set[str] = field(factory=set[str])
    fitness: int = 100
    promise_seconds: float = 0.0  # that its process asks for at least
    is_bystander: bool = False
    is_lost: bool = False
    holdings: Mapping[str, Holding] = field(factory=dict[str, Holding])  # the last that were seen
    checked_gains: int = -1  # of the world, when all were compared with others' holdings
    shared_until: float = -math.inf

    @property
    def disk_id(self) -> int:
        """The disk id in its state file; 0 without one."""
        return self.disk.hard_state.disk_id

    @property
    def is_known_by_disk(self) -> bool:
        """Whether its saved state names it as a member with this very disk."""
        return any(record.name == self.name and record.disk_id == self.disk_id != 0 for record in members_of(self.disk))

    def lose_disk(self) -> None:
        """Empty the state directory, as a new installation does."""
        self.disk = Saved()
        self.incarnation = 0

    def local(self, real: float) -> float:
        """Return the reading of this machine's clock."""
        return self.offset + self.rate * real

    def real(self, local: float) -> float:
        """Return when the clock of this machine shows `local`."""
        return (local - self.offset) / self.rate
