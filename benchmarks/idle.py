"""Measures the CPU time, context switches and memory of all processes of an idle node.

`make bench-idle`, or python benchmarks/idle.py [--json FILE] [--rounds N] [--timing NAME] [--kubevip PROGRAM]...
Each round makes a cluster of three nodes with `kubevip init`, `join` and `apply`. It has one virtual IP with a TCP load
balancer. Several programs, such as those of two packages, take turns, and are compared with the first. Needs root.

Memory is what a node would need alone on its machine; see `memory.py`. `kubevip lab idle` shows each process, and
measures the other elections.
"""

from __future__ import annotations

import subprocess
import time
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from attrs import evolve
from memory import count_megabytes
from report import Row, argument_parser, publish, row

from kubevip_lab._commands.idle import measure_at_rest
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import Lab, open_lab, plan
from kubevip_lab._rounds.show import Show
from kubevip_lab._subjects.joined import prepare_joined
from kubevip_lab._subjects.kubevip import THIS_INSTALLATION

SECONDS = 30
#: New members compare their configurations more often for this long.
SETTLE_SECONDS = 15

UNITS = {"CPU": "%", "switches": "/s", "memory": "MB"}
NODES_BY_ROLE = {"holder": 1, "follower": 2}


def measure(program: tuple[str, ...], timing: str) -> dict[str, float]:
    with TemporaryDirectory() as directory:
        prepare = partial(prepare_joined, directory=Path(directory), timing=timing, program=program)
        with open_lab(plan(), prepare) as lab:
            time.sleep(SETTLE_SECONDS)  # noqa: TID251 -- there is no event loop here
            return measure_nodes(lab, timing, SECONDS)


def measure_nodes(lab: Lab, timing: str, seconds: float) -> dict[str, float]:
    """Return the figures of the average node of each role, by case."""
    result = measure_at_rest(lab, Show(), seconds=seconds, timeout=30, timing=timing)
    memory = {node: count_megabytes(daemon.tree()) for node, daemon in lab.subject.daemons.items()}
    figures = defaultdict[str, float](float)
    for it in result.processes:
        figures[f"{it.role}: CPU"] += it.cpu_percent / NODES_BY_ROLE[it.role]
        figures[f"{it.role}: switches"] += it.switches_per_second / NODES_BY_ROLE[it.role]
    for node, role in {(it.node, it.role) for it in result.processes}:
        figures[f"{role}: memory"] += memory[node] / NODES_BY_ROLE[role]
    return dict(figures)


def run(programs: Sequence[tuple[str, ...]], rounds: int, timing: str) -> Sequence[Row]:
    names = [subprocess.check_output([*program, "--version"], text=True).split()[1] for program in programs]
    measured = [[sandbox.call(partial(measure, program, timing)) for program in programs] for _ in range(rounds)]
    rows: list[Row] = []
    for case, unit in [(f"{role}: {name}", unit) for name, unit in UNITS.items() for role in NODES_BY_ROLE]:
        for index, name in enumerate(names):
            found = row(case, [each[index][case] for each in measured], unit, subject=name)
            ratio = median(each[index][case] / each[0][case] for each in measured)
            rows.append(evolve(found, peer=names[0], ratio=ratio) if index else found)
    return rows


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--timing", choices=("quick", "relaxed", "steady"), default="quick")
    parser.add_argument("--kubevip", action="append", default=[], metavar="PROGRAM", help="default: this checkout")
    options = parser.parse_args()
    given: list[tuple[str, ...]] = [(program,) for program in options.kubevip]
    publish(run(given or [THIS_INSTALLATION], options.rounds, options.timing), options.json)
