"""The actions of `kubevip lab chaos` that break a virtual IP without the election noticing.

Most act on the second interface of a node, which no election uses. That interface has no address of its own, so kubevip
has to provide the subnet of the group's second address.
"""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError
from kubevip_lab._chaos.audit import NOTICE_SECONDS
from kubevip_lab._network.host import SECOND_DEVICE

if TYPE_CHECKING:
    from kubevip_lab._chaos.cluster import Cluster
    from kubevip_lab._chaos.rounds import Round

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
            cluster.watch(2 * NOTICE_SECONDS)
    finally:
        network.heal()


def add_stranger(cluster: Cluster, planned: Round) -> None:
    """Start all nodes while another machine has a virtual IP. They must say so, and must leave the group in place."""
    network = cluster.lab.network
    vip = cluster.monitor.vips[planned.address]
    stranger = cluster.lab.backends[0]
    cluster.stop(cluster.members)
    cluster.report_line(f"{stranger} takes the address {vip}")
    with network.extra_address(stranger, vip):
        cluster.start(cluster.members)
        cluster.watch(2 * NOTICE_SECONDS)
        cluster.wait_until_true()
        before = _find_leaders(cluster, planned)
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
