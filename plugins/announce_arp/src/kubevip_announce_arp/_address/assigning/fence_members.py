"""Tracks which virtual IPs belong in the fence, and whether the fence works.

The fence lists every address that this node holds or could take over. `FenceMembers` queues the changes to that list,
and `reconciler.py` passes them to the kernel in its next job (one batch of changes, applied in a thread). `FenceState`
turns the outcome of each job into log lines and status.
"""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import contextmanager
from typing import TYPE_CHECKING

from anyio import Event

from kubevip_announce_arp._address.fence.fence import GATE_NAMES

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Generator

    from kubevip_announce_arp._address.assigning.addresses import FenceMember
    from kubevip_announce_arp._address.assigning.kernel import Outcome


class FenceMembers:
    """Collects the addresses that the next job adds to the fence or removes from it.

    :param wake: called when there are changes.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._wanted: Counter[FenceMember] = Counter()  # how many tasks need each address fenced
        self._adding: list[tuple[FenceMember, Event]] = []
        self._removing: list[FenceMember] = []
        self._parked: dict[bytes, bool] = {}
        self._in_progress: list[tuple[FenceMember, Event]] = []  # additions that the running job has taken

    @property
    def count(self) -> int:
        """How many addresses are to be fenced."""
        return len(self._wanted)

    @contextmanager
    def fencing(self, fence_member: FenceMember) -> Generator[Event]:
        """Keep an address fenced while the body runs. Yield an event that is set once the kernel has the change."""
        fenced = Event()
        self._wanted[fence_member] += 1  # more than one while a virtual IP is replaced
        self._adding.append((fence_member, fenced))
        self._wake()
        try:
            yield fenced
        finally:
            self._wanted[fence_member] -= 1
            if not self._wanted[fence_member]:
                del self._wanted[fence_member]
                self._removing.append(fence_member)
                self._wake()

    def park(self, key: bytes, *, is_parked: bool) -> None:
        """Record whether an address is parked: another program keeps it here, so packets to it pass the fence."""
        self._parked[key] = is_parked
        self._wake()

    def take_parked(self) -> dict[bytes, bool]:
        """Return the changes that `park` recorded since the last call."""
        parked = self._parked
        self._parked = {}
        return parked

    def next_changes(self, limit: int | None = None) -> tuple[tuple[FenceMember, ...], tuple[FenceMember, ...]]:
        """Return up to `limit` addresses to fence, and all addresses to unfence. Call `done` afterwards."""
        adding = self._adding[:limit]
        del self._adding[:limit]
        if self._adding:
            self._wake()
        removing = self._removing
        self._removing = []
        self._in_progress += adding
        return (
            tuple(fence_member for fence_member, _ in adding if fence_member in self._wanted),
            tuple(fence_member for fence_member in removing if fence_member not in self._wanted),
        )

    def done(self) -> None:
        """Wake the tasks whose addresses were sent to the fence."""
        for _, fenced in self._in_progress:
            fenced.set()
        self._in_progress.clear()

    def stop(self) -> None:
        """Wake all waiting tasks, because no further job will run."""
        self._in_progress += self._adding
        self._adding = []
        self.done()


_logger = logging.getLogger("kubevip.address")


def name_groups(names: Collection[str]) -> str:
    """Name groups in one line of the log, however many they are."""
    return min(names) if len(names) == 1 else f"{min(names)} (and {len(names) - 1} more)"


class FenceState:
    """The state of the fence, derived from the outcome of each job.

    :param table: the name of the fence's tables; "" without a fence.
    :param unfenced: why there is no fence, or one that does not stop ARP; else "".
    """

    def __init__(self, table: str, unfenced: str) -> None:
        self._table = table
        self._transient_problem = ""
        self.unfenced = unfenced
        self.has_tables = bool(table)
        self.late_renewals = 0
        """How often the fence briefly blocked addresses because their renewal was late."""

    @property
    def problem(self) -> str:
        """Why addresses may be unfenced, permanently or temporarily; "" while all are fenced."""
        return self.unfenced or self._transient_problem

    def __str__(self) -> str:
        """Show as "nft", or as "unfenced: " and why."""
        return f"unfenced: {self.problem}" if self.problem else "nft"

    def note_outcome(self, outcome: Outcome, *, was_checked: bool) -> None:
        """Log and record the fence's errors in an outcome. `was_checked` says that the job verified the tables."""
        if outcome.lapsed:
            self.late_renewals += 1
            has_gate = not outcome.lapsed.isdisjoint(GATE_NAMES)  # a gate's name means nothing to people
            whose = "each group of a shared lease" if has_gate else f"group={name_groups(outcome.lapsed)}"
            _logger.warning("fence: %s was blocked for a moment, because its renewal came late", whose)
        if outcome.was_removed:
            _logger.warning(
                "fence: another program removed or changed the tables %s; kubevip restored them", self._table
            )
            self._transient_problem = "another program removed or changed its tables, and kubevip restored them"
        elif outcome.fence_error:
            if outcome.fence_error != self._transient_problem:
                _logger.error("fence: %s", outcome.fence_error)
            self._transient_problem = outcome.fence_error
        elif was_checked:
            self._transient_problem = ""
