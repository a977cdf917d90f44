"""Carries out a reset: keeps a member's state in another file, and saves the state with which the member continues."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path
from random import SystemRandom

from kubevip_election_raft._consensus.resets import Reason, Reset, state_after
from kubevip_election_raft._consensus.values.entries import MemberRecord, Saved
from kubevip_election_raft._consensus.values.epoch import count_of
from kubevip_election_raft._disk.storage import Storage, owner_of

logger = logging.getLogger("kubevip.raft")


def reset_state(storage: Storage, reset: Reset, listed: Sequence[MemberRecord] = ()) -> Path | None:
    """Reset a member that has locked its `storage`, and does not run. Return the file that has the old state. Blocks.

    That file is `state.epoch-N` if the member leaves the epoch N, and `state.old` otherwise.

    :param listed: the members that it started with.
    :raises ElectionError: when the old state is damaged, or the disk refuses.
    """
    old = _load_old_state(storage, reset.reason)
    new = state_after(reset, old, own=storage.member, rng=SystemRandom(), listed=listed)
    epoch = old.hard_state.epoch
    kept = storage.replace(new, "state.old" if new.hard_state.epoch == epoch else f"state.epoch-{count_of(epoch)}")
    if kept is not None and reset.reason is not Reason.RECOVERY:  # the command prints its own report
        level = logging.INFO if reset.reason in (Reason.NEXT_EPOCH, Reason.NEW_KEY) else logging.WARNING
        logger.log(level, "%s; the old state is kept in %s", reset, kept)
    return kept


def _load_old_state(storage: Storage, reason: Reason) -> Saved:
    if reason is Reason.OTHER_OWNER:
        return Saved()
    if reason is Reason.NEW_KEY:  # the file still has the previous name of the cluster
        directory = storage.path.parent
        return Storage(directory, cluster=owner_of(directory)[0], member=storage.member).load(read_only=True)
    return storage.load()
