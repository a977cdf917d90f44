"""Lists the open TCP connections that other machines have to some addresses of this one. Standard library only.

A connection is encoded as bytes: the local address, the peer's address, and their two ports. `segments.tickle` takes
this form.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import chain, islice
from socket import AF_INET
from typing import TYPE_CHECKING

from kubevip_netfilter import conntrack
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables import NETLINK_NETFILTER
from kubevip_netfilter.sock_diag import list_served

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

_TRACKED = "/proc/sys/net/netfilter/nf_conntrack_count"


def list_connections(addresses: Collection[bytes], most: int, *, has_ipvs: bool = False) -> frozenset[bytes]:
    """Return up to `most` connections: those of local sockets, and those with DNAT, as by kube-proxy. Blocks.

    A kernel that cannot list one kind returns only the other.

    :param has_ipvs: whether IPVS may serve the addresses; the kernel does not mark its connections as translated.
    """
    sources = [list_served(addresses), _list_tracked(addresses, is_translated=True)]
    if has_ipvs:
        sources.append(_list_tracked(addresses, is_translated=False))
    parts = chain.from_iterable(map(_without_errors, sources))
    return frozenset(islice(chain.from_iterable(parts), most))


def _without_errors(connections: Iterator[list[bytes]]) -> Iterator[list[bytes]]:
    with suppress(OSError):
        yield from connections


def _list_tracked(addresses: Collection[bytes], *, is_translated: bool) -> Iterator[list[bytes]]:
    with open(_TRACKED, "rb") as count:  # check first, because the request would load the conntrack modules
        if not int(count.read()):
            return
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        for bodies in netlink.dump(conntrack.request_for_all(is_translated=is_translated)):
            # The slices are the original destination address, for IPv4 and for IPv6.
            ours = [it for it in bodies if (it[24:28] if it[0] == AF_INET else it[36:52]) in addresses]
            tcp = [it for it in ours if conntrack.transport_of(it) == conntrack.TCP]
            yield [conntrack.ends_of(it) for it in tcp if not conntrack.is_over(it)]
