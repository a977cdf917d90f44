"""The values that the raft state machine (`Node`) returns: data to save, messages to send, and its current state.

The values that are created for each heartbeat are named tuples, which cost a third of a frozen attrs class.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Mapping
from typing import NamedTuple

from attrs import define, field, frozen

from kubevip_election_raft._consensus.values.addresses import NO_ADDRESSES
from kubevip_election_raft._consensus.values.entries import Entry, Grant, GroupState, HardState, MemberRecord, Snapshot
from kubevip_election_raft._consensus.values.messages import Message


class Role(enum.Enum):
    """The role of a member in elections."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@frozen(kw_only=True)
class Failover:
    """Describes, for reports, how a process came to hold a group.

    `silent_since` is when the previous holder was last heard from or released the group; None if that is unknown.
    `stood_at` is when this member started to request the votes or promises that it needed.
    `failed_at` replaces `silent_since` if the leader has taken the holder for dead. Such a holder may return just in
    time to release the group, long after it has stopped serving. The same applies to a holder that `has_returned`
    unfit, as after the loss of its carrier, before the others had a quorum to replace it.
    """

    why: str
    silent_since: float | None
    stood_at: float
    failed_at: float | None = None
    has_returned: bool = False


@define(kw_only=True, eq=False)
class Lease:
    """The time until which no other process can hold. A shared lease covers many groups, and is renewed in place."""

    until: float
    is_shared: bool = False


@frozen(kw_only=True)
class Holding:
    """A group that this process may hold. `tenure` increases each time the process starts to hold."""

    grant: Grant
    lease: Lease
    tenure: int
    failover: Failover

    @property
    def until(self) -> float:
        """The end of the lease, as it is now: nobody else can hold before."""
        return self.lease.until


@frozen(kw_only=True, eq=False)
class UsableAddresses:
    """The addresses that a member may use while it holds their group.

    `by_group` has each group for which the member lists addresses. `served_as` has the groups whose addresses the
    leader has all given to other groups, each with one of those groups.
    """

    by_group: Mapping[str, frozenset[str]] = field(factory=dict[str, frozenset[str]])
    served_as: Mapping[str, str] = field(factory=dict[str, str])

    def of(self, group: str) -> frozenset[str]:
        """Return the usable addresses of `group`."""
        return self.by_group.get(group, NO_ADDRESSES)

    def lacks_all(self, group: str) -> bool:
        """Return whether `group` has addresses, and none of them is usable."""
        return group in self.by_group and not self.by_group[group]


@frozen(kw_only=True)
class SoftState:
    """The state of a member that is not saved to disk.

    - `holdings`: the groups that the member holds. A lease in it may have expired.
    - `leaving`: the groups that it must withdraw and then release for another holder.
    - `addresses`: the addresses that the holdings cover.
    - `agreed`: the committed state, with the intended holder of each group.
    - `until`: the end of the shared lease, or else of the last individual lease. A renewal changes only this field.
    - `members` and `non_voters`: the newest lists in the log, committed or not.
    - `introduction_count`: how many introductions the member has received.

    `holdings`, `leaving`, `addresses`, `agreed` and the state itself are replaced when they change, so callers can
    compare by identity.
    """

    role: Role
    term: int
    leader: str | None
    holdings: Mapping[str, Holding]
    leaving: Mapping[str, Holding]
    agreed: GroupState
    addresses: UsableAddresses = field(factory=UsableAddresses)
    until: float = -math.inf
    members: tuple[MemberRecord, ...] = ()
    non_voters: Mapping[str, MemberRecord] = field(factory=dict[str, MemberRecord])
    introduction_count: int = 0

    def has_groups_of(self, other: SoftState) -> bool:
        """Return whether no group has changed since `other`, apart from a renewal of its lease."""
        is_held_alike = self.holdings is other.holdings and self.leaving is other.leaving
        return is_held_alike and self.addresses is other.addresses and self.agreed is other.agreed


class Outgoing(NamedTuple):
    """A message and the name of the member that it is for."""

    to: str
    message: Message


class Ready(NamedTuple):
    """The caller's work after a step: send `early`, save the data, send `messages`, and call `Node.saved`.

    `early` are the messages that do not depend on this member's disk (Raft thesis 10.2.1). `entries` replace the
    entries on disk from their first index on. A `snapshot` replaces the whole log.
    """

    early: tuple[Outgoing, ...] = ()
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    entries: tuple[Entry, ...] = ()
    messages: tuple[Outgoing, ...] = ()

    @property
    def needs_disk(self) -> bool:
        """Whether there is data to persist."""
        return self.hard_state is not None or self.snapshot is not None or bool(self.entries)


NOTHING_TO_DO = Ready()
