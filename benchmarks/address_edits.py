"""The part of `make bench-edits` that adds 1,000 virtual IPs in one edit, and removes them in the next.

Three nodes use raft with the default timing, and get each edit at the same time. An edit is complete when the holder's
interface has the right addresses. Meanwhile a client pings an untouched address of the same group every 10 ms.
"""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from ipaddress import ip_network
from pathlib import Path

from balancers import beside_peer
from report import Row, row

from kubevip.errors import KubevipError
from kubevip_lab._network import sandbox
from kubevip_lab._network.host import DEVICE, Host
from kubevip_lab._network.lab import open_lab, plan
from kubevip_lab._rounds.round import wait_until_ready
from kubevip_lab._subjects.kubevip import Kubevip, prepare_kubevip
from kubevip_lab._watch.watch import Watch, open_watch

COUNT = 1000
NETWORKS = {"IPv4": "10.77.64.0/20", "IPv6": "fd77::1:0/112"}
PING_SECONDS = 0.01
POLL_SECONDS = 0.1
REST_SECONDS = 5.0
TIMEOUT_SECONDS = 120.0


def count_addresses(host: Host, network: str) -> int:
    command = ["ip", "-oneline", "address", "show", "to", network]
    with host.entered():
        return len(subprocess.run(command, capture_output=True, check=True).stdout.splitlines())


def time_edit(nodes: Kubevip, texts: dict[str, str], watch: Watch, is_complete: Callable[[], bool]) -> float:
    """Give each node its text, and return the seconds until the edit is complete."""
    assert nodes.setup is not None
    began = time.monotonic()
    for node, text in texts.items():
        nodes.setup.write_text(node, text)
    nodes.reload()
    while not is_complete():
        if time.monotonic() > began + TIMEOUT_SECONDS:
            raise KubevipError(f"the edit is not complete after {TIMEOUT_SECONDS:g} s")
        watch.pump(POLL_SECONDS)
    seconds = time.monotonic() - began
    watch.pump(REST_SECONDS)
    return seconds


def measure(network: str) -> dict[str, float]:
    """Return the seconds for adding and for removing, and what the removal has cost the untouched address."""
    first = ip_network(network)[1]
    more = "".join(f"- {{name: v{n}, address: '{first + n}', interface: {DEVICE}, group: web}}\n" for n in range(COUNT))
    with (
        tempfile.TemporaryDirectory() as directory,
        open_lab(plan(), partial(prepare_kubevip, directory=Path(directory), form="native")) as lab,
        open_watch(lab, PING_SECONDS) as watch,
    ):
        nodes = lab.subject
        assert isinstance(nodes, Kubevip)
        for node in lab.nodes:
            lab.network.add_ipv6(node)
        few = {file.stem: file.read_text() for file in nodes.files}
        many = {node: text.replace("virtualIPs:\n", f"virtualIPs:\n{more}") for node, text in few.items()}
        holder = lab.network.hosts[wait_until_ready(lab, watch, TIMEOUT_SECONDS)]
        adding = time_edit(nodes, many, watch, lambda: count_addresses(holder, network) == COUNT)
        before = nodes.counters()
        began = time.monotonic()
        watch.pump(1.0)
        removing = time_edit(nodes, few, watch, lambda: count_addresses(holder, network) == 0)
        ended = time.monotonic()
        watch.pump(1.0)
        if not watch.probers["icmp"].since(ended):
            raise KubevipError("the untouched address is down after the edit")
        answered = {answer.number for answer in watch.probers["icmp"].since(began)}
        return {
            "add": adding,
            "remove": removing,
            "lost pings": max(answered) - min(answered) + 1 - len(answered),
            "expired leases": len(nodes.counters().lapses_since(before)),
        }


def measure_addresses(rounds: int) -> list[Row]:
    rows: list[Row] = []
    for family, network in NETWORKS.items():
        found = [sandbox.call(partial(measure, network)) for _ in range(rounds)]
        case = f"{COUNT} {family} addresses"
        rows += beside_peer(case, "s", {edit: [it[edit] for it in found] for edit in ("add", "remove")}, peer="add")
        for cost in ("lost pings", "expired leases"):
            rows.append(row(f"{case}: {cost}", [it[cost] for it in found], "", subject="remove"))
    return rows
