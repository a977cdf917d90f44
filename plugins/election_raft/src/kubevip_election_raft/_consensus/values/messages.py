"""The messages that the members of a raft cluster exchange. Their names and fields are a released wire format.

The messages that elect a leader and replicate the log follow the Raft thesis (Ongaro 2014), to which numbers such as
3.5 refer. The other messages decide which member holds each group. The holder need not be the leader. For example, the
group `web` reaches the member n2 like this:

1. n2 sends the leader `Offers`, which say that n2 could hold `web`, and with which fitness.
2. The leader *places* `web` on n2 with a log entry. The position of that entry is n2's `Grant`.
3. With each heartbeat, n2 sends every voter a `PromiseRequest` that has a `Claim` for `web`. A voter that agrees
   *promises* to give `web` to no other process for a short time. n2 holds `web` while a majority has promised it.
4. When `web` moves on, n2 removes the addresses and sends a `Release`, so that the next holder need not wait.

A *disk id* identifies one installation of the member.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property

from attrs import field, frozen

from kubevip_election_raft._consensus.values.addresses import Line
from kubevip_election_raft._consensus.values.entries import (
    COUNT,
    KEY,
    LEFT_OUT_WHEN_EMPTY,
    SECONDS,
    Entry,
    Grant,
    HardState,
    MemberRecord,
    Process,
    Snapshot,
    within,
)
from kubevip_election_raft._consensus.values.subgroups import parent_of

__all__ = ["Entry", "Grant", "HardState", "Process", "Snapshot"]

#: The fitness of a member that offers to hold no group. Such a member votes, and leads only as a last resort.
NO_CANDIDATE = -1

_FITNESS = within(NO_CANDIDATE, 100)


# Joining


@frozen(kw_only=True)
class LastSeen:
    """What a member knows about a peer's disk, so that the peer can tell whether that disk is old or a copy.

    `process` is the newest run, and `round` is that of its newest `PromiseRequest`. The disk has confirmed the entry
    `index` in `term`. `is_running` means that some member still hears `process`.
    """

    process: Process
    round: int = field(default=0, validator=COUNT)
    term: int = field(default=0, validator=COUNT)
    index: int = field(default=0, validator=COUNT)
    is_running: bool = False


@frozen(kw_only=True)
class Introduction:
    """The first message to each peer. It tells the peer what the sender knows about the cluster.

    If `has_state` is true, the sender has been part of a cluster. Then `members` is the newest list in its log, and
    `members_index` is the newest committed entry that set the members. Otherwise `members` is the list in its
    configuration.

    `last_seen` describes the receiver, if the sender has heard of it.

    `guests` has the records of the sender and the receiver if they are non-voters. It is None if the sender's release
    does not support non-voters. A member of 0.3.0 that holds subgroups counts only the promises of voters that send
    `knows_subgroups`.
    """

    has_state: bool = True
    members: tuple[MemberRecord, ...] = ()
    members_index: int = field(default=0, validator=COUNT)
    guests: tuple[MemberRecord, ...] | None = None
    knows_subgroups: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)
    last_seen: LastSeen | None = field(default=None, metadata=LEFT_OUT_WHEN_EMPTY)

    @property
    def records(self) -> tuple[MemberRecord, ...]:
        """The records of all members in the introduction."""
        return (*self.members, *(self.guests or ()))

    def names(self, process: Process) -> bool:
        """Return whether the sender's log lists `process` as a voter, with its current disk id."""
        return self.has_state and any(
            record.name == process.name and record.disk_id == process.disk_id for record in self.members
        )


# Holding


@frozen(kw_only=True)
class Claim:
    """A group, and the grant that entitles the sender to hold it."""

    group: str = field(metadata=KEY)
    grant: Grant


@frozen(kw_only=True)
class Refusal:
    """A group that the voter does not promise. `wait_seconds` is the time until a conflicting promise ends.

    If `wait_seconds` is 0, the grant is outdated: the voter knows a newer grant.
    """

    group: str = field(metadata=KEY)
    wait_seconds: float = field(default=0.0, validator=SECONDS)


@frozen(kw_only=True)
class PromiseRequest:
    """Asks a voter to promise `claims` to the sender, and to no other process, for `seconds` from receipt.

    `claims` has all groups that the sender holds or should hold. `round` increases with each request of a process. The
    response repeats it, because the sender counts its lease from the time of *sending*. `unheld` are claimed groups
    that have had no lease for a while; the leader places them elsewhere. A request without claims only probes the
    voter.

    `addresses` has the addresses of all groups in the sender's configuration, claimed or not. A claim requests the
    addresses of its group, except those in `omitted`. An address that a claim no longer requests is released.
    """

    round: int = field(validator=COUNT)
    seconds: float = field(validator=SECONDS)
    claims: tuple[Claim, ...]
    unheld: tuple[str, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)
    addresses: tuple[Line, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)
    omitted: tuple[Line, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class PromiseResponse:
    """Promises all claims of the request `round` of the process `incarnation`, except those in `refused`.

    `members_index` is the entry that set the members in the voter's log. `disk_id` identifies the requesting process,
    because responses are addressed by name and two machines may share a name. Earlier releases omit it.

    `withheld` has the requested addresses that the promises do not cover, because another process has their promise.
    """

    round: int = field(validator=COUNT)
    incarnation: int = field(validator=COUNT)
    refused: tuple[Refusal, ...] = ()
    members_index: int = field(default=0, validator=COUNT)
    disk_id: int = field(default=0, validator=COUNT, metadata=LEFT_OUT_WHEN_EMPTY)
    withheld: tuple[Line, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)

    def is_for(self, process: Process) -> bool:
        """Return whether this answers a request of `process`."""
        return self.incarnation == process.incarnation and self.disk_id in (0, process.disk_id)


@frozen(kw_only=True)
class Release:
    """Reports that the sender has given up `claims`, and will never hold them again under these or older grants."""

    claims: tuple[Claim, ...]


@frozen(kw_only=True)
class Goodbye:
    """Reports that the sending process is dead, and that all its addresses are down.

    Only the keeper sends it, after it has verified both facts. It ends the promises to that incarnation, and the
    receiver ignores any further message from it. A goodbye is not a vote, and has no term.
    """


# Offering and moving groups


@frozen(kw_only=True)
class Offer:
    """A member's offer to hold a group, with its fitness from 0 (unfit) to 100.

    - `weight`: the load of the group, relative to other groups.
    - `prefer`: the names of the preferred members, best first.
    - `fail_back_seconds`: how long a preferred member must be up before the group returns to it; None for never.
    - `spent`: a grant that the member has already released. The member needs a new grant to hold the group again.
      The name is part of the wire format.
    - `is_drained`: the fitness is low on purpose. This changes only the reason that is reported for a move.
    """

    group: str = field(metadata=KEY)
    fitness: int = field(default=100, validator=within(0, 100))
    weight: int = field(default=1, validator=COUNT)
    prefer: tuple[str, ...] = ()
    fail_back_seconds: float | None = None
    spent: Grant | None = None
    is_drained: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class SplitOffers:
    """Two views of a member's offers, for a leader that assigns either parent groups or their subgroups.

    For offers of `web`, `services` and `services+96`, `parents` has `services`. `without_parents` has `web` and
    `services+96`, and `without_subgroups` has `web` and `services`. All fields are empty if the member offers no
    subgroups.
    """

    parents: frozenset[str] = frozenset()
    without_parents: Mapping[str, Offer] = field(factory=dict[str, Offer])
    without_subgroups: Mapping[str, Offer] = field(factory=dict[str, Offer])


@frozen(kw_only=True)
class Offers:
    """All offers of the sending process. `version` increases with each change.

    - `is_leaving`: the member wants to keep only the groups that no other member takes.
    - `request`: if not 0, the leader responds and repeats this number.
    - `is_overloaded`: the member or its disk is too slow. It gets groups only as a last resort, or through `move`.
    - `lacks_quorum`: the member hears the leader, but too few voters respond to it, so it could not get a lease.
    - `lists_addresses`: the member's promise requests name the addresses of its groups. Releases up to 0.3.0 do not.
    - `is_stale`: the member cannot follow the Kubernetes API server, so its configuration may be out of date.
    - `is_removed`: the member leaves the cluster for good.
    - `departure_revision`: if not 0, the member leaves a pair in Kubernetes, and will not replace its partner for an
      expired lease. The agents `k8s-group` of the two nodes write and read the number.
    """

    version: int = field(validator=COUNT)
    offers: tuple[Offer, ...] = ()
    is_leaving: bool = False
    request: int = field(default=0, validator=COUNT)
    is_overloaded: bool = False
    lacks_quorum: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)
    lists_addresses: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)
    is_stale: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)
    is_removed: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)
    departure_revision: int = field(default=0, validator=COUNT, metadata=LEFT_OUT_WHEN_EMPTY)

    @cached_property
    def by_group(self) -> Mapping[str, Offer]:
        """The offers by their groups."""
        return {offer.group: offer for offer in self.offers}

    @cached_property
    def preferring(self) -> tuple[Offer, ...]:
        """The offers whose groups prefer certain members."""
        return tuple([offer for offer in self.offers if offer.prefer])

    @cached_property
    def split(self) -> SplitOffers:
        """The offers without the parent groups, and without the subgroups."""
        parents = frozenset([parent_of(it.group) for it in self.offers]) - {""}
        if not parents:
            return SplitOffers()
        return SplitOffers(
            parents=parents,
            without_parents={it.group: it for it in self.offers if it.group not in parents},
            without_subgroups={it.group: it for it in self.offers if not parent_of(it.group)},
        )


@frozen(kw_only=True)
class OffersResponse:
    """The response to `Offers` with a `request`. `kept` is the number of groups that no other member takes.

    `passes_vote` means that the quorum needs the stopping member, which must stay until it is no longer a voter.
    """

    request: int = field(validator=COUNT)
    kept: int = field(validator=COUNT)
    passes_vote: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class MoveRequest:
    """Asks the leader to place `group` on the member `to`; `request` is repeated by the answer."""

    request: int = field(validator=COUNT)
    group: str
    to: str


@frozen(kw_only=True)
class MoveResponse:
    """The response to a `MoveRequest`. `refusal` is empty if the leader has placed the group as requested.

    If `wait_seconds` is above 0, the sender may retry after that time.
    """

    request: int = field(validator=COUNT)
    refusal: str = ""
    wait_seconds: float = field(default=0.0, validator=SECONDS)


@frozen(kw_only=True)
class MembersRequest:
    """Asks the leader to add `member`, or to remove the one of its name; `request` is repeated by the answer."""

    request: int = field(validator=COUNT)
    member: MemberRecord
    is_removal: bool = False


@frozen(kw_only=True)
class MembersResponse:
    """Answers a `MembersRequest`. `refusal` is empty when the change is in the leader's log.

    If `wait_seconds` is above 0, the sender may retry after that time. `is_so` means that there was nothing to change.
    """

    request: int = field(validator=COUNT)
    refusal: str = ""
    wait_seconds: float = field(default=0.0, validator=SECONDS)
    is_so: bool = False


# Electing


@frozen(kw_only=True)
class PreVoteRequest:
    """Asks whether a vote in `term` would be given; changes no term (Raft thesis 9.6).

    `last_index` and `last_term` describe the sender's log. If two members ask at the same time, a fit member goes
    before an unfit one, and then the lower `rank` goes first. `rank` is the sender's index in the leader's list of
    successors.
    """

    term: int = field(validator=COUNT)
    last_index: int = field(validator=COUNT)
    last_term: int = field(validator=COUNT)
    fitness: int = field(validator=_FITNESS)
    rank: int = field(validator=COUNT)


@frozen(kw_only=True)
class PreVoteResponse:
    """Answers a `PreVoteRequest`. `asked` is the term of the request, and `term` is the voter's own term.

    After a refusal with `wait_seconds` above 0, the candidate may ask again once that time has passed.
    """

    term: int = field(validator=COUNT)
    asked: int = field(validator=COUNT)
    is_granted: bool
    wait_seconds: float = field(default=0.0, validator=SECONDS)


@frozen(kw_only=True)
class VoteRequest:
    """Asks for a vote in `term`. `last_index` and `last_term` describe the sender's log.

    A voter normally refuses candidates while it has recently heard a leader (4.2.3). `is_succession` lifts that rule,
    because the leader has resigned or a `Goodbye` has reported its death.
    """

    term: int = field(validator=COUNT)
    last_index: int = field(validator=COUNT)
    last_term: int = field(validator=COUNT)
    is_succession: bool = False


@frozen(kw_only=True)
class VoteResponse:
    """Answers a `VoteRequest`. `asked` is the term of the request, and `term` is the voter's own term.

    A granted vote carries the voter's offers, so that a new leader knows at once where groups can go.
    """

    term: int = field(validator=COUNT)
    asked: int = field(validator=COUNT)
    is_granted: bool
    wait_seconds: float = field(default=0.0, validator=SECONDS)
    offers: Offers | None = None


@frozen(kw_only=True)
class TimeoutNow:
    """Reports that the leader of `term` resigns. `successor` starts an election at once (Raft thesis 3.10).

    The sender keeps its groups, because holding is independent of leading. `why` is a short reason for the operator.
    """

    term: int = field(validator=COUNT)
    successor: str | None = None
    why: str = ""


# Replicating


@frozen(kw_only=True)
class AppendEntries:
    """Replicates `entries` and the commit index (3.5). It is also the leader's heartbeat.

    `round` increases within a term, and the response repeats it. The receiver votes for no other member for `seconds`
    from receipt. `successors` are the members that should lead next, best first. `unknown` are the members whose offers
    the leader lacks. `disputed` names the group that serves each address which the members have in different groups.
    `saved` is the last index on the leader's own disk.
    """

    term: int = field(validator=COUNT)
    round: int = field(validator=COUNT)
    previous_index: int = field(validator=COUNT)
    previous_term: int = field(validator=COUNT)
    commit: int = field(validator=COUNT)
    seconds: float = field(validator=SECONDS)
    entries: tuple[Entry, ...] = ()
    successors: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()
    disputed: tuple[Line, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)
    saved: int = field(default=0, validator=COUNT, metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class InstallSnapshot:
    """Sends the whole state to a follower that needs entries which the leader has compacted (5.3).

    `round`, `seconds` and `successors` are as in `AppendEntries`.
    """

    term: int = field(validator=COUNT)
    round: int = field(validator=COUNT)
    seconds: float = field(validator=SECONDS)
    snapshot: Snapshot
    successors: tuple[str, ...] = ()


@frozen(kw_only=True)
class AppendResponse:
    """The response to `AppendEntries` or `InstallSnapshot`, with the follower's own term.

    `matched` is the last index that matches the leader's log, or None for a rejection. A rejection has the position to
    try next in `hint_index` and `hint_term`, unless the request had an old term. `offers_version` is the version of the
    follower's offers. `promise_seconds` is the longest promise that the follower may have given, if that is longer than
    the leader's.
    """

    term: int = field(validator=COUNT)
    round: int = field(validator=COUNT)
    matched: int | None = None
    hint_index: int = field(default=0, validator=COUNT)
    hint_term: int = field(default=0, validator=COUNT)
    offers_version: int = field(default=0, validator=COUNT)
    promise_seconds: float = field(default=0.0, validator=SECONDS)


Message = (
    Introduction
    | PreVoteRequest
    | PreVoteResponse
    | VoteRequest
    | VoteResponse
    | TimeoutNow
    | AppendEntries
    | AppendResponse
    | InstallSnapshot
    | PromiseRequest
    | PromiseResponse
    | Release
    | Goodbye
    | Offers
    | OffersResponse
    | MoveRequest
    | MoveResponse
    | MembersRequest
    | MembersResponse
)
