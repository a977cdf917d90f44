"""A virtual IP that is held here, the tenure that it hangs on, and when the trouble of its link counts.

Flaps shorter than a delay are not told.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING

from anyio import Event
from attrs import define, evolve

from kubevip import Health, Level

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from kubevip import Tenure, VirtualIP
    from kubevip_announce_arp._upkeep.addresses import Place

_logger = logging.getLogger("kubevip.address")


@define(eq=False)
class Held:
    """A virtual IP that is, or is to be, on a device."""

    vip: VirtualIP
    tenure: Tenure
    place: Place
    report: Callable[[Health], None] = lambda health: None
    """The core's callback, once `announce` is entered."""
    lowered: Event | None = None
    """Set when taking it off has been tried; None until that is asked for."""
    is_entered: bool = False
    is_leaving: bool = False
    """Whether it is no longer to be up, and its group needs no open fence for it."""
    is_lowering: bool = False
    """Whether it is being taken off together with others."""
    problem: str = "not up yet"
    """Why it is not on its device; "" when it is."""
    put_in_reading: int = -1
    """`Devices.readings` when it was put up last: only a later reading is sure to know of that."""
    advice: str = ""
    """A change to recommend although all is well; "" for nothing."""
    health: Health | None = None

    def note_lowered(self) -> None:
        """Wake the task that waits for the address to be taken off."""
        if self.lowered is not None:
            self.lowered.set()

    def rename(self, device: str, other_names: Collection[str] = ()) -> None:
        """Stay on the device, which is called `device` now; say so if the next takeover would not find it."""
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
        """Report the address's health if it changed, once `announce` is entered.

        :param is_shut: whether the fence keeps it silent.
        """
        if not self.is_entered:
            return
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


DOWN_DELAY_SECONDS = 0.1
UP_DELAY_SECONDS = 1.0


class CarrierFilter:
    """Follows the trouble of one link ("" = it works), and filters short flaps out.

    Trouble counts when it has lasted `down_seconds`, its end when that has lasted `up_seconds`.
    """

    def __init__(
        self, trouble: str, *, down_seconds: float = DOWN_DELAY_SECONDS, up_seconds: float = UP_DELAY_SECONDS
    ) -> None:
        self._down_seconds, self._up_seconds = down_seconds, up_seconds
        self.told = self._seen = trouble
        self.due_at = math.inf
        """When `step` is to be called again although nothing was seen."""

    def step(self, now: float, trouble: str) -> str:
        """Note the link's current trouble, and return the trouble that counts."""
        if trouble != self._seen:
            was_bad, self._seen = bool(self._seen), trouble
            if bool(trouble) == bool(self.told):
                self.due_at = math.inf  # back where it was
                if trouble:
                    self.told = trouble
            elif bool(trouble) != was_bad:
                self.due_at = now + (self._down_seconds if trouble else self._up_seconds)
        if now >= self.due_at:
            self.told, self.due_at = self._seen, math.inf
        return self.told
