"""What the benchmarks of load balancers have in common: they ask each through wrk, in turns, and read what it takes."""

from __future__ import annotations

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


def wrk(
    subject: Subject,
    url: str,
    *,
    connections: int,
    seconds: int,
    headers: Mapping[str, str],
    delay: str = "",
) -> dict[str, float]:
    """Ask for `url` as fast as it goes; return the requests, their rate, and the slowest hundredth in milliseconds.

    :param delay: how many milliseconds each connection pauses before a request, as an expression of Lua.
    """
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        if delay:
            script.write(f"function delay() return {delay} end\n")
        script.flush()
        command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--latency", "-s", script.name]
        asked = [part for name, value in headers.items() for part in ("-H", f"{name}: {value}")]
        said = ""
        for _ in range(5):  # a machine with other work may not get to any answer
            said = subprocess.run([*command, *asked, url], capture_output=True, text=True, check=True).stdout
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


def half_load(subject: Subject, url: str, rate: float, *, seconds: int, headers: Mapping[str, str]) -> float:
    """Return the slowest hundredth in milliseconds at half of `rate` requests a second; clients ask when they like."""
    connections = 256
    delay = f"math.random(0, {round(4000 * connections / rate)})"
    return wrk(subject, url, connections=connections, seconds=seconds, headers=headers, delay=delay)["p99"]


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
    return beside_peer(case, unit, values, peer)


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


def workers(subject: Subject) -> list[int]:
    """Return the processes that relay: those that the first one started, or itself."""
    children = Path(f"/proc/{subject.pid}/task/{subject.pid}/children").read_text().split()
    return [int(pid) for pid in children] or [subject.pid]


def processor_seconds(pid: int) -> float:
    """Return how long a process has had a processor: its clock (clock_getcpuclockid(3)) has this number."""
    return time.clock_gettime(~pid << 3 | 2)


def megabytes(pid: int) -> float:
    """Return what a process takes, its part of shared memory included."""
    found = re.search(r"Pss:\s+(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text())
    assert found is not None
    return int(found[1]) / 1024


def wait_until(is_so: Callable[[], bool], what: str, *, seconds: float = 60.0) -> float:
    """Ask again and again; return how many seconds it took."""
    start = time.monotonic()
    while time.monotonic() < start + seconds:
        with contextlib.suppress(OSError):
            if is_so():
                return time.monotonic() - start
        time.sleep(0.005)  # noqa: TID251 -- no loop runs here
    raise KubevipError(f"not within {seconds:.0f} s: {what}")
