"""Decides when the lifetimes of held addresses are renewed. Pure.

Each renewal is work for the kernel, and news for everybody who listens to it. The thread that does it also renews the
fence. So where a fence silences abandoned addresses, many addresses take turns, and get longer lifetimes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_announce_arp._sizes import RENEWED_AT_ONCE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from kubevip_announce_arp._upkeep.held import Held

#: The parts of one round are so far apart.
_PAUSE_SECONDS = 0.02


class Lifetimes:
    """Begins a round of renewals every `renew_seconds`. The caller asks `take_due` at `due_at`.

    :param ends_at: tells when the lifetime of an address ends; None without a fence: each round renews all at once.
    """

    def __init__(self, renew_seconds: float, ends_at: Callable[[Held], float] | None) -> None:
        self._renew_seconds, self._ends_at = renew_seconds, ends_at
        self._round: list[Held] = []  # what is left of it
        self._next_round = self.due_at = 0.0

    def take_due(self, now: float, held: Iterable[Held]) -> list[Held]:
        """Return the held addresses that are to be renewed now."""
        if now < self.due_at:
            return []
        if not self._round:
            self._next_round = now + self._renew_seconds
            self._round = self._choose([each for each in held if not each.problem], now)
        count = len(self._round) if self._ends_at is None else RENEWED_AT_ONCE
        part, self._round = self._round[:count], self._round[count:]
        self.due_at = now + _PAUSE_SECONDS if self._round else self._next_round
        return [each for each in part if not each.problem]

    def _choose(self, up: list[Held], now: float) -> list[Held]:
        """Return the addresses that end first, and every address that might not live to see another round."""
        if self._ends_at is None:
            return up
        ends, soon = {each: self._ends_at(each) for each in up}, now + 2 * self._renew_seconds
        count = max(RENEWED_AT_ONCE, sum(end < soon for end in ends.values()))
        return sorted(ends, key=ends.__getitem__)[:count]
