"""Keeps a member's connections in step with the members that its raft log names.

Three things need the addresses of other members: the transport, the notes (the lists of open connections that members
exchange), and the goodbye.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from ipaddress import ip_address

from kubevip import Port
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._machine.goodbye_action import GoodbyeAction
from kubevip_election_raft._wire.tcp.sockets import Endpoint
from kubevip_election_raft._wire.transport import Transport

logger = logging.getLogger("kubevip.raft")


class PeerTracker:
    """Knows where each member listens, and passes changes of the members on.

    :param listed: the members that this member started with.
    :param own: where this member listens.
    """

    def __init__(self, node: Node, listed: Iterable[MemberRecord], own: Endpoint, goodbye: GoodbyeAction) -> None:
        self._node = node
        self._name = node.process.name
        self._own = own
        self._goodbye = goodbye
        # The members as they were last passed on. The node replaces these objects when they change.
        self._voters = node.records
        self._non_voters = node.non_voters
        self._committed_voters = node.state.agreed.members
        self.endpoints = endpoints_of(listed)
        """By name, where each member listens or last listened. Always the same dictionary."""
        self._update_endpoints()

    def select(self, names: Iterable[str]) -> dict[str, Endpoint]:
        """Return where the members `names` listen."""
        return {name: self.endpoints[name] for name in names}

    def follow_newest(self, transport: Transport) -> None:
        """Connect to the newest members in the log, if they have changed."""
        if self._have_members_changed():
            self._update_connections(transport)

    def follow_committed(self, voters: tuple[MemberRecord, ...], transport: Transport) -> None:
        """Do as `follow_newest`, and disconnect from removed members now that `voters` are committed."""
        if self._have_members_changed() or voters is not self._committed_voters:
            self._committed_voters = voters
            self._update_connections(transport)

    def address_notes(self, transport: Transport) -> None:
        """Exchange notes with the other members that may hold a group."""
        records = (*self._node.records, *self._node.non_voters.values())
        names = {it.name for it in records if not it.is_witness} & self.endpoints.keys()
        transport.notes.set_members(self.select(names - {self._name}) if self._name in names else {})

    def _have_members_changed(self) -> bool:
        return self._node.records is not self._voters or self._node.non_voters is not self._non_voters

    def _update_connections(self, transport: Transport) -> None:
        """Set the transport's peers. A removed member stays until the removal is committed, which it may await."""
        node = self._node
        if self._have_members_changed():
            self._log_changes()
            self._voters = node.records
            self._non_voters = node.non_voters
            self._update_endpoints()
            self._goodbye.set_recipients(self.select(node.roster.other_voters))
            self.address_notes(transport)
            for name, peer in node.roster.peers.items():
                if peer.process is not None and node.roster.has_other_disk(peer.process):
                    transport.hang_up(name)

        # After a restart only the snapshot may know the address of a member whose removal is later in the log.
        removed = [it for it in self._committed_voters if it.name not in node.members and it.name != self._name]
        leaving = endpoints_of(removed)
        for name, endpoint in leaving.items():
            self.endpoints.setdefault(name, endpoint)
        transport.set_peers(self.select((*node.roster.peers, *leaving)))

    def _log_changes(self) -> None:
        node = self._node
        if node.records is not self._voters:
            logger.info("members=%s", ",".join(node.members))
        for name in sorted(node.non_voters.keys() ^ self._non_voters.keys()):
            if name in node.members:
                logger.info("member %s has a vote now", name)
            else:
                logger.info("non-voting member %s %s", name, "joined" if name in node.non_voters else "left")

    def _update_endpoints(self) -> None:
        self.endpoints.update(endpoints_of((*self._node.records, *self._node.non_voters.values())))
        self.endpoints[self._name] = self._own  # the cluster hears it from this member, if it has moved


def endpoint_of(record: MemberRecord) -> Endpoint:
    """Return where a member listens, whose address is known."""
    return Endpoint(address=ip_address(record.address), port=Port(record.port))


def endpoints_of(records: Iterable[MemberRecord]) -> dict[str, Endpoint]:
    """Return where those of the members listen whose addresses are known."""
    return {record.name: endpoint_of(record) for record in records if record.address}
