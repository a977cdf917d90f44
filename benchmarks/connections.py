"""Measures the cost of the list of open connections: the holder's processor time, and the length of a takeover.

Three nodes with raft run in the lab, once with `tellClients` and once without. A client keeps 10,000 idle connections
to `type: tcp`. The processor time is that of the holder's control process over eight seconds. Then the holder loses its
power, and a client that asks every two milliseconds measures the silence; and the time until the last connection has
its reset.

Needs root. `make bench-connections`, or python benchmarks/connections.py [--json FILE] [--rounds N] [--connections N].
"""

from __future__ import annotations

import argparse
import resource
import sys
import tempfile
from pathlib import Path
from time import monotonic

from balancers import beside_peer, processor_seconds
from report import argument_parser, publish

from kubevip.errors import KubevipError
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import Plan, open_lab, plan
from kubevip_lab._network.network import Network
from kubevip_lab._programs.record import CLOSED, OPENED
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import run_round, wait_until_ready
from kubevip_lab._subjects.kubevip import Kubevip, prepare_kubevip
from kubevip_lab._watch.watch import Prober, open_watch

WITH = "with the list"
WITHOUT = "without"
REST_SECONDS = 8.0
TOLD_SECONDS = 6.0
TIMEOUT_SECONDS = 60.0


def measure(name: str, options: argparse.Namespace, folder: Path) -> dict[tuple[str, str], list[float]]:
    """Return the figures of each round, by their case and unit."""

    def prepare(network: Network, what: Plan) -> Kubevip:
        subject = prepare_kubevip(network, what, folder, "native")
        for file in subject.files:
            text = file.read_text() + f"  tcp: {{maxConnections: {2 * options.connections}}}\n"
            text += "proxies: {tcp: {workers: 2}}\n"  # one may have too few descriptors
            file.write_text(text + f"announcers: {{address: {{tellClients: {str(name == WITH).lower()}}}}}\n")
        return subject

    found: dict[tuple[str, str], list[float]] = {}
    with open_lab(plan(), prepare) as lab, open_watch(lab, 0.002) as watch:
        for _ in range(options.rounds):
            holder = wait_until_ready(lab, watch, TIMEOUT_SECONDS)
            held = Prober(interval=watch.interval)
            with watch.running("hold", (watch.address, watch.port, options.connections), {"held": held}):
                watch.pump(TIMEOUT_SECONDS, lambda held=held: len(held.records[OPENED]) == options.connections)  # type: ignore[misc]
                pid = lab.subject.control_process(holder) or 0
                before = processor_seconds(pid)
                watch.pump(REST_SECONDS)
                share = 100 * (processor_seconds(pid) - before) / REST_SECONDS
                assert isinstance(lab.subject, Kubevip)
                listed = min(lab.subject.count_listed(node) for node in lab.nodes if node != holder)
                began = monotonic()
                result = run_round(lab, watch, FAULTS["poweroff"], holder, TIMEOUT_SECONDS, hold=TOLD_SECONDS)
            told = [it.received - began for it in held.records[CLOSED] if it.received - began < TOLD_SECONDS]
            for key, value in (
                (("the holder's control process", "%"), share),
                (("power cut, silence to ICMP", "ms"), result.outage_ms),
                (("power cut, silence to HTTP", "ms"), result.tcp_outage_ms),
                (("connections in the list", ""), listed),
                ((f"clients told within {TOLD_SECONDS:g} s", ""), len(told)),
                (("the last of them", "ms"), 1000 * max(told, default=0.0)),
            ):
                found.setdefault(key, []).append(value)
    return found


def main(options: argparse.Namespace) -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    def body() -> None:
        with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
            found = {WITH: measure(WITH, options, Path(first)), WITHOUT: measure(WITHOUT, options, Path(second))}
        cases = ((key, {name: figures[key] for name, figures in found.items()}) for key in found[WITH])
        publish([row for key, values in cases for row in beside_peer(*key, values, WITHOUT)], options.json)

    try:
        sandbox.call(body)
    except KubevipError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--connections", type=int, default=10_000, help="how many the client keeps open")
    main(parser.parse_args())
