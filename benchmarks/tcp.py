"""TCP through kubevip, in user space and in the kernel, beside HAProxy and nginx: how much, how soon, how much memory.

Every balancer has one worker and a host of its own; so have the clients, and the servers. The hosts are network
namespaces on one switch, and share the machine's processors. Every round asks all of them, in an order of its own; a
ratio is the median of the rounds' ratios. In the kernel no process relays, so there is no processor time to tell.
"direct" is the client straight to a server: the most that this machine allows any balancer.

"returning" is the kernel with direct return. It is compared by the whole processor time of a request, that of client,
balancer and server together, all on one processor: what each balancer adds to "direct", beside what HAProxy adds.

Each balancer runs from its configuration file. CPU time and memory are those of all its processes.

Bulk comes from `sendfile` and is thrown away uncopied (MSG_TRUNC), so that client and server take little. HAProxy
carries it with and without splicing, and the faster one is reported.

For "listeners", each balancer starts with 1,000 ports of 10 backends each, and is timed until every fiftieth port
answers. Then one port gets other backends in the file. That is timed from `kubevip reload`, or from the signal to
HAProxy and nginx, until the new backends answer. This part has at most three rounds.

Needs root, HAProxy, nginx with its module stream, and wrk (Debian: haproxy libnginx-mod-stream wrk). `make bench-tcp`,
or python benchmarks/tcp.py [--json FILE] [--rounds N] [--seconds N] [--only CASE ...] [--subjects NAME ...].
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import resource
import shutil
import socket
import statistics
import sys
import tempfile
import threading  # noqa: TID251 -- clients that block, while no loop runs
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from attrs import evolve
from balancers import (
    DIRECT,
    PEER,
    SPLICING,
    Subject,
    add_programs_option,
    beside_peer,
    compare,
    compare_rates,
    find_common_rate,
    half_load,
    list_processes,
    name_programs,
    processor_seconds,
    wrk,
)
from memory import count_megabytes
from report import Row, argument_parser, print_markdown, publish, row
from tcp_rig import BACKENDS, FEW, IDLE, KERNEL, LISTENERS, MANY, RETURNING, STREAM, WEB, Rig

from kubevip.errors import KubevipError
from kubevip_lab._network import sandbox
from kubevip_lab._network.host import Host

SUBJECTS = ("kubevip", KERNEL, PEER, "nginx", DIRECT)
CASES = ("connections", "requests", "p99", "bulk", "idle", "workers", "listeners", "whole")
CLOSING = 'wrk.headers["Connection"] = "close"'


def bulk(client: Host, subject: Subject, streams: int, seconds: float) -> float:
    """Return how many Gbit/s come through."""
    totals = [0] * streams

    def receive(index: int, sock: socket.socket) -> None:
        buffer = bytearray(1 << 20)
        while time.monotonic() < end:
            totals[index] += sock.recv_into(buffer, len(buffer), socket.MSG_TRUNC)

    with contextlib.ExitStack() as stack, client.entered():
        socks = [stack.enter_context(socket.create_connection((subject.address, STREAM), 5)) for _ in range(streams)]
        start = time.monotonic()
        end = start + seconds
        threads = [threading.Thread(target=receive, args=pair) for pair in enumerate(socks)]
        for sock, thread in zip(socks, threads, strict=True):
            sock.sendall(b"?")
            thread.start()
        for thread in threads:
            thread.join()
        return sum(totals) * 8 / 1e9 / (time.monotonic() - start)


def send(client: Host, subject: Subject, seconds: int, script: str = "") -> dict[str, float]:
    """Send requests at full speed; see `wrk`."""
    with client.entered():
        return wrk(subject, f"http://{subject.address}:{WEB}/", connections=64, seconds=seconds, script=script)


def p99(client: Host, subject: Subject, rate: float, seconds: int) -> float:
    """Return the slowest hundredth in milliseconds at half of `rate` requests a second."""
    with client.entered():
        return half_load(subject, f"http://{subject.address}:{WEB}/", rate, seconds=seconds)


def two_workers(rig: Rig, rounds: int, seconds: int) -> list[Row]:
    """Put two workers beside one: new connections a second, and for each second of the busiest thread's time."""

    def spent(subject: Subject) -> dict[Path, float]:
        pids = list_processes(subject.pid)
        threads = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
        return {file: int(file.read_text().split()[0]) / 1e9 for file in threads}

    def ask(subject: Subject, carried: dict[str, list[float]]) -> float:
        before = spent(subject)
        found = send(rig.client, subject, seconds, CLOSING)
        busiest = max(after - before.get(thread, 0) for thread, after in spent(subject).items())
        carried.setdefault(subject.name, []).append(found["requests"] / busiest)
        return found["rate"]

    rows: list[Row] = []
    for name in ("kubevip", "haproxy"):
        carried: dict[str, list[float]] = {}
        with rig.balancer(name, FEW) as (one, _), rig.balancer(f"{name} x 2", FEW) as (two, _):
            rows += compare("workers", "1/s", (one, two), rounds, partial(ask, carried=carried), peer=name)
        rows += beside_peer("workers, by the busiest one's time", "1/s", carried, peer=name)
    return rows


def whole_time(rig: Rig, rounds: int, seconds: int) -> list[Row]:
    """Measure the processor time of all programs for one request, and how much of it each balancer adds."""

    def spent() -> float:
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        return ended.ru_utime + ended.ru_stime + sum(map(processor_seconds, running))

    def ask(subject: Subject, script: str) -> float:
        before = spent()
        found = send(rig.client, subject, seconds, script)
        return (spent() - before) * 1e6 / found["requests"]

    rows: list[Row] = []
    with contextlib.ExitStack() as stack:
        subjects = [stack.enter_context(rig.balancer(name, FEW))[0] for name in (RETURNING, KERNEL, PEER)]
        subjects.append(Subject(name=DIRECT, address=BACKENDS[0], port=WEB, pid=0))
        running = [int(it.name) for it in Path("/proc").iterdir() if it.name.isdigit()]  # those of the sandbox
        one = {max(os.sched_getaffinity(0))}
        for pid in running:
            os.sched_setaffinity(pid, one)
        for case, script in (("kept connections", ""), ("new connections", CLOSING)):
            costs: dict[str, list[float]] = {it.name: [] for it in subjects}
            for _ in range(rounds):
                for subject in random.sample(subjects, len(subjects)):
                    costs[subject.name].append(ask(subject, script))
            rows.append(row(f"whole processor time, {case}", bare := costs.pop(DIRECT), "us", subject=DIRECT))
            added = {name: [cost - statistics.median(bare) for cost in own] for name, own in costs.items()}
            rows += beside_peer(f"added processor time, {case}", "us", added)
    return rows


def idle(client: Host, subject: Subject) -> float:
    """Return the megabytes of all processes with many connections that say nothing."""
    with contextlib.ExitStack() as stack, client.entered():
        for _ in range(IDLE):
            sock = stack.enter_context(socket.create_connection((subject.address, WEB), 10))
            sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            assert sock.recv(4096).startswith(b"HTTP/1.1 200")
        return count_megabytes(list_processes(subject.pid))


def measure_listeners(rig: Rig, names: Sequence[str], rounds: int) -> Iterator[Row]:
    """Measure the start of 1,000 listeners, their memory, and the change of one."""
    starts: dict[str, list[float]] = {it: [] for it in names}
    sizes: dict[str, list[float]] = {it: [] for it in names}
    changes: dict[str, list[float]] = {it: [] for it in names}
    for name in [*names] * rounds:
        with rig.balancer(name, MANY) as (subject, took):
            starts[name].append(took)
            time.sleep(1)  # noqa: TID251 -- no loop runs here; the start is over then
            sizes[name].append(count_megabytes(list_processes(subject.pid)))
            changes[name].append(rig.change_listener(subject))
    yield from beside_peer(f"Time to start {LISTENERS:,} listeners with {len(BACKENDS)} backends each", "s", starts)
    yield from beside_peer("Time to reload after an edit of one of those listeners", "s", changes)
    yield from beside_peer("Memory with those listeners", "MB", sizes)


def measure_traffic(client: Host, running: Sequence[Subject], options: argparse.Namespace) -> Iterator[Row]:
    rounds = options.rounds
    seconds = options.seconds
    plain = [it for it in running if it.name != SPLICING]
    if "idle" in options.only:  # first, because processes keep the buffers of earlier traffic
        relaying = [it for it in plain if it.pid]
        yield from compare(f"Memory with {IDLE:,} idle connections", "MB", relaying, 1, partial(idle, client))
    if "connections" in options.only:
        yield from compare_rates("New connections", plain, rounds, lambda it: send(client, it, seconds, CLOSING))
    if "requests" in options.only:
        yield from compare_rates("Keep-alive connections", plain, rounds, lambda it: send(client, it, seconds))
    if "p99" in options.only:
        max_rate = find_common_rate(plain, lambda it: send(client, it, seconds))
        case = f"99th percentile latency at {round(max_rate / 2, -2):,.0f} requests/s"
        yield from compare(case, "ms", plain, rounds, lambda it: p99(client, it, max_rate, seconds))
    if "bulk" in options.only:
        for case, streams in (("1 bulk stream", 1), ("8 bulk streams", 8)):
            yield from compare(case, "Gbit/s", running, rounds, partial(bulk, client, streams=streams, seconds=seconds))


def measure(rig: Rig, options: argparse.Namespace) -> None:
    proxies = [it for it in ("kubevip", KERNEL) if it in options.subjects]
    names = [*(name for it in proxies for name in name_programs(it, options.kubevip)), PEER]
    if "nginx" in options.subjects:
        names.append("nginx")
    with contextlib.ExitStack() as stack:
        started = [stack.enter_context(rig.balancer(name, FEW))[0] for name in (*names, SPLICING)]
        running = [evolve(it, pid=0) if it.name.startswith(KERNEL) else it for it in started]
        if DIRECT in options.subjects:
            running.append(Subject(name=DIRECT, address=BACKENDS[0], port=WEB, pid=0))
        rows = list(measure_traffic(rig.client, running, options))
    if "listeners" in options.only:
        rows += measure_listeners(rig, names, min(options.rounds, 3))
    for_manual = [it for it in rows if it.subject != DIRECT]
    if "workers" in options.only:
        rows += two_workers(rig, options.rounds, options.seconds)
    if "whole" in options.only:  # last: it leaves all processes on one processor
        rows += whole_time(rig, options.rounds, options.seconds)
    publish(rows, options.json)
    print_markdown(for_manual)


def main(options: argparse.Namespace) -> None:
    missing = [program for program in ("haproxy", "nginx", "wrk") if shutil.which(program) is None]
    if missing:
        sys.exit(f"not installed: {', '.join(missing)}")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    def body() -> None:
        with tempfile.TemporaryDirectory() as name, contextlib.closing(Rig(Path(name), options.kubevip)) as rig:
            rig.start_servers()
            measure(rig, options)

    try:
        sandbox.call(body)
    except KubevipError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("--seconds", type=int, default=1, help="how long each measurement takes")
    parser.add_argument("--only", nargs="+", choices=CASES, default=CASES, help="what to measure; default: everything")
    parser.add_argument("--subjects", nargs="+", choices=SUBJECTS, default=SUBJECTS, help="haproxy always runs")
    add_programs_option(parser)
    main(parser.parse_args())
