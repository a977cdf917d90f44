"""Sets the nodes up as a new user would: with `kubevip init`, `kubevip join`, and then `kubevip apply`."""

from __future__ import annotations

import subprocess
import time
from time import monotonic
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import KubevipError
from kubevip_lab._subjects.kubevip import THIS_INSTALLATION, Kubevip, Setup, Store, native_file

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_lab._network.host import Host
    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network

_READY_SECONDS = 60.0
_POLL_SECONDS = 0.2
_FEWEST_VOTERS = 3
_MOST_VOTERS = 5


@frozen(kw_only=True)
class JoinedSetup(Setup):
    """Each node has a directory of its own for its configuration and keys, as it would have /etc/kubevip."""

    more_plugins: tuple[str, ...] = ()

    def find_file(self, node: str) -> Path:
        """Return the path of a node's configuration."""
        return self.directory / f"{node}-etc" / "config.yaml"

    def list_plugins(self, plan: Plan) -> list[str]:
        """Return the plugins that the nodes load."""
        return [self.election, "arp", "tcp", "http", "nft", "cluster", *self.more_plugins]

    def make_environment(self, node: str) -> dict[str, str]:
        """Return the environment in which a command finds the node's daemon and files."""
        return {**super().make_environment(node), "KUBEVIP_CONFIG": str(self.find_file(node))}

    def write_draft(self, plan: Plan, node: str) -> Path:
        """Write a file for `kubevip apply` on `node`: what `kubevip init` has set up, and the lab's addresses."""
        own = self.find_file(node).read_text()
        lab = native_file(plan)
        start = own[: own.index("\ngroups:" if "\ngroups:" in own else "\nvirtualIPs:")]
        draft = self.directory / f"{node}-draft.yaml"
        draft.write_text(start + lab[lab.index("\ngroups:") :])
        return draft

    def run(self, host: Host, *words: str) -> str:
        """Run a command of kubevip on a machine, and return its output.

        :raises KubevipError: when it fails.
        """
        environment = self.make_environment(host.name)
        with host.start([*self.program, *words], output=subprocess.PIPE, environment=environment) as process:
            output = process.communicate()[0].decode(errors="replace").strip()
        if process.returncode:
            raise KubevipError(f"`kubevip {words[0]}` on {host.name} ended with status {process.returncode}: {output}")
        return output


def prepare_joined(
    network: Network,
    plan: Plan,
    directory: Path,
    timing: str,
    program: tuple[str, ...] = THIS_INSTALLATION,
    more_plugins: tuple[str, ...] = (),
) -> Kubevip:
    """Make the cluster, which is a pair if the plan uses VRRP, and return it with its daemons running.

    :raises KubevipError: when a command fails, or the nodes do not get ready.
    """
    setup = JoinedSetup(
        directory=directory,
        program=program,
        election="vrrp" if plan.uses_vrrp else "raft",
        form="native",
        config=None,
        timing=timing,
        keys=directory,  # the nodes have certificates, which `init` and `join` make
        store=Store(),
        more_plugins=more_plugins,
    )
    subject = Kubevip(setup=setup)
    first = network.hosts[next(iter(plan.nodes))]
    for node in plan.nodes:
        host = network.hosts[node]
        if host is first:
            setup.run(host, "init", str(plan.vip), "--timing", timing, *(["--pair"] if plan.uses_vrrp else []))
        else:
            setup.run(host, "join", str(plan.vip), "--token", setup.run(first, "token"))
        subject.files.append(setup.find_file(node))
        subject.state[node] = directory / node
        subject.daemons[node] = setup.make_daemon(plan, host, setup.program)
        subject.daemons[node].start()
        _wait_for_members(subject)
    setup.run(first, "apply", str(setup.write_draft(plan, first.name)))
    return subject


def find_missing_member(subject: Kubevip) -> str:
    """Return how a node's members or voters differ from those that the running nodes should have; "" if none does."""
    nodes = sorted(subject.state)
    voters = 1 if len(nodes) < _FEWEST_VOTERS else min(len(nodes) - (len(nodes) + 1) % 2, _MOST_VOTERS)
    for node in nodes:
        try:
            status = subject.read_status(node)
        except KubevipError as error:  # a daemon that is starting may answer late
            return f"{node}: {error}"
        for election in (it for it in status.elections if it.provider == "raft"):
            listed = sorted(member.name for member in election.members)
            if (listed, election.voters) != (nodes, voters):
                return (
                    f"{node} lists the members {listed} with {election.voters} voters instead of {nodes} with {voters}"
                )
    return ""


def _wait_for_members(subject: Kubevip) -> None:
    end = monotonic() + _READY_SECONDS
    while trouble := subject.trouble() or find_missing_member(subject):
        if monotonic() > end:
            raise KubevipError(f"after {_READY_SECONDS:g} s, {trouble}")
        time.sleep(_POLL_SECONDS)  # noqa: TID251 -- there is no event loop here
