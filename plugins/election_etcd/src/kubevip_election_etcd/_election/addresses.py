"""Decides which addresses of a group its holder may use, while nodes have an address in different groups. No I/O.

Each candidate writes one key for each address of its groups, long before a failover needs it. A key is *active* while
its node is first in the queue of the key's group.

Rules
1. A holder starts to use an address only when it sees its own key active, and no other active key for that address.
2. A node deletes its key, or leaves the queue, only after it has withdrawn the address. All nodes see etcd's changes in
   one order, so a second node sees the active key of the first, and waits.
3. If two active keys wait for each other, the node with the newer key deletes it until the other key is gone.
4. After a node has requested the deletion of a key, it never relies on that key again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection

from attrs import frozen

from kubevip_election_etcd._client.values import Change, Delete, KeyValue, Put, Write
from kubevip_election_etcd._election.keys import AddressSubject, Keys
from kubevip_election_etcd._election.queue import Candidate


@frozen(kw_only=True)
class Rival:
    """The holder of another group that has an address of this node's group. `created` is its key's create revision."""

    node: str
    group: str
    created: int


class AddressKeys:
    """The local copy of the address keys, and the addresses that this node may use.

    `rivals` has, by group, the addresses for which this node waits although it holds the group.

    :param find_first: returns the first candidate in the queue of a group.
    """

    def __init__(self, keys: Keys, find_first: Callable[[str], Candidate | None]) -> None:
        self.rivals: dict[str, dict[str, Rival]] = {}
        self._keys = keys
        self._find_first = find_first
        self._lease = 0
        # By address, group and lease: the create revision of each key.
        self._created: dict[str, dict[str, dict[int, int]]] = {}
        self._disputed: set[str] = set()  # the addresses that have keys for several groups
        self._own: defaultdict[str, dict[str, int]] = defaultdict(dict)  # by group and address: the create revision
        self._deleting: set[tuple[str, str, int]] = set()  # group, address and create revision; see rule 4
        self._permitted: dict[str, frozenset[str]] = {}  # by group, while this node holds it

    def set_lease(self, lease: int) -> None:
        """Switch to a new lease, which has no keys yet."""
        self._lease = lease
        self._own.clear()
        self._deleting.clear()
        self._permitted.clear()

    def clear(self) -> None:
        """Forget all keys, because they are listed again."""
        self._created.clear()
        self._disputed.clear()
        self._own.clear()

    def change(self, subject: AddressSubject, change: Change) -> None:
        """Record that a key was written or deleted."""
        by_group = self._created.setdefault(subject.address, {})
        by_lease = by_group.setdefault(subject.group, {})
        if isinstance(change, KeyValue):
            by_lease[subject.lease] = change.created
        else:
            by_lease.pop(subject.lease, None)
        if not by_lease:
            del by_group[subject.group]
        if not by_group:
            del self._created[subject.address]
        if len(by_group) > 1:
            self._disputed.add(subject.address)
        else:
            self._disputed.discard(subject.address)

        if subject.lease != self._lease:
            return
        own = self._own[subject.group]
        if isinstance(change, KeyValue):
            own[subject.address] = change.created
        else:
            self._deleting.discard((subject.group, subject.address, own.pop(subject.address, 0)))

    def list_permitted(self, group: str) -> frozenset[str]:
        """Return the addresses of a group that this node may use."""
        return self._permitted.get(group, frozenset())

    def decide(self, group: str, addresses: Collection[str], *, is_holder: bool) -> list[Write]:
        """Update the permitted addresses of a group, and return the writes that bring this node's keys up to date.

        :param addresses: the group's addresses on this node. The node has withdrawn any other address.
        """
        wanted = set(addresses)
        own = self._own[group]
        in_use = self.list_permitted(group) & wanted if is_holder else frozenset[str]()
        missing = wanted - own.keys()
        rivals = self._find_rivals(group, (missing | (wanted & self._disputed)) - in_use) if is_holder else {}

        yielded = {address for address, rival in rivals.items() if own.get(address, 0) > rival.created}  # rule 3
        self._deleting.update((group, address, own[address]) for address in yielded | (own.keys() - wanted))
        deleting = {address for of, address, created in self._deleting if of == group and own.get(address) == created}
        free = wanted - missing - deleting - rivals.keys()  # rule 1

        self._permitted.pop(group, None)
        self.rivals.pop(group, None)
        if is_holder:
            self._permitted[group] = in_use | free
        if rivals:
            self.rivals[group] = rivals
        if not own:
            del self._own[group]
        puts = [Put(key=self._key(group, address), value=b"", lease=self._lease) for address in missing - rivals.keys()]
        return [*puts, *[Delete(key=self._key(group, address), created=own[address]) for address in deleting]]

    def list_disputed_groups(self) -> set[str]:
        """Return the groups that share an address with another group, or wait for one."""
        return {*self.rivals, *(group for address in self._disputed for group in self._created[address])}

    def find_server(self, group: str, addresses: Collection[str], last_holder: str | None) -> Rival | None:
        """Return the node that serves all these addresses of `group` in another group, if there is one.

        If the first candidate of `group` has an active key too, the node that held the addresses last keeps them.
        """
        if not addresses or not all(self._created.get(address, {}).keys() - {group} for address in addresses):
            return None
        rivals = self._find_rivals(group, addresses)
        if len(rivals) < len(addresses):
            return None
        address = min(rivals)
        first = self._find_first(group)
        others = self._created[address].get(group, {}).keys() - {self._lease}
        is_active = first is not None and any(first.key == self._keys.candidate(group, lease) for lease in others)
        return None if is_active and rivals[address].node != last_holder else rivals[address]

    def _find_rivals(self, group: str, addresses: Collection[str]) -> dict[str, Rival]:
        """Return the active keys that other nodes have for these addresses in other groups."""
        rivals = dict[str, Rival]()
        for address in addresses:
            for other, by_lease in self._created.get(address, {}).items():
                first = self._find_first(other) if other != group else None
                for lease, created in by_lease.items():
                    if first is not None and lease != self._lease and first.key == self._keys.candidate(other, lease):
                        rivals[address] = Rival(node=first.node, group=other, created=created)
        return rivals

    def _key(self, group: str, address: str) -> bytes:
        return self._keys.address(AddressSubject(address=address, group=group, lease=self._lease))
