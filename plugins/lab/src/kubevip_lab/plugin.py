"""Registers the command `kubevip lab`, and defines and validates the options of its subcommands.

The lab runs a kubevip cluster in network namespaces on this machine, injects faults into the holder, and measures the
outages. The subcommands themselves are in `_commands`, which is imported only when one of them runs.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
from typing import TYPE_CHECKING

from kubevip import Command, hookimpl
from kubevip.errors import KubevipError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip.control import Client

FAULT_NAMES = ("term", "kill", "killall", "freeze", "cut", "poweroff", "move", "partition", "nginx")
MANY_FAULTS = ("kill", "crash", "term")
CONNECTION_FAULTS = ("move", "term", "kill", "killall", "freeze", "poweroff", "grow")
PEER_NAMES = ("keepalived", "keepalived-1s", "kube-vip")
GROUPS = ("one", "own")
ELECTIONS = ("raft", "k8s", "etcd", "vrrp")
TIMINGS = ("steady", "relaxed", "quick", "fast")
ACTION_NAMES = (
    *("faults", "failover", "move", "drain", "restart", "reboot", "edit", "reload", "flush", "delete-interface"),
    *("new-address", "add", "remove", "reinstall", "replace", "reinstall-quorum", "recover", "upgrade", "rollback"),
    *("rolling-edit", "snapshot", "clone", "dead-vlan", "link-bounce", "delete-route", "stranger", "apply"),
    "interrupt",
)

INTRODUCTIONS = {
    "demo": "Machines in network namespaces share one virtual IP address, and a client asks for it all the time."
    "\nThe machine that holds the address is stopped, killed, frozen and cut off. This takes about half a minute.",
    "failover": "The machine that holds the address is hit by a fault, again and again; a client measures the outages.",
    "connections": "Clients keep connections open while the holder is hit. No client should hang.",
    "many": "Three machines hold many addresses. A client measures how fast they move when their machine is lost.",
    "chaos": "Random faults and random maintenance hit the machines, in rounds. No address may ever be held by two"
    "\nmachines, and after each round every address and every load balancer has to answer."
    "\nThe status and the history of every machine have to agree with what the client saw.",
    "idle": "Machines are left alone, to measure what kubevip costs while nothing happens.",
    "load": "All CPUs are kept busy. No machine should lose an address.",
    "soak": "An address moves again and again. No process should grow, and no page be wrong.",
    "up": "Machines in network namespaces run until you leave the shell.",
}
"""The introduction that each subcommand prints first."""

#: The actions of `lab chaos` that edit each node's own file, or follow the manual for a list of members.
_FOR_LISTED_MEMBERS = (
    "edit",
    "reload",
    "rolling-edit",
    "reinstall-quorum",
    "recover",
    "clone",
)


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands and their options."""
    commands = parser.add_subparsers(dest="lab_command", required=True, metavar="COMMAND")

    demo = commands.add_parser(
        "demo", help="show failovers: the node with the virtual IP is stopped, killed, frozen and disconnected"
    )

    failover = commands.add_parser("failover", help="inject the same fault repeatedly, and measure the outages")
    failover.add_argument(
        "--fault",
        action="append",
        choices=FAULT_NAMES,
        required=True,
        help="the fault to inject into the node that holds the address; may be given more than once",
    )
    failover.add_argument(
        "--against",
        choices=PEER_NAMES,
        help="measure this product as well; keepalived-1s is keepalived with its default advertisement interval",
    )
    failover.add_argument(
        "--interval",
        type=_seconds,
        default=0.001,
        metavar="TIME",
        help="time between two probes; default and minimum: 1ms",
    )
    failover.add_argument(
        "--keep-open",
        type=_count(0, 10_000),
        default=0,
        metavar="N",
        help="open N connections before each fault, and count how many are closed",
    )
    failover.add_argument(
        "--hold",
        type=_seconds,
        default=0.5,
        metavar="TIME",
        help="repair the fault this long after the failover; default: 500ms",
    )

    connections = commands.add_parser(
        "connections", help="count the open connections that survive, are closed or hang in a failover"
    )
    connections.add_argument(
        "--fault",
        action="append",
        choices=CONNECTION_FAULTS,
        help="the fault to inject, as in `lab failover`; grow adds a backend and moves the address twice;"
        " default: each in turn",
    )
    connections.add_argument(
        "--connections",
        type=_count(1, 2000),
        default=200,
        metavar="N",
        help="number of connections on each of the five paths (tcp, http, nft, holder, direct); default: 200",
    )
    connections.add_argument("--nat", action="store_true", help="put the clients behind a router with NAT")
    connections.add_argument("--ipv6", action="store_true", help="connect over IPv6")

    many = commands.add_parser("many", help="measure how fast thousands of addresses move")
    many.add_argument(
        "--addresses", type=_count(1, 10_000), default=150, metavar="N", help="number of virtual IPs; default: 150"
    )
    many.add_argument(
        "--fault",
        action="append",
        choices=MANY_FAULTS,
        help="the fault to inject: kill kills the control process, crash kills all processes and cuts the link,"
        " term sends SIGTERM; default: each in turn",
    )
    many.add_argument("--ipv6", action="store_true", help="use IPv6 addresses")
    many.add_argument(
        "--groups",
        choices=GROUPS,
        default="one",
        help="one: all addresses are in one group; own: each address has its own group; default: one",
    )
    many.add_argument(
        "--rest",
        type=_count(0, 3600),
        default=5,
        metavar="N",
        help="measure the CPU usage of the idle nodes for N seconds; default: 5",
    )
    many.add_argument(
        "--stress",
        type=_count(0, 86_400),
        default=0,
        metavar="N",
        help="instead of injecting the default faults, edit the configuration, read the status"
        " and keep all CPUs busy for N seconds",
    )
    many.add_argument(
        "--election",
        choices=("raft", "k8s"),
        default="raft",
        help="k8s: the addresses are Services, each with a listener, held by one Lease; default: raft",
    )
    many.add_argument(
        "--against", choices=("keepalived",), help="measure this product as well, with an advertisement every 0.1 s"
    )

    chaos = commands.add_parser(
        "chaos", help="run random faults and maintenance; fail if an address has two holders or none"
    )
    chaos.add_argument(
        "--seed",
        type=_count(0, 2**32 - 1),
        metavar="N",
        help="repeat the rounds of the earlier run that printed this seed",
    )
    chaos.add_argument(
        "--action",
        action="append",
        choices=ACTION_NAMES,
        metavar="NAME",
        help=f"run only this action: {', '.join(ACTION_NAMES)}; may be given more than once; default: all that apply",
    )
    chaos.add_argument(
        "--init",
        action="store_true",
        help="make the cluster with `kubevip init` and `join`, and change it with `apply`",
    )
    chaos.add_argument("--rounds", type=_count(1, 100_000), metavar="N", help="run N rounds, regardless of --seconds")
    chaos.add_argument(
        "--upgrade-from",
        type=_program,
        metavar="PROGRAM",
        help="the `kubevip` program of another installation; the nodes start with that version,"
        " are upgraded to this version, and are rolled back",
    )
    chaos.add_argument(
        "--interval",
        type=_seconds,
        default=0.002,
        metavar="TIME",
        help="time between two probes for split brain; default: 2ms",
    )
    chaos.add_argument("--vips", type=_count(1, 9), default=3, metavar="N", help="number of virtual IPs; default: 3")
    chaos.add_argument(
        "--picture",
        default="kubevip-chaos.svg",
        metavar="FILE",
        help="the SVG file that shows which node held each address when; default: kubevip-chaos.svg",
    )

    idle = commands.add_parser("idle", help="measure CPU time and memory while nothing happens")
    idle.add_argument(
        "--services",
        type=_count(0, 10_000),
        default=0,
        metavar="N",
        help="also serve N Kubernetes Services; needs --election k8s",
    )
    load = commands.add_parser("load", help="keep all CPUs busy; count elections and addresses that were lost")

    soak = commands.add_parser("soak", help="move an address every few seconds for an hour; fail if resources leak")
    soak.add_argument(
        "--minutes",
        type=_count(1, 10_000),
        default=60,
        metavar="N",
        help="duration of the test in minutes; default: 60",
    )
    soak.add_argument(
        "--every", type=_seconds, default=10.0, metavar="TIME", help="time between two moves; default: 10s"
    )

    up = commands.add_parser("up", help="open a shell on a host of the lab, which runs until you leave it")
    up.add_argument(
        "--host",
        default="client",
        metavar="NAME",
        help="the host for the shell: a node (n1, n2, ...), a backend (b1, b2, ...), client,"
        " or watch (which sends ARP probes); default: client",
    )
    up.add_argument("--config", metavar="FILE", help="give all nodes this configuration file")

    for command, rounds in ((failover, 10), (many, 1)):
        command.add_argument(
            "--rounds",
            type=_count(1, 1000),
            default=rounds,
            metavar="N",
            help=f"number of times to inject each fault; default: {rounds}",
        )
    for command, seconds in ((chaos, 120), (idle, 60), (load, 60)):
        command.add_argument(
            "--seconds",
            type=_count(1, 86_400),
            default=seconds,
            metavar="N",
            help=f"duration of the test in seconds; default: {seconds}",
        )
    for command, minimum, nodes in (
        (failover, 1, 3),
        (connections, 3, 3),
        (many, 2, 3),
        (chaos, 3, 5),
        (idle, 1, 3),
        (load, 1, 3),
        (soak, 2, 3),
        (up, 1, 3),
    ):
        command.add_argument(
            "--nodes", type=_count(minimum, 9), default=nodes, metavar="N", help=f"number of nodes; default: {nodes}"
        )
    for command, seconds, condition in (
        (failover, 15, "another node took over"),
        (connections, 15, "another node took over"),
        (many, 60, "the nodes hold all addresses"),
        (chaos, 60, "each step has its result"),  # after an upgrade, a restarted voter may wait up to 49 s
        (idle, 30, "all nodes are ready"),
        (load, 30, "all nodes are ready"),
        (soak, 300, "all nodes are ready again"),
    ):
        command.add_argument(
            "--timeout",
            type=_seconds,
            default=float(seconds),
            metavar="TIME",
            help=f"fail unless {condition} within this time; default: {seconds}s",
        )
    for command in (failover, connections, many, chaos, idle, load, soak, up):
        command.add_argument(
            "--timing",
            type=_parse_timing,
            choices=TIMINGS,
            default="quick",
            help="the timing of raft or VRRP, as `kubevip init` writes it; default: quick",
        )
    for command in (failover, chaos, idle, up):
        command.add_argument(
            "--election",
            choices=ELECTIONS,
            default="raft",
            help="how the nodes elect the holder: by raft, a Kubernetes Lease (k8s), etcd or VRRP; default: raft",
        )
    demo.add_argument(
        "--election",
        choices=("raft", "vrrp"),
        default="raft",
        help="how the nodes elect the holder; raft runs three nodes, vrrp two; default: raft",
    )
    demo.add_argument(
        "--announce",
        choices=("arp", "bgp"),
        default="arp",
        help="how the holder announces the address; bgp starts a BIRD router; default: arp",
    )
    for command in (demo, failover, idle, load, up):
        command.add_argument(
            "--format",
            choices=("original", "native"),
            help="format of the nodes' configuration; default: original, or native if --election needs it",
        )
    for command in (connections, many, chaos, soak):
        command.set_defaults(format="native")
    for command in (demo, failover, connections, many, chaos, idle, load, soak, up):
        command.add_argument(
            "--br-netfilter",
            action="store_true",
            help="pass bridged frames through the packet filter, as on a hypervisor that also runs Docker",
        )
        command.add_argument(
            "--insecure",
            action="store_true",
            help="connect the nodes without TLS; default: TLS with certificates made for this run",
        )
    for command in (demo, failover, connections, many, chaos, idle, load, soak):
        command.add_argument("--logs", metavar="DIR", help="copy the nodes' logs to this directory")
        command.add_argument("--json", action="store_true", help="print only the results, as one JSON object")


def run(args: argparse.Namespace, client: Client) -> int:
    """Run a subcommand, and return its exit status.

    :raises NotPermittedError: the machine refuses something that the lab needs.
    """
    election = getattr(args, "election", "raft")
    timing = getattr(args, "timing", "quick")
    if election != "raft":
        if args.format == "original":
            raise KubevipError(f"--election {election} needs --format native: the original format has no key for it")
        if timing != "quick" and (election != "vrrp" or timing == "fast"):
            raise KubevipError(f"--election {election} has no timing `{timing}`: leave --timing out, or use raft")
        args.format = "native"
    if getattr(args, "announce", "arp") == "bgp":
        if args.format == "original" or election != "raft":
            raise KubevipError("--announce bgp needs the native format and raft; leave out --format and --election")
        args.format = "native"
    if election == "vrrp" and "move" in (getattr(args, "fault", None) or ()):
        raise KubevipError("--fault move: with VRRP, that needs the observer `cluster`, which these nodes lack")
    if getattr(args, "services", 0) and election != "k8s":
        raise KubevipError("--services needs a Kubernetes API: add --election k8s")
    if args.lab_command == "connections":
        args.fault = args.fault or CONNECTION_FAULTS
    if args.lab_command == "chaos":
        args.action = _choose_actions(args)
    args.format = args.format or "original"
    if args.lab_command == "many" and args.ipv6 and args.against:
        raise KubevipError("--ipv6: the lab measures keepalived with IPv4 only; leave out --against")
    if args.lab_command == "many" and election == "k8s" and (args.ipv6 or args.against or args.groups == "own"):
        raise KubevipError(
            "--election k8s measures IPv4 Services of one Lease; leave out --ipv6, --against and --groups"
        )
    if not getattr(args, "json", False):  # before the imports, which take a moment
        print(INTRODUCTIONS[args.lab_command], flush=True)

    from kubevip_lab._commands.run import run_command

    return run_command(args)


def _choose_actions(args: argparse.Namespace) -> list[str]:
    """Return the actions of `lab chaos`: those that were named, or all that apply.

    :raises KubevipError: a named action does not apply.
    """
    needs: dict[str, str] = {}
    if args.election != "raft":
        needs |= dict.fromkeys(("recover", "clone"), "--election raft")
    if args.upgrade_from is None:
        needs |= dict.fromkeys(("upgrade", "rollback"), "--upgrade-from")
    if not args.init:
        needs |= dict.fromkeys(("apply", "interrupt"), "--init")
    elif args.election != "raft" or args.insecure or args.upgrade_from or args.timing == "fast":
        raise KubevipError("--init excludes --election, --insecure, --upgrade-from and --timing fast")
    else:
        needs |= dict.fromkeys(_FOR_LISTED_MEMBERS, "a list of members, which --init does not write")
    named: list[str] = args.action or []
    if "upgrade" not in (named or ACTION_NAMES):
        needs.setdefault("rollback", "--action upgrade")
    if "add" not in (named or ACTION_NAMES) and args.nodes == 3:
        needs["remove"] = "--action add, or more than three nodes"
    for action in named:
        if action in needs:
            raise KubevipError(f"--action {action} needs {needs[action]}")
    return named or [action for action in ACTION_NAMES if action not in needs]


def _program(text: str) -> str:
    found = shutil.which(text)
    if found is None:
        raise argparse.ArgumentTypeError(f"expected a program such as /opt/kubevip/0.2.0/bin/kubevip, got {text!r}")
    return os.path.abspath(found)


def _count(minimum: int, maximum: int) -> type[int]:
    def parse(text: str) -> int:
        if not text.isdigit() or not minimum <= int(text) <= maximum:
            raise argparse.ArgumentTypeError(f"expected a number {minimum}-{maximum}, got {text!r}")
        return int(text)

    return parse  # type: ignore[return-value]  # argparse wants any callable


def _parse_timing(text: str) -> str:
    """Accept both names that a file may have for the timing `quick`."""
    return "quick" if text == "default" else text


def _seconds(text: str) -> float:
    match = re.fullmatch(r"(\d+(?:\.\d+)?)(ms|s)", text)
    if match is None:
        raise argparse.ArgumentTypeError(f"expected a time such as 10ms or 2s, got {text!r}")
    seconds = float(match[1]) * (0.001 if match[2] == "ms" else 1.0)
    if seconds < 0.001:
        raise argparse.ArgumentTypeError(f"expected at least 1ms, got {text!r}")
    return seconds


LAB = Command(
    name="lab",
    summary="try kubevip on this machine: a network in namespaces, faults and measurements",
    category="get started",
    configure=configure,
    run=run,
)


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Provide `kubevip lab`."""
    yield LAB
