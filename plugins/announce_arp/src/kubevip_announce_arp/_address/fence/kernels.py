"""Detects which nf_tables feature a kernel lacks, and writes a reduced fence if it only lacks the family `arp`.

The fence normally has an `arp` table and an `inet` table. The reduced fence has only the `inet` table. It blocks
neighbour discovery and all IP packets to an address, but not ARP. So the node also takes the precautions of a node
without a fence, such as short address lifetimes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import translation
from kubevip_netfilter.nftables import ARP, INET
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from kubevip_netfilter.nftables_sets import Sizes

ARP_OPTION = "CONFIG_NF_TABLES_ARP"

#: The kernel options that the fence needs, each with a family and test rules that need only this option.
_NEEDS: Sequence[tuple[str, int, Sequence[bytes]]] = (
    ("CONFIG_NF_TABLES_INET", INET, ()),
    ("CONFIG_NFT_HASH", INET, (translation.load_meta(0, nft.META_MARK) + translation.digest(0, 0, 4, 2, 1),)),
    ("CONFIG_NFT_FIB_INET", INET, (nft.is_for_this_host(),)),
    (ARP_OPTION, ARP, ()),
)
_TRIAL = "kubevip_trial"


def find_missing_option() -> str:
    """Return the first option that the fence needs and the kernel lacks; "" if it has all. No table is left.

    :raises PermissionError: without CAP_NET_ADMIN.
    """
    try:
        netlink = NftablesSocket()
    except OSError:
        return "CONFIG_NF_TABLES"
    with netlink:
        for option, family, rules in _NEEDS:  # each transaction adds a table, tries the rules, and deletes the table
            add, delete = nft.remove_table(family, _TRIAL)
            try:
                netlink.commit([add, *nft.add_chain(family, _TRIAL, "trial", rules, nft.hook("filter", 0, 0)), delete])
            except PermissionError:
                raise
            except OSError:
                return option
    return ""


class InetWriter(WriterSocket):
    """Writes the tables of a fence, and leaves out all that belongs to the family `arp`."""

    def install(
        self, families: Sequence[int], changes: Iterable[nft.Change], clearing: Iterable[nft.Change] | None = None
    ) -> None:
        """See `WriterSocket.install`."""
        super().install((INET,), changes, clearing)

    def commit(self, changes: Iterable[nft.Change]) -> None:
        """See `NftablesSocket.commit`."""
        kept = [it for it in changes if it.family == INET]
        if kept:
            super().commit(kept)

    def is_intact(self, sizes: Callable[[], Sizes] = dict) -> bool:
        """See `WriterSocket.is_intact`."""
        return super().is_intact(
            lambda: {(family, name): size for (family, name), size in sizes().items() if family == INET}
        )
