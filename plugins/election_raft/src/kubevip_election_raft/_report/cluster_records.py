"""Adds the changes of the cluster that only raft can see to `kubevip history`: a bootstrap, and a replaced member.

The core records by itself that a member was added, was removed or has stopped responding.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from kubevip.status import HistoryRow
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import NO_DISK


class ClusterRecords:
    """Compares the member's state with its previous state, and passes a record for each change to `record`."""

    def __init__(self, node: Node, record: Callable[[HistoryRow], None]) -> None:
        self._node = node
        self._record = record
        self._has_bootstrapped = False
        self._members = node.state.agreed.members
        self._disk_ids = {member.name: member.disk_id for member in self._members}  # also of former members

    def update(self) -> None:
        """Record the changes since the last call. Cheap if there are none."""
        for row in self._find_changes():
            self._record(row)

    def _find_changes(self) -> Iterator[HistoryRow]:
        node = self._node
        if node.roster.has_bootstrapped and not self._has_bootstrapped:
            self._has_bootstrapped = True
            message = f"{node.process.name} bootstrapped a new cluster of {', '.join(sorted(node.members))}"
            yield HistoryRow(kind="member", message=message, member=node.process.name, cause="bootstrapped")
        if node.state.agreed.members is self._members:
            return
        self._members = node.state.agreed.members
        for member in self._members:
            if member.disk_id in (0, NO_DISK):  # a replacement empties the member's place first
                continue
            if self._disk_ids.get(member.name, 0) not in (0, member.disk_id):
                message = f"member {member.name} was replaced by a machine with another disk"
                yield HistoryRow(kind="member", message=message, member=member.name, cause="replaced")
            self._disk_ids[member.name] = member.disk_id
