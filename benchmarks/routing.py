"""How long a client behind a BIRD router gets no answer when a node that announces by BGP fails; BIRD as the peer.

`make bench-routing`, or python benchmarks/routing.py [--json FILE] [--rounds N] [--case NAME]. Three nodes, the router
and the client share this machine, in namespaces. Needs root and the package bird2.

    holder    raft and no BFD: a move; the control process killed; the control process frozen; the link cut
    anycast   BFD of 100 ms x 3: all processes of a node killed; its link cut; a drain; the shares; a node's cost
    bird      the same faults and cost with BIRD on the nodes in the place of kubevip
    many      1,000 addresses of one holder, whose control process is killed

A silence is the longest time between two answers to a ping every millisecond; with anycast, of a client whom the router
sends to the node that fails. The last of 1,000 addresses counts from the kill until the router has the last route to
the next holder, which announces only addresses that answer. The router does not see a cut link lose its carrier.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from itertools import pairwise
from pathlib import Path
from typing import Any

from attrs import asdict, evolve
from memory import count_megabytes
from report import Row, argument_parser, publish, row

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_lab._network.daemon import send
from kubevip_lab._network.lab import BACKEND_PORT, Lab, Plan, open_lab, plan
from kubevip_lab._network.network import Network
from kubevip_lab._network.sandbox import call
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._subjects.bird import NODE_AS, ROUTER, ROUTER_ADDRESS, ROUTER_AS, make_bird, open_router
from kubevip_lab._subjects.kubevip import Kubevip, prepare_kubevip
from kubevip_lab._watch.usage import usage

ROUTED = IPv4Network("198.18.0.0/16")
VIP = ROUTED[1]
ECHO_REQUEST = bytes.fromhex("0800f7ff00000000")
# the last: a node counts as fit again after 3 s
WATCH_SECONDS = 1.5
REST_SECONDS = 10.0
CALM_SECONDS = 4.0
CONNECTIONS = 3000
RTMGRP_IPV4_ROUTE = 0x40
RTM_NEWROUTE = 24
SO_RCVBUFFORCE = 33


def wait_for(find_missing: Callable[[], str]) -> None:
    end = time.monotonic() + 60
    while missing := find_missing():
        if time.monotonic() > end:
            raise KubevipError(f"not ready within a minute: {missing}")
        time.sleep(0.5)  # noqa: TID251


def write_file(what: Plan, election: str, count: int) -> str:
    is_anycast = election == "anycast"
    members = [{"name": name, "address": str(address)} for name, address in what.nodes.items()]
    peer = {"address": str(ROUTER_ADDRESS), "asn": ROUTER_AS, "bfd": {"interval": "100ms"} if is_anycast else None}
    routed = {"group": "web", "interface": "lo", "announce": ["address", "bgp"]}
    backends = [{"address": str(it), "port": BACKEND_PORT} for it in what.backends.values()]
    balancer = {"name": "web", "type": "tcp", "port": 80, "bindTo": ["v0"], "backends": backends}
    return json.dumps(
        {
            "apiVersion": "kubevip/v1",
            "elections": {election: {} if is_anycast else {"members": members}},
            "announcers": {"bgp": {"asn": NODE_AS, "peers": [peer]}},
            "virtualIPs": [{"name": f"v{it}", "address": str(VIP + it), **routed} for it in range(count)],
            "loadBalancers": [balancer] if backends else [],
        }
    )


def prepare_bird(network: Network, what: Plan, directory: Path) -> Kubevip:
    protocols = (
        'protocol direct { interface "lo"; ipv4; }\n'
        f"protocol bgp {{ local as {NODE_AS}; neighbor {ROUTER_ADDRESS} as {ROUTER_AS}; direct; bfd on;\n"
        "  connect delay time 1; connect retry time 2; error wait time 1, 1; ipv4 { import none; export all; }; }\n"
    )
    for node in what.nodes:
        network.hosts[node].start(["ip", "address", "add", str(VIP), "dev", "lo"]).wait()
    return Kubevip(daemons={it: make_bird(network.hosts[it], directory, protocols) for it in what.nodes}, name="BIRD")


@contextmanager
def open_site(election: str, count: int = 1) -> Generator[Lab]:
    """Yield a lab behind a router; `election` "" runs BIRD on the nodes."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kubevip-routing-")))

        def make(network: Network, what: Plan) -> Kubevip:
            stack.enter_context(open_router(network, what, directory, [ROUTED], has_bfd=election != "raft"))
            if not election:
                return prepare_bird(network, what, directory)
            (directory / "config.yaml").write_text(write_file(what, election, count))
            return prepare_kubevip(network, what, directory, "native", directory / "config.yaml")

        yield stack.enter_context(open_lab(plan(backends=int(election == "anycast")), make))


def ask_router(lab: Lab, *words: str) -> Any:
    asking = lab.network.hosts[ROUTER].start(["ip", "-json", "route", *words], output=subprocess.PIPE)
    with suppress(ValueError):
        return json.loads(asking.communicate()[0])
    return []


def find_routes(lab: Lab) -> list[set[str]]:
    """Return the nodes to which the router sends each address."""
    nodes = {str(lab.network.hosts[it].address): it for it in lab.nodes}
    routes = ask_router(lab, "show", "protocol", "bird")
    return [{nodes[hop["gateway"]] for hop in it.get("nexthops", [it])} for it in routes]


def ask_node(lab: Lab, node: str, verb: str = "status", **arguments: object) -> Any:
    assert isinstance(lab.subject, Kubevip)
    return Client(lab.subject.state[node]).request(verb, arguments)


def find_control(lab: Lab, node: str) -> int:
    if (pid := lab.subject.control_process(node)) is None:
        raise KubevipError(f"{node} has no control process")
    return pid


def wait_until_calm(lab: Lab, holders: int, count: int = 1) -> str:
    """Wait until all nodes take part; return the node that has the client's pings."""

    def find_missing() -> str:
        for node in () if lab.subject.name == "BIRD" else lab.nodes:
            try:
                if problems := [
                    it for it in ask_node(lab, node)["problem_details"] if it["kind"] != "election-warning"
                ]:
                    return f"{node}: {problems[0]['message']}"
            except KubevipError as error:
                return f"{node}: {error}"
        found = sum(len(it) == holders for it in find_routes(lab))
        return "" if found == count else f"the router has {found} of {count} routes"

    wait_for(find_missing)
    time.sleep(CALM_SECONDS)  # noqa: TID251
    wait_for(find_missing)
    (route,) = ask_router(lab, "get", str(VIP), "from", "10.78.0.2", "iif", "e1", "ipproto", "icmp")
    return next(it for it in lab.nodes if str(lab.network.hosts[it].address) == route["gateway"])


def measure_silence(lab: Lab, inject: Callable[[], object]) -> float:
    """Ping in a process of its own while the fault happens; return the longest silence in milliseconds."""
    reading, writing = os.pipe()
    if (pinger := os.fork()) == 0:
        with suppress(OSError):
            os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(2))
        with lab.client.entered():
            pings = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
        answers = list[float]()
        end = time.monotonic() + WATCH_SECONDS
        while (now := time.monotonic()) < end:
            pings.sendto(ECHO_REQUEST, (str(VIP), 0))
            while select.select([pings], [], [], max(now + 0.001 - time.monotonic(), 0))[0]:
                if pings.recv(100)[20] == 0:  # an echo reply, and no error
                    answers.append(time.monotonic())
        os.write(writing, str(max(b - a for a, b in pairwise([end - WATCH_SECONDS, *answers, end]))).encode())
        os._exit(0)
    time.sleep(0.2)  # noqa: TID251
    inject()
    os.waitpid(pinger, 0)
    os.close(writing)
    with open(reading) as result:
        return 1000 * float(result.read())


def measure_faults(lab: Lab, holders: int, rounds: int, faults: dict[str, str]) -> list[Row]:
    rows: list[Row] = []
    for case, name in faults.items():
        silences: list[float] = []
        for _ in range(rounds):
            node = wait_until_calm(lab, holders)
            fault = FAULTS[name]
            if name == "freeze":  # the control process alone, so that its speaker lives
                inject: Callable[[], object] = partial(send, [find_control(lab, node)], signal.SIGSTOP)
            else:
                inject = partial(fault.inject, lab, node)
            silences.append(measure_silence(lab, inject))
            fault.repair(lab, node)
        rows.append(row(case, silences, "ms", subject=lab.subject.name))
    return rows


def measure_cost(lab: Lab) -> list[Row]:
    nodes = [it.tree() for it in lab.subject.daemons.values()]
    before = [sum(usage(it).cpu_seconds for it in pids) for pids in nodes]
    time.sleep(REST_SECONDS)  # noqa: TID251
    used = [sum(usage(it).cpu_seconds for it in pids) - then for pids, then in zip(nodes, before, strict=True)]
    memory = [count_megabytes(pids) for pids in nodes]
    return [
        row("idle node: CPU", [100 * it / REST_SECONDS for it in used], "%", subject=lab.subject.name),
        row("idle node: memory", memory, "MB", subject=lab.subject.name),
    ]


def connect(lab: Lab) -> bool:
    """Open one connection; return whether it was accepted at the first attempt."""
    with lab.client.entered(), suppress(OSError), socket.create_connection((str(VIP), 80), timeout=0.9):
        return True
    return False


def measure_holder(rounds: int) -> list[Row]:
    faults = {"moved": "move", "control process killed": "kill", "control process frozen": "freeze", "cut off": "cut"}
    with open_site("raft") as lab:
        return measure_faults(lab, 1, rounds, {f"one holder: {case}": name for case, name in faults.items()})


ANYCAST_FAULTS = {"anycast: a node killed": "killall", "anycast: a node cut off": "cut"}


def measure_anycast(rounds: int) -> list[Row]:
    def count_accepted() -> list[int]:
        return [ask_node(lab, it)["listeners"][0]["accepted"] for it in lab.nodes]

    with open_site("anycast") as lab:
        wait_until_calm(lab, 3)
        rows = measure_cost(lab)
        accepted = sum(connect(lab) for _ in range(CONNECTIONS))
        wait_for(lambda: "" if sum(count_accepted()) >= accepted else "the nodes have not counted all connections")
        shares = [100 * it / CONNECTIONS for it in count_accepted()]
        rows += [row(f"anycast: {word} share", [pick(shares)], "%") for word, pick in (("least", min), ("most", max))]
        tried = 0
        failed = list[float]()
        for _ in range(rounds):
            node = wait_until_calm(lab, 3)
            results = list[bool]()
            ask_node(lab, node, "drain")
            end = time.monotonic() + 2 * WATCH_SECONDS
            while time.monotonic() < end:
                results.append(connect(lab))
                time.sleep(0.001)  # noqa: TID251
            ask_node(lab, node, "drain", undo=True)
            tried = tried + len(results)
            failed = [*failed, results.count(False)]
        rows.append(row(f"anycast: a node drained, failed of {tried // rounds} connections", failed, ""))
        return [*rows, *measure_faults(lab, 3, rounds, ANYCAST_FAULTS)]


def measure_bird(rounds: int) -> list[Row]:
    with open_site("") as lab:
        wait_until_calm(lab, 3)
        return [*measure_cost(lab), *measure_faults(lab, 3, rounds, ANYCAST_FAULTS)]


def measure_many(rounds: int, count: int = 1000) -> list[Row]:
    silences: list[float] = []
    with open_site("raft", count) as lab:
        for _ in range(rounds):
            node = wait_until_calm(lab, 1, count)
            with lab.network.hosts[ROUTER].entered():
                news = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
            with news:
                news.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 24)
                news.bind((0, RTMGRP_IPV4_ROUTE))
                news.settimeout(30)
                routed = set[IPv4Address]()
                victim = find_control(lab, node)
                began = time.monotonic()
                send([victim], signal.SIGKILL)
                while len(routed) < count:
                    message = news.recv(4096)
                    if message[4] == RTM_NEWROUTE:
                        routed.add(IPv4Address(message[40:44]))  # RTA_DST follows the headers and RTA_TABLE
                silences.append(1000 * (time.monotonic() - began))
            FAULTS["kill"].repair(lab, node)
    return [row(f"{count} addresses: control process killed, the last", silences, "ms")]


CASES = {"holder": measure_holder, "anycast": measure_anycast, "bird": measure_bird, "many": measure_many}


def run_case(name: str, rounds: int) -> list[Row]:
    return [Row(**it) for it in call(lambda: [asdict(it) for it in CASES[name](rounds)])]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("--case", action="append", choices=CASES, help="default: all")
    options = parser.parse_args()
    try:
        measured = [it for name in options.case or CASES for it in run_case(name, options.rounds)]
    except KubevipError as error:
        sys.exit(str(error))
    peers = {it.case: it.median for it in measured if it.subject == "BIRD"}
    publish(
        [
            evolve(it, peer="BIRD", ratio=round(it.median / peers[it.case], 2))
            if it.subject != "BIRD" and peers.get(it.case)
            else it
            for it in measured
        ],
        options.json,
    )
