"""HTTP through kubevip, HAProxy and nginx, one worker each, side by side: how much, how soon, how much memory.

Long bodies also go through an HAProxy that splices, and straight to the server: the most that this machine allows any
balancer. The congestion control is set, because machines differ in it, and BBR paces even on loopback.

All three send a client's first GET over an idle backend connection. HAProxy needs `http-reuse always` for that.

With --processor it tells what one request takes of a worker's time: the least of many short spells. That holds on a
machine that has other work, too, where the other figures tell of that work.

Needs root, `haproxy`, `nginx` and `wrk` (Debian has all three). Every round asks all of them, in an order of its own; a
ratio is the median of the rounds' ratios. `make bench-http`, or python benchmarks/http.py [--json FILE] [--rounds N].
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator
from functools import partial
from pathlib import Path

from anyio import run, sleep_forever
from attrs import evolve
from balancers import (
    DIRECT,
    SPLICING,
    Subject,
    beside_peer,
    compare,
    half_load,
    megabytes,
    processor_seconds,
    workers,
    wrk,
)
from report import Row, argument_parser, enter_network_namespace, publish

BACKEND_PORT = 8000
# from the plain port of a proxy to its others
TLS = 100
TCP = 200
BODIES = {"128 bytes": 128, "64 kB": 64 << 10, "1 MB": 1 << 20, "16 MB": 16 << 20}
# the port with routes, from the plain one, and their number
ROUTED = 300
ROUTES = 100
CASES = ("small", "routes", "bodies", "tls", "idle")

#: For the least time of a processor: so many spells, each of so many requests on every connection.
SPELLS = 20
ROUNDS_PER_SPELL = 4

#: Headers of the usual size: a browser sends about as many with each request.
HEADERS = {
    "Accept": "text/html,application/xhtml+xml,*/*;q=0.8",
    "Accept-Language": "en-GB,en;q=0.5",
    "Authorization": "Bearer " + "x" * 200,
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
}

NGINX = """
daemon off; pid {folder}/nginx.pid; error_log /dev/null; worker_processes 1;
events {{ worker_connections 8192; }}
http {{
    access_log off; keepalive_requests 1000000000; client_body_temp_path {folder}; proxy_temp_path {folder};
    fastcgi_temp_path {folder}; uwsgi_temp_path {folder}; scgi_temp_path {folder}; sendfile on; tcp_nodelay on;
    {content}
}}
"""
SERVES = "server {{ listen 127.0.0.1:{port} backlog=4096; root {folder}; }}"
PROXIES = """
    upstream back {{ server 127.0.0.1:{backend}; keepalive 256; keepalive_requests 1000000000; }}
    server {{ listen 127.0.0.1:{port} backlog=4096;
        listen 127.0.0.1:{tls_port} ssl backlog=4096; ssl_certificate {pem}; ssl_certificate_key {pem};
        location / {{ proxy_pass http://back; proxy_http_version 1.1; proxy_set_header Connection "";
            proxy_set_header X-Forwarded-For $remote_addr; proxy_max_temp_file_size 0; }} }}
"""
HAPROXY = """
global
    nbthread 1
    maxconn 4096
    {tuning}
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
    option forwardfor
    {options}
frontend front
    bind 127.0.0.1:{port}
    bind 127.0.0.1:{tls_port} ssl crt {pem}
    default_backend back
frontend routed
    bind 127.0.0.1:{routed_port}
{routes}
backend back
    http-reuse always
    server one 127.0.0.1:{backend}
frontend bytes
    mode tcp
    bind 127.0.0.1:{tcp_port}
    default_backend bytes
backend bytes
    mode tcp
    server one 127.0.0.1:{backend}
"""
SPLICE = {"tuning": "tune.pipesize 1048576\n    tune.bufsize 65536", "options": "option splice-response"}


@contextlib.contextmanager
def process(*command: str) -> Generator[int]:
    own = str(Path(__file__).parent)  # there this file would hide the standard module http from the workers
    packages = [place for place in sys.path[1:] if not place.startswith(sys.base_prefix) and place != own]
    known = {**os.environ, "PYTHONPATH": os.pathsep.join(packages)}  # for an interpreter outside of the environment
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=known) as started:
        try:
            yield started.pid
        finally:
            started.send_signal(signal.SIGTERM)


def wait_for(port: int) -> None:
    for _ in range(500):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.02)  # noqa: TID251 -- no loop runs here
    sys.exit(f"nothing listens on port {port}")


@contextlib.contextmanager
def subjects(folder: Path, python: str = sys.executable) -> Generator[tuple[Subject, ...]]:
    """Run the backend and the proxies before it, kubevip with the interpreter `python`."""
    folder.chmod(0o755)  # the workers of nginx are nobody
    for name, size in BODIES.items():
        (folder / name.replace(" ", "")).write_bytes(os.urandom(size))
    served = SERVES.format(port=BACKEND_PORT, folder=folder)
    pem = folder / "tls.pem"
    make_certificate(pem)
    proxied = PROXIES.format(port=8002, tls_port=8002 + TLS, backend=BACKEND_PORT, pem=pem)
    (folder / "back.conf").write_text(NGINX.format(folder=folder, content=served))
    (folder / "nginx.conf").write_text(NGINX.format(folder=folder, content=proxied).replace("nginx.pid", "front.pid"))
    for name, port, tuned in (("haproxy", 8001, dict.fromkeys(SPLICE, "")), ("splice", 8004, SPLICE)):
        ports = {"port": port, "tls_port": port + TLS, "tcp_port": port + TCP, "routed_port": port + ROUTED}
        tuned = {**tuned, "routes": "\n".join(f"    use_backend back if {{ path_beg {it} }}" for it in routed_paths())}
        (folder / f"{name}.cfg").write_text(HAPROXY.format(**ports, **tuned, backend=BACKEND_PORT, pem=pem))
    commands = {
        "kubevip": (python, __file__, "--serve", "8003", "--pem", str(pem)),
        "haproxy": ("haproxy", "-db", "-f", str(folder / "haproxy.cfg")),
        "nginx": ("nginx", "-c", str(folder / "nginx.conf")),
        SPLICING: ("haproxy", "-db", "-f", str(folder / "splice.cfg")),
    }
    with contextlib.ExitStack() as stack:
        stack.enter_context(process("nginx", "-c", str(folder / "back.conf")))
        started = {name: stack.enter_context(process(*command)) for name, command in commands.items()}
        own = {"haproxy": 8001, "nginx": 8002, "kubevip": 8003, SPLICING: 8004}
        for port in (BACKEND_PORT, *own.values(), *(port + TLS for port in own.values()), 8001 + TCP, 8003 + TCP):
            wait_for(port)
        yield tuple(Subject(name=name, port=own[name], pid=pid) for name, pid in started.items())


def routed_paths() -> list[str]:
    """Return the paths of the routes; the last one is asked for."""
    return [*(f"/service{number}/" for number in range(1, ROUTES)), "/128bytes"]


def make_certificate(file: Path) -> None:
    """Write a certificate and its key, as all three read them."""
    key = file.with_suffix(".key")
    certificate = file.with_suffix(".crt")
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    names = ["-subj", "/CN=bench", "-keyout", str(key), "-out", str(certificate)]
    subprocess.run([*command, *names], check=True, capture_output=True)
    file.write_text(certificate.read_text() + key.read_text())


async def serve(port: int, pem: Path) -> None:
    """Be kubevip's proxies: the control process with one worker of each."""
    from ipaddress import IPv4Address

    from kubevip import Backend, Listener
    from kubevip.testing import make_host
    from kubevip_proxy_http._config import Certificate, FrontTls, HttpConfig, HttpOptions, Route
    from kubevip_proxy_http.plugin import HTTP
    from kubevip_proxy_tcp._config import TcpConfig
    from kubevip_proxy_tcp.plugin import TCP as BYTES

    with tempfile.TemporaryDirectory() as folder:
        host = make_host(Path(folder))
        async with HTTP.open(HttpConfig(), host) as proxy, BYTES.open(TcpConfig(), host) as relay:
            backends = (Backend(address="127.0.0.1", port=BACKEND_PORT),)
            address = IPv4Address("127.0.0.1")
            listener = Listener(name="bench", protocol="http", address=address, port=port, backends=backends)
            options = HttpOptions(tls=FrontTls(certificates=(Certificate(cert_file=pem),)))
            encrypted = Listener(
                name="tls", protocol="http", address=address, port=port + TLS, backends=backends, options=options
            )
            plain = Listener(name="tcp", protocol="tcp", address=address, port=port + TCP, backends=backends)
            routes = tuple(Route(path=path, backends=(str(backends[0]),)) for path in routed_paths())
            routed = evolve(listener, name="routed", port=port + ROUTED, options=HttpOptions(routes=routes))
            async with (
                proxy.serve(routed, lambda health: None),
                proxy.serve(listener, lambda health: None),
                proxy.serve(encrypted, lambda health: None),
                relay.serve(plain, lambda health: None),
            ):
                await sleep_forever()


def ask(
    subject: Subject,
    path: str,
    *,
    connections: int,
    seconds: int,
    is_encrypted: bool = False,
    is_kept: bool = True,
) -> dict[str, float]:
    """Ask for `path` as fast as it goes; see `wrk`."""
    headers = HEADERS if is_kept else {**HEADERS, "Connection": "close"}
    scheme, port = ("https", subject.port + TLS) if is_encrypted else ("http", subject.port)
    url = f"{scheme}://{subject.address}:{port}/{path}"
    return wrk(subject, url, connections=connections, seconds=seconds, headers=headers)


def processor(
    subject: Subject, path: str, size: int, *, connections: int, offset: int = 0, is_kept: bool = True
) -> float:
    """Return the microseconds of processor that a request takes of the workers."""
    sent = HEADERS if is_kept else {**HEADERS, "Connection": "close"}
    fields = "".join(f"{name}: {value}\r\n" for name, value in sent.items())
    request = f"GET /{path} HTTP/1.1\r\nHost: x\r\n{fields}\r\n".encode()
    buffer = bytearray(1 << 20)
    costs = list[float]()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(_client(subject.port + offset)) for _ in range(connections)]
        for _ in range(SPELLS):
            before = sum(map(processor_seconds, workers(subject)))
            for _ in range(ROUNDS_PER_SPELL):
                for client in clients:
                    client.sendall(request)
                for index, client in enumerate(clients):
                    got = client.recv_into(buffer)
                    left = buffer.index(b"\r\n\r\n", 0, got) + 4 + size - got
                    while left > 0:
                        left -= client.recv_into(buffer)
                    if not is_kept:
                        client.close()
                        clients[index] = stack.enter_context(_client(subject.port + offset))
            after = sum(map(processor_seconds, workers(subject)))
            costs.append((after - before) * 1e6 / ROUNDS_PER_SPELL / connections)
    return min(costs)


def _client(port: int) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", port))
    if port < BACKEND_PORT + TLS or port >= BACKEND_PORT + TCP:
        return client
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(client)


def memory(subject: Subject) -> float:
    """Return the megabytes that the worker takes with 1,000 clients that wait."""
    with contextlib.ExitStack() as stack:
        for _ in range(1000):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", subject.port)))
            client.send(b"GET /128bytes HTTP/1.1\r\nHost: x\r\n\r\n")
            assert client.recv(65536).startswith(b"HTTP/1.1 200")
        time.sleep(0.5)  # noqa: TID251 -- no loop runs here
        return megabytes(workers(subject)[0])  # kubevip's other one relays TCP


def processor_rows(running: tuple[Subject, ...], rounds: int) -> list[Row]:
    rows: list[Row] = []
    for case, body, connections, offset, is_kept in (
        ("128 bytes", "128 bytes", 64, 0, True),
        ("64 kB", "64 kB", 16, 0, True),
        ("1 MB", "1 MB", 4, 0, True),
        ("TLS, 128 bytes", "128 bytes", 64, TLS, True),
        ("TCP, 128 bytes", "128 bytes", 64, TCP, True),
        ("TCP, a connection each", "128 bytes", 64, TCP, False),
    ):
        least = partial(
            processor,
            path=body.replace(" ", ""),
            size=BODIES[body],
            connections=connections,
            offset=offset,
            is_kept=is_kept,
        )
        asked = tuple(subject for subject in running if offset != TCP or subject.name != "nginx")
        rows += compare(f"processor, {case}", "us", asked, rounds, least)
    return rows


def body_rows(running: tuple[Subject, ...], body: str, *, connections: int, rounds: int, seconds: int) -> list[Row]:
    """Measure the throughput with long bodies, and what each takes of the workers' time."""
    costs: dict[str, list[float]] = {subject.name: [] for subject in running}

    def throughput(subject: Subject) -> float:
        pids = workers(subject) if subject.name in costs else []
        before = sum(map(processor_seconds, pids))
        found = ask(subject, body.replace(" ", ""), seconds=seconds, connections=connections)
        if pids:
            costs[subject.name].append((sum(map(processor_seconds, pids)) - before) * 1e6 / found["requests"])
        return found["rate"] * BODIES[body] * 8 / 1e9

    rows = compare(body, "Gbit/s", (*running, Subject(name=DIRECT, port=BACKEND_PORT, pid=0)), rounds, throughput)
    return rows + beside_peer(f"processor, {body}", "us", costs)


def main(options: argparse.Namespace) -> None:
    missing = [program for program in ("haproxy", "nginx", "wrk") if shutil.which(program) is None]
    if missing:
        sys.exit(f"not installed: {', '.join(missing)}")
    enter_network_namespace()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    Path("/proc/sys/net/ipv4/tcp_congestion_control").write_text(options.congestion)
    seconds = options.seconds
    rounds = options.rounds
    asked = options.only or CASES
    rows: list[Row] = []
    with tempfile.TemporaryDirectory() as name, subjects(Path(name), options.python) as running:
        plain = tuple(it for it in running if it.name != SPLICING)
        if options.processor:
            publish(processor_rows(plain, rounds), options.json)
            return

        def rate(subject: Subject, **how: bool) -> float:
            return ask(subject, "128bytes", seconds=seconds, connections=64, **how)["rate"]

        def p99(subject: Subject, most: float) -> float:
            url = f"http://{subject.address}:{subject.port}/128bytes"
            return half_load(subject, url, most, seconds=seconds, headers=HEADERS)

        if "small" in asked:
            rows += compare("128 bytes", "1/s", plain, rounds, rate)
            most = next(each.median for each in rows if each.subject == "haproxy")
            rows += compare(f"p99, {most / 2:,.0f}/s", "ms", plain, rounds, partial(p99, most=most))
        if "routes" in asked:  # each beside itself without routes
            for one in (it for it in plain if it.name != "nginx"):
                both = (one, evolve(one, name=f"{one.name}+", port=one.port + ROUTED))
                rows += compare(f"{ROUTES} routes (+)", "1/s", both, rounds, rate, peer=one.name)
        if "bodies" in asked:
            for body, connections in (("64 kB", 16), ("1 MB", 8), ("16 MB", 4)):
                rows += body_rows(running, body, connections=connections, rounds=rounds, seconds=seconds)
        if "tls" in asked:
            for case, is_kept in (("TLS, 128 bytes", True), ("TLS, a handshake each", False)):
                rows += compare(case, "1/s", plain, rounds, partial(rate, is_encrypted=True, is_kept=is_kept))
        if "idle" in asked:
            rows += compare("memory, 1,000 idle", "MB", plain, 1, memory)
    publish(rows, options.json)


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("--seconds", type=int, default=2, help="how long each measurement takes")
    parser.add_argument("--python", default=sys.executable, help="the interpreter of kubevip, if not this one")
    parser.add_argument("--only", nargs="+", choices=CASES, help="what to measure; default: everything")
    parser.add_argument("--congestion", default="reno", help="TCP's congestion control; default: reno, as in the lab")
    parser.add_argument("--processor", action="store_true", help="only what a request takes of a worker's time")
    parser.add_argument("--serve", type=int, metavar="PORT", help=argparse.SUPPRESS)
    parser.add_argument("--pem", type=Path, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve is not None:
        run(serve, given.serve, given.pem)
    else:
        main(given)
