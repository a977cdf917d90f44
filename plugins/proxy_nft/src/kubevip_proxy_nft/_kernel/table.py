"""The proxy's nftables table for NAT, and the functions that create, lock and remove all of the proxy's tables.

`KeptTable` writes the listeners (the balanced ports) into the kernel. `Table` adds the set of *served* addresses: the
rules of a listener are active only while its virtual IP is in that set. An *order* is a control packet on `lo` that
adds an address to the set or removes it. So a failover needs no transaction, which could wait for other programs.

An *instance* is one named kubevip daemon; several may run on a machine, each with its own tables.
"""

from __future__ import annotations

import logging
import os
from contextlib import asynccontextmanager, suppress
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, TypeVar

from anyio import CancelScope, create_task_group, to_thread

from kubevip.errors import ProxyError
from kubevip_netfilter.lock import NameTaken, lock_name
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_sender import OrderSocket
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_proxy_nft._kernel import will
from kubevip_proxy_nft._kernel.kept_table import LAYOUT, KeptTable, explain
from kubevip_proxy_nft._rules import table as rules
from kubevip_proxy_nft._rules.chains import order

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncGenerator, Callable, Mapping, Sequence

    from kubevip import Host, IPAddress
    from kubevip_netfilter.nftables import Change

log = logging.getLogger("kubevip.nft")

TableT = TypeVar("TableT", bound=KeptTable)


class Table(KeptTable):
    """The table of `kubevip_proxy_nft._rules.table`.

    :param devices: the interfaces between which established connections pass through a flowtable, if the kernel has it.
    :raises OSError: where there is no nf_tables.
    """

    def __init__(self, name: str, devices: Sequence[str] = ()) -> None:
        super().__init__(name, INET)
        self._interfaces = devices
        self.has_flowtable = False
        self._orders = OrderSocket(INET)
        self._orders.use(self._secret)
        self._served: dict[IPAddress, set[object]] = {}  # each address's listeners; None: the previous version
        self._can_refuse = True  # whether the kernel has nft_reject_inet

    def serve(self, address: IPAddress, owner: object) -> None:
        """Activate the listeners at `address` immediately.

        :raises OSError: when the order cannot be sent.
        """
        owners = self._served.setdefault(address, set())
        owners.discard(None)
        owners.add(owner)
        self._order(address)

    def stop_serving(self, address: IPAddress, owner: object) -> None:
        """Undo `serve`. The address is deactivated immediately if no other owner is left."""
        owners = self._served.get(address)
        if owners is not None:
            owners -= {owner, None}
            if not owners:
                del self._served[address]
                with suppress(OSError):  # the rules have no effect without the address either
                    self._order(address)

    def _order(self, address: IPAddress) -> None:
        """Tell the kernel whether `address` is served."""
        body = order(address, is_served=address in self._served)
        try:
            self._orders.order(body)
        except OSError:
            self._orders.use(self._secret)  # which switches lo on
            self._orders.order(body)

    def _repeat_orders(self) -> None:
        for address in self._served:
            self._order(address)

    def describe(self) -> dict[str, object]:
        """See `KeptTable.describe`."""
        own = {"can_refuse": self._can_refuse, "served": [*map(str, self._served)], "has_flowtable": self.has_flowtable}
        return super().describe() | own | {"has_snat": True}

    def adopt(self, described: Mapping[str, Any]) -> None:
        """See `KeptTable.adopt`."""
        super().adopt(described)
        self._orders.use(self._secret)
        self._served = {ip_address(address): {None} for address in described["served"]}
        self.has_flowtable = bool(self._interfaces)
        self._can_refuse = described["can_refuse"]
        # A table without the maps `snat` is replaced in one transaction. Older versions can adopt one that has them.
        self._is_installed = self.has_flowtable == described["has_flowtable"] and "has_snat" in described

    async def remove_unadopted(self) -> None:
        """See `KeptTable.remove_unadopted`."""
        await super().remove_unadopted()
        for address in tuple(self._served):
            self.stop_serving(address, None)

    def close(self) -> None:
        """Remove the table, and close the sockets."""
        with self._orders:
            super().close()

    def _draft(self) -> rules.TransactionDraft:
        return rules.TransactionDraft(self.name, self._chains)

    def open(self) -> None:
        """Make the table, without listeners, and find out which optional parts the kernel has.

        :raises OSError: when the kernel refuses.
        """
        self._can_refuse = self.has_flowtable = False
        self._install([])
        try:
            self._netlink.commit(rules.install_refusals(self.name))
            self._can_refuse = True
        except OSError:
            log.warning("the kernel lacks nft_reject_inet: clients that get no backend may reach servers of this node")
        if self._interfaces:
            self._add_flowtable()

    def _install(self, changes: list[Change]) -> None:
        """Replace any table by a new one with these changes, in one transaction."""
        refusals = rules.install_refusals(self.name) if self._can_refuse else []
        self._netlink.install([INET], [*rules.install(self.name, self._secret), *refusals, *changes])
        self._is_installed = True
        if self.has_flowtable:
            self._add_flowtable()

    def _add_flowtable(self) -> None:
        try:
            self._netlink.commit(rules.install_flowtable(self.name, self._interfaces))
            self.has_flowtable = True
        except OSError as error:
            # tried and logged once
            self._interfaces = ()
            self.has_flowtable = False
            log.warning(
                "the kernel has no flowtable (%s): established connections take the normal path; it needs the "
                "modules nf_flow_table, nf_flow_table_inet and nft_flow_offload",
                os.strerror(error.errno or 0).lower(),
            )


@asynccontextmanager
async def open_table(
    host: Host, devices: Sequence[str] = (), before: Mapping[str, Any] | None = None
) -> AsyncGenerator[Table]:
    """Maintain the table of an instance while the body runs. It is removed afterwards, even if the process dies.

    The same holds for the instance's tables of other families, which the body may maintain with `keep_table`.

    :param devices: see `Table`.
    :param before: the previous version's description of the table that it left in the kernel.
    :raises ProxyError: when this machine cannot, naming the remedy.
    """
    name = rules.table_name(host.instance)
    with lock_table(host.instance):
        # Register a cleanup action, which removes the tables if this process crashes.
        host.will(will.ORDER, will.FUNCTION, name.encode())
        try:
            async with keep_table(host, partial(Table, name, devices), before) as table:
                yield table
        finally:
            host.will(will.ORDER, will.FUNCTION, None)


@asynccontextmanager
async def keep_table(
    host: Host, make: Callable[[], TableT], before: Mapping[str, Any] | None
) -> AsyncGenerator[TableT]:
    """Keep a table while the body runs, and remove it afterwards; see `open_table`."""
    try:
        table = make()
    except OSError as error:
        raise ProxyError(explain(error)) from error
    release_socket = host.keep_open(table.fileno())  # closing it makes the kernel wait for other programs' transactions
    try:
        try:
            if before is not None and before["layout"] == LAYOUT:
                table.adopt(before)
            else:
                await to_thread.run_sync(table.open)
        except OSError as error:
            raise ProxyError(explain(error)) from error
        async with create_task_group() as tg:
            tg.start_soon(table.run)
            tg.start_soon(table.remove_unadopted)
            try:
                yield table
            finally:
                tg.cancel_scope.cancel()
    finally:
        with CancelScope(shield=True):  # the kernel needs some 20 ms
            await to_thread.run_sync(table.close)
        release_socket()


def cleanup(instance: str) -> Sequence[str]:
    """Remove the tables that a dead process or a saved ruleset left behind. Return a line for each.

    :raises ProxyError: when the instance runs in this network namespace.
    """
    name = rules.table_name(instance)
    with lock_table(instance), suppress(OSError), NftablesSocket() as netlink:
        return [
            f"nftables table {it} {name}" for family, it in will.FAMILIES.items() if will.remove(netlink, name, family)
        ]
    return []


def lock_table(instance: str) -> socket.socket:
    """Return a socket that locks the instance's table, because two processes would keep overwriting it.

    :raises ProxyError: when another process has the lock.
    """
    try:
        return lock_name(f"kubevip-nft/{instance}")
    except NameTaken as taken:
        raise ProxyError(
            f"instance {instance!r} already balances in this network namespace ({taken}): stop it, or give this one a "
            "name of its own with --instance"
        ) from None
