"""Hands out a member's data to save and messages to send, so that it can go on while its disk works.

One save is under way at a time; all changes that come meanwhile go into the next one. A message that vouches for the
disk, such as a vote, waits until all earlier decisions are saved. All others leave at once.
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
    """The messages of one member that have not left yet, and how far its disk is.

    `safe_promise_seconds`: if the member crashed now, its next run would keep silent at least for so long. Promises up
    to that length need not wait for the disk. `is_on_probation`: the disk has hung, and has not proven fast since.
    """

    def __init__(self, saved: HardState, log: Log) -> None:
        self._handed_out, self._log = saved, log
        self._early: list[Outgoing] = []
        self._after_save: list[Outgoing] = []
        self.is_saving, self._saving_since = False, 0.0
        self.is_on_probation, self._trial_at = False, -math.inf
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
            self.is_on_probation, self._trial_at = True, now + PROBATION_SECONDS

    def hand_out(self, hard_state: HardState, now: float) -> Ready:
        """Return the work that the caller can do now, once."""
        early, self._early = tuple(self._early), []
        if self.is_saving:
            # A disk that hangs fills no memory: any message may be lost, and the newest of a kind says most.
            self._after_save = [*{(it.to, type(it.message)): it for it in self._after_save}.values()]
            return Ready(early)
        changed, self._saving_since = None, now
        if hard_state is not self._handed_out:
            changed = hard_state if hard_state != self._handed_out else None
            self._handed_out = hard_state
            self.safe_promise_seconds = min(self.safe_promise_seconds, hard_state.promise_seconds)
        if self.is_on_probation and now >= self._trial_at:
            changed = hard_state  # at rest no other save would show how fast the disk is
        snapshot, entries = self._log.hand_out_unsaved()
        self.is_saving = changed is not None or snapshot is not None or bool(entries)
        if not (early or self._after_save or self.is_saving):
            return NOTHING_TO_DO
        messages, self._after_save = tuple(self._after_save), []
        return Ready(early, changed, snapshot, entries, messages)

    def note_saved(self, ready: Ready, now: float) -> None:
        """Note that the save that was under way is on the disk."""
        self.watch_disk(now)
        self.is_saving, self.safe_promise_seconds = False, self._handed_out.promise_seconds
        self.is_on_probation = self._saving_since < self._trial_at
        if (last := ready.entries[-1] if ready.entries else ready.snapshot) is not None:
            self._log.note_saved(last.index, last.term)
