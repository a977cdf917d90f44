"""How long a client misses each of many addresses when their node is killed or stopped; keepalived beside it.

`make bench-many`, or python benchmarks/many.py [--json FILE] [--rounds N] [--addresses N ...] [--groups one|own]. Three
nodes and the client share this machine. Also shown: how long after the start all are held, for how long two nodes
answered, how many elections there were, what was written to the log, and the processor time of all nodes at rest. The
faults are `kill` (of the control process; its keeper cleans up), `crash` (all processes, then the link) and `term`.
keepalived has one instance for all addresses, with an advert every 0.1 s. It does not run with `--groups own`, where
only a part of kubevip's addresses move. Needs root and the package keepalived.

The client is right to 4 ms for each address, to 20 ms for the last of 1,000 that move together, to 60 ms for that of
3,000, and takes a seventh of a processor: `kubevip_lab/_watch/pinger.py` says how it asks. Of groups that a
stopping node gives away in parts it measures a sample.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from attrs import evolve
from report import Row, argument_parser, publish, row

from kubevip_lab.plugin import GROUPS, MANY_FAULTS, TIMINGS

PEER = "keepalived"


def rows(case: dict[str, Any], what: str) -> Iterator[Row]:
    """Yield what the lab measured of one product."""

    def one(name: str, values: list[float], unit: str) -> Row:
        return row(f"{what}, {name}", values, unit, subject=case["subject"])

    yield one("all held after", [case["held_seconds"]], "s")
    if case["cpu_percent"] is not None:
        yield one("processor at rest", [case["cpu_percent"]], "%")
    for fault in MANY_FAULTS:
        moves = [move for move in case["moves"] if move["fault"] == fault]
        if moves:
            yield one(f"{fault}: median address", [move["median_ms"] for move in moves], "ms")
            yield one(f"{fault}: worst address", [move["worst_ms"] for move in moves], "ms")
            if case["subject"] != PEER:
                yield one(f"{fault}: two holders", [move["two_holders_ms"] for move in moves], "ms")
                yield one(f"{fault}: elections", [move["terms"] for move in moves], "")
                yield one(f"{fault}: lines of log", [move["log_lines"] for move in moves], "")


def measure(addresses: int, groups: str, arguments: list[str]) -> tuple[list[Row], bool]:
    """Return the rows, kubevip's beside the peer's, and whether all went well."""
    command = [sys.executable, "-P", "-m", "kubevip", "lab", "many", "--json", "--addresses", str(addresses)]
    if groups == "one":
        command += ["--against", PEER]
    done = subprocess.run([*command, "--groups", groups, *arguments], stdout=subprocess.PIPE, check=False)
    if done.returncode not in (0, 1) or not done.stdout:
        sys.exit(done.returncode)
    report: Any = json.loads(done.stdout)
    what = f"{addresses} in {'one group' if groups == 'one' else 'groups of their own'}"
    ours = list(rows(report["cases"][0], what))
    theirs = [it for case in report["cases"][1:] for it in rows(case, what)]
    for case in report["cases"]:
        if case["problem"]:
            print(f"{what}: {case['subject']}: {case['problem']}", file=sys.stderr)
    medians = {each.case: each.median for each in theirs}
    beside = [
        evolve(each, peer=PEER, ratio=round(each.median / medians[each.case], 2))
        if each.unit == "ms" and medians.get(each.case)
        else each
        for each in ours
    ]
    return [*beside, *theirs], report["is_good"]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--addresses", type=int, nargs="+", default=[1, 150, 1000, 3000])
    parser.add_argument("--fault", action="append", choices=MANY_FAULTS, help="default: all")
    parser.add_argument("--groups", choices=GROUPS, default="one")
    parser.add_argument("--timing", choices=TIMINGS, default="quick")
    parser.add_argument("--timeout", default="60s", help="until all are held")
    parser.add_argument("--rest", default="5", metavar="N", help="seconds at rest; 0: not measured")
    options = parser.parse_args()
    passed = ["--rounds", str(options.rounds), "--timing", options.timing]
    passed += ["--timeout", options.timeout, "--rest", options.rest]
    passed += [word for fault in options.fault or () for word in ("--fault", fault)]
    measured = [measure(addresses, options.groups, passed) for addresses in options.addresses]
    publish([each for rows, _ in measured for each in rows], options.json)
    sys.exit(0 if all(is_good for _, is_good in measured) else 1)
