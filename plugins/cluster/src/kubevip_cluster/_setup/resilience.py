"""Tells from a node's status which failures its cluster survives. Does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.status import ElectionRow, list_some

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip.status import Status

#: With fewer members, raft has a single voter.
FEWEST_VOTERS = 3
SPLIT_BRAIN = "If the machines run but cannot reach each other, both hold it (split brain). VRRP has no authentication."
_NUMBERS = {1: "one", 2: "two", 3: "three", 4: "four"}


@frozen
class Cluster:
    """A cluster as one node sees it. `peers` are the other members of an election that names none."""

    status: Status
    peers: Collection[str] = ()

    @property
    def election(self) -> ElectionRow:
        """The election that `kubevip init` has configured."""
        return next(iter(self.status.elections), ElectionRow())

    @property
    def is_pair(self) -> bool:
        """Whether the election works without a quorum."""
        return self.election.provider == "vrrp"

    @property
    def names(self) -> list[str]:
        """The members."""
        return [member.name for member in self.election.members] or [self.status.node, *self.peers]

    @property
    def silent(self) -> list[str]:
        """The members that the node does not hear."""
        return [member.name for member in self.election.members if not member.is_heard]

    @property
    def holders(self) -> list[str]:
        """The members that may hold an address."""
        witnesses = {member.name for member in self.election.members if member.is_witness}
        return [name for name in self.names if name not in witnesses]

    def is_settled(self) -> bool:
        """Return whether the node takes part, and all members that are going to get a vote have one."""
        election = self.election
        if election.state != "open" or election.waiting or not any(vip.holder for vip in self.status.vips):
            return False
        if self.is_pair:
            return True
        needs_voters = len(self.names) - len(self.silent) >= FEWEST_VOTERS
        has_voters = (election.voters_heard or 0) >= FEWEST_VOTERS
        return self.status.node in self.names and (has_voters or not needs_voters)

    def describe(self, address: str) -> str:
        """Return one or two sentences on the failures that `address` survives."""
        count = len(self.names)
        start = f"With {count} machines, {address}"
        if count == 1:
            return f"{self.status.node} holds {address}. It cannot fail over yet."
        if self.is_pair:
            return f"{start} survives the loss of {'either' if count == 2 else 'any one'}. {SPLIT_BRAIN}"
        if self.silent:
            return (
                f"The cluster has {count} machines, but {list_some(self.silent)} does not answer: see `kubevip status`."
            )
        if len(self.holders) == 1:
            return f"{start} does not survive the loss of {self.holders[0]}, the only one that is not a witness."
        voters = self.election.voters or 1
        if voters < FEWEST_VOTERS:
            return (
                f"{start} does not survive a crash or power failure of {self.election.leader}, which has the only "
                "vote. Join a third machine. A small one will do, with --witness."
            )
        tolerated = min((voters - 1) // 2, len(self.holders) - 1)
        return f"{start} survives the loss of any {_NUMBERS[tolerated]}."
