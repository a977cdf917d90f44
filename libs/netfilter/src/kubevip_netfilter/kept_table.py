"""Keeps an nftables table that is always written as a whole, and repairs it after another program has changed it."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar

from anyio import CancelScope, CapacityLimiter, move_on_after, to_thread

from kubevip_netfilter import nftables as nft
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip import Latest
    from kubevip_netfilter.nftables_sets import Sizes

ValueT = TypeVar("ValueT")

logger = logging.getLogger("kubevip.firewall")

#: How often the table is checked. If another program removes the table, it is back after this time.
CHECK_SECONDS = 0.5

_FAMILIES = (nft.INET, nft.IP, nft.IP6, nft.ARP)


def table_name(purpose: str, instance: str) -> str:
    """Return the name of a table of an instance of kubevip."""
    return f"kubevip_{purpose}_{instance}".replace("-", "_")


def remove_table(name: str) -> bool:
    """Remove the tables of a name; return whether there was one. A machine without nf_tables has none. Blocks."""
    with suppress(OSError), NftablesSocket() as netlink:
        return netlink.remove_tables(_FAMILIES, name)
    return False


class KeptTable:
    """The tables of one name, in any families. `write` and `is_intact` block, so `keep` calls them in a thread."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._netlink: WriterSocket | None = None  # open while the table exists

    async def keep(
        self,
        wanted: Latest[ValueT],
        write: Callable[[ValueT], None],
        check: Callable[[], bool],
        on_written: Callable[[], None] = lambda: None,
    ) -> None:
        """Call `write` for each wanted value, and again whenever `check` fails. Remove the table when cancelled."""
        limiter = CapacityLimiter(1)  # so that a check never waits for the threads of others
        try:
            while True:
                value = wanted.value
                await to_thread.run_sync(write, value, limiter=limiter)
                on_written()
                while True:
                    with move_on_after(None if self._netlink is None else CHECK_SECONDS):
                        await wanted.wait_for_change(value)
                        break
                    if not await to_thread.run_sync(check, limiter=limiter):
                        logger.warning("another program has removed or changed table=%s; writing it again", self.name)
                        break
        finally:
            with CancelScope(shield=True):  # bounded: one transaction
                await to_thread.run_sync(self._remove, limiter=limiter)

    def write(self, changes: Sequence[nft.Change]) -> None:
        """Replace the table in one transaction by one that `changes` fill. Without changes, remove the table.

        :raises OSError: when the kernel refuses.
        """
        if not changes:
            self._remove()
            return
        if self._netlink is None:
            self._netlink = WriterSocket(self.name)
        families = sorted({change.family for change in changes})
        unused = [it for it in _FAMILIES if it not in families and self._netlink.has_table(it, self.name)]
        removals = [change for family in unused for change in nft.remove_table(family, self.name)]
        self._netlink.install(families, [*removals, *changes])

    def is_intact(self, sizes: Callable[[], Sizes] = dict) -> bool:
        """Return whether the table is still as written; see `WriterSocket.is_intact`."""
        return self._netlink is not None and self._netlink.is_intact(sizes)

    def _remove(self) -> None:
        remove_table(self.name)
        if self._netlink is not None:
            self._netlink.close()
        self._netlink = None
