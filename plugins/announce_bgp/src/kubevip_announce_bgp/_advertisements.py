"""Turns the options of a virtual IP into its BGP routes."""

from __future__ import annotations

from ipaddress import ip_network
from typing import TYPE_CHECKING

from kubevip import Cause
from kubevip.errors import AnnounceError
from kubevip_announce_bgp._config import BgpOptions
from kubevip_announce_bgp._protocol.table import Route
from kubevip_netfilter.bgp_options import read_communities

if TYPE_CHECKING:
    from kubevip import VirtualIP

#: The cause of every anycast tenure. It tells the announcers that a rank demotes the routes. In other tenures a rank
#: makes the routes override those of the previous holder.
ANYCAST_CAUSE = Cause(why="anycast")


def make_routes(vip: VirtualIP) -> list[Route]:
    """Return the routes to an address. Its options are found by their class, as an instance may have any name.

    :raises AnnounceError: when it can have no route, or not the aggregate that it asks for.
    """
    if vip.address.is_link_local:
        raise AnnounceError(f"virtual IP {vip.name}: {vip.address} is link-local, and routers do not forward to it")
    options = next((it for it in vip.options.values() if isinstance(it, BgpOptions)), BgpOptions())
    routes: list[Route] = []
    for it in (options, *options.also):
        length = it.aggregation_length or vip.address.max_prefixlen
        if length > vip.address.max_prefixlen:
            raise AnnounceError(f"virtual IP {vip.name}: aggregationLength {length} is longer than an IPv4 address")
        prefix = str(ip_network((vip.address.packed, length), strict=False))
        preference = it.med, it.prepend, options.last_choice
        routes.append(
            Route(prefix, [*read_communities(it.communities)], it.local_preference, it.peers, "", *preference)
        )
    return routes
