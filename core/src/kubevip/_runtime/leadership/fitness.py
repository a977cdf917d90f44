"""Computes this node's fitness: a number from 0 to 100 that says how well the node could serve a group.

Elections compare this number, and move the group to a fitter node; see `abc.SupportsFitness`.

The fitness depends on the group's "parts": its addresses, listeners and health checks, and node-wide components. Each
part has a name such as "vip api", and exactly one task that reports its health, so no report overwrites another. This
module delays each report (`delays.py`), stores it as a fact, and publishes the number that follows from the facts
(`rating.py`). The results are `Latest` cells, which call their followers when they change.

The delays prevent useless moves. For example, a dead backend affects all nodes, but the holder may notice it first. The
holder therefore lowers its fitness only when the other nodes have had time to notice it too (`Health.settle_seconds`).
"""

from __future__ import annotations

import heapq
import math
from typing import TYPE_CHECKING, TypeVar

from anyio import current_time, move_on_at

from kubevip._contract.fitness import FitnessScale
from kubevip._contract.health import Health, Level
from kubevip._contract.toolbox.latest import Latest
from kubevip._runtime.leadership.delays import LINK_SETTLE_SECONDS, DelayedCondition
from kubevip._runtime.leadership.rating import DRAIN, FAILED_CHECK, HEALTHY, STALLED, Check, Condition, Facts

if TYPE_CHECKING:
    from kubevip._contract.tenure import Tenure

T = TypeVar("T")

#: A `Health.shortfall` (share of lost clients) larger than any group can lose. It makes this node the last choice.
TOTAL_LOSS = 1e6

#: The part by which a source lowers the fitness on purpose.
_SOURCE = "source"

#: The part for `Group.lost_ports`, and the time within which the sources of all nodes see the same change.
_LOST_PORTS = "lost ports"
_LOST_PORTS_SETTLE_SECONDS = 5.0

#: The kinds of `Cause` by which a node takes a group without a word from its previous holder.
_UNANNOUNCED_KINDS = ("first", "lost", "returned")


class Fitness:
    """This node's fitness for one group: the number is in `value`, and `reason` names the worst part.

    Elections get `offered`. It equals `value`, except that it is 0 on a standby whose last probe has failed. A check
    may need several failed probes to fail, and the group should not move to that standby in the meantime.
    """

    def __init__(self, tenure: Latest[Tenure | None] | None = None) -> None:
        self.value = Latest(int(Level.GOOD))
        self.offered = Latest(int(Level.GOOD))
        self.without_checks = Latest(int(Level.GOOD))  # the fitness if all health checks passed
        self.weights = Latest(0)  # the sum of the weighted checks, for elections with priorities
        self.is_drained = Latest(False)  # whether the fitness is 0 on purpose
        self.is_second_choice = Latest(False)  # whether the fitness is halved on purpose
        self.is_last_choice = Latest(False)
        self.passes_checks = Latest(True)
        self.pending_checks = Latest(frozenset[str]())
        """The health checks that have not answered yet, and are presumed to pass."""
        self.delays = Latest(0)
        """Changes when a report has to wait: `run` has nothing to do before that."""
        self.expected_healthy: dict[str, int] = {}
        """For each check that only some nodes are expected to pass: how many."""
        self._facts = Facts()
        self._parts: dict[str, DelayedCondition] = {}
        self._timers: list[tuple[float, str]] = []  # a heap of the parts that wait; an entry may be obsolete
        self._leaving: set[str] = set()  # the parts to forget as soon as they count as healthy
        self._not_up: set[str] = set()  # the addresses that are not assigned to this node
        self._may_have_missed_holder = False  # whether this node holds the group only because it heard no holder
        # `tenure` is set while this node holds the group. A holder's reports have other delays.
        if tenure is not None:
            tenure.follow(self._note_tenure)
            self._note_tenure(tenure.value)

    @property
    def reason(self) -> str:
        """The least healthy part and its problem; "" if all parts are healthy."""
        return self._facts.find_reason((_LOST_PORTS,))

    @property
    def unexpected_reason(self) -> str:
        """Like `reason`, without the checks that only some nodes are expected to pass."""
        return self._facts.find_reason((_LOST_PORTS, *self.expected_healthy))

    def has_all_up(self) -> bool:
        """Return whether every address of the group is up on this node."""
        return not self._not_up

    @property
    def has_many_holders(self) -> bool:
        """Whether several nodes hold the group at once."""
        return self._facts.role.has_many_holders

    @has_many_holders.setter
    def has_many_holders(self, has_many_holders: bool) -> None:
        self._facts.role = self._facts.role._replace(has_many_holders=has_many_holders)
        self._publish()

    # Addresses, listeners, and parts of the node

    def expect(self, address: str, *, moves_group: bool = True) -> None:
        """Register the part `address` as an address of the group, and whether its failure is a reason to move."""
        if not self._delayed(address).is_up:
            self._not_up.add(address)
        self._facts.set_address(address, moves_group)
        self._publish()

    def report(self, part: str, health: Health, *, address: str = "") -> None:
        """Record the health of `part`; a listener names its `address`."""
        has_failed = health.level is Level.FAILED
        condition = Condition(int(health.level), 0.0 if has_failed else 1 - health.shortfall, health.reason)
        if has_failed and self._facts.is_address(part):
            # If the election has only missed the holder, it is that holder who answers. Standing back is no failure.
            is_standing_back = health.is_in_use and self._may_have_missed_holder
            if not is_standing_back:
                self._delayed(part).note_failed_try(current_time())
            self._report(part, condition, max(health.settle_seconds, LINK_SETTLE_SECONDS))
        elif address and self.has_many_holders:
            self._report(part, condition, 0.0, address)
        else:
            self._report(part, condition, health.settle_seconds, address)

    def refuse(self, address: str, reason: str, *, is_known_in_advance: bool) -> None:
        """Record that this node cannot hold an address.

        :param is_known_in_advance: whether the failure was known without an attempt, as for a missing interface. A
            standby node reports such failures too, so a node with a higher fitness really is better. A failed attempt
            is different: another node might fail in the same way, so the group's other addresses stay here.
        """
        if is_known_in_advance:
            self._report(address, Condition(int(Level.FAILED), 0.0, reason))
        else:
            self._report_failed_try(address, Condition(int(Level.FAILED), 1.0, reason))

    def report_stall(self, address: str, reason: str) -> None:
        """Record that an address neither comes up nor fails. This node is then unfit for the whole group."""
        self._report_failed_try(address, Condition(STALLED, 0.0, reason))

    def note_up(self, address: str) -> None:
        """Note that an address is up."""
        self._not_up.discard(address)
        self._delayed(address).is_up = True
        self._advance(address)

    def note_down(self, address: str) -> None:
        """Note that an address is no longer up."""
        self._not_up.add(address)
        self._delayed(address).is_up = False
        self._advance(address)

    def set_choice(
        self,
        *,
        is_drained: bool = False,
        is_second: bool = False,
        is_last: bool = False,
        yields_to_equals: bool = False,
        max_fitness: int | None = None,
        lost_ports: int = 0,
    ) -> None:
        """Lower the fitness on purpose, as the flags of `Group` say. The status does not show this as a problem."""
        level: int = Level.GOOD
        if is_drained:
            level = Level.FAILED
        elif max_fitness is not None:
            level = max_fitness
        elif is_last:
            level = FitnessScale.LAST_CHOICE
        self._facts.set_condition(_SOURCE, Condition(int(level)))
        is_second_choice = is_second and not is_drained
        self._facts.role = self._facts.role._replace(
            is_second_choice=is_second_choice,
            is_last_choice=is_last and not is_drained,
            yields_to_equals=yields_to_equals,
        )
        self._publish()
        if lost_ports or _LOST_PORTS in self._parts:
            self._report(_LOST_PORTS, Condition(served=1 - lost_ports), _LOST_PORTS_SETTLE_SECONDS)

    def forget(self, part: str) -> None:
        """Leave `part` out from now on: it is no longer wanted here."""
        delayed = self._parts.pop(part, DelayedCondition())
        self._not_up.discard(part)
        self._leaving.discard(part)
        self._facts.set_condition(part, None, delayed.address)
        self._facts.set_address(part, None)
        self._facts.checks.pop(part, None)
        self.expected_healthy.pop(part, None)
        self._publish()

    def forget_after_recovery(self, part: str) -> None:
        """Forget `part`, but end its fault only after the usual delay of a recovery. A further report keeps the part.

        An edit that removes a fault of all nodes then causes no failover, although the holder may get that edit last.
        """
        if part in self._parts:
            self._parts[part].report(HEALTHY, current_time())
            self._leaving.add(part)
            self._advance(part)

    # Checks

    def expect_check(self, part: str) -> None:
        """Note a check that has not answered yet."""
        self._facts.checks[part] = self._check(part)._replace(is_pending=True)
        self._publish()

    def report_check(self, part: str, failure: str | None, *, last_probe_failed: bool) -> None:
        """Record a check's state, which is passing if `failure` is None, and whether its last probe failed."""
        self._facts.checks[part] = Check(
            passes=failure is None, last_probe_failed=last_probe_failed, weight=self._check(part).weight
        )
        self._report(part, HEALTHY if failure is None else Condition(FAILED_CHECK, reason=failure))
        self._publish()

    def report_weight(self, part: str, weight: int) -> None:
        """Record the result of a weighted check, which changes the node's priority and not its fitness."""
        self._facts.checks[part] = self._check(part)._replace(weight=weight)
        self._publish()

    def _check(self, part: str) -> Check:
        return self._facts.checks.get(part, Check())

    # Delays

    async def run(self) -> None:
        """Apply the delayed reports when they are due, until cancelled."""
        while True:
            seen = self.delays.value
            with move_on_at(self._timers[0][0] if self._timers else math.inf):
                await self.delays.wait_for_change(seen)
            self._advance_timers(current_time())

    def _delayed(self, part: str, address: str = "") -> DelayedCondition:
        """Return the delayed reports of a part, and register the part if it is new."""
        if part not in self._parts:
            self._parts[part] = DelayedCondition(address)
            if address:  # a healthy listener counts too, as one of the address's ports
                self._facts.set_condition(part, HEALTHY, address)
                self._publish()
        return self._parts[part]

    def _report_failed_try(self, address: str, condition: Condition) -> None:
        self._delayed(address).note_failed_try(current_time())
        self._report(address, condition)

    def _report(self, part: str, condition: Condition, settle_seconds: float = 0.0, address: str = "") -> None:
        self._leaving.discard(part)
        self._delayed(part, address).report(condition, current_time(), settle_seconds)
        self._advance(part)

    def _note_tenure(self, tenure: Tenure | None) -> None:
        self._facts.role = self._facts.role._replace(is_holder=tenure is not None)
        cause = None if tenure is None else tenure.cause
        self._may_have_missed_holder = cause is not None and cause.kind in _UNANNOUNCED_KINDS
        self._advance_timers(math.inf)  # a holder has other delays than a standby
        if self._facts.checks:  # else the role changes no number, and a thousand groups may move at once
            self._publish()

    def _advance_timers(self, until: float) -> None:
        """Advance all parts whose timers are due by the time `until`."""
        due: dict[str, None] = {}
        while self._timers and self._timers[0][0] <= until:
            _, part = heapq.heappop(self._timers)
            due[part] = None
        for part in due:
            self._advance(part)

    def _advance(self, part: str) -> None:
        """Apply the reports of a part whose delay is over, and set a timer for its next report."""
        delayed = self._parts.get(part)
        if delayed is None:
            return
        due = delayed.advance(current_time(), self._facts.role)
        if part in self._leaving and due == math.inf:
            self.forget(part)
            return
        if due < math.inf:
            heapq.heappush(self._timers, (due, part))
            self.delays.set(self.delays.value + 1)
        if delayed.explained != self._facts.condition_of(part):  # thousands report the same again in a failover
            self._facts.set_condition(part, delayed.explained, delayed.address)
            self._publish()

    def _publish(self) -> None:
        """Set all cells from the facts."""
        facts = self._facts
        rating = facts.rate()
        changed = [
            _set(self.is_second_choice, facts.role.is_second_choice),
            _set(self.is_drained, any(facts.condition_of(it).level == Level.FAILED for it in (DRAIN, _SOURCE))),
            _set(self.is_last_choice, facts.role.is_last_choice),
            _set(self.without_checks, rating.without_checks),
            _set(self.value, rating.value),
            _set(self.offered, rating.offered),
            _set(self.passes_checks, rating.passes_checks),
            _set(self.weights, rating.weights),
            _set(self.pending_checks, frozenset(part for part, it in facts.checks.items() if it.is_pending)),
        ]
        if any(changed):  # an election that follows a cell may have ended the tenure, so `rating` may be out of date
            self._publish()


def _set(cell: Latest[T], value: T) -> bool:
    """Set a cell unless it has that value; return whether it has changed."""
    if cell.value == value:
        return False
    cell.set(value)
    return True
