"""Remembers the introductions of peers, and decides from them whether a new group can be formed.

A member without state, a newcomer, may have lost its disk, and with it a vote: it votes for nobody before it knows that
no group exists that it was part of. It asks every member that its configuration lists.

1. One has state: a group exists. The newcomer votes when the log of that group names the disk that it has now (its
   disk id), which the leader records when it is heard for the first time, or added, or replaced.
2. A majority, itself included, has no state either, and lists the same members: they found the group. A member
   of an earlier group cannot be among them, as long as most members of every group that lives still have their disks.

Until then it keeps asking. Members whose lists differ found no group together, and a warning names them.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Collection, Iterator, Mapping, Sequence

from attrs import Factory, evolve, field, frozen

from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._consensus.values.messages import Introduction

#: So many introductions of non-members are remembered: the newest ones.
MOST_STRANGERS = 32

#: A refused node comes again within two seconds; after this time it does not ask any more.
ASKING_SECONDS = 5.0

#: A member that says that it listens elsewhere is believed when it has stayed for so long: two machines that were made
#: from one disk take turns, and the members are not to change with each of them.
STAYING_SECONDS = 1.0


class Membership(enum.Enum):
    """Whether a node is a member of its group, and if not, why."""

    MEMBER = "member"
    GUEST = "guest"  # a member that does not vote
    ASKS = "asks"  # it has no state, and does not know yet whether there is a group
    DISK_UNKNOWN = "unborn"  # a member whose disk the log does not name yet
    STRANGER = "stranger"  # there is a group, and it is none of its members
    REPLACED = "replaced"  # the log names another disk: this one was lost, or is another machine's
    REMOVED = "removed"  # it was a member


@frozen(kw_only=True)
class ReceivedIntroduction:
    """The newest introduction of a member, or of a machine that wants to be one.

    `source`: the address that it came from; empty when the name was proven, or the address is that of a member.
    `first_at`: when the same process introduced itself for the first time. A refused machine comes again and again.
    """

    process: Process
    introduction: Introduction
    source: str
    at: float
    first_at: float = field(default=Factory(lambda self: self.at, takes_self=True))


class Introductions:
    """The introductions that the member `own` received; its configuration lists `listed`."""

    def __init__(self, own: Process, listed: Sequence[MemberRecord], record: MemberRecord | None = None) -> None:
        self._own = own
        self.listed = tuple(listed)
        #: this member's own record
        self.own_record = record or next((it for it in self.listed if it.name == own.name), None)
        self.known: Collection[str] = ()  # the members, whose introductions are not forgotten for those of strangers
        self.count, self._noted_at = 0, -math.inf  # how many were noted, and when the last one was
        self._met: dict[str, ReceivedIntroduction] = {}

    def record_introduction(self, met: ReceivedIntroduction) -> None:
        """Record the newest introduction of a machine."""
        name = met.process.name
        self.count, self._noted_at = self.count + 1, met.at
        before = self._met.pop(name, None)
        if before is not None and before.process == met.process:
            met = evolve(met, first_at=before.first_at)
        self._met[name] = met
        kept = {record.name for record in self.listed}
        strangers = [name for name in self._met if name not in kept and name not in self.known]
        for stranger in strangers[: max(0, len(strangers) - MOST_STRANGERS)]:
            del self._met[stranger]

    def forget(self, names: Collection[str]) -> None:
        """Forget the introductions of `names`."""
        for name in names:
            self._met.pop(name, None)

    def disk_id_of(self, record: MemberRecord, now: float) -> int:
        """Return the disk id of the machine that can be taken for `record`; 0 when no such machine came."""
        met = self._met.get(record.name)
        if met is None or now > met.at + ASKING_SECONDS or met.source not in ("", record.address):
            return 0
        return met.process.disk_id

    def is_proven(self, record: MemberRecord) -> bool:
        """Return whether `record` has proven its name, or came from where it is known to listen."""
        met = self._met.get(record.name)
        return met is None or met.source in ("", record.address)

    def located(self, record: MemberRecord, process: Process | None = None, now: float = 0.0) -> MemberRecord:
        """Return `record` with the facts that this member gives of itself, such as its address.

        :param process: the run of that member that is heard now. For a peer only the introduction of that run counts,
            once it has stayed until `now`.
        """
        said: Sequence[MemberRecord] = ()
        if record.name == self._own.name:
            said = (self.own_record,) if self.own_record is not None else ()
        elif (met := self._met.get(record.name)) is not None and met.process == process:
            said = met.introduction.records if now >= met.at + STAYING_SECONDS else ()
        itself = next((it for it in said if it.name == record.name), record)
        if itself is record or not itself.has_address:
            return record
        new = evolve(itself, is_witness=record.is_witness, disk_id=record.disk_id)
        return record if new == record else new

    def have_stayed(self, now: float) -> bool:
        """Return whether all introduced machines have stayed for long enough that `located` believes them."""
        return now >= self._noted_at + STAYING_SECONDS

    def newest(self, now: float) -> Iterator[ReceivedIntroduction]:
        """Return the introductions of the last seconds."""
        return (met for met in self._met.values() if now <= met.at + ASKING_SECONDS)

    def knows_guests(self, name: str) -> bool | None:
        """Return whether `name` runs a release that knows guests; None: it was not met yet."""
        met = self._met.get(name)
        return met.introduction.guests is not None if met is not None else None

    def knows_subgroups(self, process: Process) -> bool:
        """Return whether this very process has said that it knows subgroups."""
        met = self._met.get(process.name)
        return met is not None and met.introduction.knows_subgroups and met.process == process

    def find(self, name: str) -> ReceivedIntroduction | None:
        """Return the newest introduction under `name`; None if no such machine came."""
        return self._met.get(name)

    # Members without state

    @property
    def group(self) -> Introduction | None:
        """The newest introduction by a member of an existing group; None if no group is known."""
        of_group = [met for met in self._listed_met.values() if met.introduction.has_state]
        names = {record.name for met in of_group for record in met.introduction.members}
        of_group += [met for name, met in self._met.items() if name in names and met.introduction.has_state]

        def value(met: ReceivedIntroduction) -> tuple[int, bool, float]:
            # The newest introduction counts: an earlier one may list members that were appended and never agreed on.
            return met.introduction.members_index, met.introduction.names(self._own), met.at

        return max(of_group, key=value).introduction if of_group else None

    @property
    def founders(self) -> tuple[MemberRecord, ...] | None:
        """The members of the group that can be founded now, with the disk ids that are known; None when none can."""
        disk_ids = {self._own.name: self._own.disk_id}
        for name, met in self._listed_met.items():
            if met.introduction.has_state:
                return None
            if _as_set(met.introduction.members) == _as_set(self.listed):
                disk_ids[name] = met.process.disk_id
        if len(disk_ids) <= len(self.listed) // 2 or self._own.name not in {record.name for record in self.listed}:
            return None
        return tuple(evolve(record, disk_id=disk_ids.get(record.name, 0)) for record in self.listed)

    @property
    def is_complete(self) -> bool:
        """Whether all listed members were met."""
        return len(self._listed_met) == len(self.listed) - 1

    @property
    def differing(self) -> Mapping[str, tuple[MemberRecord, ...]]:
        """By name, the lists of the new members that list other members than this one."""
        return {
            name: met.introduction.members
            for name, met in self._listed_met.items()
            if not met.introduction.has_state and _as_set(met.introduction.members) != _as_set(self.listed)
        }

    @property
    def _listed_met(self) -> Mapping[str, ReceivedIntroduction]:
        names = {record.name for record in self.listed} - {self._own.name}
        return {name: met for name, met in self._met.items() if name in names}


def _as_set(records: Sequence[MemberRecord]) -> frozenset[MemberRecord]:
    """Return the members of a list in a form to compare: not its order."""
    return frozenset(evolve(record, disk_id=0) for record in records)
