"""This node's fitness for one group, from the reports of its parts and health checks, with hysteresis.

A fall counts at once, because another node may do better. A rise counts only after it has lasted, so that a part
that flaps does not drag the addresses back and forth.

An address that fails says little of the node: as a rule it would fail everywhere. So a part of the node itself that
fails makes the node unfit, and an address makes it less fit as long as another of its group can be held. An address
that failed here during a tenure is presumed well again after ever longer delays: only another try can show its health,
and each try moves the group.
"""

from __future__ import annotations

from anyio import current_time, move_on_after
from attrs import frozen

from kubevip._contract.health import Health, Level
from kubevip._contract.toolbox.latest import Latest

#: A part that was unwell must be well for this long before the node counts as fit again.
RISE_SECONDS = 3.0

#: An address that fails again soon has to be well so many times longer, up to a limit. The delay is reset when the
#: address has been up for a while.
GROWTH, LONGEST_RISE_SECONDS, STEADY_SECONDS = 4.0, 600.0, 60.0

#: How fit a node is that cannot hold one address of several: a node that can hold them all is preferred.
PARTLY_FIT = 25

#: The parts that lower the fitness on purpose: `kubevip drain`; `Group.is_drained` and `Group.is_second_choice`.
DRAINS = ("drain", "source")


@frozen(kw_only=True)
class _Part:
    """The state of a part: the fitness that it leaves the node, why, and whether it is an address that is down."""

    level: int
    reason: str
    is_down: bool = False

    @property
    def rank(self) -> tuple[int, bool]:
        """The part's health as a sort key."""
        return self.level, not self.is_down


class Fitness:
    """The fitness of one group, 0 (unfit) to 100, in `value`; `reason` names the worst part."""

    def __init__(self) -> None:
        self.value: Latest[int] = Latest(int(Level.GOOD))
        self.reason = ""
        self.is_drained, self.is_second_choice = Latest(False), Latest(False)
        self.pending_checks = Latest(frozenset[str]())
        """The health checks that have not answered yet, and are presumed to pass."""
        self._addresses: dict[str, int] = {}  # with the fitness that each leaves while it cannot be held
        self._down: set[str] = set()  # the addresses that count as down
        self._counted: dict[str, _Part] = {}
        self._unwell: dict[tuple[int, bool], dict[str, _Part]] = {}  # the parts that lower the fitness, by rank
        self._rising: dict[str, list[tuple[float, _Part]]] = {}  # since when a part is at least so well, upwards
        self.rises = Latest(0)
        """Changes when a part gets better: `run` has nothing to do before that."""
        self._up: set[str] = set()
        self._well_since: dict[str, float] = {}  # of addresses that are up
        self._rise_delays: dict[str, float] = {}  # how long an address that is not up has to be well before it counts

    def expect(self, address: str, *, moves_group: bool = True) -> None:
        """Note that the part `address` is an address of the group, and whether its failure is a reason to move."""
        self._addresses[address] = PARTLY_FIT if moves_group else int(Level.DEGRADED)
        self._sum_up()

    def report(self, part: str, health: Health) -> None:
        """Count the health of `part`."""
        is_down = health.level is Level.FAILED and part in self._addresses
        if is_down:
            self._lengthen_rise_delay(part)
        elif part in self._up:
            self._well_since.setdefault(part, current_time())
        level = self._addresses[part] if is_down else int(health.level)
        self._update_part(part, _Part(level=level, reason=health.reason, is_down=is_down))

    def refuse(self, address: str, reason: str, *, is_foreseen: bool) -> None:
        """Count an address that cannot be held here.

        :param is_foreseen: whether the failure was known before a try, as other nodes know their own. Otherwise another
            node may fare no better, so the group's other addresses stay here.
        """
        if not is_foreseen:
            self._lengthen_rise_delay(address)
        level = self._addresses.get(address, PARTLY_FIT) if is_foreseen else int(Level.DEGRADED)
        self._update_part(address, _Part(level=level, reason=reason, is_down=True))

    def limit(self, part: str) -> None:
        """Count `part` as a reason to prefer any node that is fully fit."""
        self._update_part(part, _Part(level=PARTLY_FIT, reason=""))

    def raised(self, address: str) -> None:
        """Note that an address is up, so that its health is known and no longer presumed."""
        self._up.add(address)
        self._well_since[address] = current_time()
        if address in self._rising:
            self.rises.set(self.rises.value + 1)

    def lowered(self, address: str) -> None:
        """Note that an address is no longer up."""
        self._up.discard(address)
        self._reset_rise_delay(address)
        self._well_since.pop(address, None)

    def forget(self, part: str) -> None:
        """Leave `part` out from now on: it is no longer wanted here."""
        self._addresses.pop(part, None)
        for names in (self._down, self._up):
            names.discard(part)
        self._leave_out(part)
        self._rising.pop(part, None)
        self._rise_delays.pop(part, None)
        self._well_since.pop(part, None)
        self._sum_up()

    async def run(self) -> None:
        """Let rises count when they have lasted; runs until cancelled."""
        while True:
            seen = self.rises.value
            due = min((steps[0][0] + self._rise_seconds(part) for part, steps in self._rising.items()), default=None)
            with move_on_after(None if due is None else max(0.0, due - current_time())):
                await self.rises.wait_for_change(seen)
            for part, steps in tuple(self._rising.items()):
                while steps and steps[0][0] + self._rise_seconds(part) <= current_time():
                    self._count(part, steps.pop(0)[1])
                if not steps:
                    del self._rising[part]
            self._sum_up()

    def _update_part(self, part: str, now: _Part) -> None:
        counted = self._counted.get(part)
        if counted is None or now.rank <= counted.rank:
            self._count(part, now)
            self._rising.pop(part, None)
            self._sum_up()
            return
        steps, since = self._rising.setdefault(part, []), current_time()
        while steps and steps[-1][1].rank >= now.rank:
            since, _ = steps.pop()  # the part fell back, and was at least as well as now all the while
        steps.append((since, now))
        self.rises.set(self.rises.value + 1)

    def _count(self, part: str, now: _Part) -> None:
        self._leave_out(part)
        self._counted[part] = now
        if now.level < Level.GOOD or now.reason:
            self._unwell.setdefault(now.rank, {})[part] = now
        (self._down.add if now.is_down else self._down.discard)(part)

    def _leave_out(self, part: str) -> None:
        before = self._counted.pop(part, None)
        if before is not None and (alike := self._unwell.get(before.rank)) is not None:
            alike.pop(part, None)
            if not alike:
                del self._unwell[before.rank]

    def _sum_up(self) -> None:
        """Set the fitness from the first of the worst parts, without a look at all: thousands may be unwell."""
        self.reason, level = "", int(Level.GOOD)
        if self._unwell:
            part, worst = next(iter(self._unwell[min(self._unwell)].items()))
            self.reason, level = f"{part}: {worst.reason}" if worst.reason else "", worst.level
        if self._addresses and len(self._down) == len(self._addresses):
            level = int(Level.FAILED)  # none can be held here, so there is nothing to lose by going elsewhere
        on_purpose = {self._counted[it].level for it in DRAINS if it in self._counted}
        for flag, its_level in ((self.is_drained, Level.FAILED), (self.is_second_choice, PARTLY_FIT)):
            if (its_level in on_purpose) != flag.value:
                flag.set(not flag.value)
        if level != self.value.value:
            self.value.set(level)

    def _rise_seconds(self, part: str) -> float:
        return RISE_SECONDS if part in self._up else self._rise_delays.get(part, RISE_SECONDS)

    def _lengthen_rise_delay(self, address: str) -> None:
        self._reset_rise_delay(address)
        self._well_since.pop(address, None)
        if address not in self._down:
            before = self._rise_delays.get(address)
            self._rise_delays[address] = RISE_SECONDS if before is None else min(before * GROWTH, LONGEST_RISE_SECONDS)

    def _reset_rise_delay(self, address: str) -> None:
        since = self._well_since.get(address)
        if since is not None and current_time() - since >= STEADY_SECONDS:
            self._rise_delays.pop(address, None)
