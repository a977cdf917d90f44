"""What the benchmarks of load balancers have in common: they ask each through wrk, in turns, and read what it takes."""

from __future__ import annotations

import argparse
import contextlib
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from attrs import evolve, frozen
from report import Row, row

from kubevip.errors import KubevipError

PEER = "haproxy"
#: HAProxy at its best for bulk, and no balancer at all.
SPLICING = "ha splice"
DIRECT = "direct"


@frozen(kw_only=True)
class Subject:
    """A balancer that runs."""

    name: str
    address: str = "127.0.0.1"
    port: int
    pid: int
    """Its first process; 0 if no process carries the traffic."""


def add_programs_option(parser: argparse.ArgumentParser) -> None:
    text = "default: that of this checkout; repeat the option to compare releases, of which the second is marked #2"
    parser.add_argument("--kubevip", action="append", default=[], type=Path, metavar="PROGRAM", help=text)


def name_programs(name: str, programs: Sequence[Path]) -> dict[str, str]:
    """Return the programs of `--kubevip` by the names of their subjects: `name`, `name #2`, and so on."""
    first, *others = (str(it.absolute()) for it in programs or [Path(sys.executable).with_name("kubevip")])
    return {name: first} | {f"{name} #{number}": it for number, it in enumerate(others, 2)}


def wrk(subject: Subject, url: str, *, connections: int, seconds: int, script: str = "") -> dict[str, float]:
    """Ask for `url` as fast as it goes; return the requests, their rate, and the slowest hundredth in milliseconds.

    :param script: Lua for wrk, which can change the requests or delay them.
    """
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        file.write(script)
        file.flush()
        command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--latency", "-s", file.name, url]
        said = ""
        for _ in range(5):  # a machine with other work may not get to any answer
            said = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
            if " 0 requests in" not in said:
                break
    if "Non-2xx" in said or "Socket errors" in said or " 0 requests in" in said:
        sys.exit(f"{subject.name}: {said}")
    rate = re.search(r"Requests/sec:\s+([\d.]+)", said)
    p99 = re.search(r"99%\s+([\d.]+)(us|ms|s)", said)
    assert rate is not None
    assert p99 is not None
    requests = float(said.partition(" requests in")[0].split()[-1])
    return {
        "requests": requests,
        "rate": float(rate[1]),
        "p99": float(p99[1]) * {"us": 0.001, "ms": 1.0, "s": 1000.0}[p99[2]],
    }


def find_common_rate(subjects: Sequence[Subject], send: Callable[[Subject], Mapping[str, float]]) -> float:
    """Return the rate of the slowest subject. Further releases do not count, so that they change no other figure."""
    return min(send(it)["rate"] for it in subjects if "#" not in it.name)


def half_load(subject: Subject, url: str, rate: float, *, seconds: int, script: str = "") -> float:
    """Return the slowest hundredth in milliseconds at half of `rate` requests a second; clients ask when they like."""
    connections = 256
    seconds = max(seconds, 5)  # otherwise the first requests of the connections would be the slowest hundredth
    script += f"function delay() return math.random(0, {round(4000 * connections / rate)}) end"
    return wrk(subject, url, connections=connections, seconds=seconds, script=script)["p99"]


def compare(
    case: str,
    unit: str,
    subjects: Sequence[Subject],
    rounds: int,
    measure: Callable[[Subject], float],
    peer: str = PEER,
) -> list[Row]:
    """Measure each subject once a round, in an order of its own, and put all beside `peer`."""
    values: dict[str, list[float]] = {subject.name: [] for subject in subjects}
    for _ in range(rounds):
        for subject in random.sample(subjects, len(subjects)):
            values[subject.name].append(measure(subject))
    keep_faster_peer(values)
    return beside_peer(case, unit, values, peer)


def compare_rates(
    case: str, subjects: Sequence[Subject], rounds: int, send: Callable[[Subject], Mapping[str, float]]
) -> list[Row]:
    """Return rows for the rate at which `send` gets responses, and for the CPU time of each; see `wrk`."""
    rates: dict[str, list[float]] = {it.name: [] for it in subjects}
    costs: dict[str, list[float]] = {it.name: [] for it in subjects if it.pid}
    for _ in range(rounds):
        for subject in random.sample(subjects, len(subjects)):
            pids = list_processes(subject.pid) if subject.pid else []
            before = sum(map(processor_seconds, pids))
            found = send(subject)
            if pids:
                costs[subject.name].append((sum(map(processor_seconds, pids)) - before) * 1e6 / found["requests"])
            rates[subject.name].append(found["rate"])
    keep_faster_peer(rates, costs)
    return beside_peer(case, "requests/s", rates) + beside_peer(f"{case}: CPU time", "µs", costs)


def keep_faster_peer(rates: dict[str, list[float]], *others: dict[str, list[float]]) -> None:
    """Of HAProxy with and without splicing, keep only the figures of the one with the higher rates."""
    if SPLICING in rates:
        faster = max(PEER, SPLICING, key=lambda it: statistics.median(rates[it]))
        for figures in (rates, *others):
            figures[PEER] = figures[faster]
            del figures[SPLICING]


def beside_peer(case: str, unit: str, values: Mapping[str, Sequence[float]], peer: str = PEER) -> list[Row]:
    """Return a row for each subject; a ratio is the median of the rounds' ratios."""
    rows: list[Row] = []
    for name, own in values.items():
        one = row(case, own, unit, subject=name)
        if name != peer and all(values.get(peer, (0,))):
            ratios = [mine / other for mine, other in zip(own, values[peer], strict=True)]
            one = evolve(one, peer=peer, ratio=statistics.median(ratios))
        rows.append(one)
    return rows


def list_processes(pid: int) -> list[int]:
    """Return a process and all its descendants."""
    children = [int(it) for file in Path(f"/proc/{pid}/task").glob("*/children") for it in file.read_text().split()]
    return [pid, *(it for child in children for it in list_processes(child))]


def processor_seconds(pid: int) -> float:
    """Return how long a process has had a processor: its clock (clock_getcpuclockid(3)) has this number."""
    return time.clock_gettime(~pid << 3 | 2)


def wait_until(is_so: Callable[[], bool], what: str, *, seconds: float = 60.0) -> float:
    """Ask again and again; return how many seconds it took."""
    start = time.monotonic()
    while time.monotonic() < start + seconds:
        with contextlib.suppress(OSError):
            if is_so():
                return time.monotonic() - start
        time.sleep(0.005)  # noqa: TID251 -- no loop runs here
    raise KubevipError(f"not within {seconds:.0f} s: {what}")
