"""The actions of `kubevip lab chaos --init` that differ from those for a list of members."""

from __future__ import annotations

import shutil
import subprocess
from functools import partial
from random import Random
from time import monotonic
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip.errors import KubevipError
from kubevip_lab._chaos.checks import plan_edit
from kubevip_lab._network.lab import other_address
from kubevip_lab._subjects.joined import JoinedSetup, find_missing_member

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from kubevip_lab._chaos.checks import Balancer
    from kubevip_lab._chaos.cluster import Cluster
    from kubevip_lab._chaos.rounds import Round

_COMMAND_SECONDS = 120.0
_ROTATION_SECONDS = 20.0  # a rotation of the key takes at least this long


def _apply(cluster: Cluster, planned: Round) -> None:
    """Apply a broken file, two files at once, and a file while a member is off. Then restore the previous version."""
    first, second, absent, *_ = planned.nodes
    _apply_broken_file(cluster, first)
    _apply_at_once(cluster, planned, (first, second))
    before = cluster.balancers

    cluster.power_off([absent], is_abrupt=planned.is_abrupt)
    cluster.wait_until_served(without=[absent])
    cluster.balancers = _edit(cluster, planned, 2)
    cluster.run(first, "apply", str(_write_draft(cluster, first, cluster.balancers)))
    cluster.power_on([absent])
    _wait_for_one_version(cluster)
    cluster.wait_until_ready()
    cluster.move_address(planned.address, absent)

    cluster.run(absent, "apply", "--previous")
    cluster.balancers = before
    _wait_for_one_version(cluster)


def _apply_broken_file(cluster: Cluster, node: str) -> None:
    before = _read_files(cluster)
    broken = [*cluster.balancers, evolve(cluster.balancers[0], name="twice")]  # two on one port
    try:
        cluster.run(node, "apply", str(_write_draft(cluster, node, broken)))
    except KubevipError:
        if _read_files(cluster) == before:
            return
    raise KubevipError("a broken file was accepted, or has changed a member's file")


def _apply_at_once(cluster: Cluster, planned: Round, nodes: Sequence[str]) -> None:
    """Apply a different file on each of the nodes. All members must end with a file whose command has succeeded."""
    setup = _find_setup(cluster)
    edits = {node: _edit(cluster, planned, variant) for variant, node in enumerate(nodes)}
    cluster.report_line(f"`kubevip apply` on {' and '.join(nodes)} at the same time")
    commands: dict[str, subprocess.Popen[bytes]] = {}
    for node, balancers in edits.items():
        arguments = [*setup.program, "apply", str(_write_draft(cluster, node, balancers))]
        commands[node] = cluster.lab.network.hosts[node].start(arguments, environment=setup.make_environment(node))
    cluster.monitor.watch_holders(_COMMAND_SECONDS, lambda: all(it.poll() is not None for it in commands.values()))
    cluster.report_line(f"  exit statuses: {[command.poll() for command in commands.values()]}")
    _wait_for_one_version(cluster)
    text = _read_files(cluster)[nodes[0]]
    applied = [node for node in nodes if commands[node].poll() == 0 and edits[node][-1].write(cluster.plan) in text]
    if not applied:
        raise KubevipError("the members have the file of no command that has succeeded")
    cluster.balancers = edits[applied[0]]
    cluster.wait_until_ready()


def _edit(cluster: Cluster, planned: Round, variant: int) -> list[Balancer]:
    edited = plan_edit(cluster.plan, 3 * planned.number + variant, planned.address)
    return [*(balancer for balancer in cluster.balancers if balancer.name != edited.name), edited]


def _write_draft(cluster: Cluster, node: str, balancers: Sequence[Balancer]) -> Path:
    lines = tuple(balancer.write(cluster.plan) for balancer in balancers[1:])
    return _find_setup(cluster).write_draft(evolve(cluster.plan, more_balancers=lines), node)


def _read_files(cluster: Cluster) -> Mapping[str, str]:
    """Return the members' configurations, without the directories in which they differ."""
    files = {node: _find_setup(cluster).find_file(node) for node in cluster.members}
    return {node: file.read_text().replace(str(file.parent), "") for node, file in files.items()}


def _wait_for_one_version(cluster: Cluster) -> None:
    cluster.wait_for(lambda: "the members have different files" if len({*_read_files(cluster).values()}) > 1 else "")


def _add(cluster: Cluster, planned: Round) -> None:
    node = planned.nodes[0]
    cluster.plan = evolve(cluster.plan, nodes={**cluster.plan.nodes, node: cluster.lab.network.hosts[node].address})
    _join(cluster, node)


def _remove(cluster: Cluster, planned: Round) -> None:
    node = planned.nodes[0]
    cluster.run(node, "leave")
    cluster.power_off([node], is_abrupt=False)
    cluster.erase_disks([node])
    del cluster.kubevip.daemons[node]
    del cluster.kubevip.state[node]
    cluster.plan = evolve(cluster.plan, nodes={name: it for name, it in cluster.plan.nodes.items() if name != node})
    cluster.wait_for(lambda: find_missing_member(cluster.kubevip))


def _reinstall(cluster: Cluster, planned: Round, *, has_new_address: bool = False) -> None:
    """Erase a machine's state, configuration and keys, and let it join again under its name."""
    node = planned.nodes[0]
    cluster.power_off([node], is_abrupt=planned.is_abrupt)
    cluster.wait_until_served(without=planned.nodes)
    cluster.erase_disks([node])
    shutil.rmtree(_find_setup(cluster).find_file(node).parent)
    if has_new_address:
        _change_address(cluster, node)
    _join(cluster, node)


def _join(cluster: Cluster, node: str) -> None:
    cluster.lab.network.restore(node)
    cluster.run_until_accepted(node, *_write_join(cluster, node))
    cluster.install(node)
    cluster.start([node])
    cluster.wait_for(lambda: find_missing_member(cluster.kubevip))


def _write_join(cluster: Cluster, node: str) -> tuple[str, ...]:
    token = _find_setup(cluster).run(cluster.lab.network.hosts[cluster.list_others([node])[0]], "token")
    token_file = cluster.setup.directory / "token"
    token_file.write_text(token)
    return "join", str(cluster.plan.vip), "--token-file", str(token_file)


def _change_addresses(cluster: Cluster, planned: Round) -> None:
    """Change addresses under the running daemons, as DHCP does. A command is needed only if all of them change."""
    voter = cluster.kubevip.read_status(planned.nodes[0]).elections[0].members[0].name
    for node in planned.nodes:
        _change_address(cluster, node)
    if not cluster.list_others(planned.nodes):
        for node in cluster.list_others([voter]):
            cluster.run_until_accepted(node, "raft", "locate", str(cluster.plan.nodes[voter]))
    cluster.wait_for(lambda: find_missing_member(cluster.kubevip) or _find_old_address(cluster))


def _change_address(cluster: Cluster, node: str) -> None:
    address = other_address(cluster.plan.nodes[node])
    cluster.report_line(f"{node} gets the address {address}")
    cluster.plan = evolve(cluster.plan, nodes={**cluster.plan.nodes, node: address})
    cluster.lab.network.change_address(node, address)


def _find_old_address(cluster: Cluster) -> str:
    for node in cluster.members:
        for member in cluster.kubevip.read_status(node).elections[0].members:
            if member.address.partition(":")[0] != str(cluster.plan.nodes[member.name]):
                return f"{node} has {member.name} at {member.address}"
    return ""


def _interrupt(cluster: Cluster, planned: Round) -> None:
    """Kill each command that changes the cluster halfway, and then finish its work as the manual says."""
    node = planned.nodes[0]
    other = cluster.list_others([node])[0]
    random = Random(str(planned))

    def kill_halfway(*words: str, latest: float = 1.3) -> None:
        """A command begins to change things at about the time at which its dry run ends."""
        began = monotonic()
        cluster.run(node, *words, "--dry-run")
        cluster.kill_command(node, words, (monotonic() - began) * random.uniform(latest - 0.4, latest))

    balancers = _edit(cluster, planned, 0)
    draft = str(_write_draft(cluster, node, balancers))
    kill_halfway("apply", draft)
    _wait_for_one_version(cluster)
    cluster.run_until_accepted(node, "apply", draft)
    cluster.balancers = balancers
    cluster.wait_until_ready()

    kill_halfway("leave")
    cluster.run(node, "leave", "--force")
    cluster.power_off([node], is_abrupt=False)
    cluster.run_until_accepted(other, "leave", "--lost", node, "--force")  # the killed command may have removed it
    cluster.wait_until_served(without=[node])

    cluster.lab.network.restore(node)
    kill_halfway(*_write_join(cluster, node), latest=1.0)  # it only writes a few files more than its dry run
    _join(cluster, node)
    cluster.wait_until_ready()

    renew = ("raft", "keys", "renew", "--ca")
    cluster.kill_command(node, renew, random.uniform(1.0, _ROTATION_SECONDS))
    cluster.run_until_accepted(other, *renew)


def _find_setup(cluster: Cluster) -> JoinedSetup:
    assert isinstance(cluster.setup, JoinedSetup)
    return cluster.setup


JOINED_ACTIONS: Mapping[str, Callable[[Cluster, Round], None]] = {
    "apply": _apply,
    "add": _add,
    "remove": _remove,
    "reinstall": _reinstall,
    "replace": partial(_reinstall, has_new_address=True),
    "new-address": _change_addresses,
    "interrupt": _interrupt,
}
"""By name, the actions that replace or extend `ACTIONS` in a cluster that `kubevip init` has made."""
