"""The entries of the replicated raft log, and the state that results from them.

The log records the members, and which member *should* hold each group. For example, a `Place` command with
`Placed("web", n2)` is appended in term 3 at index 17. The state then has a `Placement` of `web` on n2, with the `Grant`
3.17. n2 shows that grant to the voters when it asks them for promises.

These classes are sent and saved as JSON, so their names and fields are a released format. In that format, `guests` are
the non-voting members.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cached_property
from ipaddress import ip_address
from itertools import groupby
from operator import attrgetter
from typing import Any

from attrs import Attribute, field, frozen

from kubevip_election_raft._consensus.values.timing import LONGEST_PROMISE_SECONDS


def within(lowest: float, highest: float) -> Callable[[object, Attribute[Any], float], None]:
    """Return a range validator. It takes one call where the attrs validators take five, which matters in heartbeats."""

    def check(_: object, field: Attribute[Any], value: float) -> None:
        if not lowest <= value <= highest:
            raise ValueError(f"{field.name!r} must be from {lowest} to {highest}: {value}")

    return check


HIGHEST_COUNT = 2**53
COUNT = within(0, HIGHEST_COUNT)
SECONDS = within(0.0, LONGEST_PROMISE_SECONDS)

#: Marks a field that earlier releases do not know. The field is neither sent nor saved while it is empty.
LEFT_OUT_WHEN_EMPTY = {"left_out_when_empty": True}

#: Marks the first field of a class whose values come in long lists, and mostly differ only in that field.
KEY = {"key": True}

#: One process can open the election several times, and each opening needs a higher incarnation. A member's incarnation
#: is therefore that of its process times this factor, plus the number of the opening.
OPENINGS_PER_PROCESS = 1_000_000

#: The disk id of a voter that is being replaced. No machine has it, so the voter's place in the quorum stays empty.
NO_DISK = HIGHEST_COUNT

#: The `why` of a placement that an operator has asked for. Every release writes this word.
MOVED_BY_OPERATOR = "moved"

#: A member is a name and a disk id. A reinstalled machine keeps its name, and counts its incarnations from 1 again.
Member = tuple[str, int]


@frozen(kw_only=True)
class Process:
    """One run of one member. A later run has a larger `incarnation`.

    `disk_id` is a random number from the member's state file, or 0 if there is none. The same name with another disk id
    is another member.
    """

    name: str
    incarnation: int = field(validator=COUNT)
    disk_id: int = field(default=0, validator=COUNT)

    @property
    def member(self) -> Member:
        """The member of which this is a run."""
        return self.name, self.disk_id

    def is_earlier_run_of(self, other: Process) -> bool:
        """Return whether `other` is a later run of the same member. The incarnations of two disks have no order."""
        return self.member == other.member and self.incarnation < other.incarnation

    def __str__(self) -> str:
        """Show as "n1/17"."""
        return f"{self.name}/{self.incarnation}"


@frozen(kw_only=True, order=True)
class Grant:
    """Entitles a process to hold a group: the position in the log of the entry that placed it there."""

    term: int = field(validator=COUNT)
    index: int = field(validator=COUNT)

    def __str__(self) -> str:
        """Show as "3.17"."""
        return f"{self.term}.{self.index}"


@frozen(kw_only=True)
class NoOp:
    """The empty entry with which a leader begins its term (Raft thesis 6.4).

    A leader needs it because it can commit earlier entries only through an entry of its own term (3.6.2).
    """


@frozen(kw_only=True)
class Placed:
    """Assigns `group` to `process`, or to no process. `why` is a short reason for the operator."""

    group: str = field(metadata=KEY)
    process: Process | None
    why: str = ""


@frozen(kw_only=True)
class Place:
    """The log command that assigns groups to new holders."""

    placed: tuple[Placed, ...]


@frozen(kw_only=True)
class MemberRecord:
    """A member as the log records it.

    `disk_id` is 0 until the member is first heard from; any machine with that name is accepted until then. `address`
    and `port` are where it listens; they are empty and 0 where only the name matters. A self-organizing cluster uses
    `zone` and `is_control_plane` to choose its voters (see `quorum`).
    """

    name: str
    address: str = ""
    port: int = field(default=0, validator=within(0, 65535))
    is_witness: bool = False
    disk_id: int = field(default=0, validator=COUNT)
    zone: str = field(default="", metadata=LEFT_OUT_WHEN_EMPTY)
    is_control_plane: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)

    @property
    def has_address(self) -> bool:
        """Whether `address` is an IP address."""
        try:
            ip_address(self.address)
        except ValueError:
            return False
        return True


@frozen(kw_only=True)
class SetMembers:
    """Sets the voters. It takes effect on a member as soon as it is in that member's log (Raft thesis 4.1).

    A non-voter that is listed in `members` becomes a voter. `guests` are former voters that stay as non-voters.
    """

    members: tuple[MemberRecord, ...]
    guests: tuple[MemberRecord, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class SetGuests:
    """Adds or updates the non-voting members `guests`, and removes those in `removed`.

    It does not change the quorum, so it needs no waiting period.
    """

    guests: tuple[MemberRecord, ...] = ()
    removed: tuple[str, ...] = ()


Command = NoOp | Place | SetMembers | SetGuests


@frozen(kw_only=True)
class Entry:
    """One decision in the log; `index` counts from 1."""

    term: int = field(validator=COUNT)
    index: int = field(validator=COUNT)
    command: Command

    @property
    def grant(self) -> Grant:
        """The grant of the processes that this entry places."""
        return Grant(term=self.term, index=self.index)

    @cached_property
    def placements(self) -> Mapping[str, Placement | None]:
        """The new placement of each group in this entry, or None. Adjacent equal placements share one object."""
        placed = self.command.placed if isinstance(self.command, Place) else ()
        grant = self.grant
        placements = dict[str, Placement | None]()
        for (process, why), run in groupby(placed, attrgetter("process", "why")):
            placement = None if process is None else Placement(process=process, grant=grant, why=why)
            placements |= {it.group: placement for it in run}
        return placements


@frozen(kw_only=True)
class Placement:
    """The process that is to hold a group, the grant that says so, and the reason."""

    process: Process
    grant: Grant
    why: str = ""


@frozen(kw_only=True)
class GroupState:
    """The result of applying the committed entries: the members, and the intended holder of each group.

    A group without a placement has no holder. `members` are the voters, set by the entry at `members_index`. While the
    configuration still defines the voters, `members` is empty and the index is 0. `guests` are the non-voters.
    """

    placements: Mapping[str, Placement] = field(factory=dict[str, Placement])
    members: tuple[MemberRecord, ...] = ()
    members_index: int = field(default=0, validator=COUNT)
    guests: tuple[MemberRecord, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)

    def after(self, entries: Iterable[Entry]) -> GroupState:
        """Return the state with `entries` applied, in their order."""
        placements = dict(self.placements)
        members = self.members
        members_index = self.members_index
        guests = self.guests
        for entry in entries:
            match entry.command:
                case SetMembers():
                    members = entry.command.members
                    members_index = entry.index
                    guests = _merge(guests, entry.command.guests, {record.name for record in members})
                case SetGuests():
                    guests = _merge(guests, entry.command.guests, entry.command.removed)
                case Place():
                    for group, placement in entry.placements.items():
                        placements.pop(group, None)  # groups that are placed alike stay neighbours
                        if placement is not None:
                            placements[group] = placement
                case NoOp():
                    pass
        return GroupState(placements=placements, members=members, members_index=members_index, guests=guests)


@frozen(kw_only=True)
class Snapshot:
    """The state up to and including the entry `index` of `term`. It replaces those entries (Raft thesis 5)."""

    index: int = field(default=0, validator=COUNT)
    term: int = field(default=0, validator=COUNT)
    state: GroupState = field(factory=GroupState)


@frozen(kw_only=True)
class HardState:
    """The term and the vote. A member saves them before it sends a message that depends on them (thesis 3.8).

    `promise_seconds` is the longest promise that this member may have given. After a start, the member neither votes
    nor promises for that long. `disk_id` is chosen at random when the file is created. `epoch` grows when the cluster
    is recovered after losing its quorum.
    """

    term: int = field(default=0, validator=COUNT)
    vote: str | None = None
    promise_seconds: float = field(default=0.0, validator=SECONDS)
    disk_id: int = field(default=0, validator=COUNT)
    epoch: int = field(default=0, validator=COUNT)


@frozen(kw_only=True)
class Saved:
    """The whole state on a member's disk."""

    hard_state: HardState = field(factory=HardState)
    snapshot: Snapshot = field(factory=Snapshot)
    entries: tuple[Entry, ...] = ()

    def after(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: tuple[Entry, ...]) -> Saved:
        """Return the saved state after one more save: `entries` replace those from the index of the first of them on.

        A snapshot replaces all entries.
        """
        kept = self.entries if snapshot is None else ()
        if entries:
            kept = tuple(entry for entry in kept if entry.index < entries[0].index)
        return Saved(
            hard_state=self.hard_state if hard_state is None else hard_state,
            snapshot=self.snapshot if snapshot is None else snapshot,
            entries=kept + entries,
        )


def _merge(
    guests: tuple[MemberRecord, ...], changed: Iterable[MemberRecord], removed: Collection[str]
) -> tuple[MemberRecord, ...]:
    """Return `guests` with the `changed` records, new ones last, and without the `removed` names."""
    by_name = {record.name: record for record in (*guests, *changed)}
    merged = tuple([record for name, record in by_name.items() if name not in removed])
    return guests if merged == guests else merged


def groups_of(entries: Iterable[Entry]) -> tuple[str, ...]:
    """Return the groups that entries decide about, each once."""
    return tuple({group: None for entry in entries for group in entry.placements})
