"""How much of one group this node could serve, as one number that elections compare; see `abc.SupportsFitness`.

The group's parts report: addresses, listeners, checks, and parts of the node itself. A fault that all nodes share has
to move nothing, although they notice it one after the other. So a standby counts a fall at once and a rise after it has
lasted, while the holder counts a fall after `Health.settle_seconds` and a rise at once. A check that needs several bad
answers has no such wait: a standby offers 0 from the first one on.

An address that failed here during a tenure would as a rule fail everywhere, so it moves no other address. It is
presumed well again after ever longer delays: only another try can show its health, and each try moves the group.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from anyio import current_time, move_on_at

from kubevip._contract.health import Health, Level
from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from kubevip._contract.tenure import Tenure

T = TypeVar("T")

#: A part that was unwell must be well for this long before a standby counts as fit again.
RISE_SECONDS = 3.0

#: An address that fails again soon has to be well so many times longer, up to a limit. The delay is reset when the
#: address has been up for a while.
GROWTH, LONGEST_RISE_SECONDS, STEADY_SECONDS = 4.0, 600.0, 60.0

#: A holder waits at least so long before it counts an address as down: all links of one switch fail together.
LINK_SETTLE_SECONDS = 0.2

#: The fitness of a node that serves no client, of a last choice, and from which on a node serves all clients.
SERVES_NONE, LAST_CHOICE, SERVES_ALL = 1, 2, 50

#: The `Health.shortfall` by which a part of the node makes it the last choice: more than any group can lose.
EVERYTHING = 1e6

_FAILED_CHECK = -1  # a level of its own, so that `without_checks` can pass over it


class _Part(NamedTuple):
    """The state of a part. `is_held` is False for an address that is down; `served` is 1 less its shortfall."""

    level: int = int(Level.GOOD)
    is_held: bool = True
    served: float = 1.0
    reason: str = ""

    @property
    def rank(self) -> tuple[int, bool, float]:
        """The part's health as a sort key."""
        return self[:3]


_WELL = _Part()


class Fitness:
    """The fitness of one group in `value`; `reason` names the worst part. Elections get `offered`."""

    def __init__(self, tenure: Latest[Tenure | None] | None = None) -> None:
        self.value, self.offered, self.without_checks = (Latest(int(Level.GOOD)) for _ in range(3))
        self.reason, self.has_many_holders = "", False
        self.is_drained, self.is_second_choice, self.passes_checks = Latest(False), Latest(False), Latest(True)
        self.pending_checks = Latest(frozenset[str]())
        """The health checks that have not answered yet, and are presumed to pass."""
        self.weights, self._weights = Latest(0), dict[str, int]()
        self.delays = Latest(0)
        """Changes when a report has to wait: `run` has nothing to do before that."""
        self._tenure: Latest[Tenure | None] = tenure or Latest(None)
        self._tenure.follow(self._note_tenure)
        self._moves_group: dict[str, bool] = {}  # by address
        self._listeners: dict[str, set[str]] = {}  # by address
        self._address_of: dict[str, str] = {}  # by listener
        self._counted: dict[str, _Part] = {}
        self._unwell: dict[tuple[int, bool, float], dict[str, _Part]] = {}  # the parts that lower the fitness, by rank
        self._losses: dict[str, Counter[str]] = {}  # by address, or by part of the node; see `_find_loss`
        self._loss = Counter[str]()  # their sum: thousands may be unwell
        self._rising: dict[str, list[tuple[float, _Part]]] = {}  # since when a part is at least so well, upwards
        self._falling: dict[str, tuple[float, _Part]] = {}  # with the time at which each counts
        self._verdicts: dict[str, bool] = {}  # of the checks
        self._doubted: set[str] = set()  # the checks whose last answer was bad
        self._well_since: dict[str, float] = {}  # of addresses that are up
        self._up: set[str] = set()
        self._rise_delays: dict[str, float] = {}  # how long an address that is not up has to be well before it counts

    def expect(self, address: str, *, moves_group: bool = True) -> None:
        """Note that the part `address` is an address of the group, and whether its failure is a reason to move."""
        self._moves_group[address] = moves_group
        self._count(address, self._counted.get(address))

    def report(self, part: str, health: Health, *, address: str = "") -> None:
        """Count the health of `part`; a listener names its `address`."""
        now, wait = _Part(int(health.level), True, 1 - health.shortfall, health.reason), health.settle_seconds
        if address:
            self._address_of[part], wait = address, 0.0 if self.has_many_holders else wait
            self._listeners.setdefault(address, set()).add(part)
        if health.level is Level.FAILED and part in self._moves_group:
            self._lengthen_rise_delay(part)
            now, wait = _Part(SERVES_ALL, False, 0.0, health.reason), max(wait, LINK_SETTLE_SECONDS)
        elif part in self._up:
            self._well_since.setdefault(part, current_time())
        self._update_part(part, now, wait)

    def refuse(self, address: str, reason: str, *, is_foreseen: bool) -> None:
        """Count an address that cannot be held here.

        :param is_foreseen: whether the failure was known before a try, as other nodes know their own. Otherwise another
            node may fare no better, so the group's other addresses stay here.
        """
        if not is_foreseen:
            self._lengthen_rise_delay(address)
        self._update_part(address, _Part(SERVES_ALL, False, float(not is_foreseen), reason))

    def expect_check(self, part: str) -> None:
        """Note a check that has not answered yet. One that an edit adds ends no tenure before its answer."""
        self.pending_checks.set(self.pending_checks.value | {part})
        self._verdicts.setdefault(part, self._tenure.value is not None)
        self._sum_up()

    def report_check(self, part: str, failure: str | None, *, is_doubted: bool) -> None:
        """Count a check's verdict, which is good without a `failure`, and whether its last answer was bad."""
        (self._doubted.add if is_doubted else self._doubted.discard)(part)
        self._verdicts[part] = failure is None
        self._update_part(part, _WELL if failure is None else _Part(_FAILED_CHECK, reason=failure))
        self._sum_up()
        self._end_pending(part)

    def report_weight(self, part: str, weight: int) -> None:
        """Count a weighted check, which changes the node's priority and not its fitness."""
        _set(self.weights, self.weights.value + weight - self._weights.get(part, 0))
        self._weights[part] = weight

    def set_choice(self, *, is_drained: bool = False, is_second: bool = False, is_last: bool = False) -> None:
        """Lower the fitness on purpose, as the flags of `Group` say. Without a reason: it is no problem."""
        _set(self.is_second_choice, is_second and not is_drained)
        self._count("source", _Part(0) if is_drained else _Part(LAST_CHOICE) if is_last else None)

    def raised(self, address: str) -> None:
        """Note that an address is up, so that its health is known and no longer presumed."""
        self._up.add(address)
        self._well_since[address] = current_time()
        if address in self._rising:
            self.delays.set(self.delays.value + 1)

    def lowered(self, address: str) -> None:
        """Note that an address is no longer up."""
        self._up.discard(address)
        self._reset_rise_delay(address)

    def forget(self, part: str) -> None:
        """Leave `part` out from now on: it is no longer wanted here."""
        for known in (self._moves_group, self._rising, self._falling, self._verdicts, self._rise_delays):
            known.pop(part, None)
        for names in (self._up, self._doubted, self._listeners.get(self._address_of.get(part, ""), set[str]())):
            names.discard(part)
        self._well_since.pop(part, None)
        self._listeners.pop(part, None)
        self._count(part, None)
        self._address_of.pop(part, None)
        self._end_pending(part)
        if part in self._weights:
            self.report_weight(part, 0)

    async def run(self) -> None:
        """Count the reports that had to wait, until cancelled."""
        while True:
            seen, times = self.delays.value, [due for due, _ in self._falling.values()]
            times += [steps[0][0] + self._rise_seconds(part) for part, steps in self._rising.items()]
            with move_on_at(min(times, default=math.inf)):
                await self.delays.wait_for_change(seen)
            self._count_falls(current_time())
            for part, steps in tuple(self._rising.items()):
                while steps and steps[0][0] + self._rise_seconds(part) <= current_time():
                    self._count(part, steps.pop(0)[1])
                if not steps:
                    self._rising.pop(part, None)

    def _note_tenure(self, tenure: Tenure | None) -> None:
        if tenure is None and self._falling:
            self._count_falls(math.inf)
        if self._rising:
            self.delays.set(self.delays.value + 1)
        if self._doubted:
            self._sum_up()

    def _end_pending(self, part: str) -> None:
        _set(self.pending_checks, self.pending_checks.value - {part})

    def _update_part(self, part: str, now: _Part, settle_seconds: float = 0.0) -> None:
        counted, time = self._counted.get(part), current_time()
        due = min(time + settle_seconds, self._falling.pop(part, (math.inf,))[0])
        if counted is not None and now.rank > counted.rank:
            steps = self._rising.setdefault(part, [])
            while steps and steps[-1][1].rank >= now.rank:
                time, _ = steps.pop()  # the part fell back, and was at least as well as now all the while
            steps.append((time, now))
            self.delays.set(self.delays.value + 1)
            return
        self._rising.pop(part, None)
        if due > time and self._tenure.value is not None and now.rank < (counted or _WELL).rank:
            self._falling[part] = due, now
            self.delays.set(self.delays.value + 1)
        elif now != counted:  # thousands report the same again in a takeover
            self._count(part, now)

    def _count_falls(self, until: float) -> None:
        for part in [part for part, (due, _) in self._falling.items() if due <= until]:
            if (fall := self._falling.pop(part, None)) is not None:  # else counting another one has ended the tenure
                self._count(part, fall[1])

    def _count(self, part: str, now: _Part | None) -> None:
        """Let a state of a part count; None: the part has none."""
        if (before := self._counted.pop(part, _WELL)) != _WELL:
            del self._unwell[before.rank][part]
            if not self._unwell[before.rank]:
                del self._unwell[before.rank]
        if now is not None:
            self._counted[part] = now
            if now != _WELL:
                self._unwell.setdefault(now.rank, {})[part] = now
        owner = self._address_of.get(part, part)
        if self._unwell or self._losses:  # else all is well, as nearly always
            self._loss.subtract(self._losses.pop(owner, {}))
            if loss := +self._find_loss(owner):
                self._losses[owner] = loss
                self._loss.update(loss)
        self._sum_up()

    def _find_loss(self, owner: str) -> Counter[str]:
        """Return the loss of an address with its listeners, or of a part of the node.

        "ports": the ports that serve nobody, in thousandths; an address without listeners counts as one port. "reach":
        likewise for an address that only some clients reach. "down", "dark": it cannot be held; it serves nobody.
        """
        own, listeners = self._counted.get(owner, _WELL), self._listeners.get(owner, ())
        ports, lost = len(listeners) or 1, sum(1 - self._counted.get(it, _WELL).served for it in listeners)
        unreached = round(1000 * ports * (1 - own.served))
        if owner not in self._moves_group:
            return Counter(ports=unreached)
        if not self._moves_group[owner]:
            return Counter(down=not own.is_held)
        if not own.is_held:
            return Counter(down=1, dark=1, ports=max(unreached, round(1000 * lost)))
        return Counter(dark=lost >= ports, ports=round(1000 * lost), reach=unreached)

    def _sum_up(self) -> None:
        """Set the fitness from the worst parts and the sum of the losses, without a look at all parts."""
        self.reason, level = "", min((it[0] for it in self._unwell if it[0] != _FAILED_CHECK), default=int(Level.GOOD))
        worst = min(self._unwell, default=_WELL.rank)
        if self._unwell:
            part, state = next(iter(self._unwell[worst].items()))
            self.reason = f"{part}: {state.reason}" if state.reason else ""
        # Routers choose among many holders, so one that only some of them reach need not give way.
        lost = (self._loss["ports"] + (0 if self.has_many_holders else self._loss["reach"])) / 1000
        if lost or self.is_second_choice.value:
            # Logarithmic: one more fault shows beside a few that all nodes share, and thousands still fit the scale.
            share = (SERVES_ALL - math.ceil(4 * math.log2(1 + lost))) // (1 + self.is_second_choice.value)
            level = min(level, max(share, LAST_CHOICE))
        for kind, highest in (("dark", SERVES_NONE), ("down", int(Level.FAILED))):
            if 0 < self._loss[kind] == len(self._moves_group):
                level = min(level, highest)
        _set(self.is_drained, any(self._counted.get(it, _WELL).level == Level.FAILED for it in ("drain", "source")))
        _set(self.without_checks, level)
        _set(self.value, 0 if worst[0] == _FAILED_CHECK else level)
        _set(self.offered, 0 if self._doubted and self._tenure.value is None else self.value.value)
        _set(self.passes_checks, all(self._verdicts.values()))

    def _rise_seconds(self, part: str) -> float:
        if part in self._rise_delays and part not in self._up:
            return self._rise_delays[part]
        return RISE_SECONDS if self._tenure.value is None or self.has_many_holders else 0.0

    def _lengthen_rise_delay(self, address: str) -> None:
        self._reset_rise_delay(address)
        if self._counted.get(address, _WELL).is_held and address not in self._falling:
            before = self._rise_delays.get(address)
            self._rise_delays[address] = RISE_SECONDS if before is None else min(before * GROWTH, LONGEST_RISE_SECONDS)

    def _reset_rise_delay(self, address: str) -> None:
        if current_time() - self._well_since.pop(address, math.inf) >= STEADY_SECONDS:
            self._rise_delays.pop(address, None)


def _set(cell: Latest[T], value: T) -> None:
    if cell.value != value:
        cell.set(value)
