"""Generates the random faults of `kubevip lab chaos`. The same seed gives the same schedule. Does no I/O.

Faults may overlap. They can hit several nodes at once, even a majority. A node's processes and its link fail
independently, and a new fault can begin during the repair of another. There are two exceptions: processes that are
already dead or stopped are not hit again, and a link that is already down is not cut.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Sequence

#: The relative frequency of each fault.
_WEIGHTS = {
    "term": 2,
    "kill": 2,
    "killall": 2,
    "freeze": 3,
    "cut": 2,
    "partition": 2,
    "oneway": 1,  # the node's packets to some other nodes are dropped, but their packets arrive
    "poweroff": 2,
    "move": 3,
}
_FAULTS_BY_TARGET = {
    "processes": ("term", "kill", "killall", "freeze", "poweroff"),
    "link": ("cut", "partition", "oneway", "poweroff"),
}
PARTITIONS = ("partition", "oneway")
_REPAIR_THEMSELVES = ("kill", "move")
_PAUSE_SECONDS = 0.5  # mean time between attempts; an attempt on a busy node is skipped
_MIN_FAULT_SECONDS = 0.05
_MAX_FAULT_SECONDS = 5.0
_COOLDOWN_SECONDS = 0.3  # a repaired node may be hit again this soon, while it is still joining


@frozen(kw_only=True)
class Step:
    """One fault. `until` is the time of its repair, or None if it needs no repair.

    `others` are the other nodes of a move or partition. `number` is the index of the address that is moved.
    """

    at: float
    fault: str
    node: str
    others: tuple[str, ...] = ()
    number: int = 0
    until: float | None = None

    def __str__(self) -> str:
        preposition = {"move": "to ", "partition": "from ", "oneway": "towards "}.get(self.fault, "")
        others = f" {preposition}{' '.join(self.others)}" if self.others else ""
        duration = "" if self.until is None else f" for {self.until - self.at:.2f} s"
        which = f" (address {self.number + 1})" if self.fault == "move" else ""
        return f"{self.at:7.2f} s  {self.node} {self.fault}{others}{which}{duration}"


def schedule(seed: int, nodes: Sequence[str], seconds: float, addresses: int = 1) -> list[Step]:
    """Return faults over `seconds`, in order of time."""
    random = Random(seed)
    # The time until which each node's processes, each link and the single partition accept no new fault.
    busy: dict[str, float] = {}
    steps: list[Step] = []
    at = random.uniform(0.0, _PAUSE_SECONDS)
    while at < seconds:
        fault = random.choices(tuple(_WEIGHTS), tuple(_WEIGHTS.values()))[0]
        node = random.choice(nodes)
        until = None if fault in _REPAIR_THEMSELVES else min(at + _choose_duration(random), seconds)
        others = _choose_others(random, fault, [each for each in nodes if each != node])
        needed = [f"{target} {node}" for target, faults in _FAULTS_BY_TARGET.items() if fault in faults]
        if fault in PARTITIONS:
            needed.append("partition")
        number = random.randrange(addresses) if fault == "move" else 0
        if all(busy.get(each, 0.0) <= at for each in needed):
            steps.append(Step(at=at, fault=fault, node=node, others=others, number=number, until=until))
            busy.update(dict.fromkeys(needed, (at if until is None else until) + _COOLDOWN_SECONDS))
        at += random.expovariate(1 / _PAUSE_SECONDS)
    return steps


def _choose_others(random: Random, fault: str, rest: Sequence[str]) -> tuple[str, ...]:
    """Return the other nodes of a fault: the target of a move, or the other side of a partition."""
    chosen = random.sample(rest, random.randint(1, len(rest)))
    if fault == "move":
        return (chosen[0],)
    return tuple(sorted(chosen)) if fault in PARTITIONS else ()


def _choose_duration(random: Random) -> float:
    """Return a fault's duration. Most are short, because bugs tend to show near the duration of a lease."""
    return min(_MIN_FAULT_SECONDS + random.expovariate(1.0), _MAX_FAULT_SECONDS)
