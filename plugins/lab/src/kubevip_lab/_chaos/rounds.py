"""Plans the rounds of `kubevip lab chaos`: which fault or maintenance action is applied to which nodes.

The actions are shuffled like a deck of cards, and the whole deck is played before the next shuffle. So every action
occurs within a few minutes. The same seed gives the same rounds, because the plan does not depend on how the nodes
behaved in earlier rounds.
"""

from __future__ import annotations

from itertools import count
from random import Random
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from kubevip_lab._chaos.schedule import PARTITIONS, schedule

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip_lab._chaos.schedule import Step

FAULT_SECONDS = 8.0
"""How long a round of random faults lasts."""

_MIN_MEMBERS = 3  # raft refuses a configuration with two members
_COPIES = {"faults": 3, "failover": 2}  # in the deck; every other action is in it once
_ACTIONS_ON_ALL_MEMBERS = ("faults", "failover", "edit", "rolling-edit", "reload", "reboot", "stranger", "apply")
_ACTIONS_THAT_POWER_OFF = ("reinstall", "reinstall-quorum", "replace", "recover", "reboot", "snapshot", "apply")
_ACTIONS_ON_A_HOLDER = ("restart", "reinstall", "replace", "remove", "drain", "flush", "delete-interface")
_ACTIONS_ONLY_ON_A_HOLDER = ("dead-vlan", "link-bounce", "delete-route")
_NOT_WITH_VRRP = ("move", *PARTITIONS)  # VRRP has no move command, and allows a split brain in a partition


@frozen(kw_only=True)
class Round:
    """One action on some nodes. Rounds are numbered from 1.

    `address` is the index of the virtual IP that the round moves or edits. With `is_holder`, that address is first
    moved to the node. With `is_abrupt`, the nodes lose power instead of shutting down. `steps` are the random faults.
    """

    number: int
    action: str
    nodes: tuple[str, ...]
    address: int = 0
    is_holder: bool = False
    is_abrupt: bool = False
    steps: tuple[Step, ...] = ()

    def __str__(self) -> str:
        holder = f", the holder of address {self.address + 1}" if self.is_holder else ""
        abrupt = ", after a power failure" if self.is_abrupt else ""
        return f"round {self.number} ({self.action} {' '.join(self.nodes)}{holder}{abrupt})"


def plan_rounds(
    seed: int, actions: Sequence[str], members: Sequence[str], spare: str, *, addresses: int, election: str
) -> Iterator[Round]:
    """Yield rounds for as long as one of the actions is possible. Random faults come first, if they are wanted.

    :param spare: a machine that is no member at the beginning.
    """
    random = Random(seed)
    planner = _Planner(random, [*members], [spare], addresses, election)
    deck = [action for action in sorted(set(actions)) for _ in range(_COPIES.get(action, 1))]
    numbers = count(1)
    if "faults" in deck:
        yield planner.plan(next(numbers), "faults")
    while any(planner.find_candidates(action) for action in deck):
        random.shuffle(deck)
        remaining = [*deck]
        # Take the first action that is possible now. For example, a rollback is possible only after an upgrade.
        while action := next(filter(planner.find_candidates, remaining), None):
            remaining.remove(action)
            yield planner.plan(next(numbers), action)


@define
class _Planner:
    """Plans rounds, and tracks the members and their versions that result from the earlier rounds."""

    random: Random
    members: list[str]
    spares: list[str]
    addresses: int
    election: str
    upgraded: set[str] = field(factory=set[str])

    def find_candidates(self, action: str) -> list[str]:
        """Return the nodes to which an action can happen now."""
        match action:
            case "add":
                return self.spares
            case "remove":
                return self.members if len(self.members) > _MIN_MEMBERS else []
            case "upgrade":
                return [node for node in self.members if node not in self.upgraded]
            case "rollback":
                return [node for node in self.members if node in self.upgraded]
            case _:
                return self.members

    def plan(self, number: int, action: str) -> Round:
        """Return the next round, and note its effect."""
        nodes = self._choose_nodes(action)
        planned = Round(
            number=number,
            action=action,
            nodes=nodes,
            address=self.random.randrange(self.addresses),
            is_holder=action in _ACTIONS_ONLY_ON_A_HOLDER or (action in _ACTIONS_ON_A_HOLDER and self._toss_coin()),
            is_abrupt=action in _ACTIONS_THAT_POWER_OFF and self._toss_coin(),
            steps=self._choose_faults() if action == "faults" else (),
        )
        if action == "add":
            self.spares.remove(nodes[0])
            self.members.append(nodes[0])
        elif action == "remove":
            self.members.remove(nodes[0])
            self.spares.append(nodes[0])
        elif action in ("upgrade", "rollback"):
            self.upgraded.symmetric_difference_update(nodes)
        return planned

    def _choose_nodes(self, action: str) -> tuple[str, ...]:
        candidates = self.find_candidates(action)
        if action in _ACTIONS_ON_ALL_MEMBERS:
            size = len(candidates)
        elif action in ("recover", "reinstall-quorum"):
            size = (len(candidates) + 1) // 2  # the smallest loss that leaves no quorum
        elif action in ("upgrade", "rollback"):
            size = len(candidates) if self._toss_coin() else self.random.randint(1, len(candidates))
        elif action == "new-address":
            size = len(candidates) if self._toss_coin() else 1
        else:
            size = 1
        return tuple(self.random.sample(candidates, size))

    def _choose_faults(self) -> tuple[Step, ...]:
        steps = schedule(self.random.getrandbits(32), self.members, FAULT_SECONDS, self.addresses)
        return tuple(step for step in steps if self.election != "vrrp" or step.fault not in _NOT_WITH_VRRP)

    def _toss_coin(self) -> bool:
        return self.random.random() < 0.5
