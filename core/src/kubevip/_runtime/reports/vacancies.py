"""Decides when to report that one group has no holder, and that it has one again. No I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import define

from kubevip._runtime.reports.moves import Vacancy

if TYPE_CHECKING:
    from collections.abc import Callable

#: A group that this node has lost is reported after this time. The election has noticed the missing members by then,
#: and can name them as the reason.
LOST_SECONDS = 0.4
#: Any other group is reported when no holder has been known for this long. Most failovers finish sooner.
UNKNOWN_SECONDS = 5.0


@define(eq=False)
class _Open:
    """A vacancy that has begun. `is_lost` and `reason` are as in `Vacancy`."""

    since: float
    is_lost: bool = False
    reason: str = ""
    is_reported: bool = False


@define(eq=False)
class Vacancies:
    """Emits a `Vacancy` for a group that stays without a holder, and a second one when it has a holder again."""

    group: str
    emit: Callable[[Vacancy], None]
    _open: _Open | None = None

    @property
    def due_at(self) -> float:
        """When `report` has to be called; infinity if there is nothing to report."""
        vacancy = self._open
        if vacancy is None or vacancy.is_reported:
            return math.inf
        return vacancy.since + (LOST_SECONDS if vacancy.is_lost else UNKNOWN_SECONDS)

    def note_loss(self, reason: str, now: float) -> None:
        """Note that this node has lost the group by a fault. That is reported even if another node takes it at once."""
        self._open = _Open(now, is_lost=True, reason=reason)

    def note_holder(self, holder: str | None, now: float) -> None:
        """Note which node holds the group, if any."""
        vacancy = self._open
        if vacancy is None:
            self._open = _Open(now) if holder is None else None
        elif holder is not None and vacancy.is_reported:
            self.emit(Vacancy(self.group, holder, seconds=max(1, round(now - vacancy.since))))
            self._open = None
        elif holder is not None and not vacancy.is_lost:  # a loss stays until `report`
            self._open = None

    def report(self, holder: str | None, explain: Callable[[], str]) -> None:
        """Emit the vacancy that is due. `explain` returns its reason, and is called only if that is not known yet."""
        vacancy = self._open
        if vacancy is None:
            return
        self.emit(Vacancy(self.group, holder, is_lost=vacancy.is_lost, reason=vacancy.reason or explain()))
        vacancy.is_reported = True
        if holder is not None:  # the record names that node, so no second record follows
            self._open = None
