"""Measure starboard's first sync, one change and one look at 10, 1,000 and 5,000 ranges. Needs root; touches nothing.

CPU times, those of the kernel and of the tools included. Runs in a network namespace of its own.
`make bench-starboard`, or python benchmarks/starboard.py [--json FILE] [--rounds N] [--ranges N ...]. A "look" is what
it does every 0.5 s (iptables: 30 s): `idle` while nobody has changed any rule on the machine, `busy` after somebody
did, as kube-proxy does whenever a Service changes.
"""

from __future__ import annotations

import subprocess
import time
from ipaddress import IPv4Network
from resource import RUSAGE_CHILDREN, getrusage
from typing import TYPE_CHECKING

from report import Row, argument_parser, enter_network_namespace, publish, row

from kubevip_starboard._backends.choice import make_backend
from kubevip_starboard._config import BackendKind

if TYPE_CHECKING:
    from kubevip_starboard._backends.backend import Backend
    from kubevip_starboard._rules.ranges import Ranges


def ranges_of(count: int) -> Ranges:
    """Return as many ranges, in pools of 100 each, that cannot be put together."""
    networks = [IPv4Network((0x0A000000 + 16 * number, 29)) for number in range(count)]
    return {f"cidr-ns{first // 100}": tuple(networks[first : first + 100]) for first in range(0, count, 100)}


def used() -> float:
    """Return how many seconds of a processor this process and its children have had."""
    tools = getrusage(RUSAGE_CHILDREN)
    return time.process_time() + tools.ru_utime + tools.ru_stime


def took(backend: Backend, ranges: Ranges, *, is_change: bool) -> float:
    """Return what it takes to keep the ranges, in milliseconds, and check whether there was something to do."""
    began = used()
    assert backend.keep(ranges) == is_change
    return (used() - began) * 1e3


def run(kind: BackendKind, count: int, rounds: int) -> list[Row]:
    ranges = ranges_of(count)
    fewer = ranges_of(count - 1)
    figures: dict[str, list[float]] = {"first sync": [], "a change": [], "a look, idle": [], "a look, busy": []}
    for _ in range(rounds):
        backend = make_backend(kind, "bench")
        figures["first sync"].append(took(backend, ranges, is_change=True))
        figures["a change"].append(took(backend, fewer, is_change=True))
        subprocess.run(["nft", "add", "table", "ip", "other"], check=True)
        backend.keep(fewer)  # from now on it knows how the kernel lists them
        figures["a look, idle"].append(took(backend, fewer, is_change=False))
        subprocess.run(["nft", "delete", "table", "ip", "other"], check=True)
        figures["a look, busy"].append(took(backend, fewer, is_change=False))
        backend.remove()
        backend.close()
    return [row(f"{kind.value}, {count} ranges: {what}", values, "ms") for what, values in figures.items()]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("--ranges", type=int, nargs="+", default=[10, 1000, 5000])
    options = parser.parse_args()
    enter_network_namespace()
    found = [
        each
        for kind in (BackendKind.NFTABLES, BackendKind.IPTABLES)
        for count in options.ranges
        for each in run(kind, count, options.rounds)
    ]
    publish(found, options.json)
