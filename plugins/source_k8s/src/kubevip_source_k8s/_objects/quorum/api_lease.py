"""Lets the API server be the third vote of a cluster that has only one voter. No I/O.

A pair of nodes has one voter, and the other node cannot tell its death from a partition. So the voter takes a *lease*:
it states in the record that it gives promises only while it hears the other node, or renews the lease. It renews by
writing the record, and only while it does not hear that node. An outage of the API server alone therefore stops
nothing, and a healthy pair writes nothing.

A node that has seen no renewal for `LEASE_SECONDS` counts the voter as unable to act. In a pair, that node must also
have stopped itself, so the voter has not heard it for `CONTACT_SECONDS` by the time the next epoch has a holder.

The only voter of a recovered cluster takes a lease too, so that the earlier voters can come back without it.
"""

from __future__ import annotations

import math

from attrs import evolve

from kubevip_source_k8s._objects.quorum.record import EpochRecord, Nodes

#: Other nodes count a lease from the moment when they first see its renewal.
LEASE_SECONDS = 4.0
RENEW_SECONDS = 1.0

#: Other nodes allow this long after the voter's last contact with its partner.
CONTACT_SECONDS = 3.0

#: The voter relies on this part of both times, because each clock may run 8.3 % off.
OWN_SHARE = 1 / 1.2


def wants_lease(record: EpochRecord, node: str, nodes: Nodes) -> bool:
    """Return whether another node could replace the voter `node`, but only with the help of the API server."""
    if node not in record.voters or len(record.voters) > 2:
        return False
    # The only API server fails together with its node. A lease could then only take the addresses down.
    if len(nodes.control_plane) == 1 and nodes.control_plane <= record.voters:
        return False
    return any(other != node and not nodes.is_gone(other) for other in record.voters | record.former)


def with_lease(record: EpochRecord, node: str, *, is_leased: bool, renews: bool) -> EpochRecord:
    """Return the record with or without the statement that `node` has a lease."""
    leased = record.leased | {node} if is_leased else record.leased - {node}
    return evolve(record, leased=leased, renewals=record.renewals + renews)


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

    def list_expired(self, record: EpochRecord, now: float) -> frozenset[str]:
        """Return the other nodes whose lease has expired. Only a write of the observed record may rely on that."""
        return record.leased - {self._node} if now >= self._seen_at + LEASE_SECONDS else frozenset()
