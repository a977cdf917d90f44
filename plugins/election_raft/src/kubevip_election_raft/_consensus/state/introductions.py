"""Stores the introductions of peers, and decides from them whether a new cluster may be bootstrapped.

An *introduction* is the first message on a connection. It says whether the sender has saved raft state, and which
members the sender knows. A *disk id* is a random number in the state file, and changes when a machine is reinstalled.

A member without state may have lost its disk, and with it a vote. So it must not vote until it knows that it was not
part of an existing cluster. It asks every member in its configuration, until one of two things happens:

1. A peer has state, so a cluster exists. The new member votes once that cluster's log has its current disk id. The
   leader records the disk id when the member is first heard from, added, or replaced.
2. A majority, including this member, has no state and lists the same members. These members bootstrap the cluster. This
   is safe as long as a majority of every running cluster still has its disks.

Members with different lists do not bootstrap a cluster together, and a warning names them.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Collection, Iterator, Mapping, Sequence

from attrs import Factory, evolve, field, frozen

from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._consensus.values.messages import Introduction

#: The maximum number of introductions from non-members. The newest are kept.
MAX_STRANGERS = 32

#: A refused machine reconnects within two seconds. After this much silence it no longer counts as asking to join.
ASKING_SECONDS = 5.0

#: A member's new address is accepted only after it has been stable for this long. Two machines that were cloned from
#: one disk connect in turns, and must not change the log each time.
STAYING_SECONDS = 1.0


class Membership(enum.Enum):
    """Whether a node is a member of its cluster, and if not, why."""

    MEMBER = "member"
    NON_VOTER = "guest"  # a member that does not vote
    ASKS = "asks"  # it has no state, and does not know yet whether there is a cluster
    DISK_UNKNOWN = "unborn"  # a member whose disk the log does not name yet
    STRANGER = "stranger"  # there is a cluster, and it is none of its members
    REPLACED = "replaced"  # the log names another disk: this one was lost, or is another machine's
    REMOVED = "removed"  # it was a member


@frozen(kw_only=True)
class ReceivedIntroduction:
    """The newest introduction of a member, or of a machine that wants to join.

    `source` is the sender's address. It is empty if the sender has proven its name, or connected from a member's
    address. `first_at` is the time of the first introduction of the same process; a refused machine keeps reconnecting.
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
        # how many were noted, and when the last one was
        self.count = 0
        self._noted_at = -math.inf
        self._received: dict[str, ReceivedIntroduction] = {}

    def record_introduction(self, received: ReceivedIntroduction) -> None:
        """Record the newest introduction of a machine."""
        name = received.process.name
        self.count = self.count + 1
        self._noted_at = received.at
        before = self._received.pop(name, None)
        if before is not None and before.process == received.process:
            received = evolve(received, first_at=before.first_at)
        self._received[name] = received
        kept = {record.name for record in self.listed}
        strangers = [name for name in self._received if name not in kept and name not in self.known]
        for stranger in strangers[: max(0, len(strangers) - MAX_STRANGERS)]:
            del self._received[stranger]

    def forget(self, names: Collection[str]) -> None:
        """Forget the introductions of `names`."""
        for name in names:
            self._received.pop(name, None)

    def disk_id_of(self, record: MemberRecord, now: float) -> int:
        """Return the disk id of a machine that has recently connected and matches `record`, or 0 if there is none."""
        received = self._received.get(record.name)
        if received is None or now > received.at + ASKING_SECONDS or received.source not in ("", record.address):
            return 0
        return received.process.disk_id

    def is_proven(self, record: MemberRecord) -> bool:
        """Return whether `record` has proven its name, or came from where it is known to listen."""
        received = self._received.get(record.name)
        return received is None or received.source in ("", record.address)

    def located(self, record: MemberRecord, process: Process | None = None, now: float = 0.0) -> MemberRecord:
        """Return `record`, updated with what that member reports about itself, such as its address.

        :param process: the current run of that member. For a peer, only an introduction of that run counts, and only
            after STAYING_SECONDS.
        """
        reported: Sequence[MemberRecord] = ()
        if record.name == self._own.name:
            reported = (self.own_record,) if self.own_record is not None else ()
        elif (received := self._received.get(record.name)) is not None and received.process == process:
            reported = received.introduction.records if now >= received.at + STAYING_SECONDS else ()
        itself = next((it for it in reported if it.name == record.name), record)
        if itself is record or not itself.has_address:
            return record
        new = evolve(itself, is_witness=record.is_witness, disk_id=record.disk_id)
        return record if new == record else new

    def have_stayed(self, now: float) -> bool:
        """Return whether all introductions are old enough for `located` to use them."""
        return now >= self._noted_at + STAYING_SECONDS

    def newest(self, now: float) -> Iterator[ReceivedIntroduction]:
        """Return the introductions of the last seconds."""
        return (received for received in self._received.values() if now <= received.at + ASKING_SECONDS)

    def supports_non_voters(self, name: str) -> bool | None:
        """Return whether the release of `name` supports non-voters; None if it has not introduced itself."""
        received = self._received.get(name)
        return received.introduction.guests is not None if received is not None else None

    def find(self, name: str) -> ReceivedIntroduction | None:
        """Return the newest introduction under `name`; None if no such machine came."""
        return self._received.get(name)

    # Members without state

    @property
    def existing_cluster(self) -> Introduction | None:
        """The newest introduction from a member of an existing cluster, or None if no cluster is known."""
        with_state = [received for received in self._from_listed.values() if received.introduction.has_state]
        names = {record.name for received in with_state for record in received.introduction.members}
        with_state += [
            received for name, received in self._received.items() if name in names and received.introduction.has_state
        ]

        def value(received: ReceivedIntroduction) -> tuple[int, bool, float]:
            # The newest introduction counts: an earlier one may list members that were appended and never agreed on.
            return received.introduction.members_index, received.introduction.names(self._own), received.at

        return max(with_state, key=value).introduction if with_state else None

    @property
    def founders(self) -> tuple[MemberRecord, ...] | None:
        """The members with which a cluster can be bootstrapped now, with the known disk ids; None if it cannot."""
        disk_ids = {self._own.name: self._own.disk_id}
        for name, received in self._from_listed.items():
            if received.introduction.has_state:
                return None
            if _as_set(received.introduction.members) == _as_set(self.listed):
                disk_ids[name] = received.process.disk_id
        if len(disk_ids) <= len(self.listed) // 2 or self._own.name not in {record.name for record in self.listed}:
            return None
        return tuple(evolve(record, disk_id=disk_ids.get(record.name, 0)) for record in self.listed)

    @property
    def is_complete(self) -> bool:
        """Whether all listed members have introduced themselves."""
        return len(self._from_listed) == len(self.listed) - 1

    @property
    def differing(self) -> Mapping[str, tuple[MemberRecord, ...]]:
        """By name, the member lists of those new peers whose list differs from this member's."""
        return {
            name: received.introduction.members
            for name, received in self._from_listed.items()
            if not received.introduction.has_state and _as_set(received.introduction.members) != _as_set(self.listed)
        }

    @property
    def _from_listed(self) -> Mapping[str, ReceivedIntroduction]:
        names = {record.name for record in self.listed} - {self._own.name}
        return {name: received for name, received in self._received.items() if name in names}


def _as_set(records: Sequence[MemberRecord]) -> frozenset[MemberRecord]:
    """Return a list of members in a form that compares equal regardless of order and disk ids."""
    return frozenset(evolve(record, disk_id=0) for record in records)
