"""The actions of `kubevip lab chaos` that break a virtual IP without the election noticing.

Most act on the second interface of a node, which no election uses. That interface has no address of its own, so kubevip
has to provide the subnet of the group's second address.
"""

from __future__ import annotations

import socket
from functools import partial
from ipaddress import IPv4Network
from time import monotonic
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError
from kubevip_lab._chaos.audit import NOTICE_SECONDS
from kubevip_lab._network.host import SECOND_DEVICE

if TYPE_CHECKING:
    from kubevip_lab._chaos.cluster import Cluster
    from kubevip_lab._chaos.rounds import Round

_BOUNCE_SECONDS = 0.05  # too short to move a group
_MAIN_TABLE = 254
_ANY_SCOPE = 255  # RT_SCOPE_NOWHERE
_ANY_PROTOCOL = 0
_STRANGER_SECONDS = 12.0  # longer than raft waits between two moves of a group to a fitter node


def kill_vlan(cluster: Cluster, planned: Round) -> None:
    """Let the second switch drop all frames of a node, whose link keeps its carrier."""
    network = cluster.lab.network
    node = planned.nodes[0]
    cluster.watch(NOTICE_SECONDS)  # a node that has just started has not found its neighbours yet
    cluster.report_line(f"dropping all frames of the interface {SECOND_DEVICE} of {node}")
    network.isolate_second_device(node)
    began = monotonic()
    try:
        if len(cluster.list_audited()) == len(cluster.members):
            cluster.wait_until_served(without=planned.nodes)
            cluster.report_line(f"all addresses answer after {monotonic() - began:.1f} s")
        else:  # another version may keep its addresses, so only the statuses are checked
            cluster.watch_statuses()
    finally:
        network.heal()


def bounce_link(cluster: Cluster, planned: Round) -> None:
    """Set a holder's second interface down for a moment, which makes the kernel delete its routes."""
    node = planned.nodes[0]
    if node in cluster.list_audited():  # another version may not restore them
        cluster.report_line(f"setting the interface {SECOND_DEVICE} of {node} down and up")
        with cluster.lab.network.hosts[node].netlink() as inside:
            index = inside.link_lookup(ifname=SECOND_DEVICE)[0]
            inside.link("set", index=index, state="down")
            cluster.watch(_BOUNCE_SECONDS)
            inside.link("set", index=index, state="up")
        cluster.wait_for(partial(_find_missing_route, cluster))


def delete_route(cluster: Cluster, planned: Round) -> None:
    """Delete the routes of a holder's second interface."""
    node = planned.nodes[0]
    if node in cluster.list_audited():
        cluster.report_line(f"deleting the routes of the interface {SECOND_DEVICE} of {node}")
        with cluster.lab.network.hosts[node].netlink() as inside:
            index = inside.link_lookup(ifname=SECOND_DEVICE)[0]
            for subnet in _list_routes(cluster, node):
                inside.route("del", dst=str(subnet), oif=index, scope=_ANY_SCOPE, proto=_ANY_PROTOCOL)
        cluster.wait_for(partial(_find_missing_route, cluster))


def _find_missing_route(cluster: Cluster) -> str:
    """Return a second address whose holder has no route to its clients. That holder would still answer ARP."""
    for vip in cluster.monitor.second_vips:
        holders = cluster.monitor.find_holders(vip)
        if not holders:
            return f"no node answers for {vip}"
        if not any(vip in subnet for subnet in _list_routes(cluster, holders[0])):
            return f"{holders[0]} has no route to the subnet of {vip}"
    return ""


def _list_routes(cluster: Cluster, node: str) -> list[IPv4Network]:
    """Return the subnets that a node reaches through its second interface."""
    with cluster.lab.network.hosts[node].netlink() as inside:
        index = inside.link_lookup(ifname=SECOND_DEVICE)[0]
        routes = inside.get_routes(family=socket.AF_INET, table=_MAIN_TABLE, oif=index)
        return [IPv4Network((route.get_attr("RTA_DST"), route["dst_len"])) for route in routes]


def add_stranger(cluster: Cluster, planned: Round) -> None:
    """Start all nodes while another machine has a virtual IP. They must say so, and must leave the group in place."""
    network = cluster.lab.network
    vip = cluster.monitor.vips[planned.address]
    stranger = cluster.lab.backends[0]
    cluster.stop(cluster.members)
    cluster.report_line(f"{stranger} takes the address {vip}")
    with network.extra_address(stranger, vip):
        cluster.start(cluster.members)
        cluster.watch_statuses()
        cluster.wait_until_true()
        before = _find_leaders(cluster, planned)
        cluster.watch(_STRANGER_SECONDS)
        after = _find_leaders(cluster, planned)
        if after != before:  # one move may have spread the load after the start
            before = after
            cluster.watch(_STRANGER_SECONDS)
            after = _find_leaders(cluster, planned)
        if after != before and len(cluster.list_audited()) == len(cluster.members):
            raise KubevipError(f"the group of {vip} went from {before} to {after}, although no node can take it")
        cluster.wait_until_true()
        cluster.report_line(f"{stranger} gives up the address {vip}")


def _find_leaders(cluster: Cluster, planned: Round) -> dict[str, int]:
    """Return the term of each node that leads the round's group."""
    name = cluster.name_group(planned.address)
    groups = ((node, group) for node in cluster.members for group in cluster.kubevip.read_status(node).groups)
    return {node: group.term for node, group in groups if group.name == name and group.is_leading}
