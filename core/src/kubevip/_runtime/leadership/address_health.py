"""Computes the health of one virtual IP on this node, as a pure function of the current facts.

The address's task (`virtual_ip.py`) keeps the facts, and passes the result to the group's fitness. Most facts come from
announcers. An announcer reports while the address is only prepared (standby), and during a tenure.

The reports of each announcer are kept separately. When an interface disappears, one announcer may report a failure and
another only a minor problem. The failure then applies, whichever report came last.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, NamedTuple

from attrs import evolve

from kubevip._contract.health import Health, Level

if TYPE_CHECKING:
    from collections.abc import Sequence


class Origin(enum.Enum):
    """How a health became known. For a failure this decides how it counts for the group's fitness."""

    REPORTED = enum.auto()
    """An announcer reports it while it holds the address."""
    KNOWN_IN_ADVANCE = enum.auto()
    """The failure is known without an attempt, and other nodes know the same about themselves."""
    TRIED = enum.auto()
    """An attempt has failed, and might fail on every node."""
    STALLED = enum.auto()
    """The address neither comes up nor fails."""


class Finding(NamedTuple):
    """A health, and how it became known."""

    health: Health
    origin: Origin


_HEALTHY = Health()


class AddressFacts:
    """Everything that decides the health of an address with this many announcers."""

    def __init__(self, announcers: int) -> None:
        self.is_prepared = False
        """Whether every announcer is open, and has prepared the address."""
        self.standby = [_HEALTHY] * announcers
        """For each announcer, its report on the prepared address."""
        self.held: list[Health | None] = [None] * announcers
        """For each announcer, its last report in the current tenure."""
        self.failure: Finding | None = None
        """The failure of the address's task, until the address is prepared again."""
        self.stall: Finding | None = None
        """Set while the address neither comes up nor fails."""

    def evaluate(self, *, is_exclusive: bool) -> Finding | None:
        """Return the health apart from a stall; None while the announcers prepare the address."""
        if self.failure is not None or not self.is_prepared:
            return self.failure
        return evaluate_address(self.standby, self.held, is_exclusive=is_exclusive)


def evaluate_address(standby: Sequence[Health], held: Sequence[Health | None], *, is_exclusive: bool) -> Finding:
    """Return the worst health of an address's announcers. The first announcer wins ties.

    The result has the largest `shortfall` (the share of clients that cannot reach this node) of all reports.

    :param standby: for each announcer, its report on the prepared address.
    :param held: for each announcer, its last report in this tenure, which replaces the other; None: it has made none.
    :param is_exclusive: whether the election rules out another holder. An address that another machine answers for is
        then in use for all nodes.
    """
    findings = [
        Finding(prepared, Origin.KNOWN_IN_ADVANCE) if reported is None else Finding(reported, Origin.REPORTED)
        for prepared, reported in zip(standby, held, strict=True)
    ]
    health, origin = min(findings, key=_worst_first, default=(_HEALTHY, Origin.REPORTED))
    if health.is_in_use and origin is Origin.REPORTED and is_exclusive:
        return Finding(health, Origin.TRIED)
    if health.level is Level.FAILED:
        return Finding(health, origin)
    least_reachable = max([health, *standby, *(it.health for it in findings)], key=lambda it: it.shortfall)
    if least_reachable is not health:
        worst = min(health, least_reachable, key=lambda it: (it.level, not it.reason))
        health = evolve(worst, shortfall=least_reachable.shortfall, settle_seconds=least_reachable.settle_seconds)
    if not any(held) and (down := next((report for report in standby if report.down_reason), health)) is not health:
        health = evolve(health, down_reason=down.down_reason, is_in_use=down.is_in_use)
    return Finding(health, Origin.REPORTED)


def _worst_first(finding: Finding) -> tuple[int, bool]:
    return finding.health.level, not finding.health.reason
