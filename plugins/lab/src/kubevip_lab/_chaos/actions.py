"""The maintenance actions of `kubevip lab chaos`, such as drain, reboot and upgrade, with the steps of the manual.

Each action gets the test cluster, in which all members are ready, and a `Round`, which names the nodes and the virtual
IP to act on. An action checks the service wherever the manual promises no outage, and raises a `KubevipError` if a step
fails. The caller checks the result of the last step.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip_lab._chaos.checks import plan_edit
from kubevip_lab._chaos.copies import restore_snapshot, run_clone
from kubevip_lab._chaos.network_faults import add_stranger, bounce_link, delete_route, kill_vlan
from kubevip_lab._chaos.rolling_edits import roll_edits
from kubevip_lab._network.host import DEVICE, SECOND_DEVICE
from kubevip_lab._network.lab import other_address
from kubevip_lab._subjects.kubevip import THIS_INSTALLATION

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip_lab._chaos.cluster import Cluster
    from kubevip_lab._chaos.rounds import Round

_HOT_UPGRADE = ("raft", "vrrp")  # the other elections need a restart


def promises_no_refusal(cluster: Cluster, action: str) -> bool:
    """Return whether the manual promises that an action refuses no connection."""
    if action in ("upgrade", "rollback"):
        return cluster.setup.election in _HOT_UPGRADE
    return action in ("edit", "reload")


def _move(cluster: Cluster, planned: Round) -> None:
    cluster.move_address(planned.address, planned.nodes[0])


def _fail_over(cluster: Cluster, planned: Round) -> None:
    """Prove that each member can hold, and that the other members have a quorum without it."""
    for node in planned.nodes:
        cluster.move_address(planned.address, node)
        cluster.power_off([node])
        cluster.wait_until_served(without=[node])
        cluster.power_on([node])
        cluster.wait_until_ready()


def _drain(cluster: Cluster, planned: Round) -> None:
    cluster.run(planned.nodes[0], "drain")
    cluster.wait_until_served(without=planned.nodes)
    cluster.run(planned.nodes[0], "drain", "--undo")


def _restart(cluster: Cluster, planned: Round) -> None:
    cluster.stop(planned.nodes)
    cluster.wait_until_served(without=planned.nodes)
    cluster.start(planned.nodes)


def _reboot(cluster: Cluster, planned: Round) -> None:
    cluster.power_off(planned.nodes, is_abrupt=planned.is_abrupt)
    cluster.power_on(planned.nodes)


def _edit(cluster: Cluster, planned: Round) -> None:
    edited = plan_edit(cluster.plan, planned.number, planned.address)
    cluster.report_line(f"writing {edited.write(cluster.plan)}")
    cluster.balancers = [*(it for it in cluster.balancers if it.name != edited.name), edited]
    cluster.write_files()


def _reload(cluster: Cluster, planned: Round) -> None:
    _edit(cluster, planned)
    for node in planned.nodes:
        cluster.run(node, "reload")


def _flush(cluster: Cluster, planned: Round) -> None:
    """Flush a node's firewall, and wait until kubevip has written its rules again."""
    network = cluster.lab.network
    node = planned.nodes[0]
    cluster.report_line(f"flushing the firewall of {node}")
    network.flush_firewall(node)
    cluster.wait_for(lambda: "" if network.has_firewall(node) else f"{node} has not written its tables again")


def _delete_interface(cluster: Cluster, planned: Round) -> None:
    """Delete and recreate each interface. Losing the second makes a node unfit; losing the first also isolates it."""
    network = cluster.lab.network
    node = planned.nodes[0]
    for device in (SECOND_DEVICE, DEVICE):
        if planned.is_holder:
            cluster.move_address(planned.address, node)
        cluster.report_line(f"deleting the interface {device} of {node}")
        network.delete_device(node, device)
        cluster.wait_until_served(without=planned.nodes)
        cluster.report_line(f"creating the interface {device} of {node} again")
        if device == DEVICE:
            network.plug(network.hosts[node])
        else:
            network.add_second_device(node)
        cluster.wait_until_ready()


def _change_addresses(cluster: Cluster, planned: Round) -> None:
    network = cluster.lab.network
    cluster.stop(planned.nodes)
    for node in planned.nodes:
        address = other_address(network.hosts[node].address)
        cluster.report_line(f"{node} gets the address {address}")
        cluster.plan = evolve(cluster.plan, nodes={**cluster.plan.nodes, node: address})
        network.delete_device(node)
        network.plug(evolve(network.hosts[node], address=address))
    cluster.write_files()
    cluster.start(planned.nodes)
    _wait_for_member_list(cluster)


def _add(cluster: Cluster, planned: Round) -> None:
    node = planned.nodes[0]
    via_node = cluster.members[0]
    cluster.plan = evolve(cluster.plan, nodes={**cluster.plan.nodes, node: cluster.lab.network.hosts[node].address})
    cluster.setup.add_keys(node)
    cluster.setup.write_file(cluster.plan, node)
    cluster.install(node)
    cluster.power_on([node])
    if cluster.setup.election == "raft":
        _add_to_raft(cluster, via_node, node)
    cluster.write_files()
    _wait_for_member_list(cluster)


def _remove(cluster: Cluster, planned: Round) -> None:
    node = planned.nodes[0]
    if cluster.setup.election == "raft":
        cluster.run_until_accepted(cluster.members[0], "raft", "remove", node)
        cluster.wait_until_served(without=planned.nodes)
    cluster.power_off([node], is_abrupt=False)
    cluster.erase_disks([node])
    del cluster.kubevip.daemons[node]
    del cluster.kubevip.state[node]
    cluster.plan = evolve(cluster.plan, nodes={name: it for name, it in cluster.plan.nodes.items() if name != node})
    cluster.write_files()
    _wait_for_member_list(cluster)


def _reinstall(cluster: Cluster, planned: Round, *, is_new_hardware: bool = False) -> None:
    """Give a machine an empty disk. With new hardware the operator runs `raft replace`, needed or not."""
    network = cluster.lab.network
    node = planned.nodes[0]
    cluster.power_off([node], is_abrupt=planned.is_abrupt)
    cluster.wait_until_served(without=planned.nodes)
    cluster.erase_disks([node])
    if is_new_hardware:
        host = network.hosts[node]
        network.delete_device(node)
        network.plug(evolve(host, mac=f"02:{planned.number % 256:02x}{host.mac[5:]}"))
    cluster.power_on([node])
    if cluster.setup.election == "raft" and (is_new_hardware or not _rejoins_by_itself(cluster)):
        cluster.run_until_accepted(cluster.list_others([node])[0], "raft", "replace", node)


def _reinstall_quorum(cluster: Cluster, planned: Round) -> None:
    """Give so many members an empty disk that the cluster loses its quorum, and then repair the cluster."""
    cluster.power_off(planned.nodes, is_abrupt=planned.is_abrupt)
    cluster.erase_disks(planned.nodes)
    cluster.power_on(planned.nodes)
    if cluster.setup.election == "raft" and not _rejoins_by_itself(cluster):
        cluster.power_off(planned.nodes, is_abrupt=False)
        _recover_without(cluster, planned.nodes)


def _recover(cluster: Cluster, planned: Round) -> None:
    cluster.power_off(planned.nodes, is_abrupt=planned.is_abrupt)
    cluster.erase_disks(planned.nodes)
    _recover_without(cluster, planned.nodes)


def _recover_without(cluster: Cluster, lost: Sequence[str]) -> None:
    """Recover the cluster without the `lost` members, which are powered off, and then add them again."""
    kept = cluster.list_others(lost)
    chosen = max(kept, key=lambda node: cluster.kubevip.read_status(node).elections[0].term or 0)
    cluster.stop([chosen])
    cluster.run(chosen, "raft", "recover", "--keep", ",".join(kept), "--yes")
    cluster.start([chosen])
    cluster.wait_until_served(without=lost)
    for node in lost:
        cluster.power_on([node])
        _add_to_raft(cluster, chosen, node)
    _wait_for_member_list(cluster)


def _change_version(cluster: Cluster, planned: Round) -> None:
    """Upgrade or roll back the nodes one at a time."""
    for node in planned.nodes:
        cluster.upgraded ^= {node}
        cluster.install(node)
        if cluster.setup.election in _HOT_UPGRADE:
            cluster.upgrade(node)
        else:
            cluster.stop([node])
            cluster.start([node])
        cluster.wait_until_ready()


def _add_to_raft(cluster: Cluster, via_node: str, node: str) -> None:
    cluster.run_until_accepted(via_node, "raft", "add", node, "--address", str(cluster.plan.nodes[node]))


def _rejoins_by_itself(cluster: Cluster) -> bool:
    """Return whether a member with an empty disk needs no command. Another installation may need one."""
    is_current = all(cluster.find_program(node) == THIS_INSTALLATION for node in cluster.members)
    return is_current and cluster.setup.keys is not None


def _wait_for_member_list(cluster: Cluster) -> None:
    """Wait until each member uses the members and addresses of the configuration files."""
    wanted = {name: str(address) for name, address in cluster.plan.nodes.items()}

    def find_difference() -> str:
        for node in cluster.members:
            rows = [row for election in cluster.kubevip.read_status(node).elections for row in election.members]
            listed = {row.name: row.address.rpartition(":")[0] for row in rows}
            if listed != wanted:
                return f"{node} lists the members {listed} instead of {wanted}"
        return ""

    if cluster.setup.election == "raft":
        cluster.wait_for(find_difference)
    elif cluster.setup.election == "vrrp":
        # New members may restart this election. That interruption belongs to this round, not to the next one.
        for node in cluster.members:
            cluster.run_until_accepted(node, "reload")


ACTIONS: Mapping[str, Callable[[Cluster, Round], None]] = {
    "failover": _fail_over,
    "move": _move,
    "drain": _drain,
    "restart": _restart,
    "reboot": _reboot,
    "edit": _edit,
    "reload": _reload,
    "flush": _flush,
    "delete-interface": _delete_interface,
    "dead-vlan": kill_vlan,
    "link-bounce": bounce_link,
    "delete-route": delete_route,
    "stranger": add_stranger,
    "new-address": _change_addresses,
    "add": _add,
    "remove": _remove,
    "reinstall": _reinstall,
    "replace": partial(_reinstall, is_new_hardware=True),
    "reinstall-quorum": _reinstall_quorum,
    "recover": _recover,
    "rolling-edit": roll_edits,
    "snapshot": restore_snapshot,
    "clone": run_clone,
    "upgrade": _change_version,
    "rollback": _change_version,
}
"""All actions by name, except the random faults."""
