"""The values that a node returns: data to persist, messages to send, and its state.

The values that each heartbeat makes anew are named tuples, which cost a third of a frozen class.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Mapping
from typing import NamedTuple

from attrs import define, field, frozen

from kubevip_election_raft._consensus.values.entries import Entry, Grant, GroupState, HardState, MemberRecord, Snapshot
from kubevip_election_raft._consensus.values.messages import Message


class Role(enum.Enum):
    """The role of a member in elections."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@frozen(kw_only=True)
class Takeover:
    """Explains to people how a process came to hold a group.

    `silent_since`: when the holder before was last heard, or let go; None if there was none or it is not known.
    `stood_at`: when this member began to ask for the votes or promises that it needed.
    """

    why: str
    silent_since: float | None
    stood_at: float


@define(kw_only=True, eq=False)
class Lease:
    """Until when nobody else can hold; `is_shared`: by many groups, and moved for all of them at each renewal."""

    until: float
    is_shared: bool = False


@frozen(kw_only=True)
class Holding:
    """A group that this process may hold; `tenure` counts up, within the process, each time that it holds anew."""

    grant: Grant
    lease: Lease
    tenure: int
    takeover: Takeover

    @property
    def until(self) -> float:
        """The end of the lease, as it is now: nobody else can hold before."""
        return self.lease.until


@frozen(kw_only=True)
class SoftState:
    """The state of a member that is not kept on disk.

    `holdings`: the groups that it holds; an entry may have run out. `leaving`: the groups that it must withdraw and
    then release for another holder, each with the time until which nobody else can hold it. `agreed`: the intended
    holder of each group, as far as it knows. The three are new objects when they change, and so is the whole. `until`
    is the end of the lease that holdings share, or else the last one of them; its renewal changes no holding.

    `members` are those that vote, as the log names them last, agreed on or not, and `guests` the others by name; `met`
    counts the introductions.
    """

    role: Role
    term: int
    leader: str | None
    holdings: Mapping[str, Holding]
    leaving: Mapping[str, Holding]
    agreed: GroupState
    until: float = -math.inf
    members: tuple[MemberRecord, ...] = ()
    guests: Mapping[str, MemberRecord] = field(factory=dict[str, MemberRecord])
    met: int = 0


class Outgoing(NamedTuple):
    """A message and the name of the member that it is for."""

    to: str
    message: Message


class Ready(NamedTuple):
    """The caller's work after a step: send `early`, persist, report it to the node, then send `messages`.

    `early` are the messages that need not wait for this member's disk, because only others count on it (Raft thesis
    10.2.1). `entries` replace the entries on disk from the index of the first of them on; a `snapshot` replaces all of
    it.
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
