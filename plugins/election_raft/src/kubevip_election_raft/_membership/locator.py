"""Finds raft members whose addresses have changed, in a cluster whose configuration lists no members.

The leader writes a member's new address into the log, but without a quorum there is no leader. So a member also tries
the address that a peer has reported itself, and the addresses that other members know for it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from anyio import sleep

from kubevip import IPAddress
from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._machine.peer_tracker import endpoint_of
from kubevip_election_raft._membership.lookup import NoCluster
from kubevip_election_raft._membership.search import look_up_all
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import Endpoint
from kubevip_election_raft._wire.transport import Transport

#: The pause between two searches of a member that knows no leader.
SEARCH_SECONDS = 3.0


class Locator:
    """Gives the transport further addresses at which to try peers.

    :param virtual_ip: never recorded as a peer's address, because it moves from member to member.
    """

    def __init__(
        self, node: Node, transport: Transport, identity: Identity, keyring: Keyring, virtual_ip: IPAddress | None
    ) -> None:
        self._node = node
        self._transport = transport
        self._identity = identity
        self._keyring = keyring
        self._virtual_ip = virtual_ip

    def note_records(self, records: Iterable[MemberRecord]) -> None:
        """Record the addresses that a member has named after it proved its name."""
        links = self._transport.links
        found = {it.name: endpoint_of(it) for it in records if it.name in links and it.has_address}
        self._transport.set_listed({name: at for name, at in found.items() if at != links[name].endpoint})

    async def locate(self, address: IPAddress) -> str:
        """Ask at `address` for a member of this cluster, and return its name.

        :raises ElectionError: when no other member answers there.
        """
        found = await self._ask([Endpoint(address=address, port=self._identity.own.port)])
        if isinstance(found, NoCluster):
            raise ElectionError(f"no other member answers at {address} ({found.why}): name another member's address")
        return found

    async def run(self, list_endpoints: Callable[[], Sequence[Endpoint]]) -> None:
        """Ask at these endpoints whenever this member knows no leader, until cancelled."""
        while True:
            await sleep(SEARCH_SECONDS)
            if self._node.state.leader is None:
                await self._ask([endpoint for endpoint in list_endpoints() if endpoint != self._identity.own])

    async def _ask(self, endpoints: Sequence[Endpoint]) -> str | NoCluster:
        """Ask at `endpoints` for a member, and record the addresses in its answer. Return the member's name."""
        found = await look_up_all(endpoints, self._identity, self._keyring)
        if isinstance(found, NoCluster):
            return found
        if found.answered_by not in self._transport.links:
            return NoCluster(f"{found.answered_by} is there")
        self.note_records(found.members)
        if found.answered_at is not None and found.answered_at.address != self._virtual_ip:
            self._transport.set_listed({found.answered_by: found.answered_at})
        return found.answered_by
