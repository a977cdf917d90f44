"""Translates between anchors and virtual IPs, for clouds that deliver a public address under a private one.

The translation is stateless, and happens before and after everything else in the kernel. So the fence, connection
tracking, kube-proxy and listeners all see only the virtual IP, as in any other network. Destination NAT would not do,
because the kernel translates a connection only once, and kube-proxy has to translate it, too.

    prerouting    iifname INTERFACE ip daddr ANCHOR   ip daddr set VIP
    postrouting   oifname INTERFACE ip saddr VIP      ip saddr set ANCHOR

If the operating system has the anchor too, the machine may use it for connections of its own. Packets are then not
translated if they come from a network whose route has the anchor as its source, or from the cloud's internal networks.

Standby nodes have the rules too, so a failover changes nothing here. The fence decides whether a node answers.
"""

from __future__ import annotations

from functools import partial
from ipaddress import collapse_addresses
from typing import TYPE_CHECKING

from anyio import create_task_group, move_on_after

from kubevip import Latest, in_background
from kubevip.errors import AnnounceError
from kubevip_announce_cloud._drivers.machine import is_local, read_networks_reached_from
from kubevip_netfilter import nftables as nft
from kubevip_netfilter import uapi
from kubevip_netfilter.kept_table import KeptTable
from kubevip_netfilter.nftables_sets import ACCEPT_IN_A_COPY
from kubevip_netfilter.translation import put_address

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from ipaddress import IPv4Address, IPv4Network

    from kubevip import IPAddress
    from kubevip_announce_cloud._driver import Anchor

#: The table follows a change of the machine's routes after this time.
ROUTES_SECONDS = 3.0

_FIRST = -450  # before the fence and defragmentation, at -400
_LAST = 450  # after source NAT, at 100
_META_IIFNAME = 6
_META_OIFNAME = 7
_INTERFACE_NAME_BYTES = 16
# Offsets in the IPv4 header (RFC 791), and of the quoted packet's addresses in an ICMP error (RFC 792).
_SOURCE = 12
_DESTINATION = 16
_QUOTED_SOURCE = 8 + _SOURCE
_QUOTED_DESTINATION = 8 + _DESTINATION
_ICMP = b"\x01"
_UNREACHABLE = b"\x03"


async def keep_table(name: str, anchors: Latest[Mapping[Anchor, IPAddress]], internal: Sequence[IPv4Network]) -> None:
    """Keep the table in line with `anchors` and with the machine's routes until cancelled, and then remove it.

    :param internal: the networks whose packets the cloud never translates.
    :raises AnnounceError: if the kernel refuses the table.
    """
    table = KeptTable(name)
    current = anchors.value
    try:
        chains = Latest(await in_background(partial(_make_chains, name, current, internal)))
        async with create_task_group() as tasks:
            tasks.start_soon(table.keep, chains, table.write, table.is_intact)
            while True:
                with move_on_after(ROUTES_SECONDS if current else None):
                    current = await anchors.wait_for_change(current)
                wanted = await in_background(partial(_make_chains, name, current, internal))
                if wanted != chains.value:
                    chains.set(wanted)
    except* OSError as errors:
        message = f"table {name} cannot be written: {errors.exceptions[0]}; it needs CAP_NET_ADMIN and nf_tables"
        raise AnnounceError(message) from errors


def _translate_incoming(anchor: IPv4Address, vip: IPAddress, own_networks: Sequence[IPv4Network]) -> list[bytes]:
    """Return the rules for the packets that arrive for an anchor."""
    accept = nft.verdict(nft.ACCEPT)
    accept_own = [nft.is_between(network[0].packed, network[-1].packed) + accept for network in own_networks]
    translate = put_address(nft.NETWORK, _DESTINATION, vip.packed) + accept
    # Any router may send "fragmentation needed". The packet that the error quotes tells whose connection it is.
    is_error = nft.meta_is(nft.META_L4PROTO, _ICMP) + nft.load(nft.TRANSPORT, 0, 1) + nft.equals(_UNREACHABLE)
    quotes_anchor = nft.load(nft.TRANSPORT, _QUOTED_SOURCE, 4) + nft.equals(anchor.packed)
    return [
        *(is_error + nft.load(nft.TRANSPORT, _QUOTED_DESTINATION, 4) + ending for ending in accept_own),
        is_error + quotes_anchor + put_address(nft.TRANSPORT, _QUOTED_SOURCE, vip.packed) + translate,
        *(nft.load(nft.NETWORK, _SOURCE, 4) + ending for ending in accept_own),
        translate,
    ]


def _make_chains(table: str, anchors: Mapping[Anchor, IPAddress], internal: Sequence[IPv4Network]) -> list[nft.Change]:
    """Return the changes that fill the table. Blocks."""
    if not anchors:
        return []
    chains: list[nft.Change] = []
    incoming = [ACCEPT_IN_A_COPY]
    outgoing = [ACCEPT_IN_A_COPY]
    for (anchor, interface), vip in anchors.items():
        chain = f"anchor_{anchor}"
        own = [*read_networks_reached_from(anchor, interface), *internal] if is_local(anchor) else []
        chains += nft.add_chain(nft.IP, table, chain, _translate_incoming(anchor, vip, list(collapse_addresses(own))))
        # Clients on this machine, such as Pods, do not pass the cloud, and mean the address that they name.
        name = interface.encode().ljust(_INTERFACE_NAME_BYTES, b"\0")
        arrives = nft.meta_is(_META_IIFNAME, name) + nft.load(nft.NETWORK, _DESTINATION, 4) + nft.equals(anchor.packed)
        leaves = nft.meta_is(_META_OIFNAME, name) + nft.load(nft.NETWORK, _SOURCE, 4) + nft.equals(vip.packed)
        incoming.append(arrives + nft.verdict(nft.GOTO, chain))
        outgoing.append(leaves + put_address(nft.NETWORK, _SOURCE, anchor.packed))
    return [
        *chains,
        *nft.add_chain(nft.IP, table, "prerouting", incoming, nft.hook("filter", uapi.NF_INET_PRE_ROUTING, _FIRST)),
        *nft.add_chain(nft.IP, table, "postrouting", outgoing, nft.hook("filter", uapi.NF_INET_POST_ROUTING, _LAST)),
    ]
