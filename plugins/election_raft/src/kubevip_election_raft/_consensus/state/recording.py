"""Keeps the raft voters at most one change ahead of the *record*, a copy of their list on the Kubernetes API server.

The nodes replace a cluster that has lost its quorum when a majority of the recorded voters cannot act. That is safe
only if the remaining voters cannot form a quorum. For example, the record has A, B and C, and A and B are off. If the
leader has since added D, then C and D are two of four voters, which is no quorum. If it had added D and E, then C, D
and E would be a quorum. So a leader changes the voters only after the record names the present ones (see also Raft
thesis 4.1).

A cluster of two nodes has one voter, which passes its vote on in two changes when it stops. The API server may be
stopping with it. So the record names both nodes. A majority of two is both, and that covers either node as the only
voter: the second change does not have to wait for the record.
"""

from __future__ import annotations

from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.values.cluster_view import RecordedVoters
from kubevip_election_raft._consensus.values.entries import GroupState


def list_names_to_record(state: GroupState) -> frozenset[str]:
    """Return the names that the record needs for the members of `state`."""
    is_pair = len(state.members) == 1 and len(state.guests) == 1
    members = (*state.members, *state.guests) if is_pair else state.members
    return frozenset(member.name for member in members)


def permits_change(recorded: RecordedVoters | None, log: Log, *, is_removal: bool) -> bool:
    """Return whether the leader may add or remove a voter. The present voters have to be committed."""
    if recorded is None or (is_removal and _is_passing_vote(log)):
        return True
    newest = log.find_members_at(log.last_index)
    return recorded.index == newest.members_index and recorded.names >= list_names_to_record(newest)


def needs_new_entry(recorded: RecordedVoters | None, log: Log) -> bool:
    """Return whether the leader has to write the same voters into the log again, so that they can be recorded.

    The record of one entry only gains names, so a leader may rely on a copy of any age. If a pair gets another
    non-voting member, its record therefore needs another entry.
    """
    if recorded is None or recorded.index != log.members()[0]:
        return False
    wanted = list_names_to_record(log.agreed)
    return not (wanted <= recorded.names or recorded.names <= wanted)


def _is_passing_vote(log: Log) -> bool:
    """Return whether the last change made the non-voting member of a pair the second voter."""
    index, voters = log.members()
    if len(voters) != 2 or index <= log.snapshot.index:
        return False
    before = log.find_members_at(index - 1)
    return len(before.members) == 1 and list_names_to_record(before) == frozenset(voter.name for voter in voters)
