"""All groups that are in the store: the candidates for each, and this node's next step."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubevip_election_etcd._client.values import Change, Deleted, KeyValue, Written
from kubevip_election_etcd._election.contender import Contender
from kubevip_election_etcd._election.keys import Keys
from kubevip_election_etcd._election.line import Candidate


class Roll:
    """Keeps one contender a group. `lease` is this node's, 0 while it has none.

    `wishes` are the keys that ask for a group to be moved, by group.
    """

    def __init__(self, node: str, keys: Keys) -> None:
        self.lease, self.keys = 0, keys
        self.wishes: dict[str, KeyValue] = {}
        self._node = node
        self._contenders: dict[str, Contender] = {}

    def __iter__(self) -> Iterator[str]:
        return iter(tuple(self._contenders))

    def __getitem__(self, group: str) -> Contender:
        """Return the contender of a group, whether anybody stands for it or not."""
        if (found := self._contenders.get(group)) is None:
            found = self._contenders[group] = Contender(self._node)
            found.key = self.keys.candidate(group, self.lease)
        return found

    def set_lease(self, lease: int) -> None:
        """Stand with keys of another lease from now on."""
        self.lease = lease
        for group, contender in self._contenders.items():
            contender.key = self.keys.candidate(group, lease)

    def list(self, found: Iterable[KeyValue]) -> None:
        """Take note of all keys there are."""
        for contender in self._contenders.values():
            contender.line.clear()
            contender.wish = ""
        self.wishes.clear()
        for key in found:
            self.change(Written(key=key))

    def change(self, change: Change) -> str | None:
        """Take note of a key that was written or deleted; return the group that it is about, if any."""
        name = change.key if isinstance(change, Deleted) else change.key.key
        if (place := self.keys.place(name)) is None:
            return None
        contender = self[place.group]
        match change:
            case Written(key=found) if place.is_wish:
                contender.wish = found.value.decode(errors="replace")
                self.wishes[place.group] = found
            case Written(key=found):
                contender.line.put(Candidate.of(found))
            case Deleted() if place.is_wish:
                contender.wish = ""
                self.wishes.pop(place.group, None)
            case Deleted():
                contender.line.remove(name)
        return place.group

    def forget(self, group: str) -> None:
        """Let go of a group for which nobody stands, neither here nor elsewhere."""
        contender = self._contenders.get(group)
        if contender is not None and contender.is_idle and not contender.line and not contender.wish:
            del self._contenders[group]
