"""Stops a running member whose state is obsolete, and resets it, so that it can join the current cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from anyio import CancelScope, Event, to_thread

from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.resets import Evidence, OwnState, Reset, find_reset
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._consensus.values.messages import Introduction
from kubevip_election_raft._disk.reset import reset_state
from kubevip_election_raft._disk.storage import Storage


class SupersededError(ElectionError):
    """The cluster has continued without this member, which must join it again."""


def is_obsolete(own: Process, introduction: Introduction) -> bool:
    """Return whether `introduction` describes a cluster whose quorum needs a disk that `own` has lost."""
    if not any(record.name == own.name and record.disk_id not in (0, own.disk_id) for record in introduction.members):
        return False
    # The second test says that the other voters are no majority without `own`.
    return introduction.has_state and len(introduction.members) - 1 <= len(introduction.members) // 2


class Rejoin:
    """Takes the evidence of a running member, and acts on the reset that follows from it."""

    def __init__(self, node: Node, clock: Callable[[], float], *, is_in_kubernetes: bool) -> None:
        self._node = node
        self._clock = clock
        self._is_in_kubernetes = is_in_kubernetes
        self._reset: Reset | None = None
        self._is_decided = Event()

    def consider(self, evidence: Evidence) -> None:
        """Stop the member if the evidence calls for a reset. Of several resets, that with the latest epoch counts."""
        own = OwnState.of_node(self._node, self._clock(), is_in_kubernetes=self._is_in_kubernetes)
        reset = find_reset(own, evidence)
        if reset is not None and (self._reset is None or reset.epoch > self._reset.epoch):
            self._reset = reset
            self._is_decided.set()

    async def leave(self) -> None:
        """Wait for a reset, and then stop this member.

        :raises SupersededError: always.
        """
        await self._is_decided.wait()
        raise SupersededError(
            f"{self._reset}. It holds nothing any more, keeps its old state in another file, and joins again"
        )

    async def reset_state(self, storage: Storage, listed: Sequence[MemberRecord]) -> None:
        """Carry out the reset, if there is one. Call this after the member has stopped."""
        if self._reset is not None:
            with CancelScope(shield=True):
                await to_thread.run_sync(reset_state, storage, self._reset, listed)
