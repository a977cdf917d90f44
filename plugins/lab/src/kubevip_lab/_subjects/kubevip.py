"""Runs kubevip as the program under test (the subject) of `kubevip lab`: the real `kubevip run` on every node.

This module writes each node's configuration from the `Plan` of the test network, and reads the nodes' status.
"""

from __future__ import annotations

import os
import subprocess
import sys
from typing import TYPE_CHECKING, Literal

from attrs import define, field, frozen

from kubevip.control import Client
from kubevip.errors import ControlError, KubevipError, NoDaemonError
from kubevip.status import ServiceDetail, read_row, read_status
from kubevip_lab._network.daemon import Daemon, command_line
from kubevip_lab._network.host import DEVICE, SECOND_DEVICE
from kubevip_lab._network.lab import BACKEND_PORT, VIP_PORT, second_address
from kubevip_lab._network.subject import Subject
from kubevip_lab._subjects.bird import NODE_AS, ROUTER_ADDRESS, ROUTER_AS
from kubevip_lab._subjects.nginx import pid_file

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip.status import Status
    from kubevip_lab._network.host import Host
    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network

Format = Literal["original", "native"]

LEASE = "kube-system/plndr-svcs-lock"

THIS_INSTALLATION = (sys.executable, "-m", "kubevip_keeper")
"""The command `kubevip` of the installation that runs the lab."""

_STATUS_SECONDS = 2.0
#: The keys that `kubevip init --pair` writes for each timing.
_VRRP_TIMINGS = {
    "quick": "interval: 100ms, ",
    "relaxed": "interval: 400ms, priority: 250, ",
    "steady": "interval: 1400ms, priority: 250, ",
}


@frozen(kw_only=True)
class Counters:
    """The nodes' counters at one moment, read from their status.

    `term` is the highest election term. `tenures` maps each (holder, group) to its term. For each node, `late_renewals`
    counts the late renewals of the fence, and `configured_at` is when it applied its configuration.
    """

    term: int
    tenures: dict[tuple[str, str], int]
    late_renewals: dict[str, int]
    configured_at: dict[str, float]

    def lapses_since(self, before: Counters) -> list[str]:
        """Return a line for each tenure that has ended since an earlier reading, and for each late renewal."""
        ended = [
            f"{node} lost its term {term} of group {group}"
            for (node, group), term in before.tenures.items()
            if self.tenures.get((node, group)) != term
        ]
        return ended + [
            f"{node} renewed its fence too late"
            for node, count in self.late_renewals.items()
            for _ in range(before.late_renewals[node], count)
        ]


@frozen(kw_only=True)
class Store:
    """The server through which the nodes elect, if there is one: the API server's kubeconfig, or etcd's URL."""

    kubeconfig: Path | None = None
    etcd: str | None = None

    def choose_election(self, plan: Plan) -> str:
        """Return the name of the election that the nodes use."""
        if self.kubeconfig is not None:
            return "k8s"
        if self.etcd is not None:
            return "etcd"
        return "vrrp" if plan.uses_vrrp else "raft"


_NO_STORE = Store()


@frozen(kw_only=True)
class Setup:
    """How the nodes are installed; see `prepare_kubevip`. `keys` has a certificate directory for each node."""

    directory: Path
    program: tuple[str, ...]
    election: str
    form: Format
    config: Path | None
    timing: str
    keys: Path | None
    store: Store

    def write_file(self, plan: Plan, node: str) -> Path:
        """Write a node's configuration, and return its path."""
        return self.write_text(node, self.make_text(plan, node))

    def make_text(self, plan: Plan, node: str) -> str:
        """Return a node's configuration."""
        pki = None if self.keys is None else self.keys / node
        nginx = pid_file(self.directory, node) if plan.follows_nginx else None
        # The original format supports neither other elections nor health checks.
        if self.form == "original" and self.election == "raft" and nginx is None:
            return original_file(plan, node, pki, self.timing)
        return native_file(plan, self.timing, pki, self.store, nginx)

    def write_text(self, node: str, text: str) -> Path:
        """Replace a node's configuration, so that a running daemon never reads half of it; return its path."""
        draft = self.directory / f"{node}.new"
        draft.write_text(text)
        return draft.replace(self.find_file(node))

    def find_file(self, node: str) -> Path:
        """Return the path of a node's configuration."""
        return self.directory / f"{node}.yaml"

    def list_plugins(self, plan: Plan) -> list[str]:
        """Return the plugins that the nodes load."""
        plugins = [self.election, "arp", "checks" if plan.follows_nginx else "tcp", *plan.observers]
        plugins += ["bgp"] if plan.is_routed else []
        plugins += ["http", "nft"] if plan.more_balancers else []
        return plugins

    def add_keys(self, node: str) -> None:
        """Make the certificate of a further node, if the nodes use certificates and it has none."""
        if self.keys is not None and not (self.keys / node).exists():
            _run_keys_command("add", node, "--out", str(self.keys))

    def make_environment(self, node: str) -> dict[str, str]:
        """Return the environment in which a command finds the node's daemon."""
        return {**os.environ, "KUBEVIP_STATE_DIR": str(self.directory / node)}

    def make_daemon(self, plan: Plan, host: Host, program: tuple[str, ...]) -> Daemon:
        """Return the daemon of a node, not started."""
        node = host.name
        arguments = [*program, "run", "--config", str(self.config or self.find_file(node))]
        arguments += ["--state-dir", str(self.directory / node), "--node", node]
        if self.config is None:  # a user's file may name any plugin
            arguments += ["--plugins", ",".join(self.list_plugins(plan))]
        if self.keys is None and self.election == "raft":
            arguments.append("--insecure")
        # Unbuffered, so that the log of a killed process is complete.
        environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
        return Daemon(host=host, arguments=arguments, log=self.directory / f"{node}.log", environment=environment)


@define
class Kubevip(Subject):
    """Runs `kubevip run` on each node. Its configuration, log and state are `NODE.yaml`, `NODE.log` and `NODE/`."""

    name: str = "kubevip"
    state: dict[str, Path] = field(factory=dict[str, "Path"])  # each node's state directory
    files: list[Path] = field(factory=list["Path"])
    services: int = 0
    listeners: int = 0
    setup: Setup | None = None

    def read_status(self, node: str) -> Status:
        """Return a node's status.

        :raises KubevipError: its daemon does not answer.
        """
        return read_status(Client(self.state[node], timeout_seconds=_STATUS_SECONDS).request("status"))

    def control_process(self, node: str) -> int | None:
        """Return the keeper's child that runs kubevip. Its other children are adopted orphans."""
        return next((pid for pid in self.daemons[node].children() if b"kubevip\0run\0" in command_line(pid)), None)

    def move(self, node: str, to: str) -> None:
        """Ask the node's daemon to move the first group to another node, as `kubevip move` does.

        :raises KubevipError: the daemon does not answer, or refuses.
        """
        client = Client(self.state[node])
        for group in read_status(client.request("status")).groups[:1]:
            client.request("move", {"group": group.name, "to": to})

    def count_listed(self, node: str) -> int:
        """Return how many connections of other nodes a node knows.

        :raises KubevipError: its daemon does not answer.
        """
        services = read_status(Client(self.state[node]).request("status")).services
        return sum(count for it in services if isinstance(count := it.detail.get("listed_connections"), int))

    def reload(self) -> None:
        """Let every node read its file again.

        :raises KubevipError: a daemon does not answer, or refuses.
        """
        for state_dir in self.state.values():
            Client(state_dir).request("reload")

    def move_command(self, node: str, to: str, number: int) -> tuple[str, ...]:
        """Return the command `kubevip move` for a group."""
        state_dir = str(self.state[node])
        return (sys.executable, "-P", "-m", "kubevip", "move", group_name(number), to, "--state-dir", state_dir)

    def counters(self) -> Counters:
        """Ask every node for its counts.

        :raises KubevipError: a daemon does not answer.
        """
        answers = {node: read_status(Client(state_dir).request("status")) for node, state_dir in self.state.items()}
        return Counters(
            term=max(election.term or 0 for it in answers.values() for election in it.elections),
            tenures={
                (node, group.name): group.term
                for node, it in answers.items()
                for group in it.groups
                if group.is_leading
            },
            late_renewals={
                node: sum(read_row(ServiceDetail, service.detail).late_renewals for service in it.services)
                for node, it in answers.items()
            },
            configured_at={node: it.config.since or 0.0 for node, it in answers.items()},
        )

    def trouble(self) -> str:
        """Return why a node is not ready, or "" if all nodes are ready and agree on the holder of each group."""
        leaders: dict[str, set[str]] = {}
        names = {str(it.host.address): node for node, it in self.daemons.items()}  # VRRP may name a node by its address
        for node in self.state:
            try:
                status = self.read_status(node)
            except (NoDaemonError, ControlError) as error:
                return f"{node}: {error}"
            for election in status.elections:
                if election.voters_heard != election.voters:
                    return f"{node} hears {election.voters_heard} of {election.voters} voters of {election.name}"
                if election.waiting:
                    return f"{node} does not take part in {election.name}: {election.waiting}"
                if election.silent_seconds_left:
                    return f"{node} has just started, and cannot vote in {election.name} yet"
            down = [it for it in status.peers if it.state != "established"]
            if down:
                return f"{node} does not peer with the router: {down[0].problem or 'connecting'}"
            if len(status.vips) < self.services:
                return f"{node} knows {len(status.vips)} virtual IPs, and there are {self.services} Services"
            if not status.groups:
                return f"{node} has no group yet"
            for group in status.groups:
                if not group.leader:
                    return f"{node} knows no leader of {group.name}: {group.problem or 'waiting'}"
                leaders.setdefault(group.name, set()).add(names.get(group.leader, group.leader))
            leading = {group.name for group in status.groups if group.is_leading}
            for vip in status.vips:
                if vip.group in leading and not vip.is_held:
                    return f"{node} leads {vip.group} and does not hold {vip.name}: {vip.health.reason}"
            if leading and (listening := sum(it.is_listening for it in status.listeners)) < self.listeners:
                return f"{node} listens for {listening} of {self.listeners} Services"
        split = [f"{', '.join(sorted(seen))} in {group}" for group, seen in leaders.items() if len(seen) > 1]
        return f"the nodes follow different leaders: {split[0]}" if split else ""


def prepare_kubevip(
    network: Network,
    plan: Plan,
    directory: Path,
    form: Format = "original",
    config: Path | None = None,
    timing: str = "quick",
    *,
    is_insecure: bool = False,
    store: Store = _NO_STORE,
    program: tuple[str, ...] = THIS_INSTALLATION,
) -> Kubevip:
    """Write the nodes' configuration below `directory`, and return the subject without starting it.

    :param config: a configuration for all nodes instead of the generated ones. It must name its own certificates.
    :param timing: the timing profile of raft or VRRP.
    :param is_insecure: run raft without TLS. By default, certificates are created for this run.
    :param store: the server through which the nodes elect. Without one they use raft, or VRRP if the plan says so.
    :param program: the `kubevip` command that the nodes run.
    :raises KubevipError: the certificates cannot be created.
    """
    election = store.choose_election(plan)
    speaks_raft = config is None and election == "raft" and len(plan.nodes) > 1
    setup = Setup(
        directory=directory,
        program=program,
        election=election,
        form=form,
        config=config,
        timing=timing,
        keys=make_keys(plan, directory / "keys") if speaks_raft and not is_insecure else None,
        store=store,
    )
    subject = Kubevip(services=plan.services, listeners=plan.services if plan.balances_services else 0, setup=setup)
    for node in plan.nodes:
        if config is None:
            subject.files.append(setup.write_file(plan, node))
        subject.state[node] = directory / node
        subject.state[node].mkdir(mode=0o700, exist_ok=True)
        subject.daemons[node] = setup.make_daemon(plan, network.hosts[node], program)
    return subject


def make_keys(plan: Plan, directory: Path) -> Path:
    """Create the nodes' certificates as a user would, unless `directory` exists. Return `directory`.

    :raises KubevipError: when that fails.
    """
    if not directory.exists():
        _run_keys_command("init", "--members", ",".join(plan.nodes), "--out", str(directory))
    return directory


def _run_keys_command(*words: str) -> None:
    result = subprocess.run([*THIS_INSTALLATION, "raft", "keys", *words], capture_output=True, text=True, check=False)
    if result.returncode:
        raise KubevipError(f"cannot create the nodes' certificates: {result.stderr.strip()}; or try --insecure")


def original_file(plan: Plan, node: str, pki: Path | None = None, timing: str = "quick") -> str:
    """Return a node's configuration in the original format. `pki` is the directory of its certificates."""
    others = [name for name in plan.nodes if name != node]
    lines = [
        "localPeer:",
        f"  id: {node}",
        f"  address: {plan.nodes[node]}",
        "  port: 10000",
        "remotePeers:" if others else "remotePeers: []",
    ]
    for name in others:
        lines += [f"- id: {name}", f"  address: {plan.nodes[name]}", "  port: 10000"]
    lines += [
        f"vip: {plan.vip}",
        "gratuitousARP: true",
        f"singleNode: {str(not others).lower()}",
        f"startAsLeader: {str(node == next(iter(plan.nodes))).lower()}",
        f"interface: {DEVICE}",
        f"timing: {write_timing(timing)}",
        "loadBalancers:",
        "- name: Lab HTTP service",
        "  type: tcp",
        f"  port: {VIP_PORT}",
        "  bindToVip: true",
        "  backends:",
    ]
    for address in plan.backends.values():
        lines += [f"  - port: {BACKEND_PORT}", f"    address: {address}"]
    if pki is not None:
        lines.append(f"pki: {pki}")
    return "\n".join(lines) + "\n"


def group_name(number: int) -> str:
    """Return the name, in the native format, of the virtual IP with this number from 0 and of its group."""
    return "web" if number == 0 else f"vip{number + 1}"


def write_timing(profile: str) -> str:
    """Return the value of raft's key `timing`, in a form that a node reads before its upgrade, too."""
    return {"steady": "{heartbeat: 200ms, promise: 2900ms} # steady", "quick": "default"}.get(profile, profile)


def native_file(
    plan: Plan,
    timing: str = "quick",
    pki: Path | None = None,
    store: Store = _NO_STORE,
    nginx: Path | None = None,
) -> str:
    """Return a node's configuration in the native format. Only `pki`, the certificate directory, differs by node.

    `nginx` is the pid file of a process that must run on the holder.
    """
    check = "" if nginx is None else f", healthCheck: {{type: process, pidFile: {nginx}}}"
    kubeconfig = store.kubeconfig
    election = store.choose_election(plan)
    if election == "raft" and len(plan.nodes) == 1:
        election = "single"
    members = ", ".join(f"{{name: {name}, address: {address}}}" for name, address in plan.nodes.items())
    lines = ["apiVersion: kubevip/v1", "cluster: lab"]
    if election == "raft":
        lines += ["elections:", "  raft:", f"    members: [{members}]", f"    timing: {write_timing(timing)}"]
        if pki is not None:
            lines.append(f"    pki: {pki}")
    if election == "vrrp":
        lines += ["elections:", f"  vrrp: {{id: 77, interface: {DEVICE}, {_VRRP_TIMINGS[timing]}members: [{members}]}}"]
    if store.etcd is not None:
        lines += ["elections:", f"  etcd: {{endpoints: {store.etcd}}}"]
    if kubeconfig is not None:
        lines += ["elections:", f"  k8s: {{lease: {LEASE}, kubeconfig: {kubeconfig}}}"]
        if plan.services:
            balance = "balance: kubevip, " if plan.balances_services else ""
            source = f"{{mode: services, {balance}group: web, interface: {DEVICE}, kubeconfig: {kubeconfig}}}"
            lines += ["sources:", f"  k8s: {source}"]
    if plan.observers:
        lines.append(f"observers: {{{', '.join(f'{name}: {{}}' for name in plan.observers)}}}")
    where = f"interface: {DEVICE}"
    if plan.is_routed:
        where = "interface: lo, announce: [address, bgp]"
        lines += ["announcers:", f"  bgp: {{asn: {NODE_AS}, peers: [{{address: {ROUTER_ADDRESS}, asn: {ROUTER_AS}}}]}}"]
    vips = {group_name(number): vip for number, vip in enumerate((plan.vip, *plan.more_vips))}
    groups = {name: group_name(0) if plan.is_one_group else name for name in vips}
    lines += [
        "groups:",
        *(f"  {name}: {{election: {election}{check}}}" for name in dict.fromkeys(groups.values())),
        "virtualIPs:",
        *(f"- {{name: {name}, address: {vip}, {where}, group: {groups[name]}}}" for name, vip in vips.items()),
    ]
    for number, group in enumerate(dict.fromkeys(groups.values()) if plan.has_second_device else ()):
        where = f"address: {second_address(number)}, interface: {SECOND_DEVICE}"
        lines.append(f"- {{name: {group}-second, {where}, group: {group}}}")
    if not plan.backends:
        return "\n".join(lines) + "\n"
    lines += [
        "loadBalancers:",
        "- name: web",
        "  type: tcp",
        f"  port: {VIP_PORT}",
        "  bindTo: [web]",
        "  backends:",
        *(f"  - {{address: {address}, port: {BACKEND_PORT}}}" for address in plan.backends.values()),
        *plan.more_balancers,
    ]
    return "\n".join(lines) + "\n"
