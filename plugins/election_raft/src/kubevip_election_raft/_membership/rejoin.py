"""Makes a member leave an obsolete cluster and join the current one.

A member's cluster is obsolete when the member hears of a later epoch, or when most of the listed voters are known to
have lost their disks (see `lost_disks`). A self-organizing cluster has two more cases:

- The only voter has come back without its disk, and has bootstrapped a new cluster. The old cluster can never commit
  again.
- This member is alone in its cluster, and another cluster exists. Either two machines are configured as `first`, or
  this machine started as `first` again after it lost its disk.

In Kubernetes the API server's record of the epoch usually prevents both cases. They can still occur there while the
record names no voters, and when an earlier release runs or has run on the first node. Both clusters are then in the
same epoch, so only these checks can end the obsolete one.

An *epoch* is the life of a cluster between two recoveries from a lost quorum. A *disk id* is a random number in a
member's state file; the log has 0 while it is unknown. An *introduction* is a peer's list of the members that it knows.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from anyio import CancelScope, Event, to_thread

from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._consensus.values.epoch import count_of, joining, members_of, without_state
from kubevip_election_raft._consensus.values.messages import Introduction
from kubevip_election_raft._disk.storage import Storage

logger = logging.getLogger("kubevip.raft")


class SupersededError(ElectionError):
    """The cluster has continued without this member, which must join it again."""


def is_bootstrapped_again(voters: Sequence[MemberRecord], process: Process, introduction: Introduction) -> bool:
    """Return whether `process` is the only voter, has a new disk, and has bootstrapped a new cluster."""
    if len(voters) != 1 or voters[0].name != process.name or not introduction.has_state:
        return False
    return voters[0].disk_id not in (0, process.disk_id)


def is_obsolete(own: Process, introduction: Introduction) -> bool:
    """Return whether `introduction` describes a cluster whose quorum needs a disk that `own` has lost."""
    if not any(record.name == own.name and record.disk_id not in (0, own.disk_id) for record in introduction.members):
        return False
    # The second test says that the other voters are no majority without `own`.
    return introduction.has_state and len(introduction.members) - 1 <= len(introduction.members) // 2


def should_join_other_cluster(node: Node, others: Sequence[MemberRecord]) -> bool:
    """Return whether `node` is alone in its cluster, and `others` are the voters of another working cluster."""
    own = node.process
    if node.members != (own.name,) or node.non_voters:
        return False
    if any(record.name == own.name and record.disk_id in (0, own.disk_id) for record in others):
        return False  # it is the same cluster
    without_own = [record for record in others if record.name != own.name]
    return len(without_own) > len(others) // 2


class Rejoin:
    """Records that this member's cluster is obsolete, stops the member, and resets its state.

    :param is_in_kubernetes: a later epoch may have voters that this member does not know, so it must search for them.
    """

    def __init__(self, *, is_in_kubernetes: bool = False) -> None:
        self._is_in_kubernetes = is_in_kubernetes
        self._epoch = 0
        self._why = ""
        self._is_known = Event()

    def note_epoch(self, peer: str, epoch: int) -> None:
        """Record that `peer` is of `epoch`, which is later than this member's."""
        self._epoch = max(self._epoch, epoch)
        self._record_reason(f"the cluster was recovered without this member, as {peer} reports")

    def note_founder(self, name: str) -> None:
        """Record that `name`, the only voter, has bootstrapped a new cluster."""
        self._record_reason(f"{name}, the only voter, has lost its disk and bootstrapped a new cluster")

    def note_other_cluster(self, name: str) -> None:
        """Record that `name` belongs to another cluster, which this member should join."""
        self._record_reason(
            f"{name} belongs to another cluster, and this member is alone in the cluster that it bootstrapped"
        )

    def note_lost_cluster(self) -> None:
        """Record that the quorum is lost permanently, and that all listed members are ready to bootstrap again."""
        self._record_reason("most voters have lost their disks, so the listed members form the cluster again")

    def _record_reason(self, why: str) -> None:
        self._why = why
        self._is_known.set()

    async def leave(self) -> None:
        """Wait until the cluster is obsolete, and then stop this member.

        :raises SupersededError: always.
        """
        await self._is_known.wait()
        raise SupersededError(
            f"{self._why}. It holds nothing any more, keeps its old state in another file, and joins again"
        )

    async def reset_state(self, storage: Storage, own: str, listed: Sequence[MemberRecord]) -> None:
        """Move the state aside if the cluster is obsolete. Call this after the member has stopped."""
        if not self._why:
            return
        with CancelScope(shield=True):
            kept = await to_thread.run_sync(partial(self._replace, storage, own, listed))
            logger.warning("this member rejoins its cluster; its old state is kept in %s", kept)

    def _replace(self, storage: Storage, own: str, listed: Sequence[MemberRecord]) -> Path | None:
        saved = storage.load()
        if not self._epoch or self._is_in_kubernetes:
            return storage.replace(without_state(saved, epoch=self._epoch), "state.old")
        known = {record.name: record for record in (*listed, *members_of(saved))}
        fresh = joining(saved, own=own, epoch=self._epoch, known=tuple(known.values()))
        return storage.replace(fresh, f"state.epoch-{count_of(saved.hard_state.epoch)}")
