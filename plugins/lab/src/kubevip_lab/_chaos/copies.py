"""The actions of `kubevip lab chaos` that copy a machine's disk: a rollback to a snapshot, and a clone."""

from __future__ import annotations

import shutil
from contextlib import contextmanager, suppress
from time import monotonic
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip.errors import KubevipError
from kubevip_lab._network.lab import other_address
from kubevip_lab._subjects.kubevip import THIS_INSTALLATION

if TYPE_CHECKING:
    from collections.abc import Generator
    from pathlib import Path

    from kubevip_lab._chaos.cluster import Cluster
    from kubevip_lab._chaos.rounds import Round
    from kubevip_lab._network.daemon import Daemon
    from kubevip_lab._network.host import Host

_CLONE = "clone"
_CLONE_SECONDS = 4.0  # for each step while both copies run


def restore_snapshot(cluster: Cluster, planned: Round) -> None:
    """Take a snapshot of a running machine, let the cluster go on, and roll the machine back."""
    node = planned.nodes[0]
    if not _notices_copies(cluster):
        return
    state = cluster.kubevip.state[node]
    snapshot = cluster.setup.directory / "snapshot"
    cluster.report_line(f"taking a snapshot of {node}")
    _copy_disk(state, snapshot)
    for holder in (node, cluster.list_others([node])[0]):
        cluster.move_address(planned.address, holder)
    if not planned.is_abrupt:
        cluster.power_off([node], is_abrupt=False)
        cluster.power_on([node])
        cluster.wait_until_ready()
    cluster.power_off([node], is_abrupt=planned.is_abrupt)
    cluster.report_line(f"rolling {node} back")
    # The history is no part of the election, and the lab compares it with all that the client has seen.
    shutil.copy(state / "history.jsonl", snapshot)
    _copy_disk(snapshot, state)
    cluster.power_on([node])
    _replace_if_insecure(cluster, node)


def run_clone(cluster: Cluster, planned: Round) -> None:
    """Start a clone beside a running machine. The clone must not hold. Then start both at the same time."""
    node = planned.nodes[0]
    if not _notices_copies(cluster):
        return
    cluster.move_address(planned.address, node)
    with _cloned(cluster, node) as clone:
        clone.start()
        cluster.monitor.watch_holders(2 * _CLONE_SECONDS)
        vip = cluster.monitor.vips[planned.address]
        holders = cluster.monitor.find_holders(vip)
        if len(holders) != 1 or holders == [_CLONE]:
            raise KubevipError(f"beside the clone of {node}, {' and '.join(holders) or 'no node'} answers for {vip}")
    cluster.wait_until_ready()

    cluster.stop([node])
    with _cloned(cluster, node) as clone:
        clone.start()
        cluster.kubevip.daemons[node].start()
        for other in cluster.list_others([node]):  # each copy gets the chance to hold, under each leader
            cluster.monitor.watch_holders(_CLONE_SECONDS)
            with suppress(KubevipError):  # the leader may not reach the copy that takes part
                cluster.run(other, "move", cluster.name_group(planned.address), node)
            cluster.stop([other])
            cluster.start([other])
    _replace_if_insecure(cluster, node)
    cluster.wait_until_ready()
    cluster.watch(_CLONE_SECONDS)  # until the members have recorded the last failover
    cluster.audited_since = monotonic()  # the histories call the clone by the name of the original


def _notices_copies(cluster: Cluster) -> bool:
    """Return whether all members run this installation. Otherwise report that the round is skipped."""
    is_current = all(cluster.find_program(node) == THIS_INSTALLATION for node in cluster.members)
    if not is_current:
        cluster.report_line("skipped, because a member runs another version")
    return is_current


def _replace_if_insecure(cluster: Cluster, node: str) -> None:
    if cluster.setup.election == "raft" and cluster.setup.keys is None:
        cluster.monitor.watch_holders(_CLONE_SECONDS)  # until the member has its new disk id, if it needs one
        cluster.run_until_accepted(cluster.list_others([node])[0], "raft", "replace", node)


def _copy_disk(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.sock", "*.new"))


@contextmanager
def _cloned(cluster: Cluster, node: str) -> Generator[Daemon]:
    """Yield the daemon of a clone with the node's disk and IP address, not started. Power the clone off afterwards.

    As in any address conflict, the neighbours disagree: one member reaches the clone, and all other hosts the original.
    """
    network = cluster.lab.network
    original = network.hosts[node]
    clone = _plug_clone(cluster, original)
    setup = evolve(cluster.setup, directory=cluster.setup.directory / _CLONE)
    _copy_disk(cluster.kubevip.state[node], setup.directory / node)
    setup.write_file(cluster.plan, node)
    daemon = setup.make_daemon(cluster.plan, evolve(clone, name=node), THIS_INSTALLATION)
    misled = cluster.list_others([node])[-1]
    neighbours = network.hosts.keys() - {node, _CLONE}
    cluster.report_line(f"cloning {node}; {misled} reaches only the clone")
    for name in neighbours:
        network.pin_neighbour(name, clone if name == misled else original)
    try:
        yield daemon
    finally:
        cluster.report_line("powering off the clone")
        network.cut(_CLONE)
        daemon.kill()
        network.forget_addresses(_CLONE)
        network.flush_firewall(_CLONE)
        network.delete_device(_CLONE)
        for name in neighbours:
            network.forget_neighbour(name, original)


def _plug_clone(cluster: Cluster, original: Host) -> Host:
    """Connect the clone's host, with the original's IP address and a MAC address of its own."""
    network = cluster.lab.network
    if _CLONE not in network.hosts:
        network.add_host(_CLONE, other_address(original.address))  # for now, an address that is free
        network.add_second_device(_CLONE)
        network.forward(_CLONE)
        network.delete_device(_CLONE)
    clone = evolve(network.hosts[_CLONE], address=original.address, mac=f"02:c1{original.mac[5:]}")
    network.plug(clone)
    return clone
