"""Keeps one nftables table in line with the configuration, for the agents "egress" and "port-filter".

The agent writes the whole table at the start and after each change of its configuration.

The rules of the `inet` table work only while the set `alive` has its one element, which expires after
`_rules.ALIVE_SECONDS`. So the table of a killed or hung daemon soon stops affecting traffic. Twice a second the agent
*renews* that element by sending an "order", which is a control packet on `lo` that the table's own rules act on. The
agent then checks that no other program has changed the table, and writes the table again if one has.
"""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Generic, TypeVar

from attrs import evolve

from kubevip import Health, Latest
from kubevip.errors import AgentError
from kubevip_firewall import _rules
from kubevip_firewall._config import PortFilterConfig
from kubevip_netfilter.kept_table import KeptTable, table_name
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_sender import OrderSocket, new_secret

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Sequence

    from kubevip import Host
    from kubevip_netfilter.nftables import Change
    from kubevip_netfilter.nftables_sets import Sizes

ConfigT = TypeVar("ConfigT")

log = logging.getLogger("kubevip.firewall")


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
        self._table = KeptTable(table)
        self._make = make
        self._config = Latest(config)
        self._orders: OrderSocket | None = None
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
            await self._table.keep(self._config, self._replace, self._renew, lambda: report(Health()))
        finally:
            if self._orders is not None:
                self._orders.close()
            self._orders = None

    def _replace(self, config: ConfigT) -> None:
        """Write the table of a configuration.

        The resets of `port-filter` need an extra kernel module. If that is missing, the ports are still filtered.
        """
        try:
            self._write(config)
        except AgentError as error:
            if not (isinstance(config, PortFilterConfig) and config.reset_unknown):
                raise
            self._write(evolve(config, reset_unknown=()))
            if not self._has_warned:
                log.warning("resetUnknown has no effect (it also needs nft_reject_inet): %s", error)
            self._has_warned = True

    def _write(self, config: ConfigT) -> None:
        """Replace the table in one transaction, or remove it if `config` needs none."""
        changes = list(self._make(self._table.name, config))
        self._sizes = _rules.sizes_of(changes)
        try:
            if changes:
                # The table's rule acts only on orders that carry this secret, so no other packet can renew the table.
                secret = new_secret()
                self._orders = self._orders or OrderSocket(INET)
                self._orders.use(secret)
                changes += _rules.take_orders(self._table.name, secret)
            self._table.write(changes)
        except OSError as error:
            raise AgentError(
                f"table {self._table.name} cannot be written: {error.strerror}; it needs CAP_NET_ADMIN, and nf_tables "
                "of Linux 5.2 or later"
            ) from error

    def _renew(self) -> bool:
        """Renew the table, and return whether it is still as this agent wrote it."""
        assert self._orders is not None
        try:
            self._orders.order(b"")  # the secret is the whole message, so the body is empty
            return self._table.is_intact(lambda: self._sizes)
        except OSError:
            return False
