"""The local copy of the election's keys in etcd, sorted by group of virtual IPs.

The watch of etcd passes each changed key to `GroupTable`. The table updates the queue of candidates in the group's
`Participant`, which is the state machine that decides this node's next step for that group.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubevip_election_etcd._client.values import Change, Deleted, KeyValue
from kubevip_election_etcd._election.addresses import AddressKeys
from kubevip_election_etcd._election.keys import AddressSubject, Keys
from kubevip_election_etcd._election.participant import Participant
from kubevip_election_etcd._election.queue import Candidate


class GroupTable:
    """Maps each group to its participant. `lease` is this node's lease ID, or 0 without a lease.

    `move_keys` maps a group to the key that requests its move.
    """

    def __init__(self, node: str, keys: Keys) -> None:
        self.lease = 0
        self.keys = keys
        self.move_keys: dict[str, KeyValue] = {}
        self.addresses = AddressKeys(keys, self.find_first)
        self._node = node
        self._participants: dict[str, Participant] = {}

    def __iter__(self) -> Iterator[str]:
        return iter(tuple(self._participants))

    def __getitem__(self, group: str) -> Participant:
        """Return a group's participant, and create it if the group is unknown."""
        found = self._participants.get(group)
        if found is None:
            found = self._participants[group] = Participant(self._node)
            found.key = self.keys.candidate(group, self.lease)
        return found

    def find_first(self, group: str) -> Candidate | None:
        """Return the first candidate in the queue of a group."""
        participant = self._participants.get(group)
        return participant.queue.first if participant is not None else None

    def set_lease(self, lease: int) -> None:
        """Switch this node's candidate keys to a new lease."""
        self.lease = lease
        self.addresses.set_lease(lease)
        for group, participant in self._participants.items():
            participant.key = self.keys.candidate(group, lease)

    def list(self, found: Iterable[KeyValue]) -> None:
        """Replace all known keys with the result of a range request."""
        for participant in self._participants.values():
            participant.queue.by_key.clear()
            participant.move_to = ""
        self.move_keys.clear()
        self.addresses.clear()
        for key in found:
            self.change(key)

    def change(self, change: Change) -> str | None:
        """Record that a key was written or deleted. Return the affected group, if any."""
        subject = self.keys.subject_of(change.key)
        if subject is None:
            return None
        if isinstance(subject, AddressSubject):
            self.addresses.change(subject, change)
            return subject.group if subject.lease == self.lease else None
        participant = self[subject.group]
        match change:
            case KeyValue() if subject.is_move:
                participant.move_to = change.value.decode(errors="replace")
                self.move_keys[subject.group] = change
            case KeyValue():
                participant.queue.by_key[change.key] = Candidate.of(change)
            case Deleted() if subject.is_move:
                participant.move_to = ""
                self.move_keys.pop(subject.group, None)
            case Deleted():
                participant.queue.by_key.pop(change.key, None)
        return subject.group

    def forget(self, group: str) -> None:
        """Forget a group if it has no candidate on any node."""
        participant = self._participants.get(group)
        if participant is not None and participant.is_idle and not participant.queue and not participant.move_to:
            del self._participants[group]
