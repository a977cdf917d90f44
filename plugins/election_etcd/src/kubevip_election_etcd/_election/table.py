"""The local copy of the election state in etcd, with one `Participant` for each group."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubevip_election_etcd._client.values import Change, Deleted, KeyValue
from kubevip_election_etcd._election.keys import Keys
from kubevip_election_etcd._election.line import Candidate
from kubevip_election_etcd._election.participant import Participant


class GroupTable:
    """Maps each group to its participant. `lease` is this node's lease ID, or 0 without a lease.

    `move_keys` maps a group to the key that requests its move.
    """

    def __init__(self, node: str, keys: Keys) -> None:
        self.lease = 0
        self.keys = keys
        self.move_keys: dict[str, KeyValue] = {}
        self._node = node
        self._participants: dict[str, Participant] = {}

    def __iter__(self) -> Iterator[str]:
        return iter(tuple(self._participants))

    def __getitem__(self, group: str) -> Participant:
        """Return a group's participant, and create it if the group is unknown."""
        if (found := self._participants.get(group)) is None:
            found = self._participants[group] = Participant(self._node)
            found.key = self.keys.candidate(group, self.lease)
        return found

    def set_lease(self, lease: int) -> None:
        """Switch this node's candidate keys to a new lease."""
        self.lease = lease
        for group, participant in self._participants.items():
            participant.key = self.keys.candidate(group, lease)

    def list(self, found: Iterable[KeyValue]) -> None:
        """Replace all known keys with the result of a range request."""
        for participant in self._participants.values():
            participant.line.by_key.clear()
            participant.move_to = ""
        self.move_keys.clear()
        for key in found:
            self.change(key)

    def change(self, change: Change) -> str | None:
        """Record that a key was written or deleted. Return the affected group, if any."""
        if (subject := self.keys.subject_of(change.key)) is None:
            return None
        participant = self[subject.group]
        match change:
            case KeyValue() if subject.is_move:
                participant.move_to = change.value.decode(errors="replace")
                self.move_keys[subject.group] = change
            case KeyValue():
                participant.line.by_key[change.key] = Candidate.of(change)
            case Deleted() if subject.is_move:
                participant.move_to = ""
                self.move_keys.pop(subject.group, None)
            case Deleted():
                participant.line.by_key.pop(change.key, None)
        return subject.group

    def forget(self, group: str) -> None:
        """Forget a group if it has no candidate on any node."""
        participant = self._participants.get(group)
        if participant is not None and participant.is_idle and not participant.line and not participant.move_to:
            del self._participants[group]
