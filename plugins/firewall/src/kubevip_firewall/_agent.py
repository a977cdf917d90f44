"""Keeps one nftables table in line with the configuration, for the agents "egress" and "port-filter".

The agent writes the whole table at the start and after each change of its configuration.

The rules of the `inet` table work only while the set `alive` has its one element, which expires after
`_rules.ALIVE_SECONDS`. So the table of a killed or hung daemon soon stops affecting traffic. Twice a second the agent
*renews* that element by sending an "order", which is a control packet on `lo` that the table's own rules act on. The
agent then checks that no other program has changed the table, and writes the table again if one has.
"""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Generic, TypeVar

from anyio import CancelScope, CapacityLimiter, move_on_after, to_thread
from attrs import evolve

from kubevip import Health, Latest
from kubevip.errors import AgentError
from kubevip_firewall import _rules
from kubevip_firewall._config import PortFilterConfig
from kubevip_netfilter import nftables
from kubevip_netfilter.nftables import ARP, INET
from kubevip_netfilter.nftables_sender import OrderSocket, new_secret
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Sequence

    from kubevip import Host
    from kubevip_netfilter.nftables import Change
    from kubevip_netfilter.nftables_sets import Sizes

ConfigT = TypeVar("ConfigT")

log = logging.getLogger("kubevip.firewall")

#: How often the table is renewed and checked. If another program removes the table, it is back after this time.
RENEW_SECONDS = 0.5


def table_name(agent: str, instance: str) -> str:
    """Return the name of an agent's table."""
    return f"kubevip_{agent}_{instance}".replace("-", "_")


def remove_table(table: str) -> bool:
    """Remove the tables of a name; return whether there was one. A machine without nf_tables has none. Blocks."""
    with suppress(OSError), NftablesSocket() as netlink:
        return netlink.remove_tables((INET, ARP), table)
    return False


@asynccontextmanager
async def open_agent(
    name: str, make: Callable[[str, ConfigT], Sequence[Change]], config: ConfigT, host: Host
) -> AsyncGenerator[TableAgent[ConfigT]]:
    """Open an agent that applies configuration changes without a restart."""
    agent = TableAgent(table_name(name, host.instance), make, config)
    host.on_reconfigure(agent.reconfigure)
    yield agent


class TableAgent(Generic[ConfigT]):
    """Replaces the whole table in one transaction at the start and after each change, and renews it.

    :param make: returns the changes that fill the table for a configuration; an empty result means no table.
    """

    def __init__(self, table: str, make: Callable[[str, ConfigT], Sequence[Change]], config: ConfigT) -> None:
        self._table = table
        self._make = make
        self._config = Latest(config)
        self._limiter = CapacityLimiter(1)
        self._sockets: tuple[WriterSocket, OrderSocket] | None = None
        self._sizes: Sizes = {}  # the number of elements written to each set, to detect changes by other programs
        self._has_warned = False  # whether the missing kernel module for resets was logged

    def reconfigure(self, config: ConfigT) -> bool:
        """Apply a changed configuration."""
        self._config.set(config)
        return True

    async def run(self, report: Callable[[Health], None]) -> None:
        """Keep the table until cancelled, then remove it.

        :raises AgentError: the kernel refuses the table.
        """
        try:
            while True:
                config = self._config.value
                has_table = await to_thread.run_sync(self._replace, config, limiter=self._limiter)
                report(Health())
                while True:
                    with move_on_after(RENEW_SECONDS if has_table else None):
                        await self._config.wait_for_change(config)
                        break
                    if not await to_thread.run_sync(self._renew, limiter=self._limiter):
                        log.warning("another program has removed or changed table=%s; writing it again", self._table)
                        break
        finally:
            with CancelScope(shield=True):  # bounded: one transaction
                await to_thread.run_sync(self._remove, limiter=self._limiter)

    def _replace(self, config: ConfigT) -> bool:
        """Write the table of a configuration; return whether it needs one.

        The resets of `port-filter` need an extra kernel module. If that is missing, the ports are still filtered.
        """
        try:
            return self._write(config)
        except AgentError as error:
            if not (isinstance(config, PortFilterConfig) and config.reset_unknown):
                raise
            has_table = self._write(evolve(config, reset_unknown=()))
            if not self._has_warned:
                log.warning("resetUnknown has no effect (it also needs nft_reject_inet): %s", error)
            self._has_warned = True
            return has_table

    def _write(self, config: ConfigT) -> bool:
        """Replace the table in one transaction, or remove it if `config` needs none. Return whether it exists now."""
        changes = self._make(self._table, config)
        if not changes:
            self._remove()
            return False
        try:
            if self._sockets is None:
                self._sockets = WriterSocket(self._table), OrderSocket(INET)
            netlink, orders = self._sockets
            # The table's rule acts only on orders that carry this secret, so no other packet can renew the table.
            secret = new_secret()
            orders.use(secret)
            families = sorted({it.family for it in changes})
            has_unused_arp_table = ARP not in families and netlink.has_table(ARP, self._table)
            removal = nftables.remove_table(ARP, self._table) if has_unused_arp_table else []
            netlink.install(families, [*removal, *changes, *_rules.take_orders(self._table, secret)])
            self._sizes = _rules.sizes_of(changes)
        except OSError as error:
            raise AgentError(
                f"table {self._table} cannot be written: {error.strerror}; it needs CAP_NET_ADMIN, and nf_tables of "
                "Linux 5.2 or later"
            ) from error
        return True

    def _renew(self) -> bool:
        """Renew the table, and return whether it is still as this agent wrote it."""
        assert self._sockets is not None
        netlink, orders = self._sockets
        try:
            orders.order(b"")  # the secret is the whole message, so the body is empty
            return netlink.is_intact(lambda: self._sizes)
        except OSError:
            return False

    def _remove(self) -> None:
        remove_table(self._table)
        for sock in self._sockets or ():
            sock.close()
        self._sockets = None
