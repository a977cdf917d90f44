"""The last will of the proxy: the keeper removes the table of a process that died. Standard library only."""

from __future__ import annotations

from kubevip_netfilter.nftables import INET, remove_table
from kubevip_netfilter.nftables_socket import NftablesSocket

FUNCTION = "kubevip_proxy_nft._kernel.will:withdraw"
ORDER = 90  # after the addresses are silent

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Iterator


def withdraw(table: bytes) -> Iterator[None]:
    """Remove the table. The peers need not wait for that: its rules have no effect without the addresses.

    :raises OSError: when the kernel refuses.
    """
    yield
    with NftablesSocket() as netlink:
        remove(netlink, table.decode())


def remove(netlink: NftablesSocket, table: str) -> bool:
    """Remove a table; return whether there was one.

    :raises OSError: when the kernel refuses.
    """
    if is_there := netlink.has_table(INET, table):
        netlink.commit(remove_table(INET, table))
    return is_there
