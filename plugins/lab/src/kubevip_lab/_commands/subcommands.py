"""One function for each subcommand of `kubevip lab`, which tests kubevip in a network of namespaces on this machine.

Each function runs inside the sandbox. It makes a `Plan` of the hosts from the command line, builds that network, and
calls the module that measures. The subject is the program under test: kubevip, or a peer (another product, such as
keepalived). `Show` prints the progress.
"""

from __future__ import annotations

import argparse
import math
import os
import signal
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from ipaddress import IPv4Network
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip.errors import KubevipError
from kubevip_lab._chaos.chaos import open_chaos
from kubevip_lab._chaos.checks import plan_balancers
from kubevip_lab._chaos.rounds import plan_rounds
from kubevip_lab._commands.connections import (
    PORT_BY_PATH,
    add_balancers,
    download_through_power_cut,
    measure_connections,
)
from kubevip_lab._commands.demo import TIMEOUT_SECONDS, demonstrate
from kubevip_lab._commands.idle import measure_at_rest
from kubevip_lab._commands.load import run_load
from kubevip_lab._commands.machine import inspect_machine
from kubevip_lab._commands.soak import OBSERVERS, run_soak
from kubevip_lab._network.host import DEVICE
from kubevip_lab._network.lab import IPV6_VIP, VIP, VIP_PORT, open_lab, plan
from kubevip_lab._rounds.comparison import Comparison
from kubevip_lab._rounds.failover import measure
from kubevip_lab._rounds.many import FAULT_DESCRIPTIONS, Many, measure_many
from kubevip_lab._subjects.api_server import FIRST_SERVICE, open_api_server
from kubevip_lab._subjects.bird import ROUTER_ADDRESS, open_router
from kubevip_lab._subjects.etcd_server import open_etcd_server
from kubevip_lab._subjects.joined import prepare_joined
from kubevip_lab._subjects.keepalived import USUAL_SECONDS, prepare_keepalived
from kubevip_lab._subjects.kubevip import THIS_INSTALLATION, Store, prepare_kubevip
from kubevip_lab._subjects.nginx import open_nginx
from kubevip_lab._subjects.peers import PEERS

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Mapping

    from kubevip_lab._network.lab import Lab, Plan
    from kubevip_lab._network.network import Network
    from kubevip_lab._network.subject import Subject
    from kubevip_lab._rounds.failover import Figures
    from kubevip_lab._rounds.show import Result, Show

_DEMO_NODES = {"raft": 3, "vrrp": 2}


def open_shell(lab: Lab, host: str, directory: Path) -> int:
    """Run the user's shell on `host` until it ends; returns its exit status.

    In it `on HOST COMMAND` runs a command on another host and KUBEVIP_LAB names the directory of the nodes' files.

    :raises KubevipError: when there is no such host.
    """
    if host not in lab.network.hosts:
        raise KubevipError(f"--host: there is no host {host!r}; the hosts are {', '.join(lab.network.hosts)}")
    programs = directory / "bin"
    programs.mkdir()
    _write_on_script(programs / "on", lab.network)
    node = lab.nodes[0]
    print(f"This is a shell on {host}; leave it to end the lab. $KUBEVIP_LAB has the nodes' files and logs. Try:")
    print(f"  on {node} ip address show {DEVICE}")
    print(f"  kubevip status --state-dir $KUBEVIP_LAB/{node}", flush=True)
    # Ctrl-C is for the shell's commands. A handler, unlike SIG_IGN, does not pass to the shell.
    signal.signal(signal.SIGINT, lambda number, frame: None)
    environment = {
        **os.environ,
        "KUBEVIP_LAB": str(directory),
        "PATH": f"{programs}:{os.environ.get('PATH', os.defpath)}",
    }
    return lab.network.hosts[host].run_interactively([os.environ.get("SHELL", "/bin/sh")], environment)


def _write_on_script(path: Path, network: Network) -> None:
    """Write the script `on`. The namespaces have no names, so it enters them through the descriptors of PID 1."""
    cases = "".join(f"{host.name}) fd={host.namespace} ;;\n" for host in network.hosts.values())
    names = " ".join(network.hosts)
    path.write_text(
        "#!/bin/sh\n"
        f'case "$1" in\n{cases}*) echo "usage: on HOST COMMAND...; hosts: {names}" >&2; exit 2 ;;\nesac\n'
        'shift\nexec nsenter --net="/proc/1/fd/$fd" "$@"\n'
    )
    path.chmod(0o755)


def keep_up(args: argparse.Namespace, directory: Path) -> None:
    """Run the lab until the user leaves the shell."""
    with _lab(args, plan(args.nodes), directory) as lab:
        open_shell(lab, args.host, directory)


def demo(args: argparse.Namespace, directory: Path, show: Show) -> Result:
    """Inject four faults into the holder in turn, then cut its power during a DSR download."""
    layout = evolve(plan(_DEMO_NODES[args.election]), is_routed=args.announce == "bgp")
    with _lab(args, layout, directory, show.report_progress) as lab:
        result = demonstrate(lab, show)
    if not result.is_good or layout.is_routed:
        return result

    subdirectory = directory / "download"
    subdirectory.mkdir(mode=0o700)
    native = argparse.Namespace(**vars(args) | {"format": "native"})
    try:
        with _lab(native, add_balancers(layout, ["direct"]), subdirectory, lambda text: None) as lab:
            return evolve(result, download=download_through_power_cut(lab, TIMEOUT_SECONDS))
    except KubevipError as error:  # DSR needs kernel features that the rest of the demo does not
        show.report_progress(f"no download by direct server return is shown: {error}")
        return result


def connections(args: argparse.Namespace, directory: Path, show: Show) -> Result:
    """Count the open connections that survive, are closed or hang after each fault."""
    show.report_progress(inspect_machine(directory).describe())
    all_paths = list(PORT_BY_PATH)
    layout = add_balancers(plan(args.nodes), all_paths, is_ipv6=args.ipv6)
    with _lab(args, layout, directory, show.report_progress) as lab:
        return measure_connections(
            lab,
            show,
            faults=args.fault,
            count=args.connections,
            timeout=args.timeout,
            is_ipv6=args.ipv6,
            has_nat=args.nat,
        )


def failover(args: argparse.Namespace, directory: Path, show: Show) -> Result:
    """Measure each fault in a fresh lab, alternating between kubevip and the other product."""
    machine = inspect_machine(directory)
    show.report_progress(machine.describe())
    peers = [None] if args.against is None else [None, args.against]
    cases = [(fault, peer) for fault in args.fault for peer in peers if peer is None or fault not in PEERS[peer].cannot]
    figures: list[Figures] = []
    for fault, peer in cases:
        subdirectory = directory if len(cases) == 1 else directory / f"{fault}-{peer or 'kubevip'}"
        subdirectory.mkdir(mode=0o700, exist_ok=True)
        layout = plan(args.nodes, serves_on_nodes=peer is not None)
        if fault == "nginx":
            layout = evolve(layout, backends={}, follows_nginx=True)
        min_timeout = 0.0 if peer is None else PEERS[peer].min_timeout_seconds
        with _lab(args, layout, subdirectory, show.report_progress, peer) as lab:
            figures.append(
                measure(
                    lab,
                    show,
                    fault=fault,
                    rounds=args.rounds,
                    interval=args.interval,
                    timeout=max(args.timeout, min_timeout),
                    keep_open=args.keep_open,
                    hold=args.hold,
                    timelines=subdirectory if args.logs else None,
                )
            )
    return Comparison(machine=machine, timing=args.timing, figures=tuple(figures))


def many(args: argparse.Namespace, directory: Path, show: Show) -> Result:
    """Measure how fast kubevip moves many addresses, and with `--against` how fast keepalived does."""
    show.report_progress(inspect_machine(directory).describe())
    layout = plan(args.nodes, backends=0, vips=args.addresses)
    layout = evolve(layout, is_one_group=args.groups == "one", uses_br_netfilter=args.br_netfilter)
    if args.ipv6:
        layout = evolve(layout, vip=IPV6_VIP, more_vips=tuple(IPV6_VIP + index for index in range(1, args.addresses)))
    vips = (layout.vip, *layout.more_vips)
    if args.election == "k8s":
        layout = evolve(layout, more_vips=(), services=args.addresses, balances_services=True)
        vips = tuple(FIRST_SERVICE + index for index in range(args.addresses))

    default_faults = [] if args.stress else list(FAULT_DESCRIPTIONS)
    faults = (args.fault or default_faults) * args.rounds
    measure_case = partial(measure_many, rest_seconds=args.rest, timeout=args.timeout, stress_seconds=args.stress)
    with _lab(args, layout, directory, show.report_progress) as lab:
        cases = [measure_case(lab, show, vips, faults=faults)]
    if args.against:
        faults = [fault for fault in faults if fault != "kill"]  # keepalived's parent restarts a killed child
        with open_lab(
            layout, lambda network, layout: prepare_keepalived(network, layout, directory, USUAL_SECONDS)
        ) as lab:
            cases.append(measure_case(lab, show, vips, faults=faults))
    return Many(addresses=args.addresses, groups=args.groups, cases=tuple(cases))


def chaos(args: argparse.Namespace, directory: Path, show: Show) -> Result:
    """Run rounds of random faults and maintenance, then write an SVG timeline of the holders."""
    seed = int.from_bytes(os.urandom(4), "big") if args.seed is None else args.seed
    is_vrrp = args.election == "vrrp"  # one virtual router elects for one group
    layout = evolve(plan(args.nodes, vips=args.vips), uses_vrrp=is_vrrp, is_one_group=is_vrrp, has_second_device=True)
    _, *more_balancers = plan_balancers(layout)  # every lab already has the first load balancer
    layout = evolve(layout, more_balancers=tuple(balancer.write(layout) for balancer in more_balancers))
    show.report_progress(inspect_machine(directory).describe())
    with _lab(args, layout, directory, show.report_progress) as lab:
        show.report_progress(f"seed {seed}: `--seed {seed}` with the same options gives the same rounds again")
        spare = lab.add_spare()
        for node in lab.nodes:
            lab.network.forward(node)  # for `proxy: nft`
        rounds = plan_rounds(seed, args.action, [*layout.nodes], spare, addresses=args.vips, election=args.election)
        seconds = math.inf if args.rounds else args.seconds
        with open_chaos(lab, layout, show, directory, timeout=args.timeout, interval=args.interval) as run:
            run.play(islice(rounds, args.rounds), seconds, ends_with_failover="failover" in args.action)
            result = run.report(seed)
    Path(args.picture).write_text(result.svg())
    show.report_progress(f"{args.picture} shows which node held each address when")
    return result


def idle(args: argparse.Namespace, directory: Path, show: Show) -> Result:
    """Measure the CPU time and memory of an idle cluster."""
    show.report_progress(inspect_machine(directory).describe())
    layout = evolve(plan(args.nodes), services=args.services)
    with _lab(args, layout, directory, show.report_progress) as lab:
        return measure_at_rest(
            lab, show, seconds=args.seconds, timeout=args.timeout, timing=args.timing, services=args.services
        )


def load(args: argparse.Namespace, directory: Path, show: Show) -> Result:
    """Put the nodes under load and count lost addresses."""
    show.report_progress(inspect_machine(directory).describe())
    with _lab(args, plan(args.nodes, is_load=True), directory, show.report_progress) as lab:
        return run_load(lab, show, seconds=args.seconds, timeout=args.timeout, timing=args.timing)


def soak(args: argparse.Namespace, directory: Path, show: Show) -> Result:
    """Move the address repeatedly, and check for resource leaks."""
    show.report_progress(inspect_machine(directory).describe())
    with _lab(args, evolve(plan(args.nodes), observers=OBSERVERS), directory, show.report_progress) as lab:
        return run_soak(lab, show, seconds=60.0 * args.minutes, every=args.every, timeout=args.timeout)


@contextmanager
def _lab(
    args: argparse.Namespace,
    layout: Plan,
    directory: Path,
    report_line: Callable[[str], None] = print,
    peer: str | None = None,
) -> Generator[Lab]:
    """Build the test network, run kubevip or the product `peer` on its nodes, and print what runs where.

    `layout` describes the hosts. Its fields `uses_br_netfilter` and `uses_vrrp` are always taken from the command line.
    """
    layout = evolve(layout, uses_br_netfilter=args.br_netfilter, uses_vrrp=_read_election(args) == "vrrp")
    host_count = len(layout.nodes) + len(layout.backends) + 2  # with the client and the host that probes by ARP
    report_line(f"building a network of {host_count} hosts, each a network namespace")

    # The servers that the nodes depend on can start only after `open_lab` has built the network, but they must stop
    # after the nodes. So their stack is entered first, and filled when `open_lab` calls `prepare_subject`.
    with ExitStack() as servers:
        setup = _Setup(args=args, directory=directory, peer=peer, servers=servers, report_line=report_line)
        with (
            open_lab(layout, setup.prepare_subject) as lab,
            open_nginx(lab, directory) if layout.follows_nginx else nullcontext(),
        ):
            for line in _describe_hosts(lab):
                report_line(line)
            yield lab


def _read_election(args: argparse.Namespace) -> str:
    """Return the value of `--election`. Subcommands without that option use raft."""
    election: str = getattr(args, "election", "raft")
    return election


@frozen(kw_only=True)
class _Setup:
    """Prepares the program under test, and starts the servers that it needs: a BGP router, a Kubernetes API or etcd."""

    args: argparse.Namespace
    directory: Path
    peer: str | None  # the other product to run, such as "keepalived"; None for kubevip
    servers: ExitStack  # stops the servers when the lab ends
    report_line: Callable[[str], None]

    def prepare_subject(self, network: Network, layout: Plan) -> Subject:
        """Start the servers, and return the program under test. `open_lab` then starts it on the nodes."""
        self.report_line(f"starting {self.peer or 'kubevip'} on {', '.join(layout.nodes)}")
        if layout.is_routed:
            self._start_router(network, layout)
        store = self._start_store(network, layout)
        if self.peer is not None:
            return PEERS[self.peer].prepare(network, layout, self.directory, store.kubeconfig)
        return self._prepare_kubevip(network, layout, store)

    def _start_router(self, network: Network, layout: Plan) -> None:
        self.servers.enter_context(open_router(network, layout, self.directory, [IPv4Network(VIP)]))
        self.report_line(
            f"BIRD runs on the router {ROUTER_ADDRESS}; the client reaches {VIP} only by a route that it learns"
        )

    def _start_store(self, network: Network, layout: Plan) -> Store:
        """Start the Kubernetes API server or the etcd server through which the nodes elect, if they need one."""
        election = _read_election(self.args)
        needs_api = election == "k8s" if self.peer is None else PEERS[self.peer].needs_api
        if needs_api:
            api = self.servers.enter_context(open_api_server(network, self.directory, services=layout.services))
            self.report_line(api.description)
            return Store(kubeconfig=api.kubeconfig)
        if election == "etcd" and self.peer is None:
            etcd = self.servers.enter_context(open_etcd_server(network, self.directory))
            self.report_line(f"etcd runs at {etcd}")
            return Store(etcd=etcd)
        return Store()

    def _prepare_kubevip(self, network: Network, layout: Plan, store: Store) -> Subject:
        config_file = getattr(self.args, "config", None)  # only `lab up` has this option
        old_program = getattr(self.args, "upgrade_from", None)  # only `lab chaos` has this option
        timing = getattr(self.args, "timing", "quick")  # `lab demo` lacks this option
        if config_file is None and store.choose_election(layout) == "raft":
            self.report_line(f"raft's timing is `{timing}`; outside the lab, the default is `steady`")
        if getattr(self.args, "init", False):  # only `lab chaos` has this option
            return prepare_joined(network, layout, self.directory, timing)
        return prepare_kubevip(
            network,
            layout,
            self.directory,
            self.args.format,
            Path(config_file).resolve() if config_file else None,
            timing,
            is_insecure=self.args.insecure,
            store=store,
            program=(old_program,) if old_program else THIS_INSTALLATION,
        )


def _describe_hosts(lab: Lab) -> tuple[str, ...]:
    def hosts(names: tuple[str, ...]) -> str:
        return ", ".join(f"{name} {lab.network.hosts[name].address}" for name in names)

    others = (lab.client.name, lab.arp_probe_host.name)
    if not lab.backends:
        return (f"{lab.subject.name} runs on {hosts(lab.nodes)}",)
    return (
        f"{lab.subject.name} runs on {hosts(lab.nodes)}",
        f"the virtual IP is {VIP}; its port {VIP_PORT} is balanced over {hosts(lab.backends)}",
        f"other hosts: {hosts(others)}",
    )


COMMANDS: Mapping[str, Callable[[argparse.Namespace, Path, Show], Result]] = {
    "demo": demo,
    "failover": failover,
    "connections": connections,
    "many": many,
    "chaos": chaos,
    "idle": idle,
    "load": load,
    "soak": soak,
}
"""The subcommands that have a result, by name."""
