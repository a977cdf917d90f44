"""Searches for the other members of a cluster from `kubevip init`, when the election cannot name them.

That is the case in a pair, on a machine that has just joined or was restored from a backup, and after addresses have
changed. This node then asks for the members at the addresses that it knows, and at the current virtual IPs.

The answers are only hints, and make nobody a member. The election `raft` gets them through `Host.shared`, and asks
there for its cluster. In a pair the call itself is enough, because a member records its callers, and calls them back.

In a cloud, a virtual IP may not lead to the members' ports. So their addresses are also saved next to the certificates,
where a backup has them. The record of `Peers` stays out of backups, because in a pair it decides who is a member, and
an old copy would bring back a machine that has left.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import create_task_group, to_thread

from kubevip import save_file
from kubevip.errors import KubevipError
from kubevip_cluster._channel.client import CONNECT_SECONDS, Endpoint, ask
from kubevip_cluster._channel.tls import load_member_context

if TYPE_CHECKING:
    import ssl
    from collections.abc import Iterable
    from pathlib import Path

    from kubevip import Host
    from kubevip_cluster._config import ClusterConfig
    from kubevip_cluster._member.peers import Peers

logger = logging.getLogger("kubevip.cluster")

ADDRESSES_FILE = "addresses"
SEARCH_SECONDS = 8.0


class Search:
    """Collects the addresses of the other members."""

    def __init__(self, config: ClusterConfig, host: Host, peers: Peers) -> None:
        self._config = config
        self._node = host.node_name
        self._peers = peers
        self._saved: set[str] = set()  # by this process, so that a member that starts alone keeps the file
        self._has_save_failed = False
        self._found = host.shared(f"members of {config.pki}")
        self._restore = host.shared(f"restore of {config.pki}")

    async def run(self) -> None:
        """Search whenever the election has no leader or no other member, until cancelled."""
        await self._peers.repeat(self._ask_if_needed, SEARCH_SECONDS)

    async def _ask_if_needed(self) -> None:
        await self._save_changes()
        if not (self._peers.endpoints and any(election.leader for election in self._peers.elections)):
            await self.ask_all()

    async def _save_changes(self) -> None:
        addresses = {endpoint.address for endpoint in self._peers.endpoints.values()}
        if addresses == self._saved or self._peers.is_raft_closed:
            return
        try:
            await to_thread.run_sync(save_addresses, self._config.pki, addresses)
        except OSError as error:
            if not self._has_save_failed:
                logger.warning("cannot save the members' addresses in %s: %s", self._config.pki, error.strerror)
            self._has_save_failed = True
        else:
            self._saved = addresses
            self._has_save_failed = False

    async def ask_all(self) -> None:
        """Ask at the members, at the saved addresses, at those in the previous answers, and at some virtual IPs."""
        known = {name: endpoint.address for name, endpoint in self._peers.endpoints.items()}
        saved = await to_thread.run_sync(load_addresses, self._config.pki)
        addresses = {*known.values(), *saved, *map(str, self._found.value.values()), *self._peers.virtual_ips}
        # The election has to ask at the saved addresses itself, because a refusal there must prevent its bootstrap.
        self._found.set(known or {address: address for address in saved})
        try:
            context = await to_thread.run_sync(load_member_context, self._config.pki)
        except OSError:  # the files are being replaced
            return
        async with create_task_group() as tasks:
            for address in addresses:
                tasks.start_soon(self._ask, Endpoint(address=address, port=self._config.port), context)

    async def order_restore(self) -> None:
        """Let the election bootstrap the cluster if it has no state, and no member answers it."""
        await self._peers.refresh()
        await self.ask_all()
        await self._peers.refresh()
        if not self._peers.elections:  # an election that runs would keep the order for some later start
            self._restore.set({"is_ordered": True})

    async def _ask(self, endpoint: Endpoint, context: ssl.SSLContext) -> None:
        with suppress(KubevipError, ValueError):  # nobody is there, or a release that does not know the request
            answer = await ask(endpoint, context, "members", seconds=CONNECT_SECONDS)
            others = {name: str(ip_address(str(address))) for name, address in answer.items() if name != self._node}
            self._found.set({**self._found.value, **others})


def load_addresses(pki: Path) -> set[str]:
    """Return the saved addresses of members; none if the file is missing or damaged. Blocks."""
    with suppress(OSError, ValueError):
        return {str(ip_address(word)) for word in (pki / ADDRESSES_FILE).read_text().split()}
    return set()


def save_addresses(pki: Path, addresses: Iterable[str]) -> None:
    """Save the addresses at which a search asks. Blocks.

    :raises OSError: when the disk refuses.
    """
    save_file(pki / ADDRESSES_FILE, "".join(f"{address}\n" for address in sorted(addresses)).encode())
