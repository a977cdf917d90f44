"""All groups that are in the store: the candidates for each, and this node's next step."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubevip_election_etcd._client.values import Change, Deleted, KeyValue
from kubevip_election_etcd._election.keys import Keys
from kubevip_election_etcd._election.line import Candidate
from kubevip_election_etcd._election.participant import Participant


class GroupTable:
    """Keeps one participant for each group. `lease` is this node's, 0 while it has none.

    `move_keys` are the keys that ask for a group to be moved, by group.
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
        """Return the participant of a group, also of one without candidates."""
        if (found := self._participants.get(group)) is None:
            found = self._participants[group] = Participant(self._node)
            found.key = self.keys.candidate(group, self.lease)
        return found

    def set_lease(self, lease: int) -> None:
        """Stand with keys of another lease from now on."""
        self.lease = lease
        for group, participant in self._participants.items():
            participant.key = self.keys.candidate(group, lease)

    def list(self, found: Iterable[KeyValue]) -> None:
        """Replace all known keys by those of a list."""
        for participant in self._participants.values():
            participant.line.by_key.clear()
            participant.move_to = ""
        self.move_keys.clear()
        for key in found:
            self.change(key)

    def change(self, change: Change) -> str | None:
        """Record a key that was written or deleted; return the group that it is about, if any."""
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
