"""Lets the API server be the third vote of a cluster that has only one voter. No I/O.

A pair of nodes has one voter, and the other node cannot tell its death from a partition. So the voter takes a *lease*:
it states in the record that it gives promises only while it hears the other node, or renews the lease. It renews by
writing the record, and only while it does not hear that node. An outage of the API server alone therefore stops
nothing, and a healthy pair writes nothing.

A node that has seen no renewal for `LEASE_SECONDS` counts the voter as unable to act. In a pair, that node must also
have stopped itself, so the voter has not heard it for `CONTACT_SECONDS` by the time the next epoch has a holder.

A node whose partner is away gives its lease up, and then serves without the API server. There are two ways:

- It takes its statement out of the record, when the partner has stopped or has been silent for `ABSENCE_SECONDS`.
- The partner announces its *departure*, which needs no API server. The partner has then noted on its disk that it must
  take that statement out of the record before it does anything else there.

The last of three voters keeps its lease, so that the other two can come back without it. "The API server as a third
vote" in docs/explanation/raft.md has the safety argument.
"""

from __future__ import annotations

import math

from attrs import evolve

from kubevip_source_k8s._group.rules.record import EpochRecord, MemberReport, Nodes

#: Other nodes count a lease from the moment when they first see its renewal.
LEASE_SECONDS = 4.0
RENEW_SECONDS = 1.0

#: Other nodes allow this long after the voter's last contact with its partner.
CONTACT_SECONDS = 3.0

#: The voter relies on this part of both times, because each clock may run 8.3 % off.
OWN_SHARE = 1 / 1.2

#: A voter records that its partner is absent after this much silence, which is longer than a restart of a Pod.
ABSENCE_SECONDS = 30.0


def find_partner(record: EpochRecord, node: str) -> str:
    """Return the other one of at most two recorded voters; "" if there is none."""
    return min(record.voters - {node}, default="")


def is_pair_forming(record: EpochRecord, node: str, member: MemberReport, nodes: Nodes) -> bool:
    """Return whether `node` is one of two running nodes that cannot replace each other yet."""
    if member.is_leader and not member.hears_peer:
        return False
    pair = record.voters | record.former | member.voters | {node}
    return len(pair) == 2 and record.leased != pair and not any(map(nodes.is_gone, pair))


def without_partners_lease(record: EpochRecord, node: str) -> EpochRecord:
    """Return the record without the lease that the partner of `node` may have given up after a departure."""
    return evolve(record, leased=record.leased & {node}) if len(record.voters) == 2 else record


def with_lease(record: EpochRecord, node: str, *, is_leased: bool, renews: bool) -> EpochRecord:
    """Return the record with or without the statement that `node` has a lease."""
    leased = record.leased | {node} if is_leased else record.leased - {node}
    return evolve(record, leased=leased, renewals=record.renewals + renews)


class OwnLease:
    """Decides when `node` takes its lease, and when it gives the lease up. The last renewal is valid `until` then."""

    def __init__(self, node: str) -> None:
        self._node = node
        self.until = -math.inf
        self._silent_since = math.inf
        self._stated_on = 0  # the revision of the record to which this process last tried to add its statement

    def observe(self, member: MemberReport, now: float) -> None:
        """Note a new report of the election."""
        self._silent_since = min(self._silent_since, now) if member.needs_renewal else math.inf

    def is_wanted(self, record: EpochRecord, member: MemberReport, nodes: Nodes, *, has_it: bool, now: float) -> bool:
        """Return whether another node should be able to replace this one, with the help of the API server."""
        others = (record.voters | record.former) - {self._node}
        if self._node not in record.voters or len(record.voters) > 2 or all(map(nodes.is_gone, others)):
            return False
        if len(others) > 1:
            return True
        if others <= record.stopped or member.departed in others:
            return False
        return member.hears_peer or (has_it and now < self._silent_since + ABSENCE_SECONDS)

    def is_urgent(self, now: float) -> bool:
        """Return whether a slow request could cost the lease.

        This ends when the lease has long been lost, so that even a slow API server records the partner's absence.
        """
        return self._silent_since <= now < max(self._silent_since + ABSENCE_SECONDS, self.until)

    def note_write(self, before: EpochRecord, record: EpochRecord) -> None:
        """Note a write before it is sent, because it may arrive even if the request fails."""
        if self._node in record.leased - before.leased:
            self._stated_on = before.revision

    def is_ended_by_departure(self, member: MemberReport, partner: str) -> bool:
        """Return whether the partner has promised to take this node's present statement out of the record.

        A message can be so late that its sender has kept the promise already, and this node has stated a new lease.
        """
        return member.departed == partner and self._stated_on < member.departure_revision


class LeaseWatch:
    """Finds the leases of other nodes that have expired, on the clock of `node`."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._seen: tuple[object, ...] = ()
        self._seen_at = math.inf

    def observe(self, record: EpochRecord, nodes: Nodes, now: float) -> None:
        """Note a record that was read before `now`."""
        # A voter may have heard its partner until the partner stopped or was deleted, so these count as renewals.
        absent = {name for name in record.voters - {self._node} if name in record.stopped or nodes.is_gone(name)}
        seen = (record.epoch, record.renewals, record.leased - {self._node}, absent)
        if seen != self._seen:
            self._seen = seen
            self._seen_at = now

    def list_watched(self, record: EpochRecord) -> frozenset[str]:
        """Return the other nodes that this node may replace when their lease expires."""
        if len(record.voters) == 2 and self._node not in record.voters:
            return frozenset()  # a pair serves without renewals while it has contact, and after a departure
        return record.leased - {self._node}

    def list_expired(self, record: EpochRecord, now: float) -> frozenset[str]:
        """Return the other nodes whose lease has expired. Only a write of the observed record may rely on that."""
        return self.list_watched(record) if now >= self._seen_at + LEASE_SECONDS else frozenset()
