"""Decides when to report that one group has no holder, and that it has one again. No I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import define

from kubevip._runtime.reports.moves import Vacancy

if TYPE_CHECKING:
    from collections.abc import Callable

#: A group that this node has lost is reported after this time: dead peers have missed some heartbeats by then.
LOST_SECONDS = 0.4
#: Any other group is reported when no holder has been known for this long. Most failovers finish sooner.
UNKNOWN_SECONDS = 5.0


@define(eq=False)
class _Gap:
    """A time without a holder. `is_lost` and `reason` are as in `Vacancy`."""

    since: float
    is_lost: bool = False
    reason: str = ""
    is_reported: bool = False


@define(eq=False)
class Vacancies:
    """Emits a `Vacancy` for a group that stays without a holder, and a second one when it has a holder again."""

    group: str
    emit: Callable[[Vacancy], None]
    _gap: _Gap | None = None

    @property
    def due_at(self) -> float:
        """When `report` has to be called; infinity if there is nothing to report."""
        gap = self._gap
        if gap is None or gap.is_reported:
            return math.inf
        return gap.since + (LOST_SECONDS if gap.is_lost else UNKNOWN_SECONDS)

    def note_loss(self, reason: str, now: float) -> None:
        """Note that this node has lost the group by a fault. That is reported even if another node takes it in time."""
        self._gap = _Gap(now, is_lost=True, reason=reason)

    def note_holder(self, holder: str | None, now: float) -> None:
        """Note which node holds the group, if any."""
        gap = self._gap
        if gap is None:
            self._gap = _Gap(now) if holder is None else None
        elif holder is not None and gap.is_reported:
            self.emit(Vacancy(self.group, holder, seconds=max(1, round(now - gap.since))))
            self._gap = None
        elif holder is not None and not gap.is_lost:
            self._gap = None

    def report(self, holder: str | None, explain: Callable[[], str]) -> None:
        """Emit the vacancy that is due. `explain` returns its reason, and is called only if that is not known yet."""
        gap = self._gap
        if gap is None:
            return
        self.emit(Vacancy(self.group, holder, is_lost=gap.is_lost, reason=gap.reason or explain()))
        gap.is_reported = True
        if holder is not None:  # the record names that node, so no second record follows
            self._gap = None
