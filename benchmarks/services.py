"""What Services of the policy Local ask of the API, and how long each is silent when a node dies while the API is away.

`make bench-services`, or python benchmarks/services.py [--json FILE] [--rounds N] [--services N] [--away HOW ...]
[--seconds N] [--spread]. Three nodes of the lab run what `kubevip manifest daemonset --services` says, with its rights,
beside kube-apiserver and etcd; every Service has an endpoint on each node. Writes are those to Leases that the server
counts. With `--spread` the manifest has that option, and the Services have the policy Cluster.

The API is away in three ways: frozen (SIGSTOP), stopped (its port is closed), refusing (403 to all that the Pods ask).
Meanwhile a client asks all addresses once a second. An address was given up unless one node has held it all the time.
Then the node with most addresses fails, and starts again without the API: its control process is killed, or it crashes
(all processes killed, link cut). The client asks as in `make bench-many`, and is right to 4 ms. When the API is back,
a new Service has to answer.

Needs root, and `make apiserver` once.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import yaml
from attrs import asdict
from report import Row, argument_parser, publish, row

from cluster import FIRST_ADDRESS, START_SECONDS, Cluster, manifest, open_cluster, path_of, wait_for
from kubevip_lab._network import sandbox
from kubevip_lab._network.daemon import command_line, descendants, send
from kubevip_lab._programs.priority import become_punctual
from kubevip_lab._rounds.many import Move, move_addresses
from kubevip_lab._rounds.show import Lines
from kubevip_lab._subjects.api_server import HOST
from kubevip_lab._watch.pinger import SURVEYED, TICK_SECONDS, Pinger, open_pinger

REST_SECONDS = 10.0
SHOW = Lines()
FAULTS = {"kill": "control process killed", "crash": "node crashed"}


def processes(*names: str) -> list[int]:
    """Return the processes of this benchmark that run one of these programs."""
    return [pid for pid in descendants(os.getpid()) if Path(arguments_of(pid)[0]).name in names]


def arguments_of(pid: int) -> list[str]:
    return command_line(pid).decode().strip("\0").split("\0")


@contextmanager
def frozen(cluster: Cluster, pinger: Pinger) -> Generator[None]:
    """Stop the processes of the API server and of etcd where they are."""
    pids = processes("kube-apiserver", "etcd")
    send(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send(pids, signal.SIGCONT)


@contextmanager
def stopped(cluster: Cluster, pinger: Pinger) -> Generator[None]:
    """Kill the API server; afterwards start one that ends with the sandbox."""
    (pid,) = processes("kube-apiserver")
    arguments = arguments_of(pid)
    os.kill(pid, signal.SIGKILL)
    yield
    cluster.lab.network.hosts[HOST].start(arguments, output=subprocess.DEVNULL)
    wait_for(pinger, "the API server", partial(cluster.api.ask, "GET", "/readyz"))


@contextmanager
def refusing(cluster: Cluster, pinger: Pinger) -> Generator[None]:
    """Take all rights from the Pods."""
    bindings = [it for it in cluster.objects if it["kind"].endswith("Binding")]
    for each in bindings:
        cluster.api.ask("DELETE", path_of(each))
    with stopped(cluster, pinger):  # watches that are open would go on
        pinger.pause(1)
    yield
    cluster.api.apply(bindings)


AWAY = {"frozen": frozen, "stopped": stopped, "refusing": refusing}


def holdings(cluster: Cluster) -> set[tuple[str, str, float]]:
    """Return each address with the node that holds it, and since when."""
    found = [(node, vip) for node in cluster.lab.nodes for vip in cluster.status(node)["vips"]]
    return {(vip["name"], node, vip["held_since"]) for node, vip in found if vip["is_held"]}


def wait_until_spread(cluster: Cluster, pinger: Pinger) -> None:
    """Wait until each node has its share: those moves are not the API's doing."""
    share = len(pinger.holders) / len(cluster.lab.nodes)
    nodes = len(cluster.lab.nodes)

    def is_spread() -> bool:
        return sum(count >= share / 2 for mac, count in Counter(pinger.holders).items() if mac) == nodes

    wait_for(pinger, "each node to hold its share", lambda: is_spread() and not cluster.pods.trouble())
    pinger.pump(1)


def find_silent(pinger: Pinger) -> set[str]:
    """Ask all addresses, a thousand a second; return those without an answer after two turns."""
    began = time.monotonic()
    for _ in range(2 * len(pinger.last) // SURVEYED + 1):  # by probes, not by time: this client may be late itself
        if pinger.pump(TICK_SECONDS, lambda: min(pinger.last) >= began):
            break
    return {str(FIRST_ADDRESS + place) for place, last in enumerate(pinger.last) if last < began}


def measure_away(cluster: Cluster, pinger: Pinger, how: str, options: argparse.Namespace) -> list[Row]:
    title = f"API {how} for {options.seconds:.0f} s"
    silent = set[str]()
    moves = list[Move]()
    wait_until_spread(cluster, pinger)
    before = holdings(cluster)
    with AWAY[how](cluster, pinger):
        end = time.monotonic() + options.seconds
        while (now := time.monotonic()) < end:
            silent |= find_silent(pinger)
            pinger.pause(max(now + 1 - time.monotonic(), 0))
        lost = before - holdings(cluster)
        SHOW.report_progress(f"{title}: {len(silent)} addresses missed a round, {len(lost)} were given up")
        # No address returns to a restarted node while the API is away, so later faults move more addresses.
        for fault in options.rounds * list(FAULTS):
            moves.append(move_addresses(cluster.lab, SHOW, pinger, fault, START_SECONDS))
            SHOW.report_progress(f"{title}: {moves[-1]}")
    rows = [
        row(f"{title}: missed a round", [len(silent)], "addresses"),
        row(f"{title}: given up", [len(lost)], "addresses"),
    ]
    for fault, what in FAULTS.items():
        if found := [it for it in moves if it.fault == fault]:
            rows += [
                row(f"{title}, {what}: median address", [it.median_ms for it in found], "ms"),
                row(f"{title}, {what}: worst address", [it.worst_ms for it in found], "ms"),
                row(f"{title}, {what}: two holders", [it.two_holders_ms for it in found], "ms"),
            ]
    return rows


def seconds_until_served(cluster: Cluster, number: int, policy: str) -> float:
    """Make one more Service, and wait until its address answers."""
    began = time.monotonic()
    cluster.api.add_services([number], cluster.lab.nodes, policy)
    with open_pinger(cluster.lab.client, [FIRST_ADDRESS + number]) as pinger:
        wait_for(pinger, "the address of a new Service", lambda: not pinger.outages.due)
        return pinger.outages.came[0] - began


def with_timing(objects: list[Any], timing: str) -> list[Any]:
    """Write raft's timing into the ConfigMap of a manifest."""
    (data,) = (it["data"] for it in objects if it["kind"] == "ConfigMap")
    config = yaml.safe_load(data["config.yaml"])
    config["elections"]["raft"]["timing"] = timing
    data["config.yaml"] = yaml.safe_dump(config)
    return objects


def run(directory: Path, options: argparse.Namespace) -> list[dict[str, Any]]:
    with open_cluster(directory, options.nodes) as cluster:
        api = cluster.api
        count = options.services
        policy = "Cluster" if options.spread else "Local"
        api.add_services(range(count), cluster.lab.nodes, policy)
        cluster.apply(with_timing(manifest("--spread" if options.spread else "--no-spread"), options.timing))
        cluster.pods.services = count
        for node in cluster.lab.nodes:
            cluster.start_pod(node)
        become_punctual()
        with open_pinger(cluster.lab.client, [FIRST_ADDRESS + number for number in range(count)]) as pinger:
            wait_for(pinger, "all addresses", lambda: not pinger.outages.due and api.leases())
            SHOW.report_progress(f"{count} addresses are held")
            before = api.leases()
            writes = api.lease_writes()
            pinger.pause(REST_SECONDS)
            is_quiet = api.leases() == before  # the server renews one of its own
            written = 0.0 if is_quiet else (api.lease_writes() - writes) / REST_SECONDS
            rows = [row(f"{count} Services: writes to Leases", [written], "/s")]
            wait_until_spread(cluster, pinger)
            rows.append(row("addresses of a node", [*Counter(pinger.holders).values()], "addresses"))
            for number, how in enumerate(options.away, count):
                rows += measure_away(cluster, pinger, how, options)
                seconds = seconds_until_served(cluster, number, policy)
                rows.append(row(f"API no longer {how}: a new Service", [seconds], "s"))
        return [asdict(each) for each in rows]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=1)
    parser.add_argument("--services", type=int, default=150)
    parser.add_argument("--spread", action="store_true", help="spread Services of the policy Cluster")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--away", choices=list(AWAY), nargs="*", default=list(AWAY), help="how the API is away")
    parser.add_argument("--seconds", type=float, default=10.0, help="for how long, before a node crashes")
    parser.add_argument("--timing", choices=("quick", "relaxed"), default="quick", help="relaxed: on a busy machine")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="an empty folder for logs and state")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as created:
        results: Any = sandbox.call(partial(run, given.keep or Path(created), given))
        publish([Row(**each) for each in results], given.json)
