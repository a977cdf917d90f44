"""The entries of the replicated log, and the state that they add up to. Values only.

The log says who *should* hold which group, and who is a member; promises decide who does hold.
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
    """Return a validator of numbers; one call, where two of attrs take five, as heartbeats are made of numbers."""

    def check(_: object, field: Attribute[Any], value: float) -> None:
        if not lowest <= value <= highest:
            raise ValueError(f"{field.name!r} must be from {lowest} to {highest}: {value}")

    return check


HIGHEST_COUNT = 2**53
COUNT = within(0, HIGHEST_COUNT)
SECONDS = within(0.0, LONGEST_PROMISE_SECONDS)

#: Metadata of fields that earlier releases do not know: they are neither sent nor saved while they say nothing.
LEFT_OUT_WHEN_EMPTY = {"left_out_when_empty": True}

#: Metadata of the first field of a class whose values come in long lists, and mostly differ in that field alone.
KEY = {"key": True}

#: A member's incarnation is that of its process times this, plus how often the process has opened the election before.
OPENINGS_PER_PROCESS = 1_000_000

#: The disk id of a voter that is being replaced. No machine has it, so the voter's place in the quorum stays empty.
NO_DISK = HIGHEST_COUNT

#: A member is a name and a disk id. A reinstalled machine keeps its name, and counts its incarnations from 1 again.
Member = tuple[str, int]


@frozen(kw_only=True)
class Process:
    """One run of one member: `incarnation` differs between any two runs of it, and a later run has a larger one.

    `disk_id` is the number that its state file was made with; 0: none. Another disk id is another member of the same
    name.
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
    """Decides nothing; a leader begins its term with it (Raft thesis 6.4).

    A leader commits only by entries of its own term (3.6.2).
    """


@frozen(kw_only=True)
class Placed:
    """`group` is to be held by `process`, or by nobody; `why` is a few words for people."""

    group: str = field(metadata=KEY)
    process: Process | None
    why: str = ""


@frozen(kw_only=True)
class Place:
    """Places some groups on new holders."""

    placed: tuple[Placed, ...]


@frozen(kw_only=True)
class MemberRecord:
    """A member as the log knows it; `disk_id` 0: it was not heard yet, and any machine with the name may be it.

    `address` and `port` are where it listens; empty and 0 where only names matter. `zone` and `is_control_plane` decide
    who votes in a group that organizes itself (see `quorum`).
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
    """Sets the voters, from the moment at which it is in a member's log (Raft thesis 4.1).

    Guests that it names vote from now on. `guests` voted before, and stay as guests.
    """

    members: tuple[MemberRecord, ...]
    guests: tuple[MemberRecord, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class SetGuests:
    """Adds `guests`, members that do not vote, or updates their records; `removed` are members no more.

    It changes no quorum, so nobody has to wait for it.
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
        """By group, where this entry places it; None for nowhere. Neighbours that are placed alike share one object."""
        placed = self.command.placed if isinstance(self.command, Place) else ()
        grant, placements = self.grant, dict[str, Placement | None]()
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
    """The sum of the committed entries: the intended holder of each group. Nobody holds a group that is not there.

    `members` vote. They were set by the entry `members_index`; none, by index 0, while they are those of the
    configuration. `guests` are the other members.
    """

    placements: Mapping[str, Placement] = field(factory=dict[str, Placement])
    members: tuple[MemberRecord, ...] = ()
    members_index: int = field(default=0, validator=COUNT)
    guests: tuple[MemberRecord, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)

    def after(self, entries: Iterable[Entry]) -> GroupState:
        """Return the state with `entries` applied, in their order."""
        placements, members, members_index = dict(self.placements), self.members, self.members_index
        guests = self.guests
        for entry in entries:
            match entry.command:
                case SetMembers():
                    members, members_index = entry.command.members, entry.index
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
    """The state up to and with the entry `index` of `term`, in the place of the entries themselves (thesis 5)."""

    index: int = field(default=0, validator=COUNT)
    term: int = field(default=0, validator=COUNT)
    state: GroupState = field(factory=GroupState)


@frozen(kw_only=True)
class HardState:
    """Term and vote. They are on disk before a message leaves that depends on them (Raft thesis 3.8).

    `promise_seconds` is the longest promise that this member may have given; for so long it keeps silent after a start.
    `disk_id` is drawn when the file is made. `epoch` grows when the group is recovered after the loss of a majority.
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
