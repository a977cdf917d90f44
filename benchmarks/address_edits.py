"""The part of `make bench-edits` that adds 1,000 virtual IPs in one edit, and removes them in the next.

Three nodes use raft with the timing `quick`, and get each edit at the same time. An edit is complete when the nodes'
interfaces have the right addresses. Meanwhile a client pings an untouched address every 10 ms. The 1,000 addresses are
in the group of that address, or each in a group of its own.
"""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from functools import partial
from ipaddress import ip_network
from pathlib import Path

from attrs import evolve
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
#: The network of the addresses, and the name of the group of address `n`.
CASES = {
    "IPv4 addresses": ("10.77.64.0/20", "web"),
    "IPv6 addresses": ("fd77::1:0/112", "web"),
    "IPv6 groups": ("fd77::1:0/112", "g{n}"),
}
PING_SECONDS = 0.01
POLL_SECONDS = 0.1
REST_SECONDS = 5.0
TIMEOUT_SECONDS = 120.0


def count_addresses(hosts: Iterable[Host], network: str) -> int:
    command = ["ip", "-oneline", "address", "show", "to", network]
    count = 0
    for host in hosts:
        with host.entered():
            count += len(subprocess.run(command, capture_output=True, check=True).stdout.splitlines())
    return count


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


def measure(network: str, group: str) -> dict[str, float]:
    """Return the seconds for adding and for removing, and what the removal has cost the untouched address."""
    first = ip_network(network)[1]
    more = "".join(
        f"- {{name: v{n}, address: '{first + n}', interface: {DEVICE}, group: {group.format(n=n)}}}\n"
        for n in range(COUNT)
    )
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
        hosts = [lab.network.hosts[node] for node in few]
        wait_until_ready(lab, watch, TIMEOUT_SECONDS)
        adding = time_edit(nodes, many, watch, lambda: count_addresses(hosts, network) == COUNT)
        before = nodes.counters()
        untouched = {(node, name): term for (node, name), term in before.tenures.items() if name == "web"}
        began = time.monotonic()
        watch.pump(1.0)
        removing = time_edit(nodes, few, watch, lambda: count_addresses(hosts, network) == 0)
        ended = time.monotonic()
        watch.pump(1.0)
        if not watch.probers["icmp"].since(ended):
            raise KubevipError("the untouched address is down after the edit")
        answered = {answer.number for answer in watch.probers["icmp"].since(began)}
        return {
            "add": adding,
            "remove": removing,
            "lost pings": max(answered) - min(answered) + 1 - len(answered),
            "expired leases": len(nodes.counters().lapses_since(evolve(before, tenures=untouched))),
        }


def measure_addresses(rounds: int) -> list[Row]:
    rows: list[Row] = []
    for name, (network, group) in CASES.items():
        found = [sandbox.call(partial(measure, network, group)) for _ in range(rounds)]
        case = f"{COUNT} {name}"
        rows += beside_peer(case, "s", {edit: [it[edit] for it in found] for edit in ("add", "remove")}, peer="add")
        for cost in ("lost pings", "expired leases"):
            rows.append(row(f"{case}: {cost}", [it[cost] for it in found], "", subject="remove"))
    return rows
