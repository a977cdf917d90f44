"""Decides when a member sets its saved state aside, and with which state it continues. No I/O.

The parts of a member only collect `Evidence`. `find_reset` turns evidence into a `Reset`, and `_disk.reset` carries it
out. The first row that applies counts:

| evidence                                                         | reason          | the member continues with |
|------------------------------------------------------------------|-----------------|---------------------------|
| The state file names another cluster or node.                    | OTHER_OWNER     | an empty state            |
| A peer is in a later epoch, outside Kubernetes.                  | RECOVERED       | its peers, in that epoch  |
| In Kubernetes, a peer or the API server has a later epoch.       | NEXT_EPOCH      | no log, in that epoch     |
| The API server lists none of the voters that the member knows.   | VOTERS_REPLACED | no log                    |
| Too few voters have their disks, and all members are present.    | DISKS_LOST      | no log                    |
| Peers keep hearing another process with this member's disk.      | COPY            | no log                    |
| A peer has seen a later state of the only voter's disk.          | OLD_ONLY_DISK   | its log, in a new epoch   |
| A peer has seen a later state of this member's disk.             | OLD_DISK        | no log                    |
| The only voter has a new disk, and has bootstrapped a cluster.   | NEW_FOUNDER     | no log                    |
| The member is alone in its cluster, and another cluster works.   | OTHER_CLUSTER   | no log                    |

Two resets are ordered, and need no evidence:

| The operator runs `kubevip raft recover`.                        | RECOVERY        | its log, in a new epoch   |
| All members have the new shared key, which renames the cluster.  | NEW_KEY         | its whole state           |

A member without a log gets a new disk id, so its peers treat it as a reinstalled machine. It still waits until its
earlier promises have expired.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from random import Random
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_election_raft._consensus.state.runs import COPY_SECONDS
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process, Saved
from kubevip_election_raft._consensus.values.epoch import joining, members_of, recovered, without_state
from kubevip_election_raft._consensus.values.messages import Introduction, LastSeen

if TYPE_CHECKING:
    from kubevip_election_raft._consensus.node import Node


class Reason(enum.Enum):
    """Why a member sets its state aside. The value is the text for the operator."""

    OTHER_OWNER = "the raft state is of another cluster or node name"
    RECOVERED = "the cluster was recovered without this member, as {peer} reports"
    NEXT_EPOCH = "the next epoch has started"
    VOTERS_REPLACED = "all voters that this member knows have been replaced"
    DISKS_LOST = "most voters have lost their disks, so the listed members form the cluster again"
    COPY = "another machine runs with a copy of this member's state directory, as {peer} reports"
    OLD_ONLY_DISK = "the only voter has an older disk than {peer} knows, so it starts the next epoch"
    OLD_DISK = "this member's disk is older than {peer} knows it: it was restored, or a copy of it has taken part"
    NEW_FOUNDER = "{peer}, the only voter, has lost its disk and bootstrapped a new cluster"
    OTHER_CLUSTER = "{peer} belongs to another cluster, and this member is alone in the cluster that it bootstrapped"
    RECOVERY = "the operator recovers the cluster"
    NEW_KEY = "the cluster continues with the new key"


@frozen
class Reset:
    """The decision to set the state aside.

    `peer` gave the evidence. `epoch` is the epoch to join, if any. `keep` are the voters of a new epoch.
    """

    reason: Reason
    peer: str = ""
    epoch: int = 0
    keep: tuple[str, ...] = ()

    def __str__(self) -> str:
        """Return the reason in words."""
        return self.reason.value.format(peer=self.peer)


@frozen(kw_only=True)
class OwnState:
    """The facts that a member has about itself.

    `voters_index` is the log entry that set the `voters`. A position is a term and the last index of the log.
    For `rival_seconds`, see `Runs.count_rival_seconds`.
    """

    process: Process
    epoch: int = 0
    voters: tuple[MemberRecord, ...] = ()
    voters_index: int = 0
    has_non_voters: bool = False
    position: tuple[int, int] = (0, 0)
    position_at_start: tuple[int, int] = (0, 0)
    round: int = 0
    running_seconds: float = 0.0
    rival_seconds: float = 0.0
    is_self_organizing: bool = False
    is_in_kubernetes: bool = False

    @classmethod
    def of_node(cls, node: Node, now: float, *, is_in_kubernetes: bool = False) -> OwnState:
        """Return the state of a running member."""
        return cls(
            process=node.process,
            epoch=node.epoch,
            voters=node.records,
            voters_index=node.raft.log.members()[0],
            has_non_voters=bool(node.non_voters),
            position=(node.raft.term, node.raft.log.last_index),
            position_at_start=node.saved_at_start,
            round=node.leases.holder.round,
            running_seconds=now - node.started_at,
            rival_seconds=node.runs.count_rival_seconds(now),
            is_self_organizing=node.roster.max_voters > 0,
            is_in_kubernetes=is_in_kubernetes,
        )

    @classmethod
    def of_saved(cls, name: str, saved: Saved) -> OwnState:
        """Return the state of a member that has not started yet."""
        state = saved.snapshot.state.after(saved.entries)
        return cls(
            process=Process(name=name, incarnation=0, disk_id=saved.hard_state.disk_id),
            epoch=saved.hard_state.epoch,
            voters=state.members,
            voters_index=state.members_index,
        )


@frozen(kw_only=True)
class RecordedEpoch:
    """The epoch and its voters, as the Kubernetes API server records them."""

    epoch: int
    voters: tuple[str, ...] = ()
    voters_index: int = 0


@frozen(kw_only=True)
class Evidence:
    """Something that a member has learned. Each source fills in only its own fields.

    - `peer`, `peer_epoch`: the name and the epoch of the machine that gave the evidence.
    - `sender`, `introduction`: the greeting of a peer, or of a machine that has proven its name.
    - `found_voters`, `found_epoch`: the cluster that answered a search.
    - `are_disks_lost`: see `LostDisks.is_cluster_lost`.
    """

    is_of_other_owner: bool = False
    recorded: RecordedEpoch | None = None
    are_disks_lost: bool = False
    peer: str = ""
    peer_epoch: int = 0
    sender: Process | None = None
    introduction: Introduction | None = None
    found_voters: tuple[MemberRecord, ...] = ()
    found_epoch: int = 0


def find_reset(own: OwnState, evidence: Evidence) -> Reset | None:
    """Return the reset that the evidence calls for; None if the member keeps its state."""
    peer = evidence.peer
    recorded = evidence.recorded
    if evidence.is_of_other_owner:
        return Reset(Reason.OTHER_OWNER)
    if evidence.peer_epoch > own.epoch:
        return Reset(Reason.NEXT_EPOCH if own.is_in_kubernetes else Reason.RECOVERED, peer, evidence.peer_epoch)
    if recorded is not None and recorded.epoch > own.epoch:
        return Reset(Reason.NEXT_EPOCH, epoch=recorded.epoch)
    if recorded is not None and _are_voters_replaced(own, recorded):
        return Reset(Reason.VOTERS_REPLACED)
    if evidence.are_disks_lost:
        return Reset(Reason.DISKS_LOST)
    if evidence.sender is not None and evidence.introduction is not None:
        return _judge_introduction(own, evidence.sender, evidence.introduction)
    if evidence.found_epoch >= own.epoch and _is_alone_beside(own, evidence.found_voters):
        return Reset(Reason.OTHER_CLUSTER, peer)
    return None


def _judge_introduction(own: OwnState, sender: Process, introduction: Introduction) -> Reset | None:
    seen = introduction.last_seen
    if seen is not None and seen.process.member == own.process.member:
        is_behind = _is_behind(own, seen)
        if seen.is_running and is_behind and own.running_seconds > COPY_SECONDS:
            return Reset(Reason.COPY, sender.name)
        if seen.is_running and seen.process != own.process and own.rival_seconds > COPY_SECONDS:
            return Reset(Reason.COPY, sender.name)
        # No other member could take the only voter back. In Kubernetes, the nodes start the next epoch together.
        is_only_voter = _is_only_voter(own.process, own.voters) and _is_only_voter(own.process, introduction.members)
        if is_behind and (own.is_in_kubernetes or not is_only_voter):
            return Reset(Reason.OLD_DISK, sender.name)
        if is_behind and not seen.is_running:
            return Reset(Reason.OLD_ONLY_DISK, sender.name, keep=(own.process.name,))
    if not own.is_self_organizing or not introduction.has_state:
        return None
    if [it.name for it in own.voters] == [sender.name] and own.voters[0].disk_id not in (0, sender.disk_id):
        return Reset(Reason.NEW_FOUNDER, sender.name)
    if _is_alone_beside(own, introduction.members):
        return Reset(Reason.OTHER_CLUSTER, sender.name)
    return None


def _is_behind(own: OwnState, seen: LastSeen) -> bool:
    """Return whether a peer has seen this disk in a later state. Neither pair ever decreases on one machine.

    A follower's log can shrink, but only in a later term than the one in which it has confirmed the entries.
    """
    is_earlier_run = (own.process.incarnation, own.round) < (seen.process.incarnation, seen.round)
    # What an earlier run has confirmed must have been there at the start. A new term since then would hide the loss.
    position = own.position if seen.process == own.process else own.position_at_start
    return is_earlier_run or position < (seen.term, seen.index)


def _is_only_voter(process: Process, voters: Sequence[MemberRecord]) -> bool:
    return [(it.name, it.disk_id) for it in voters] == [process.member]


def _are_voters_replaced(own: OwnState, recorded: RecordedEpoch) -> bool:
    """Return whether the member would search for its voters forever."""
    is_newer = recorded.epoch == own.epoch and recorded.voters_index > own.voters_index
    known = {record.name for record in own.voters}
    return is_newer and bool(known and recorded.voters) and known.isdisjoint(recorded.voters)


def _is_alone_beside(own: OwnState, others: Sequence[MemberRecord]) -> bool:
    """Return whether the member is alone in its cluster, and `others` are the voters of another working cluster."""
    name = own.process.name
    if [it.name for it in own.voters] != [name] or own.has_non_voters:
        return False
    if any(record.name == name and record.disk_id in (0, own.process.disk_id) for record in others):
        return False  # it is the same cluster
    return sum(record.name != name for record in others) > len(others) // 2


def state_after(reset: Reset, saved: Saved, *, own: str, rng: Random, listed: Sequence[MemberRecord] = ()) -> Saved:
    """Return the state with which the member `own` continues.

    :param listed: the members that it started with.
    :raises ValueError: when the state does not allow the new epoch; see `recovered`.
    """
    match reset.reason:
        case Reason.OTHER_OWNER:
            return Saved()
        case Reason.NEW_KEY:
            return saved
        case Reason.RECOVERY | Reason.OLD_ONLY_DISK:
            return recovered(saved, own=own, keep=reset.keep, rng=rng)
        case Reason.RECOVERED:
            known = {record.name: record for record in (*listed, *members_of(saved))}
            return joining(saved, own=own, epoch=reset.epoch, known=tuple(known.values()))
        case _:
            return without_state(saved, epoch=reset.epoch)
