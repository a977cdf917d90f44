"""The addresses that belong in the fence, up or not, and the fence's state for `kubevip status` and the log."""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import contextmanager
from typing import TYPE_CHECKING

from anyio import Event

from kubevip_announce_arp._fence.fence import GATE_NAMES

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Generator

    from kubevip_announce_arp._upkeep.addresses import Guarded
    from kubevip_announce_arp._upkeep.kernel import Outcome


class Guards:
    """Collects the addresses to add to the fence and to remove from it, for the next turn of the work.

    :param wake: called when there are changes.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._wanted: Counter[Guarded] = Counter()
        self._adding: list[tuple[Guarded, Event]] = []
        self._removing: list[Guarded] = []
        self._parked: dict[bytes, bool] = {}
        self._in_progress: list[tuple[Guarded, Event]] = []

    @property
    def count(self) -> int:
        """How many addresses are to be fenced."""
        return len(self._wanted)

    @contextmanager
    def guarding(self, guarded: Guarded) -> Generator[Event]:
        """Keep an address fenced while the body runs; yields an event that is set when the kernel has it."""
        fenced = Event()
        self._wanted[guarded] += 1  # more than one while a virtual IP is replaced
        self._adding.append((guarded, fenced))
        self._wake()
        try:
            yield fenced
        finally:
            self._wanted[guarded] -= 1
            if not self._wanted[guarded]:
                del self._wanted[guarded]
                self._removing.append(guarded)
                self._wake()

    def park(self, key: bytes, *, is_parked: bool) -> None:
        """Note whether another program keeps an address on this machine: then packets to it pass the fence."""
        self._parked[key] = is_parked
        self._wake()

    def take_parked(self) -> dict[bytes, bool]:
        """Return the changes that `park` got since the last time."""
        parked, self._parked = self._parked, {}
        return parked

    def next_changes(self, most: int | None = None) -> tuple[tuple[Guarded, ...], tuple[Guarded, ...]]:
        """Return the addresses to fence, `most` at most, and the addresses to unfence; call `done` afterwards."""
        adding = self._adding[:most]
        del self._adding[:most]
        if self._adding:
            self._wake()
        removing, self._removing = self._removing, []
        self._in_progress += adding
        return (
            tuple(guarded for guarded, _ in adding if guarded in self._wanted),
            tuple(guarded for guarded in removing if guarded not in self._wanted),
        )

    def done(self) -> None:
        """Wake the tasks whose addresses were sent to the fence."""
        for _, fenced in self._in_progress:
            fenced.set()
        self._in_progress.clear()

    def stop(self) -> None:
        """Wake all waiting tasks: no more work is carried out."""
        self._in_progress += self._adding
        self._adding = []
        self.done()


_logger = logging.getLogger("kubevip.address")


def name_groups(names: Collection[str]) -> str:
    """Name groups in one line of the log, however many they are."""
    return min(names) if len(names) == 1 else f"{min(names)} (and {len(names) - 1} more)"


class FenceState:
    """The state of the fence, as the outcome of each turn of the work shows it.

    :param table: the name of the fence's tables; "" without a fence.
    :param unfenced: why there is no fence, or one that does not stop ARP; else "".
    """

    def __init__(self, table: str, unfenced: str) -> None:
        self._table, self._passing = table, ""
        self.unfenced = unfenced
        self.has_tables = bool(table)
        self.late_renewals = 0
        """How often the fence silenced addresses for a moment, because their renewal came late."""

    @property
    def problem(self) -> str:
        """Why addresses may be unfenced, for good or at the moment; "" while all are fenced."""
        return self.unfenced or self._passing

    def __str__(self) -> str:
        """Show as "nft", or as "unfenced: " and why."""
        return f"unfenced: {self.problem}" if self.problem else "nft"

    def note_outcome(self, outcome: Outcome, *, was_checked: bool) -> None:
        """Log and keep the fence's faults in an outcome. The work looked at the tables if it `was_checked`."""
        if outcome.lapsed:
            self.late_renewals += 1
            has_gate = not outcome.lapsed.isdisjoint(GATE_NAMES)  # a gate's name means nothing to people
            whose = "each group of a shared lease" if has_gate else f"group={name_groups(outcome.lapsed)}"
            _logger.warning("fence: %s was silent for a moment, its renewal came late", whose)
        if outcome.was_removed:
            _logger.warning("fence: somebody removed or changed the tables %s; they are back", self._table)
            self._passing = "somebody removed or changed its tables, they were put back"
        elif outcome.fence_error:
            if outcome.fence_error != self._passing:
                _logger.error("fence: %s", outcome.fence_error)
            self._passing = outcome.fence_error
        elif was_checked:
            self._passing = ""
