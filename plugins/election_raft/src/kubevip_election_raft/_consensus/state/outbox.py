"""Orders a member's saves and messages, so that the member keeps working while its disk is busy.

One save runs at a time, and all changes made meanwhile go into the next save. A message that depends on the disk, such
as a vote, waits until all earlier changes are saved. All other messages are sent at once.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.values.entries import HardState
from kubevip_election_raft._consensus.values.messages import Message
from kubevip_election_raft._consensus.values.ready import NOTHING_TO_DO, Outgoing, Ready

#: A disk hangs when one save takes longer.
HUNG_SECONDS = 2.0

#: Probation ends with a fast save that begins at least this long after the slow one ended.
PROBATION_SECONDS = 30.0


class Outbox:
    """The unsent messages of one member, and the progress of its disk.

    If the member crashed now, its next run would give no promises for at least `safe_promise_seconds`. So promises up
    to that length need not wait for the disk. `is_on_probation` means that the disk has hung, and has not been fast
    since.
    """

    def __init__(self, saved: HardState, log: Log) -> None:
        self._submitted = saved
        self._log = log
        self._early: list[Outgoing] = []
        self._after_save: list[Outgoing] = []
        self.is_saving = False
        self._saving_since = 0.0
        self.is_on_probation = False
        self._retest_at = -math.inf
        self.safe_promise_seconds = saved.promise_seconds

    def send(self, names: Iterable[str], message: Message) -> None:
        """Send a message that does not depend on this member's disk."""
        for name in names:
            self._early.append(Outgoing(name, message))

    def send_after_save(self, to: str, message: Message) -> None:
        """Send a message when all earlier decisions of this member are on its disk."""
        self._after_save.append(Outgoing(to, message))

    def is_hung(self, now: float) -> bool:
        """Return whether the save that is under way takes too long."""
        return self.is_saving and now > self._saving_since + HUNG_SECONDS

    def watch_disk(self, now: float) -> None:
        """Put the disk on probation if it hangs."""
        if self.is_hung(now):
            self.is_on_probation = True
            self._retest_at = now + PROBATION_SECONDS

    def take_ready(self, hard_state: HardState, now: float) -> Ready:
        """Return the work that the caller can do now. Each piece of work is returned only once."""
        early = tuple(self._early)
        self._early = []
        if self.is_saving:
            # Keep only the newest message of each kind, so that a hung disk cannot fill the memory. Any message may be
            # lost anyway.
            self._after_save = [*{(it.to, type(it.message)): it for it in self._after_save}.values()]
            return Ready(early)
        changed = None
        self._saving_since = now
        if hard_state is not self._submitted:
            changed = hard_state if hard_state != self._submitted else None
            self._submitted = hard_state
            self.safe_promise_seconds = min(self.safe_promise_seconds, hard_state.promise_seconds)
        if self.is_on_probation and now >= self._retest_at:
            changed = hard_state  # saved although it is unchanged, to test how fast the disk is
        snapshot, entries = self._log.take_unsaved()
        self.is_saving = changed is not None or snapshot is not None or bool(entries)
        if not (early or self._after_save or self.is_saving):
            return NOTHING_TO_DO
        messages = tuple(self._after_save)
        self._after_save = []
        return Ready(early, changed, snapshot, entries, messages)

    def note_saved(self, ready: Ready, now: float) -> None:
        """Record that the save that was under way is on the disk."""
        self.watch_disk(now)
        self.is_saving = False
        self.safe_promise_seconds = self._submitted.promise_seconds
        self.is_on_probation = self._saving_since < self._retest_at
        last = ready.entries[-1] if ready.entries else ready.snapshot
        if last is not None:
            self._log.note_saved(last.index, last.term)
