"""A hundred edits under full load, beside as many reloads of HAProxy: how many requests fail, and how much is served.

wrk asks at full speed, on kept connections and on a new one for each request, through `type: http` and `type: tcp`.
Meanwhile the limit of connections is changed and reloaded, one edit after the other: kubevip through its control
socket, HAProxy through that of its master, which passes the sockets on. A failure is any error that wrk counts.
HAProxy has `option idle-close-on-response`, without which a reload closes idle connections.

`address_edits.py` describes the other part, which adds and removes 1,000 virtual IPs.

Needs root, `haproxy`, `nginx` and `wrk`. `make bench-edits`, or python benchmarks/edits.py [--json FILE] [--edits N].
"""

from __future__ import annotations

import argparse
import contextlib
import json
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator
from pathlib import Path

from report import Row, argument_parser, enter_network_namespace, publish  # isort: skip -- it unhides the module http

from address_edits import measure_addresses
from balancers import beside_peer, wait_until

from kubevip.control import Client

BACKEND_PORT = 8000
PORT = 8001

NGINX = """
daemon off; pid {folder}/nginx.pid; error_log /dev/null; events {{ worker_connections 8192; }}
http {{
    access_log off; keepalive_requests 1000000000; client_body_temp_path {folder}; proxy_temp_path {folder};
    fastcgi_temp_path {folder}; uwsgi_temp_path {folder}; scgi_temp_path {folder};
    server {{ listen 127.0.0.1:{port} backlog=4096; return 200 ok; }}
}}
"""
HAPROXY = """
global
    nbthread 1
listen bench
    mode {mode}
    maxconn {limit}
    timeout connect 5s
    timeout client 60s
    timeout server 60s
    option idle-close-on-response
    bind :{port}
    server one 127.0.0.1:{backend} check
"""

#: Changes the limit of connections, and returns when the balancer has taken the change.
Edit = Callable[[int], None]


def is_made(sock: socket.socket) -> bool:
    with sock:
        return True


@contextlib.contextmanager
def process(*command: str | Path, port: int) -> Generator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as started:
        try:
            wait_until(lambda: is_made(socket.create_connection(("127.0.0.1", port))), f"port {port}")
            yield
        finally:
            started.terminate()
    wait_until(lambda: is_made(socket.create_server(("", port))), f"the end of the workers on port {port}")


@contextlib.contextmanager
def kubevip(folder: Path, mode: str) -> Generator[Edit]:
    file = folder / "kubevip.yaml"
    state = folder / "state"

    def write(limit: int) -> None:
        backends = [{"address": "127.0.0.1", "port": BACKEND_PORT}]
        balancer = {"name": "bench", "type": mode, "port": PORT, "bindTo": "all", "backends": backends}
        balancer |= {"healthCheck": {"type": "tcp"}, mode: {"maxConnections": limit}}
        file.with_suffix(".new").write_text(json.dumps({"apiVersion": "kubevip/v1", "loadBalancers": [balancer]}))
        file.with_suffix(".new").replace(file)

    def edit(limit: int) -> None:
        write(limit)
        Client(state).request("reload", {"wait": True})

    write(1000)
    with process(
        sys.executable, "-P", "-m", "kubevip_keeper", "run", "--config", file, "--state-dir", state, port=PORT
    ):
        yield edit


@contextlib.contextmanager
def haproxy(folder: Path, mode: str) -> Generator[Edit]:
    file = folder / "haproxy.cfg"
    master = folder / "master.sock"

    def write(limit: int) -> None:
        file.write_text(HAPROXY.format(mode=mode, limit=limit, port=PORT, backend=BACKEND_PORT))

    def reload() -> bool:
        with socket.socket(socket.AF_UNIX) as asking:
            asking.connect(str(master))
            asking.sendall(b"reload\n")
            asking.shutdown(socket.SHUT_WR)
            asking.recv(4096)
        return True

    def edit(limit: int) -> None:
        write(limit)
        wait_until(reload, "a reload of HAProxy")

    write(1000)
    with process("haproxy", "-W", "-db", "-S", master, "-f", file, port=PORT):
        yield edit


def measure(edit: Edit, edits: int, *, is_kept: bool) -> tuple[float, float]:
    """Return the requests that failed during the edits, and those that were served in a second."""
    fields = () if is_kept else ("-H", "Connection: close")
    command = ["wrk", "-t1", "-c64", "-d1h", *fields, f"http://127.0.0.1:{PORT}/"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as wrk:
        for number in range(edits):
            time.sleep(0.05)  # noqa: TID251 -- no loop runs here
            edit(1001 + number)
        wrk.send_signal(signal.SIGINT)
        said = wrk.communicate()[0]
    errors = re.findall(r"(?:connect|read|write|timeout|responses:) (\d+)", said)
    return sum(map(int, errors)), float(said.partition("Requests/sec:")[2].split()[0])


def measure_balancers(options: argparse.Namespace) -> list[Row]:
    enter_network_namespace()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    rows: list[Row] = []
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "nginx.conf").write_text(NGINX.format(folder=folder, port=BACKEND_PORT))
        with process("nginx", "-c", folder / "nginx.conf", port=BACKEND_PORT):
            for mode, is_kept in ((mode, is_kept) for mode in ("http", "tcp") for is_kept in (True, False)):
                found: dict[str, list[tuple[float, float]]] = {}
                for subject in (kubevip, haproxy) * options.rounds:
                    with subject(folder, mode) as edit:
                        found.setdefault(subject.__name__, []).append(measure(edit, options.edits, is_kept=is_kept))
                case = f"{mode}, {'kept' if is_kept else 'new'} connections"
                for index, (what, unit) in enumerate((("failed", "requests"), ("served", "1/s"))):
                    rows += beside_peer(
                        f"{case}: {what}", unit, {it: [one[index] for one in found[it]] for it in found}
                    )
    return rows


def main(options: argparse.Namespace) -> None:
    rows: list[Row] = []
    if options.part != "balancers":
        rows += measure_addresses(options.rounds)
    if options.part != "addresses":
        rows += measure_balancers(options)
    publish(rows, options.json)


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=1)
    parser.add_argument("--edits", type=int, default=100, help="how many edits each measurement makes")
    parser.add_argument("--part", choices=("addresses", "balancers"), help="default: both")
    main(parser.parse_args())
