"""Measures the kernel fence, alone and beside other users of nf_tables. Needs root; touches nothing.

`make bench-fence`, or python benchmarks/fence.py [--json FILE] [--rounds N] [--part NAME]... The parts:

- `costs`: a renewal, a takeover, a withdrawal, an installation, in one process.
- `loads`: three nodes with the timing `quick`. The holder's transactions at rest; then `iptables-restore` loads 100,000
  rules again and again on each node, while a client pings every 2 ms and the holder is stopped or killed. The loads
  have one processor and all else the others, because a kernel that does not preempt keeps it for a whole commit. Needs
  iptables with nf_tables.
- `kube-proxy`: its first sync of 3,000 Services with two endpoints each, as its log tells it, after a restart in the
  mode iptables. By turns on the holder and on a host without kubevip. Needs `make apiserver`.
"""

from __future__ import annotations

import itertools
import json
import math
import os
import re
import ssl
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import yaml
from attrs import asdict, evolve
from report import Row, argument_parser, enter_network_namespace, measure, publish, row

from kubevip_announce_arp._address.assigning.addresses import AddressSocket, Placement
from kubevip_announce_arp._address.assigning.kernel import Kernel, Work
from kubevip_announce_arp._address.fence.fence import Fence
from kubevip_announce_arp._address.fence.tables import TICK_SECONDS, table_name
from kubevip_k8s import ENDPOINT_SLICES, NODES, SERVICES, Resource
from kubevip_k8s_testing.real import find_program
from kubevip_lab._network import sandbox
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.host import Host
from kubevip_lab._network.lab import Lab, open_lab, plan
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import run_round, wait_until_ready
from kubevip_lab._subjects.api_server import ADDRESS, PORT, open_api_server
from kubevip_lab._subjects.kubevip import prepare_kubevip
from kubevip_lab._watch.watch import Watch, open_watch
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket

RULES = 100_000
SERVICE_COUNT = 3000
REST_SECONDS = 10.0
LOAD_SECONDS = 15.0
READY_SECONDS = 60.0
FAULT_ROUNDS = 3
SYNC_ROUNDS = 5


def make_fence(groups: int, addresses: int) -> Fence:
    fence = Fence(WriterSocket(table_name("bench")))
    fence.install()
    members = [(f"g{n % groups}", IPv4Address(0x0A140000 + n).packed) for n in range(addresses)]
    fence.add(members)
    return fence


def costs(rounds: int) -> list[Row]:
    enter_network_namespace()
    print(f"one tick of the kernel is {TICK_SECONDS * 1000:g} ms", flush=True)
    results: list[Row] = []
    for groups, addresses in ((1, 1), (1, 1000), (1, 10000), (100, 1000)):
        fence = make_fence(groups, addresses)
        names = [f"g{n}" for n in range(groups)]
        what = f"renew {groups} group(s) with {addresses} address(es)"

        turns = itertools.count()

        def renew(fence: Fence = fence, names: list[str] = names, turns: Iterator[int] = turns) -> None:
            until = time.monotonic() + 1 + next(turns) % 2  # the fence would skip an unchanged lease
            assert len(fence.renew(dict.fromkeys(names, until)).opened) == len(names)

        results.append(measure(what, rounds, renew))
        results.append(measure(f"  look whether the tables are there ({addresses})", rounds, fence.check))
        if groups == 1:
            results.append(measure(f"  put the tables in place ({addresses})", max(rounds // 50, 5), fence.install))
        fence.close_sockets()
    with tempfile.TemporaryDirectory() as state_dir:
        for addresses in (1, 1000):
            results += takeover(addresses, max(rounds // addresses, 5), Path(state_dir))
    return results


def takeover(addresses: int, rounds: int, state_dir: Path) -> list[Row]:
    """The kernel's part of a takeover and of a withdrawal, by turns."""
    fence = make_fence(1, 0)
    kernel = Kernel(AddressSocket(), fence, 10, state_dir)
    index = int(Path("/proc/net/igmp").read_text().splitlines()[1].split()[0])
    places = tuple(
        Placement(address=IPv4Address(0x0A1E0000 + n), group="g0", index=index, device="lo") for n in range(addresses)
    )
    took: dict[str, list[float]] = {"take over": [], "withdraw": []}
    for _ in range(rounds):
        started = time.perf_counter()
        until = {"g0": time.monotonic() + 3}
        outcome = kernel.carry_out(Work(until=until, renew=frozenset(["g0"]), put=places))
        took["take over"].append((time.perf_counter() - started) * 1e6)
        assert not outcome.failed, outcome
        started = time.perf_counter()
        outcome = kernel.carry_out(Work(close=frozenset(["g0"]), remove=places))
        took["withdraw"].append((time.perf_counter() - started) * 1e6)
        assert not outcome.still_up, outcome
    return [row(f"{what} {addresses} address(es), fence and addresses", values, "us") for what, values in took.items()]


@contextmanager
def three_nodes(folder: Path, interval: float) -> Generator[tuple[Lab, Watch, str]]:
    """Yield a lab, a watch that asks at this interval, and the holder."""
    with (
        open_lab(plan(), partial(prepare_kubevip, directory=folder, form="native")) as lab,
        open_watch(lab, interval) as watch,
    ):
        yield lab, watch, wait_until_ready(lab, watch, READY_SECONDS)


def generation(host: Host) -> int:
    with host.entered(), NftablesSocket() as netlink:
        return netlink.generation()


def loads(folder: Path) -> list[Row]:
    banned = "".join(f"-A BANNED -s {IPv4Address(0x0A640000 + n)}/32 -j DROP\n" for n in range(RULES))
    (folder / "rules").write_text(f"*filter\n:BANNED - [0:0]\n{banned}COMMIT\n")
    *others, last = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, others)
    again = [
        "taskset",
        "-c",
        str(last),
        "sh",
        "-c",
        'while iptables-nft-restore "$0"; do :; done',
        str(folder / "rules"),
    ]
    with three_nodes(folder, 0.002) as (lab, watch, holder), ExitStack() as stack:
        host = lab.network.hosts[holder]
        before = generation(host)
        watch.pump(REST_SECONDS)
        rows = [row(f"transactions in {REST_SECONDS:g} s at rest", [generation(host) - before], "")]
        for node in lab.nodes:
            loader = Daemon(host=lab.network.hosts[node], arguments=again, log=folder / "loads.log")
            stack.callback(loader.kill)
            loader.start()
        began = time.monotonic()
        watch.pump(LOAD_SECONDS)
        answered = [answer.number for answer in watch.probers["icmp"].since(began)]
        lost = max(answered) - min(answered) + 1 - len(answered)
        rows.append(row(f"loads on the holder in {LOAD_SECONDS:g} s", [generation(host) - before], ""))
        rows.append(row(f"  pings lost of {len(answered) + lost}", [lost], ""))
        for fault in ("term", "kill"):
            played = [
                run_round(lab, watch, FAULTS[fault], wait_until_ready(lab, watch, READY_SECONDS), READY_SECONDS)
                for _ in range(FAULT_ROUNDS)
            ]
            rows.append(row(f"  {fault}: without an answer", [it.outage_ms for it in played], "ms"))
            rows.append(row(f"  {fault}: two that answer", [it.two_holders_ms for it in played], "ms"))
    return rows


def create(host: Host, kubeconfig: Path, objects: Iterable[tuple[Resource, Mapping[str, object]]]) -> None:
    """Create objects, each given with its resource, as the cluster's administrator."""
    from http.client import HTTPSConnection  # after `report` has moved http.py of this directory out of the way

    token = yaml.safe_load(kubeconfig.read_text())["users"][0]["user"]["token"]
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    context = ssl.create_default_context(cafile=str(kubeconfig.with_name("ca.crt")))
    with host.entered():
        connection = HTTPSConnection(str(ADDRESS), PORT, timeout=30, context=context)
        connection.connect()
    for resource, value in objects:
        body = json.dumps({"kind": resource.kind, "apiVersion": resource.api_version, **value})
        connection.request("POST", resource.path("" if resource is NODES else "kube-system"), body, headers)
        response = connection.getresponse()
        said = response.read()
        assert response.status == 201, said


def services(numbers: range) -> Iterator[tuple[Resource, Mapping[str, object]]]:
    for number in numbers:
        name = f"web{number}"
        ports = [{"port": 80}]
        pods = [{"addresses": [str(IPv4Address(0x0AF40001 + 2 * number + it))]} for it in (0, 1)]
        named = {"name": name, "labels": {"kubernetes.io/service-name": name}}
        yield SERVICES, {"metadata": named, "spec": {"ports": ports}}
        yield ENDPOINT_SLICES, {"metadata": named, "addressType": "IPv4", "ports": ports, "endpoints": pods}


def first_sync(host: Host, kubeconfig: Path, log: Path, pause: Callable[[float], object]) -> float:
    """Start kube-proxy, and return how many seconds its first sync of IPv4 takes."""
    arguments = [str(find_program("kube-proxy")), f"--kubeconfig={kubeconfig}", "--proxy-mode=iptables", "--v=2"]
    arguments += ["--hostname-override=node", "--conntrack-max-per-core=0", "--conntrack-min=0"]
    log.write_text("")
    daemon = Daemon(host=host, arguments=arguments, log=log)
    end = time.monotonic() + READY_SECONDS
    daemon.start()
    try:
        while time.monotonic() < end:
            pause(0.3)
            if said := re.search(r'SyncProxyRules complete" ipFamily="IPv4" elapsed="([\d.]+)(m?)s"', log.read_text()):
                return float(said[1]) / (1000 if said[2] else 1)
        raise AssertionError(f"kube-proxy on {host.name} has not synced: {log.read_text()[-500:]}")
    finally:
        daemon.kill()


def kube_proxy(folder: Path) -> list[Row]:
    assert find_program("kube-proxy"), "no kube-proxy: run `make apiserver`"
    took: dict[str, list[float]] = defaultdict(list)
    with three_nodes(folder, 0.05) as (lab, watch, _), open_api_server(lab.network, folder) as server:
        hosts = lab.network.hosts
        status = {"addresses": [{"type": "InternalIP", "address": str(hosts["n1"].address)}]}
        create(hosts["client"], server.kubeconfig, [(NODES, {"metadata": {"name": "node"}, "status": status})])
        with ThreadPoolExecutor(8) as pool:
            parts = [services(range(first, SERVICE_COUNT, 8)) for first in range(8)]
            adding = [pool.submit(create, hosts["client"], server.kubeconfig, part) for part in parts]
            watch.pump(math.inf, lambda: all(it.done() for it in adding))
        for each in adding:
            each.result()
        for _ in range(1 + SYNC_ROUNDS):  # the first round fills the tables
            holder = wait_until_ready(lab, watch, READY_SECONDS)
            for subject, name in (("kubevip", holder), ("without", "b1")):
                took[subject].append(first_sync(hosts[name], server.kubeconfig, folder / "kube-proxy.log", watch.pump))
    ours, theirs = (row(f"kube-proxy syncs {SERVICE_COUNT} Services", took[it][1:], "s", subject=it) for it in took)
    return [evolve(ours, peer="without", ratio=round(ours.median / theirs.median, 2)), theirs]


def run(part: str, rounds: int) -> list[dict[str, Any]]:  # Any: the fields of `Row`
    # In memory: raft's votes would wait for a disk whose interrupts the loads hold up.
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        if part == "costs":
            rows = costs(rounds)
        elif part == "loads":
            rows = loads(Path(folder))
        else:
            rows = kube_proxy(Path(folder))
    return [asdict(each) for each in rows]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=1000)
    names = ("costs", "loads", "kube-proxy")
    parser.add_argument("--part", action="append", choices=names, help="default: all")
    options = parser.parse_args()
    found = [each for part in options.part or names for each in sandbox.call(partial(run, part, options.rounds))]
    publish([Row(**each) for each in found], options.json)
