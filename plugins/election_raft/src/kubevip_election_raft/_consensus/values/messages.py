"""The messages between members. Values only; nothing here decides anything.

The names are those of the Raft thesis (Ongaro 2014) where it has one. `Promise...` and `Release` are this project's
own: they carry who may hold an address, which is not the same as who leads.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property

from attrs import field, frozen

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

#: Fitness of a member that has no candidate: it votes, and leads only when nobody else does.
NO_CANDIDATE = -1

_FITNESS = within(NO_CANDIDATE, 100)


# Joining


@frozen(kw_only=True)
class Introduction:
    """Introduces a member to each peer it meets, before any other message.

    `has_state`: it was part of a group, so there is one. Then `members` are those that its log names last, and
    `members_index` is the newest entry that set them and is known to be agreed on; otherwise `members` are those that
    its configuration lists. `guests` are the sender and the receiver, as far as they do not vote; None: the sender runs
    a release that knows no guests. `knows_subgroups`: as a voter it keeps parents and subgroups apart.
    """

    has_state: bool = True
    members: tuple[MemberRecord, ...] = ()
    members_index: int = field(default=0, validator=COUNT)
    guests: tuple[MemberRecord, ...] | None = None
    knows_subgroups: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)

    @property
    def records(self) -> tuple[MemberRecord, ...]:
        """The records of all members in the introduction."""
        return (*self.members, *(self.guests or ()))

    def names(self, process: Process) -> bool:
        """Return whether the group has `process` as a member, with the very disk that it has."""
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
    """A group that is not promised; `wait_seconds` says for how long the voter is bound to another process.

    Without a wait the grant is not good any more: a newer one is known.
    """

    group: str = field(metadata=KEY)
    wait_seconds: float = field(default=0.0, validator=SECONDS)


@frozen(kw_only=True)
class PromiseRequest:
    """Asks a voter to promise the sender that nobody else gets `claims` for `seconds` from receipt.

    It names all groups that the sender holds or is to hold. `round` counts up within a process; an answer names it,
    because only the time of *sending* counts for the sender. `unheld` are the claimed groups for which the sender has
    had no lease for a while; the leader places them elsewhere. A request without claims only tests the voters.
    """

    round: int = field(validator=COUNT)
    seconds: float = field(validator=SECONDS)
    claims: tuple[Claim, ...]
    unheld: tuple[str, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class PromiseResponse:
    """Answers the request of `round` of the process with `incarnation`: all its claims are promised but `refused`.

    `members_index` is the index of the entry that set the members, as the voter knows them. `disk_id` is that of the
    process, because answers are sent by name, and two machines may have one name. Earlier releases leave it out.
    """

    round: int = field(validator=COUNT)
    incarnation: int = field(validator=COUNT)
    refused: tuple[Refusal, ...] = ()
    members_index: int = field(default=0, validator=COUNT)
    disk_id: int = field(default=0, validator=COUNT, metadata=LEFT_OUT_WHEN_EMPTY)

    def is_for(self, process: Process) -> bool:
        """Return whether this answers a request of `process`."""
        return self.incarnation == process.incarnation and self.disk_id in (0, process.disk_id)


@frozen(kw_only=True)
class Release:
    """The sender holds nothing of `claims` any more and never will again under these grants or older ones."""

    claims: tuple[Claim, ...]


@frozen(kw_only=True)
class Goodbye:
    """The sending process is dead, and none of its addresses is up.

    Only its keeper says this, in its name, after it made sure. It ends the promises to that one incarnation, and
    nothing that it sent before is taken any more. It is no vote, and has no term.
    """


# Offering and moving groups


@frozen(kw_only=True)
class Offer:
    """A group that a member would hold: how fit it is, 0 (unfit) to 100, and which members the group prefers.

    `prefer`: names of members, best first. `fail_back_seconds`: how long a preferred member must be there before the
    group returns to it; None for never. `weight`: how much of a load the group is, beside others. `spent`: it was
    placed here by this grant, which was given back since: only a new decision makes this process hold it.
    `is_drained`: the fitness is 0 on purpose; that changes only the reason that a move gets.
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
    """The `parents` of the subgroups that a member offers, and both ways to read its offers; empty without any."""

    parents: frozenset[str] = frozenset()
    without_parents: Mapping[str, Offer] = field(factory=dict[str, Offer])
    without_subgroups: Mapping[str, Offer] = field(factory=dict[str, Offer])


@frozen(kw_only=True)
class Offers:
    """All offers of the sending process; `version` counts up as it changes.

    `is_leaving`: it keeps only the groups that no other member takes. `request`, unless it is 0, is repeated by the
    answer. `is_overloaded`: it cannot keep up, or its disk cannot, so it gets groups only as a last resort or by
    `move`. `lacks_quorum`: it hears the leader, but too few voters answer its requests, so it could hold nothing.
    """

    version: int = field(validator=COUNT)
    offers: tuple[Offer, ...] = ()
    is_leaving: bool = False
    request: int = field(default=0, validator=COUNT)
    is_overloaded: bool = False
    lacks_quorum: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)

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
        """The offers as far as subgroups are concerned."""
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
    """Answers offers with a `request`: so many groups stay where they are, because nobody else takes them.

    `passes_vote`: the quorum needs the sender of the offers, so it has to stay until it has lost its vote.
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
    """Answers a move request; `refusal` is empty when the leader has placed the group there.

    `wait_seconds` of a refusal: it is worth another request after that time.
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
    """Answers a members request; `refusal` is empty when the change is in the leader's log.

    `wait_seconds` as in MoveResponse. `is_so`: the members were as requested already.
    """

    request: int = field(validator=COUNT)
    refusal: str = ""
    wait_seconds: float = field(default=0.0, validator=SECONDS)
    is_so: bool = False


# Electing


@frozen(kw_only=True)
class PreVoteRequest:
    """Asks whether a vote in `term` would be given; changes no term (Raft thesis 9.6).

    `last_index` and `last_term` are those of the sender's log. `fitness` and `rank` (place in the order of succession)
    decide between two that ask at the same time.
    """

    term: int = field(validator=COUNT)
    last_index: int = field(validator=COUNT)
    last_term: int = field(validator=COUNT)
    fitness: int = field(validator=_FITNESS)
    rank: int = field(validator=COUNT)


@frozen(kw_only=True)
class PreVoteResponse:
    """Answers the pre-vote for `asked`; `term` is the voter's own.

    A refusal with `wait_seconds` above 0 is worth another request after that time.
    """

    term: int = field(validator=COUNT)
    asked: int = field(validator=COUNT)
    is_granted: bool
    wait_seconds: float = field(default=0.0, validator=SECONDS)


@frozen(kw_only=True)
class VoteRequest:
    """Asks for a vote in `term`; `last_index` and `last_term` are those of the sender's log.

    `is_succession`: the leader is gone by its own word or its keeper's, so nobody needs to stick to it (4.2.3).
    """

    term: int = field(validator=COUNT)
    last_index: int = field(validator=COUNT)
    last_term: int = field(validator=COUNT)
    is_succession: bool = False


@frozen(kw_only=True)
class VoteResponse:
    """Answers the vote for `asked`; `term` is the voter's own.

    A granted vote carries the voter's offers, so that a new leader knows at once where groups can go.
    """

    term: int = field(validator=COUNT)
    asked: int = field(validator=COUNT)
    is_granted: bool
    wait_seconds: float = field(default=0.0, validator=SECONDS)
    offers: Offers | None = None


@frozen(kw_only=True)
class TimeoutNow:
    """The leader of `term` leads no more; `successor` stands at once (Raft thesis 3.10), the others after it.

    The sender keeps its groups: leading is not holding. `why` is a few words for people.
    """

    term: int = field(validator=COUNT)
    successor: str | None = None
    why: str = ""


# Replicating


@frozen(kw_only=True)
class AppendEntries:
    """The leader of `term` lives: appends `entries` after the one that it names, and names the commit index (3.5).

    It is the heartbeat as well. `round` counts up within a leadership and is repeated by the answer; for `seconds` from
    receipt the receiver votes for nobody else. `successors` are named in order. `unknown` are the members whose offers
    the leader does not know.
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


@frozen(kw_only=True)
class InstallSnapshot:
    """The leader of `term` lives, and its log does not reach back to where the receiver's ends: the state itself (5.3).

    `round`, `seconds` and `successors` as in AppendEntries.
    """

    term: int = field(validator=COUNT)
    round: int = field(validator=COUNT)
    seconds: float = field(validator=SECONDS)
    snapshot: Snapshot
    successors: tuple[str, ...] = ()


@frozen(kw_only=True)
class AppendResponse:
    """Answers entries or a snapshot with the sender's own term.

    `matched`: up to here its log is the leader's; None for a refusal, with the place to try next (`hint_index`,
    `hint_term`) unless the request was of an older term. `offers_version` is the version of the sender's offers.
    `promise_seconds`: the longest promise that the sender may have given, when that is longer than the leader's own.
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
