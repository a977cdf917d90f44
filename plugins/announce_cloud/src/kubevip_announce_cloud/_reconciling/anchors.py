"""Translates between anchors and virtual IPs, for clouds that deliver a public address under a private one.

The translation is stateless, and happens before and after everything else in the kernel. So the fence, connection
tracking, kube-proxy and listeners all see only the virtual IP, as in any other network. Destination NAT would not do,
because the kernel translates a connection only once, and kube-proxy has to translate it, too.

    prerouting    ip daddr ANCHOR                     ip daddr set VIP
    postrouting   oifname INTERFACE ip saddr VIP      ip saddr set ANCHOR

Standby nodes have the rules too, so a failover changes nothing here. The fence decides whether a node answers.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import CancelScope, move_on_after, to_thread

from kubevip.errors import AnnounceError
from kubevip_netfilter import nftables as nft
from kubevip_netfilter import uapi
from kubevip_netfilter.nftables_sets import ACCEPT_IN_A_COPY
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket
from kubevip_netfilter.translation import put_address

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip import IPAddress, Latest
    from kubevip_announce_cloud._driver import Anchor

logger = logging.getLogger("kubevip.cloud")

#: If another program removes the table, it is back after this time.
REPAIR_SECONDS = 0.5

_FIRST = -450  # before the fence and defragmentation, at -400
_LAST = 450  # after source NAT, at 100
_META_OIFNAME = 7
_INTERFACE_NAME_BYTES = 16
# Offsets in the IPv4 header (RFC 791), and of the quoted packet's source in an ICMP error (RFC 792).
_SOURCE = 12
_DESTINATION = 16
_QUOTED_SOURCE = 8 + _SOURCE
_ICMP = b"\x01"
_UNREACHABLE = b"\x03"


def table_name(instance: str) -> str:
    """Return the name of the table of an instance of kubevip."""
    return f"kubevip_anchors_{instance}".replace("-", "_")


def remove_table(table: str) -> bool:
    """Remove the table, and return whether there was one. A machine without nf_tables has none. Blocks."""
    with suppress(OSError), NftablesSocket() as netlink:
        return netlink.remove_tables((nft.IP,), table)
    return False


async def keep_table(table: str, anchors: Latest[Mapping[Anchor, IPAddress]]) -> None:
    """Keep the table in line with `anchors` until cancelled, and then remove it.

    :raises AnnounceError: if the kernel refuses the table.
    """
    try:
        while True:
            wanted = anchors.value
            if wanted:
                await _keep_until_changed(table, anchors)
            else:
                await to_thread.run_sync(remove_table, table)
                await anchors.wait_for_change(wanted)
    except OSError as error:
        raise AnnounceError(
            f"table {table} cannot be written: {error.strerror}; it needs CAP_NET_ADMIN and nf_tables"
        ) from error
    finally:
        with CancelScope(shield=True):  # bounded: one transaction
            await to_thread.run_sync(remove_table, table)


async def _keep_until_changed(table: str, anchors: Latest[Mapping[Anchor, IPAddress]]) -> None:
    """Write the table, and return when it has to be written again."""
    wanted = anchors.value
    netlink = WriterSocket(table)
    try:
        await to_thread.run_sync(netlink.install, (nft.IP,), make_chains(table, wanted))
        while await to_thread.run_sync(netlink.is_intact):
            with move_on_after(REPAIR_SECONDS):
                await anchors.wait_for_change(wanted)
                return
        logger.warning("another program has removed or changed table=%s; writing it again", table)
    finally:
        with CancelScope(shield=True):  # closing blocks for some milliseconds after a transaction
            await to_thread.run_sync(netlink.close)


def make_chains(table: str, anchors: Mapping[Anchor, IPAddress]) -> list[nft.Change]:
    """Return the changes that fill the table."""
    incoming = [ACCEPT_IN_A_COPY]
    outgoing = [ACCEPT_IN_A_COPY]
    is_unreachable = nft.meta_is(nft.META_L4PROTO, _ICMP) + nft.load(nft.TRANSPORT, 0, 1) + nft.equals(_UNREACHABLE)
    for anchor, address in anchors.items():
        private = anchor.address.packed
        public = address.packed
        is_for_anchor = nft.load(nft.NETWORK, _DESTINATION, 4) + nft.equals(private)
        # The kernel finds the connection of "fragmentation needed" by the packet that the error quotes.
        quotes_anchor = is_unreachable + nft.load(nft.TRANSPORT, _QUOTED_SOURCE, 4) + nft.equals(private)
        incoming.append(is_for_anchor + quotes_anchor + put_address(nft.TRANSPORT, _QUOTED_SOURCE, public))
        incoming.append(is_for_anchor + put_address(nft.NETWORK, _DESTINATION, public))

        # Clients on this machine, such as Pods, reach the virtual IP itself, and expect its replies.
        goes_to_cloud = nft.meta_is(_META_OIFNAME, anchor.interface.encode().ljust(_INTERFACE_NAME_BYTES, b"\0"))
        is_from_vip = nft.load(nft.NETWORK, _SOURCE, 4) + nft.equals(public)
        outgoing.append(goes_to_cloud + is_from_vip + put_address(nft.NETWORK, _SOURCE, private))
    return [
        *nft.add_chain(nft.IP, table, "prerouting", incoming, nft.hook("filter", uapi.NF_INET_PRE_ROUTING, _FIRST)),
        *nft.add_chain(nft.IP, table, "postrouting", outgoing, nft.hook("filter", uapi.NF_INET_POST_ROUTING, _LAST)),
    ]
