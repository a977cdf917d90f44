"""Ends a member's part in a group that is over, and lets it join the group that goes on.

A group is over for a member when it hears of a later epoch, or when most of the listed voters are proved to have lost
their disks (see `lost_disks`). Where nobody lists the members, there are two more cases:

- Its only voter is there again without the disk that it had. Nobody is left who could decide anything, and that machine
  has founded the group anew.
- It consists of this member alone, and there is another group. Two machines are configured as the first, or this one
  started as the first again after it had lost its disk.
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
    """The group went on without this member, which joins it anew."""


def is_founded_anew(voters: Sequence[MemberRecord], process: Process, introduction: Introduction) -> bool:
    """Return whether the only one of `voters` is there as `process`, with another disk, and has a group again."""
    if len(voters) != 1 or voters[0].name != process.name or not introduction.has_state:
        return False
    return voters[0].disk_id not in (0, process.disk_id)


def is_obsolete(own: Process, introduction: Introduction) -> bool:
    """Return whether `introduction` is of a group that can decide nothing without a disk which `own` has lost."""
    if not any(record.name == own.name and record.disk_id not in (0, own.disk_id) for record in introduction.members):
        return False
    return introduction.has_state and len(introduction.members) - 1 <= len(introduction.members) // 2


def is_needless(node: Node, others: Sequence[MemberRecord]) -> bool:
    """Return whether `node` is alone in its group, and there is another one, in which `others` vote."""
    own = node.process
    if node.members != (own.name,) or node.guests:
        return False
    if any(record.name == own.name and record.disk_id in (0, own.disk_id) for record in others):
        return False  # it is the same group
    without_own = [record for record in others if record.name != own.name]
    return len(without_own) > len(others) // 2


class Rejoin:
    """The end of this member's part in its group, once it is known.

    :param is_in_kubernetes: a later epoch may have voters that this member has never heard of, so it searches for them.
    """

    def __init__(self, *, is_in_kubernetes: bool = False) -> None:
        self._is_in_kubernetes = is_in_kubernetes
        self._epoch, self._why, self._is_known = 0, "", Event()

    def note_epoch(self, peer: str, epoch: int) -> None:
        """Note that `peer` is of `epoch`, which is later than this member's."""
        self._epoch = max(self._epoch, epoch)
        self._record_reason(f"the group was recovered without this member, as {peer} reports")

    def note_founder(self, name: str) -> None:
        """Note that `name`, the only voter, has founded the group anew."""
        self._record_reason(f"{name}, whose vote alone counted, has lost its disk and founded the group anew")

    def note_group(self, name: str) -> None:
        """Note that `name` is of another group, which has more of a right to go on."""
        self._record_reason(f"{name} is of another group; this member founded one, too, and is alone in it")

    def note_lost_cluster(self) -> None:
        """Note that the cluster can never have a quorum again, and that all listed members are there for a new one."""
        self._record_reason("most voters have lost their disks, so the listed members form the cluster again")

    def _record_reason(self, why: str) -> None:
        self._why = why
        self._is_known.set()

    async def leave(self) -> None:
        """Wait until the group is over, and end this member's part in it.

        :raises SupersededError: always.
        """
        await self._is_known.wait()
        raise SupersededError(
            f"{self._why}. It holds nothing any more, keeps its old state in another file, and joins again"
        )

    async def begin_anew(self, storage: Storage, own: str, listed: Sequence[MemberRecord]) -> None:
        """Put the obsolete state aside after the member has ended, if its group is over."""
        if not self._why:
            return
        with CancelScope(shield=True):
            kept = await to_thread.run_sync(partial(self._replace, storage, own, listed))
            logger.warning("this member joins its group anew; its old state is kept in %s", kept)

    def _replace(self, storage: Storage, own: str, listed: Sequence[MemberRecord]) -> Path | None:
        saved = storage.load()
        if not self._epoch or self._is_in_kubernetes:
            return storage.replace(without_state(saved, epoch=self._epoch), "state.old")
        known = {record.name: record for record in (*listed, *members_of(saved))}
        fresh = joining(saved, own=own, epoch=self._epoch, known=tuple(known.values()))
        return storage.replace(fresh, f"state.epoch-{count_of(saved.hard_state.epoch)}")
