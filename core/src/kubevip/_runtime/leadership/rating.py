"""Computes a node's fitness for one group, as a pure function of the current facts. No clock, and no history.

Fitness is the number by which elections choose the holder of a group: 0 is unfit, 1 to 49 serves only some clients, and
50 to 100 serves all clients. `fitness.py` feeds the facts in and publishes the result.

A group has parts: addresses, their listeners, health checks, and node-wide components. Each part has one `Condition`.
`find_loss` computes how much service the group loses through one address with its listeners, or through one other part.
`rate` turns these losses into the numbers that elections compare. `Facts` stores the arguments of both functions, so
that a change recomputes only one address.

For example, take a group with one address and two listeners. A healthy node has 100. If one listener serves nobody, the
node has at most 46, so a healthy node takes over. If both serve nobody, it has at most 1. If a health check fails, it
has 0. A "level" in this module is such an upper limit for the fitness.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from attrs import define, field

from kubevip._contract.fitness import FitnessScale
from kubevip._contract.health import Level

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

#: The part by which `kubevip drain` lowers the fitness. Its reason needs no prefix.
DRAIN = "drain"
#: The level of a failed check. It differs from `Level.FAILED`, so that `Rating.without_checks` can ignore it.
FAILED_CHECK = -1

#: The level of an address that neither comes up nor fails. The cause is unknown, so the node is unfit for the group.
STALLED = -2


class Condition(NamedTuple):
    """The condition of one part. An address with the level `Level.FAILED` is down.

    `served` is the share of the part's clients that this node can serve: 1 minus `Health.shortfall`.
    """

    level: int = int(Level.GOOD)
    served: float = 1.0
    reason: str = ""

    @property
    def rank(self) -> tuple[int, float]:
        """A sort key; the better condition has the higher one."""
        return self.level, self.served


HEALTHY = Condition()


class Check(NamedTuple):
    """The state of one health check, apart from its `Condition`."""

    passes: bool | None = None
    """None before the first answer."""
    last_probe_failed: bool = False
    """Whether the last answer was bad, even if the check needs more bad answers to fail."""
    is_pending: bool = False
    """Whether the check has not answered since it was started or edited."""
    weight: int = 0


class Role(NamedTuple):
    """The facts about this node and the group as a whole."""

    is_holder: bool = False
    has_many_holders: bool = False
    is_second_choice: bool = False
    is_last_choice: bool = False
    yields_to_equals: bool = False


class Loss(NamedTuple):
    """How much service the group loses through one address with its listeners, or through one other part."""

    level: int
    """The highest fitness that the node can have with this loss, apart from checks."""
    fails_check: bool = False
    is_address: bool = False
    is_down: bool = False
    """Whether the address cannot be held."""
    serves_nobody: bool = False
    ports: int = 0
    """The ports that serve nobody, in thousandths. An address without listeners counts as one port."""
    unreached_ports: int = 0
    """The share of ports that clients cannot reach, in thousandths, if only some clients reach the address."""


class Rating(NamedTuple):
    """The result of `rate`: the numbers that the election gets."""

    value: int
    """The fitness."""
    offered: int
    """The fitness that the election sees: 0 on a standby node whose last probe failed, otherwise `value`."""
    without_checks: int
    """The fitness if all health checks passed."""
    passes_checks: bool
    weights: int
    """The sum of the weights of the checks, for elections with priorities."""


def find_loss(own: Condition, listeners: Collection[Condition], moves_group: bool | None) -> Loss:
    """Return the loss of an address with its listeners, or of another part.

    :param moves_group: whether a failure of the address is a reason to move the group; None: the part is no address.
    """
    is_down = moves_group is not None and own.level <= Level.FAILED
    level = _level_of(own, moves_group)
    unhealthy = [it for it in listeners if it is not HEALTHY]
    level = min([Level.GOOD if level == FAILED_CHECK else level, *(it.level for it in unhealthy)])
    ports = len(listeners) or 1
    unreached = round(1000 * ports * (1 - own.served))
    if moves_group is None:
        return Loss(level, fails_check=own.level == FAILED_CHECK, ports=unreached)
    if not moves_group:
        return Loss(level, is_address=True, is_down=is_down)
    lost = round(1000 * math.fsum(1 - it.served for it in unhealthy))
    if is_down:
        return Loss(level, is_address=True, is_down=True, serves_nobody=True, ports=max(unreached, lost))
    return Loss(level, is_address=True, serves_nobody=lost >= 1000 * ports, ports=lost, unreached_ports=unreached)


def _level_of(condition: Condition, moves_group: bool | None) -> int:
    """Return the highest fitness that a part allows. An address that is down counts by its lost ports instead."""
    if moves_group is None or condition.level > Level.FAILED:
        return condition.level
    return int(Level.FAILED) if condition.level == STALLED and moves_group else FitnessScale.SERVES_ALL


def rate(losses: Mapping[Loss, int], checks: Collection[Check], role: Role) -> Rating:
    """Return the fitness that follows from the facts.

    :param losses: how many parts have each loss. Thousands of addresses have only a few different ones.
    """
    level = min((it.level for it in losses), default=Level.GOOD)
    thousandths = sum(it.ports * count for it, count in losses.items())
    if not role.has_many_holders:  # with many holders, routers that cannot reach this node use another holder
        thousandths += sum(it.unreached_ports * count for it, count in losses.items())
    lost = thousandths / 1000
    if lost or role.is_second_choice or role.yields_to_equals:
        # The scale is logarithmic, so that one more fault is visible next to a few faults that all nodes share, and
        # thousands of faults still fit.
        limit = (FitnessScale.SERVES_ALL - math.ceil(4 * math.log2(1 + lost))) // (1 + role.is_second_choice)
        if role.yields_to_equals:
            limit -= 1
        level = min(level, max(limit, FitnessScale.LAST_CHOICE))
    addresses = [it for it in losses if it.is_address]
    if addresses and all(it.serves_nobody for it in addresses):
        level = min(level, FitnessScale.SERVES_NONE)
    if addresses and all(it.is_down for it in addresses):
        level = Level.FAILED
    value = 0 if any(it.fails_check for it in losses) else int(level)
    return Rating(
        value=value,
        offered=0 if not role.is_holder and any(it.last_probe_failed for it in checks) else value,
        without_checks=int(level),
        # A check without a result passes on the holder, so that adding a check does not move the group.
        passes_checks=all(role.is_holder if it.passes is None else it.passes for it in checks),
        weights=sum(it.weight for it in checks),
    )


@define
class _Subject:
    """An address with its listeners, or another part: the arguments of `find_loss`, and its result."""

    own: Condition = HEALTHY
    listeners: dict[str, Condition] = field(factory=dict[str, Condition])
    moves_group: bool | None = None
    loss: Loss | None = None


class Facts:
    """The current facts about all parts. Each setter replaces one fact, so the order of calls does not matter."""

    def __init__(self) -> None:
        self.role = Role()
        self.checks: dict[str, Check] = {}
        self._subjects: dict[str, _Subject] = {}  # by the name of the address or other part
        self._losses = Counter[Loss]()  # how many subjects have each loss
        self._unhealthy: dict[str, Condition] = {}

    def is_address(self, part: str) -> bool:
        """Return whether a part is an address of the group."""
        return part in self._subjects and self._subjects[part].moves_group is not None

    def condition_of(self, part: str) -> Condition:
        """Return the condition of a part."""
        return self._unhealthy.get(part, HEALTHY)

    def set_address(self, part: str, moves_group: bool | None) -> None:
        """Make a part an address of the group; see `find_loss`."""
        self._subjects.setdefault(part, _Subject()).moves_group = moves_group
        self._update_loss(part)

    def set_condition(self, part: str, condition: Condition | None, address: str = "") -> None:
        """Replace the condition of a part, or remove it with None. A listener names its address."""
        if condition is None or condition == HEALTHY:
            self._unhealthy.pop(part, None)
        else:
            self._unhealthy[part] = condition
        subject = self._subjects.setdefault(address or part, _Subject())
        if not address:
            subject.own = condition or HEALTHY
        elif condition is None:
            subject.listeners.pop(part, None)
        else:
            subject.listeners[part] = self.condition_of(part)
        self._update_loss(address or part)

    def rate(self) -> Rating:
        """Return the fitness."""
        return rate(self._losses, self.checks.values(), self.role)

    def find_reason(self, ignored: Collection[str] = ()) -> str:
        """Name the worst part that is not `ignored`, and its fault; of equally bad parts, the first by name."""
        ranked: list[tuple[int, bool, float, str, str]] = []  # sorts the worst part first
        for part, condition in self._unhealthy.items():
            if part in ignored:
                continue
            level = _level_of(condition, self._subjects[part].moves_group if part in self._subjects else None)
            ranked.append((level, condition.level > Level.FAILED, condition.served, part, condition.reason))
        if not ranked:
            return ""
        *_, part, reason = min(ranked)
        return f"{part}: {reason}" if reason and part != DRAIN else reason

    def _update_loss(self, name: str) -> None:
        subject = self._subjects[name]
        if subject.loss is not None:
            self._losses[subject.loss] -= 1
            if not self._losses[subject.loss]:
                del self._losses[subject.loss]
        if subject.moves_group is None and subject.own == HEALTHY and not subject.listeners:
            del self._subjects[name]
            return
        subject.loss = find_loss(subject.own, subject.listeners.values(), subject.moves_group)
        self._losses[subject.loss] += 1
