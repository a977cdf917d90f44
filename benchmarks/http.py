"""HTTP through kubevip, HAProxy and nginx with one worker each: rate, CPU time, latency and memory.

Each load balancer runs from its configuration file. CPU time and memory are those of all its processes. The client and
the backend share the CPUs with it, which pulls ratios of rates towards 1, so compare the CPU time of a request.

No two requests or responses have the same headers; see `http_traffic.py`. HAProxy has `http-reuse always`
and looks its routes up in a map. For long bodies it runs with and without splicing, and the faster one is reported.
The congestion control is set, because machines differ in it, and BBR paces even on loopback.

Each round asks all load balancers, in an order of its own. A ratio is the median of the rounds' ratios.

Needs root, `haproxy`, `nginx` and `wrk`. `make bench-http`, or for a part:
`make bench-http ARGS="--only browsers api --subjects kubevip --rounds 3"`.
"""

from __future__ import annotations

import argparse
import contextlib
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

from balancers import (
    PEER,
    SPLICING,
    Subject,
    add_programs_option,
    compare,
    compare_rates,
    find_common_rate,
    half_load,
    list_processes,
    name_programs,
    wrk,
)
from http_rig import CHUNKS, PORTS, run_subjects
from http_traffic import BODIES, SECTIONS, SERIAL, make_browser_request, prepare_script
from memory import count_megabytes
from report import Row, argument_parser, enter_network_namespace, print_markdown, publish

from kubevip.errors import KubevipError


class Load(NamedTuple):
    """One kind of traffic at one port of each load balancer."""

    title: str
    traffic: str = "browsers"
    port: str = "plain"
    connections: int = 64
    min_seconds: int = 1


LOADS = {
    "browsers": Load("Browsers"),
    "api": Load("API calls", "api"),
    # Few connections and more time, because a handshake can cost as much as a hundred requests.
    "tls": Load("Browsers, HTTPS", port="tls", connections=16, min_seconds=3),
    "tls-api": Load("API calls, HTTPS", "api", "tls", connections=16, min_seconds=3),
    "routes": Load(f"Browsers, {len(SECTIONS)} routes", port="routed"),
    "cdn": Load("Behind a trusted proxy, with an access log", "cdn", "trusting"),
    "chunks": Load(f"Responses of {CHUNKS} small chunks", port="chunked", connections=16),
    "handshakes": Load("New HTTPS connections, resumed sessions", "closing", "tls", connections=8),
    "64kB": Load("Bodies of 64 KB", "64kB", connections=16),
    "1MB": Load("Bodies of 1 MB", "1MB", connections=8),
}
CASES = (*LOADS, "p99", "idle")
SUBJECTS = ("kubevip", PEER, "nginx")


def make_url(subject: Subject, load: Load) -> str:
    scheme = "https" if load.port == "tls" else "http"
    return f"{scheme}://{subject.address}:{subject.port + PORTS[load.port]}/"


def measure_memory(subject: Subject) -> float:
    """Return the megabytes of all processes while 1,000 clients wait after a request."""
    rng = Random(0)
    with contextlib.ExitStack() as stack:
        for number in range(1000):
            client = stack.enter_context(socket.create_connection((subject.address, subject.port), 10))
            client.sendall(make_browser_request(rng).replace(SERIAL, str(number)).encode())
            assert client.recv(65536).startswith((b"HTTP/1.1 200", b"HTTP/1.1 304"))
        return count_megabytes(list_processes(subject.pid))


def measure(running: Sequence[Subject], directory: Path, options: argparse.Namespace) -> Iterator[Row]:
    def send(load: Load, subject: Subject) -> dict[str, float]:
        script = prepare_script(load.traffic, directory)
        seconds = max(options.seconds, load.min_seconds)
        return wrk(subject, make_url(subject, load), connections=load.connections, seconds=seconds, script=script)

    def measure_p99(load: Load, max_rate: float, subject: Subject) -> float:
        script = prepare_script(load.traffic, directory)
        return half_load(subject, make_url(subject, load), max_rate, seconds=options.seconds, script=script)

    plain = [it for it in running if it.name != SPLICING]
    if "idle" in options.only:  # first, because processes keep the buffers of earlier traffic
        yield from compare("Memory with 1,000 idle clients", "MB", plain, 1, measure_memory)
    for name, load in LOADS.items():
        if name in options.only:
            subjects = running if name in BODIES else plain
            yield from compare_rates(load.title, subjects, options.rounds, partial(send, load))
    if "p99" in options.only:
        for load in (LOADS["browsers"], LOADS["api"]):
            max_rate = find_common_rate(plain, partial(send, load))
            title = f"{load.title}: 99th percentile latency at {round(max_rate / 2, -2):,.0f} requests/s"
            yield from compare(title, "ms", plain, options.rounds, partial(measure_p99, load, max_rate))


def main(options: argparse.Namespace) -> None:
    missing = [program for program in ("haproxy", "nginx", "wrk") if shutil.which(program) is None]
    if missing:
        sys.exit(f"not installed: {', '.join(missing)}")
    enter_network_namespace()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    Path("/proc/sys/net/ipv4/tcp_congestion_control").write_text(options.congestion)
    programs = name_programs("kubevip", options.kubevip) if "kubevip" in options.subjects else {}
    names = [*programs, PEER, SPLICING]
    if "nginx" in options.subjects:
        names.append("nginx")
    try:
        with tempfile.TemporaryDirectory() as name, run_subjects(Path(name), names, programs) as running:
            rows = list(measure(running, Path(name), options))
    except KubevipError as error:
        sys.exit(str(error))
    publish(rows, options.json)
    print_markdown(rows)


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("--seconds", type=int, default=1, help="how long each measurement takes")
    parser.add_argument("--only", nargs="+", choices=CASES, default=CASES, help="what to measure; default: everything")
    parser.add_argument("--subjects", nargs="+", choices=SUBJECTS, default=SUBJECTS, help="haproxy always runs")
    parser.add_argument("--congestion", default="reno", help="TCP's congestion control; default: reno, as in the lab")
    add_programs_option(parser)
    main(parser.parse_args())
