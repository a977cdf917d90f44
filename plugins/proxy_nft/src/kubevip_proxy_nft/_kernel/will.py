"""The cleanup action that removes the proxy's nftables tables after a crash. Standard library only.

The daemon registers `FUNCTION` with the keeper, which runs the cleanup actions in `ORDER` if the daemon dies. The
keeper notifies the other nodes as soon as each action has reached its `yield`.

The conntrack entries of the dead process stay in the kernel, those of idle connections for days. If the address returns
to this node, a client that has reused the source port of such an entry gets no reset.
"""

from __future__ import annotations

from kubevip_netfilter.nftables import INET, IP, IP6, remove_table
from kubevip_netfilter.nftables_socket import NftablesSocket

FUNCTION = "kubevip_proxy_nft._kernel.will:withdraw"
ORDER = 90  # after the addresses have been withdrawn
#: The proxy has a table of the same name in each of these families.
FAMILIES = {INET: "inet", IP: "ip", IP6: "ip6"}

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Iterator


def withdraw(table: bytes) -> Iterator[None]:
    """Remove the tables. Peers need not wait for this, because the rules have no effect without the addresses.

    :raises OSError: when the kernel refuses.
    """
    yield
    with NftablesSocket() as netlink:
        for family in FAMILIES:
            remove(netlink, table.decode(), family)


def remove(netlink: NftablesSocket, table: str, family: int) -> bool:
    """Remove a table; return whether there was one.

    :raises OSError: when the kernel refuses.
    """
    is_there = netlink.has_table(family, table)
    if is_there:
        netlink.commit(remove_table(family, table))
    return is_there
