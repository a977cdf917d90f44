"""Describes the cluster that a member starts with, before its raft log names the members."""

from __future__ import annotations

from attrs import frozen

from kubevip_election_raft._consensus.values.entries import MemberRecord


@frozen(kw_only=True)
class InitialCluster:
    """The voters that a member assumes at its start, and how the member forms or joins their cluster."""

    voters: tuple[MemberRecord, ...]
    """The voters, in the same order on all members."""
    own: MemberRecord | None = None
    """This member's record. If `voters` does not have it, the member asks to join as a non-voter."""
    asks: bool = False
    """Without state, the member votes only after it knows that no cluster exists (see `introductions`)."""
    stands_first: bool = False
    """The member starts an election before the other members when the cluster forms."""

    def position_of(self, name: str) -> int:
        """Return the index of `name` among the voters; any other name comes last."""
        names = [record.name for record in self.voters]
        return names.index(name) if name in names else len(names)
