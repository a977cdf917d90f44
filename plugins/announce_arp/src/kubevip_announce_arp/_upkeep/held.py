"""The virtual IPs that are held here: the state of each, and when their lifetimes are renewed."""

from __future__ import annotations

import logging
from enum import IntEnum, auto
from typing import TYPE_CHECKING

from anyio import Event
from attrs import define, evolve

from kubevip import Health, Level
from kubevip_announce_arp._sizes import RENEWED_AT_ONCE

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from kubevip import Tenure, VirtualIP
    from kubevip_announce_arp._upkeep.addresses import Place

_logger = logging.getLogger("kubevip.address")
#: The parts of one round of renewals are so far apart.
_PAUSE_SECONDS = 0.02


class State(IntEnum):
    """How far an address is on its way up and down. `reconciler.py` explains the states, and alone changes them."""

    WANTED = auto()
    RAISING = auto()
    UP = auto()
    MISSING = auto()
    RELEASED = auto()
    LOWERING = auto()
    GONE = auto()


@define(eq=False)
class Held:
    """A virtual IP that is, or is to be, on a device in one tenure."""

    vip: VirtualIP
    tenure: Tenure
    place: Place
    state: State = State.WANTED
    report: Callable[[Health], None] = lambda health: None
    """The core's callback, once `announce` is entered."""
    lowered: Event | None = None
    """Set after an attempt to take the address off; None until that is requested."""
    problem: str = "not up yet"
    """Why the last try to put the address up, or to take it off, has failed; "" when it has worked."""
    put_in_reading: int = -1
    """`Devices.readings` when the address was put up last: only a later reading is sure to know of that."""
    advice: str = ""
    """A change to recommend although all is well; "" for nothing."""
    health: Health | None = None

    @property
    def is_entered(self) -> bool:
        """Whether its task holds it: it is UP or MISSING."""
        return State.UP <= self.state <= State.MISSING

    def rename(self, device: str, other_names: Collection[str] = ()) -> None:
        """Stay on the device, which is called `device` now; warn if the next takeover would not find it."""
        vip, before = self.vip, self.place.device
        self.place, self.advice = evolve(self.place, device=device), ""
        if vip.interface in ("auto", device, *other_names):
            _logger.info("renamed vip=%s device=%s: it is called %s now", vip.name, before, device)
            return
        self.advice = (
            f"{vip.address} stays on {device}, as {before} is called now, but cannot be put there again: "
            f"write {device} at {vip.places.at('interface')}, or call it {vip.interface} again"
        )
        _logger.warning("renamed vip=%s device=%s: %s", vip.name, before, self.advice)

    def report_health(self, link_trouble: str, unfenced: str, *, is_shut: bool) -> None:
        """Report the address's health if it changed.

        :param is_shut: whether the fence keeps the address silent.
        """
        if self.problem:
            health = Health(level=Level.FAILED, reason=f"{self.vip.address}: {self.problem}")
        elif link_trouble:
            health = Health(level=Level.FAILED, reason=link_trouble)
        elif is_shut:
            why = "its fence could not be opened in time; is this machine overloaded?"
            health = Health(level=Level.DEGRADED, reason=f"{self.vip.address} is silent: {why}")
        elif unfenced:
            health = Health(level=Level.DEGRADED, reason=f"unfenced: {unfenced}")
        else:
            health = Health(reason=self.advice)
        if health != self.health:
            self.health = health
            self.report(health)


class Lifetimes:
    """Begins a round of renewals every `renew_seconds`. The caller asks `take_due` at `due_at`.

    Each renewal is work for the kernel, and an event for every program that listens. The same thread renews the fence.
    So where a fence silences abandoned addresses, many addresses take turns, and get longer lifetimes.

    :param ends_at: returns the end of an address's lifetime; None without a fence: each round renews all at once.
    """

    def __init__(self, renew_seconds: float, ends_at: Callable[[Held], float] | None) -> None:
        self._renew_seconds, self._ends_at = renew_seconds, ends_at
        self._round: list[Held] = []  # the rest of the current round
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
