"""The log of one member (Raft thesis 3.5, 3.6, 5): entries after a snapshot, and how far they are committed.

It keeps the log matching property: two logs that have an entry of the same index and term are equal up to it. Of the
entries it knows which were handed out to be saved and which are saved; only the latter count for a majority.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from kubevip_election_raft._consensus.values.entries import (
    Command,
    Entry,
    GroupState,
    MemberRecord,
    SetGuests,
    SetMembers,
    Snapshot,
)


class Log:
    """The entries after a snapshot. `agreed` is the state that results from all committed entries.

    Indices start at 1. All logs share index 0 with term 0.
    """

    def __init__(self, snapshot: Snapshot, entries: Sequence[Entry]) -> None:
        """Start with the snapshot and the entries on disk; nothing beyond the snapshot is known to be committed."""
        self.snapshot = snapshot
        self._entries = list(entries)
        self.commit = snapshot.index
        self.agreed = snapshot.state
        self.committed_groups = 0  # placed by the entries that were committed since the last snapshot
        self.saved = self._submitted = self.last_index
        self._is_snapshot_new = False
        self._roster: GroupState | None = None  # cached members, without placements; None: must be recomputed

    @property
    def last_index(self) -> int:
        """The index of the last entry."""
        return self.snapshot.index + len(self._entries)

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._entries[-1].term if self._entries else self.snapshot.term

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`; None when there is none, or it went into the snapshot."""
        if index == self.snapshot.index:
            return self.snapshot.term
        position = index - self.snapshot.index - 1
        return self._entries[position].term if 0 <= position < len(self._entries) else None

    def between(self, after: int, last: int) -> tuple[Entry, ...]:
        """Return the entries after index `after` up to and with `last`; those in the snapshot are not among them."""
        first = self.snapshot.index
        return tuple(self._entries[max(after - first, 0) : max(last - first, 0)])

    def members(self) -> tuple[int, tuple[MemberRecord, ...]]:
        """Return the newest list of voters, committed or not, and its index; 0 and nothing without."""
        roster = self._find_roster()
        return roster.members_index, roster.members

    def find_committed_members_index(self) -> int:
        """Return the index of the newest list of voters that is known to be committed, even right after a restart.

        The commit index is not saved. But a leader appends a list only when the previous list is committed, except in
        the first entry of its term.
        """
        committed = previous = self.agreed.members_index
        for entry in self.between(self.commit, self.last_index):
            if isinstance(entry.command, SetMembers):
                if entry.term == self.term_at(entry.index - 1):
                    committed = previous
                previous = entry.index
        return committed

    def list_proposed_voters(self) -> list[MemberRecord]:
        """Return the voters of all lists that are not known to be committed."""
        commands = [entry.command for entry in self.between(self.commit, self.last_index)]
        return [record for it in commands if isinstance(it, SetMembers) for record in it.members]

    def non_voters(self) -> tuple[MemberRecord, ...]:
        """Return the members that do not vote, as the newest entries have them, committed or not."""
        return self._find_roster().guests

    def find_members_at(self, index: int) -> GroupState:
        """Return the members after the entry `index`, without placements. `index` must not be before the snapshot."""
        changes = [entry for entry in self.between(self.snapshot.index, index) if _is_of_members(entry)]
        return evolve(self.snapshot.state, placements={}).after(changes)

    def _find_roster(self) -> GroupState:
        if self._roster is None:
            self._roster = self.find_members_at(self.last_index)
        return self._roster

    def is_not_ahead_of(self, index: int, term: int) -> bool:
        """Return whether a log that ends at `index` and `term` is at least as up to date as this log (3.6.1)."""
        return (term, index) >= (self.last_term, self.last_index)

    def bootstrap(self, members: tuple[MemberRecord, ...]) -> None:
        """Initialize an empty log with the `members` that bootstrap the cluster."""
        assert self.last_index == 0
        self.agreed = GroupState(members=members)
        self.snapshot = Snapshot(state=self.agreed)
        self._is_snapshot_new = True
        self._roster = None

    # Growing

    def append(self, term: int, command: Command) -> Entry:
        """Append a leader's own decision."""
        entry = Entry(term=term, index=self.last_index + 1, command=command)
        self._add(entry)
        return entry

    def _add(self, entry: Entry) -> None:
        self._entries.append(entry)
        if _is_of_members(entry):
            self._roster = None

    def merge(self, previous_index: int, previous_term: int, entries: Sequence[Entry]) -> bool:
        """Append a leader's entries after `previous_index`, and return whether they were accepted (3.5).

        A conflicting entry is removed, with all entries after it. The new entries are rejected if this log lacks the
        previous entry, if their indices are not consecutive, or if they conflict with a committed entry, which no real
        leader would do.
        """
        if entries and any(entry.index != index for index, entry in enumerate(entries, previous_index + 1)):
            return False
        if previous_index < self.snapshot.index:  # the snapshot has the earlier entries, all committed
            known = self.snapshot.index - previous_index
            if len(entries) < known:
                return True
            entries = entries[known:]
        elif self.term_at(previous_index) != previous_term:
            return False
        for entry in entries:
            own = self.term_at(entry.index)
            if own == entry.term:
                continue
            if own is not None:
                if entry.index <= self.commit:
                    return False
                self._cut(entry.index)
            self._add(entry)
        return True

    def hint(self, previous_index: int) -> tuple[int, int]:
        """Return where the leader should try next: index and term of the first entry of the conflicting term (3.5)."""
        if previous_index > self.last_index:
            return self.last_index + 1, 0
        term = self.term_at(previous_index) or 0
        first = previous_index
        while first > self.snapshot.index + 1 and self.term_at(first - 1) == term:
            first -= 1
        return first, term

    def last_of_term(self, term: int, before: int) -> int | None:
        """Return the index of the last entry of `term` below `before`; None when there is none."""
        for index in range(min(before - 1, self.last_index), self.snapshot.index, -1):
            found = self.term_at(index)
            if found is not None and found <= term:
                return index if found == term else None
        return None

    def commit_to(self, index: int) -> tuple[Entry, ...]:
        """Record that the entries up to `index` are committed; return the newly committed ones."""
        index = min(index, self.last_index)
        if index <= self.commit:
            return ()
        newly = self.between(self.commit, index)
        self.agreed = self.agreed.after(newly)
        self.commit = index
        self.committed_groups += sum(len(entry.placements) for entry in newly)
        return newly

    # Snapshots

    def compact(self) -> None:
        """Put all committed entries into the snapshot."""
        term = self.term_at(self.commit)
        assert term is not None
        del self._entries[: self.commit - self.snapshot.index]
        self.snapshot = Snapshot(index=self.commit, term=term, state=self.agreed)
        self._is_snapshot_new = True
        self._roster = None
        self.committed_groups = 0

    def restore(self, snapshot: Snapshot) -> bool:
        """Replace the entries that a leader's snapshot covers. Return whether the snapshot was new (5.3)."""
        if snapshot.index <= self.commit:
            return False
        if self.term_at(snapshot.index) == snapshot.term:  # the entries after it remain valid
            del self._entries[: snapshot.index - self.snapshot.index]
        else:
            self._entries.clear()
        self.saved = min(self.saved, self.commit)  # later entries on the disk may be others than the snapshot's
        self.snapshot = snapshot
        self.commit = snapshot.index
        self.agreed = snapshot.state
        self._submitted = min(self._submitted, self.last_index)
        self._is_snapshot_new = True
        self._roster = None
        self.committed_groups = 0
        return True

    # Saving

    def take_unsaved(self) -> tuple[Snapshot | None, tuple[Entry, ...]]:
        """Return the snapshot and the entries that must be saved next. Each is returned only once.

        The entries replace those on disk from their first index on. A new snapshot comes with all entries after it,
        because the file is rewritten.
        """
        if self._is_snapshot_new:
            self._is_snapshot_new = False
            self._submitted = self.last_index
            return self.snapshot, tuple(self._entries)
        last = self.last_index
        if self._submitted == last:  # nearly always
            return None, ()
        entries = self.between(self._submitted, last)
        self._submitted = last
        return None, entries

    def note_saved(self, index: int, term: int) -> None:
        """Record that the log is on disk up to `index`, whose term was `term` when it was handed out."""
        if self.term_at(index) == term:
            self.saved = max(self.saved, index)

    def _cut(self, index: int) -> None:
        """Remove the entry at `index` and all that follow."""
        self._roster = None
        del self._entries[index - self.snapshot.index - 1 :]
        self.saved = min(self.saved, index - 1)
        self._submitted = min(self._submitted, index - 1)


def _is_of_members(entry: Entry) -> bool:
    return isinstance(entry.command, SetMembers | SetGuests)
