"""TCP through kubevip, in user space and in the kernel, beside HAProxy and nginx: how much, how soon, how much memory.

Every balancer has one worker and a host of its own; so have the clients, and the servers. The hosts are network
namespaces on one switch, and share the machine's processors. Every round asks all of them, in an order of its own; a
ratio is the median of the rounds' ratios. In the kernel no process relays, so there is no processor time to tell.
"direct" is the client straight to a server: the most that this machine allows any balancer.

"returning" is the kernel with direct return. It is compared by the whole processor time of a request, that of client,
balancer and server together, all on one processor: what each balancer adds to "direct", beside what HAProxy adds.

Bulk comes from `sendfile` and is thrown away uncopied (MSG_TRUNC), so that client and server take little. At the end
each balancer is started anew with 1,000 ports of 10 backends each, and then one port gets other backends: HAProxy and
nginx read a new file, kubevip is told by its core. It is timed until every fiftieth port answers, and until the new
backends do.

Needs root, HAProxy, nginx with its module stream, and wrk (Debian: haproxy libnginx-mod-stream wrk). `make bench-tcp`,
or python benchmarks/tcp.py [--json FILE] [--rounds N] [--seconds N] [--only CASE ...].
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import resource
import shutil
import signal
import socket
import statistics
import sys
import tempfile
import threading  # noqa: TID251 -- clients that block, while no loop runs
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from balancers import (
    DIRECT,
    SPLICING,
    Subject,
    beside_peer,
    compare,
    half_load,
    megabytes,
    processor_seconds,
    wait_until,
    workers,
    wrk,
)
from report import Row, argument_parser, publish, row
from tcp_rig import BACKENDS, CHANGED, FEW, IDLE, LISTENERS, MANY, OTHER_WEB, RETURNING, STREAM, WEB, Rig, configure

from kubevip.errors import KubevipError
from kubevip_lab._network import sandbox
from kubevip_lab._network.host import Host

SUBJECTS = ("kubevip", "kernel", "haproxy", "nginx")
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


def rates(
    client: Host, subjects: Sequence[Subject], rounds: int, seconds: int, *, is_kept: bool
) -> tuple[list[Row], float]:
    """Measure requests a second, and what each takes of the workers' time; return HAProxy's rate, too."""
    case = "requests on kept connections" if is_kept else "new connections"
    costs: dict[str, list[float]] = {subject.name: [] for subject in subjects if subject.name not in ("kernel", DIRECT)}

    def ask(subject: Subject) -> float:
        pids = workers(subject) if subject.name in costs else []
        before = sum(map(processor_seconds, pids))
        script = "" if is_kept else CLOSING
        url = f"http://{subject.address}:{WEB}/"
        with client.entered():
            found = wrk(subject, url, connections=64, seconds=seconds, script=script)
        if subject.name in costs:
            costs[subject.name].append((sum(map(processor_seconds, pids)) - before) * 1e6 / found["requests"])
        return found["rate"]

    rows = compare(case, "1/s", subjects, rounds, ask)
    peer = next(each.median for each in rows if each.subject == "haproxy")
    return rows + beside_peer(f"processor, {case}", "us", costs), peer


def p99(client: Host, subject: Subject, rate: float, seconds: int) -> float:
    """Return the slowest hundredth in milliseconds at half of `rate` requests a second."""
    with client.entered():
        return half_load(subject, f"http://{subject.address}:{WEB}/", rate, seconds=seconds)


def two_workers(rig: Rig, rounds: int, seconds: int) -> list[Row]:
    """Put two workers beside one: new connections a second, and for each second of the busiest thread's time."""

    def spent(subject: Subject) -> list[float]:
        threads = [file for pid in workers(subject) for file in sorted(Path(f"/proc/{pid}/task").glob("*/schedstat"))]
        return [int(file.read_text().split()[0]) / 1e9 for file in threads]

    def ask(subject: Subject, carried: dict[str, list[float]]) -> float:
        before = spent(subject)
        url = f"http://{subject.address}:{WEB}/"
        with rig.client.entered():
            found = wrk(subject, url, connections=64, seconds=seconds, script=CLOSING)
        busiest = max(after - start for start, after in zip(before, spent(subject), strict=True))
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

    def list_processes() -> list[int]:
        return [int(it.name) for it in Path("/proc").iterdir() if it.name.isdigit()]  # those of the sandbox

    def spent() -> float:
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        return ended.ru_utime + ended.ru_stime + sum(map(processor_seconds, running))

    def ask(subject: Subject, script: str) -> float:
        before = spent()
        with rig.client.entered():
            found = wrk(subject, f"http://{subject.address}:{WEB}/", connections=64, seconds=seconds, script=script)
        return (spent() - before) * 1e6 / found["requests"]

    rows: list[Row] = []
    with contextlib.ExitStack() as stack:
        subjects = [stack.enter_context(rig.balancer(name, FEW))[0] for name in (RETURNING, "kernel", "haproxy")]
        subjects.append(Subject(name=DIRECT, address=BACKENDS[0], port=WEB, pid=0))
        running = list_processes()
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
    """Return the megabytes that the workers take with many connections that say nothing."""
    with contextlib.ExitStack() as stack, client.entered():
        for _ in range(IDLE):
            sock = stack.enter_context(socket.create_connection((subject.address, WEB), 10))
            sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            assert sock.recv(4096).startswith(b"HTTP/1.1 200")
        return sum(map(megabytes, workers(subject)))


def many(rig: Rig, name: str) -> dict[str, float]:
    """Return what 1,000 listeners cost: seconds until they answer, and one changes; megabytes of all processes."""
    with rig.balancer(name, MANY) as (subject, took):
        time.sleep(1)  # noqa: TID251 -- no loop runs here; the start is over then
        taken = megabytes(subject.pid) + sum(megabytes(pid) for pid in workers(subject) if pid != subject.pid)
        if name in ("haproxy", "nginx"):
            configure(name, CHANGED, rig.folder)
        os.kill(subject.pid, signal.SIGHUP if name in ("haproxy", "nginx") else signal.SIGUSR1)
        changed = wait_until(lambda: rig.answers(subject.address, max(MANY), OTHER_WEB), f"{name} changes")
    return {"start": took, "one change": changed, "memory": taken}


def measure(options: argparse.Namespace, folder: Path) -> list[Row]:
    rounds = options.rounds
    seconds = options.seconds
    rows = list[Row]()
    is_asked: Callable[[str], bool] = (options.only or CASES).__contains__
    rig = Rig(folder, options.python)
    with contextlib.closing(rig), contextlib.ExitStack() as stack:
        rig.start_servers()
        asked = [name for name in (*SUBJECTS, SPLICING) if not options.subjects or name in options.subjects]
        running = [stack.enter_context(rig.balancer(name, FEW))[0] for name in asked]
        if not options.subjects:
            running.append(Subject(name=DIRECT, address=BACKENDS[0], port=WEB, pid=0))
        plain = [it for it in running if it.name != SPLICING]
        client = rig.client
        if is_asked("connections"):
            rows += rates(client, plain, rounds, seconds, is_kept=False)[0]
        if is_asked("requests") or is_asked("p99"):
            found, peer = rates(client, plain, rounds, seconds, is_kept=True)
            rows += found
            if is_asked("p99"):
                case = f"p99 at {peer / 2:,.0f} requests a second"
                rows += compare(case, "ms", plain, rounds, lambda it: p99(client, it, peer, seconds))
        for streams in (1, 8) if is_asked("bulk") else ():
            measured = partial(bulk, client, streams=streams, seconds=seconds)
            rows += compare(f"bulk, {streams} stream{'s' * (streams > 1)}", "Gbit/s", running, rounds, measured)
        if is_asked("idle"):
            relaying = [it for it in plain if it.name not in ("kernel", DIRECT)]
            rows += compare(f"memory, {IDLE:,} idle connections", "MB", relaying, 1, partial(idle, client))
        stack.close()
        if is_asked("workers"):
            rows += two_workers(rig, rounds, seconds)
        if is_asked("listeners"):
            costs = {it.name: many(rig, it.name) for it in plain if it.name != DIRECT}
            for what, unit in (("start", "s"), ("one change", "s"), ("memory", "MB")):
                rows += [row(f"{LISTENERS:,} listeners, {what}", [costs[it][what]], unit, subject=it) for it in costs]
        if is_asked("whole"):  # last: it leaves all processes on one processor
            rows += whole_time(rig, rounds, seconds)
    return rows


def main(options: argparse.Namespace) -> None:
    missing = [program for program in ("haproxy", "nginx", "wrk") if shutil.which(program) is None]
    if missing:
        sys.exit(f"not installed: {', '.join(missing)}")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    def body() -> None:
        with tempfile.TemporaryDirectory() as name:
            publish(measure(options, Path(name)), options.json)

    try:
        sandbox.call(body)
    except KubevipError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("--seconds", type=int, default=1, help="how long each measurement takes")
    parser.add_argument("--python", default=sys.executable, help="the interpreter of kubevip, if not this one")
    parser.add_argument("--only", nargs="+", choices=CASES, help="what to measure; default: everything")
    parser.add_argument("--subjects", nargs="+", choices=SUBJECTS, help="whom to ask, haproxy included; default: all")
    main(parser.parse_args())
