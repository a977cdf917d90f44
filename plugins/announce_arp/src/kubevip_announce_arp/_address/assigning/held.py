"""The record of each virtual IP that this node holds (`Held`), and the schedule that renews their lifetimes.

`reconciler.py` keeps one `Held` for each address in each tenure. Addresses are assigned with a limited lifetime, so
that the kernel removes them if kubevip dies. The fence blocks an address much sooner, as soon as the lease expires.
"""

from __future__ import annotations

import logging
from enum import IntEnum, auto
from typing import TYPE_CHECKING

from anyio import Event
from attrs import define, evolve

from kubevip import Health, Level
from kubevip_announce_arp._address.assigning.kernel import Failure
from kubevip_announce_arp._sizes import IPV6_RENEWED_AT_ONCE, RENEWED_AT_ONCE

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from kubevip import Tenure, VirtualIP
    from kubevip_announce_arp._address.assigning.addresses import Placement

_logger = logging.getLogger("kubevip.address")
#: The pause between the batches of one round of renewals, for each address of a batch.
_PAUSE_SECONDS_PER_ADDRESS = 0.0002
_NOT_ADDED = Failure("not up yet")


class State(IntEnum):
    """The state of a held address. `reconciler.py` explains the states, and is the only module that changes them."""

    WANTED = auto()
    ADDING = auto()
    UP = auto()
    MISSING = auto()
    RELEASED = auto()
    REMOVING = auto()
    GONE = auto()


@define(eq=False)
class Held:
    """A virtual IP that is assigned to an interface, or about to be, during one tenure."""

    vip: VirtualIP
    tenure: Tenure
    place: Placement
    state: State = State.WANTED
    report: Callable[[Health], None] = lambda health: None
    """Passes a changed health to kubevip's core. It does nothing until the address's task has entered `announce`."""
    removed: Event | None = None
    """Set after an attempt to remove the address; None until the removal is requested."""
    problem: Failure | None = _NOT_ADDED
    """Why the last attempt to add or remove the address failed; None if it succeeded."""
    put_in_reading: int = -1
    """The value of `Devices.readings` when the address was last added. Only a later reading is sure to include it."""
    advice: str = ""
    """A recommendation to show although the address is healthy; "" for none."""
    health: Health | None = None
    """The health that was reported last."""

    @property
    def is_entered(self) -> bool:
        """Whether the address's task is inside `announce`: the state is UP or MISSING."""
        return State.UP <= self.state <= State.MISSING

    def rename(self, device: str, other_names: Collection[str] = ()) -> None:
        """Follow an interface that was renamed to `device`. Warn if the next failover would not find the interface."""
        vip = self.vip
        before = self.place.device
        self.place = evolve(self.place, device=device)
        self.advice = ""
        if vip.interface in ("auto", device, *other_names):
            _logger.info("renamed vip=%s device=%s: it is called %s now", vip.name, before, device)
            return
        self.advice = (
            f"{vip.address} stays on {device}, as {before} is called now, but cannot be put there again: "
            f"write {device} at {vip.places.at('interface')}, or call it {vip.interface} again"
        )
        _logger.warning("renamed vip=%s device=%s: %s", vip.name, before, self.advice)

    def report_health(self, link_problem: str, unfenced: str, *, is_shut: bool) -> None:
        """Report the address's health if it changed.

        :param unfenced: why the fence does not work; "" if it works.
        :param is_shut: whether the fence blocks the address.
        """
        if self.problem:
            health = Health(level=Level.FAILED, reason=f"{self.vip.address}: {self.problem}")
        elif link_problem:
            health = Health(level=Level.FAILED, reason=link_problem)
        elif is_shut:
            why = "its fence could not be opened in time; is this machine overloaded?"
            health = Health(level=Level.DEGRADED, reason=f"{self.vip.address} is blocked: {why}")
        elif unfenced:
            health = Health(level=Level.DEGRADED, reason=f"unfenced: {unfenced}")
        else:
            health = Health(reason=self.advice)
        if health != self.health:
            self.health = health
            self.report(health)


class Lifetimes:
    """Schedules a round of lifetime renewals every `renew_seconds`. The caller calls `take_due` at `due_at`.

    Each renewal costs the kernel work, and sends an event to every program that listens on netlink. It also delays the
    thread that renews the fence. A fence blocks abandoned addresses anyway, so with a fence each round renews only some
    of the addresses, and gives them longer lifetimes.

    :param ends_at: returns when an address expires. None without a fence: each round then renews all addresses.
    """

    def __init__(self, renew_seconds: float, ends_at: Callable[[Held], float] | None) -> None:
        self._renew_seconds = renew_seconds
        self._ends_at = ends_at
        self._round: list[Held] = []  # the rest of the current round
        self._next_round = 0.0
        self.due_at = 0.0

    def renew_now(self, held: Held) -> None:
        """Add an address to the current round, and make that round due."""
        self._round.append(held)
        self.due_at = 0.0

    def take_due(self, now: float, held: Iterable[Held]) -> list[Held]:
        """Return the held addresses that are to be renewed now."""
        if now < self.due_at:
            return []
        if not self._round:
            self._next_round = now + self._renew_seconds
            self._round = self._choose([each for each in held if not each.problem], now)
        count = self._choose_batch_size()
        batch = self._round[:count]
        self._round = self._round[count:]
        self.due_at = now + _PAUSE_SECONDS_PER_ADDRESS * count if self._round else self._next_round
        return [each for each in batch if not each.problem]

    def _choose_batch_size(self) -> int:
        """Return how many addresses of the round the next job renews. A renewal of the fence waits for that job."""
        if self._ends_at is None:
            return len(self._round)
        has_ipv6 = any(each.vip.address.version == 6 for each in self._round[:RENEWED_AT_ONCE])
        return IPV6_RENEWED_AT_ONCE if has_ipv6 else RENEWED_AT_ONCE

    def _choose(self, up: list[Held], now: float) -> list[Held]:
        """Return the addresses that expire first, including all that might expire before the next round."""
        if self._ends_at is None:
            return up
        ends = {each: self._ends_at(each) for each in up}
        soon = now + 2 * self._renew_seconds
        count = max(RENEWED_AT_ONCE, sum(end < soon for end in ends.values()))
        return sorted(ends, key=ends.__getitem__)[:count]
