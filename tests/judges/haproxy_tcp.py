"""Lets HAProxy judge the import of TCP routes: each kind of client must reach the same servers, or be rejected."""

from __future__ import annotations

import os
import socket
import ssl
import threading  # noqa: TID251 -- a server beside clients that block
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from pathlib import Path
from random import Random

from tests.judges import haproxy, haproxy_servers
from tests.judges.haproxy_files import Port, Written
from tests.support.samples.client_hello import hello_for
from tests.support.waiting import wait_until

from kubevip_lab._network.network import open_network

#: Files that run side by side.
BATCH = 40
_SERVER_PORT = 8000
_HELLO_TESTS = (
    *("req.ssl_hello_type 1", "req_ssl_hello_type eq 1", "req.ssl_hello_type gt 0", "req.ssl_hello_type -m found"),
    *("req.ssl_hello_type -m int 1", "req.ssl_ver gt 0", "req_ssl_ver ge 3", "req.ssl_ver -m found", "req_ssl_ver 3:4"),
)
_NAME_TESTS = ("-i A.test", "a.test x.b.test", "-m end .test", "-m end -i .b.test", "-m end b.test", "-m found")
_NAMES = (None, "a.test", "b.test", "ab.test", "x.b.test", "y.b.test", "c.test", "other.example")
#: The numbers of each backend's servers. `closed` rejects all clients, and `choosy` rejects some.
_BACKENDS = {"one": (1,), "two": (2,), "both": (1, 3), "choosy": (4,), "closed": (5,), "empty": ()}


def write(seed: int, directory: Path) -> Written:
    """Return the file of a seed. `directory` has the files of `haproxy_servers.prepare`."""
    rng = Random(seed)
    port = Port(10000 + seed % 10000, "tls" if rng.random() < 0.2 else "name")
    is_tls = port.kind == "tls"
    lines = ["global", "maxconn 100", "nbthread 1", "defaults", "timeout connect 5s", "frontend f"]
    lines.append(f"bind :{port.number}" + f" ssl crt {directory}/other.test.pem" * is_tls)

    def write_term():
        name = f"{'ssl_fc_sni' if is_tls else 'req.ssl_sni'} {rng.choice(_NAME_TESTS)}"
        test = name if is_tls or rng.random() < 0.6 else rng.choice(_HELLO_TESTS)
        acl = f"acl{len(lines)}"
        lines.append(f"acl {acl} {test}")
        return rng.choice(("", "", "!")) + rng.choice((acl, f"{{ {test} }}"))

    def write_condition():
        terms = [write_term() for _ in range(rng.choice((1, 1, 2)))]
        return rng.choice(("if ", "if ", "unless ")) + rng.choice((" ", " || ")).join(terms)

    hello = f"{{ {rng.choice(_HELLO_TESTS)} }}"
    rules = [f"{rng.choice(('accept', 'reject'))} {write_condition()}" for _ in range(rng.choice((0, 0, 1, 2)))]
    endings = (
        *[[f"accept if {hello}"]] * 3,
        [f"accept if {hello}", "reject"],
        [f"accept if {hello}", "reject if WAIT_END"],
        [f"accept if {hello} {{ src 127.0.0.1 }}", "reject"],
        [f"accept {write_condition()}", "reject"],
        [f"reject if !{hello}"],
        ["accept if HTTP"],
    )
    lines.append("tcp-request inspect-delay 2s")
    lines += [f"tcp-request content {it}" for it in rules + rng.choice(endings)]
    backends = (*_BACKENDS, "one", "two", "both")
    for _ in range(rng.randrange(5)):
        lines.append(f"use_backend {rng.choice(backends)} {write_condition()}")
    if rng.random() < 0.8:
        lines.append(f"default_backend {rng.choice(backends)}")
    for name, servers in _BACKENDS.items():
        lines += [f"backend {name}", *(f"server s{it} 127.0.9.{it}:{_SERVER_PORT}" for it in servers)]
        if name in ("closed", "choosy"):
            lines.append(f"tcp-request content reject {write_condition() if name == 'choosy' else ''}")
    return Written(lines=lines, ports=[port])


def judge(seeds, directory: Path) -> dict:
    """Return the differences by seed, and which seeds were compared. Only in the lab's sandbox."""
    haproxy_servers.prepare(directory)
    files = {seed: write(seed, directory) for seed in seeds}
    imported = {seed: found for seed, it in files.items() if (found := haproxy.import_file(it)) is not None}
    files = {seed: files[seed] for seed in imported}
    with open_network() as network, ExitStack() as stack, ThreadPoolExecutor(2 * BATCH) as pool:
        hosts = [network.add_host(name, ip_address(f"10.77.0.{it}")) for it, name in enumerate(("theirs", "ours"), 70)]
        for host in hosts:
            with host.entered():
                listening = socket.create_server(("", _SERVER_PORT), backlog=1024)
            threading.Thread(target=_serve, args=(listening,), daemon=True).start()
        haproxy.start_all(files, imported, hosts, directory, stack)
        with hosts[0].entered():
            wait_until(lambda: all(_is_open(it.ports[0]) for it in files.values()))
        seen = {seed: [pool.submit(_observe, host, it.ports[0]) for host in hosts] for seed, it in files.items()}
        seen = {seed: [it.result() for it in futures] for seed, futures in seen.items()}
    assert any(server for theirs, _ in seen.values() for servers in theirs.values() for server in servers)
    differences = {
        str(seed): f"\n  HAProxy: {it[0]}\n  kubevip: {it[1]}" for seed, it in seen.items() if it[0] != it[1]
    }
    return {"compared": [*files], "differences": differences}


def _serve(listening: socket.socket) -> None:
    """Tell each client which address it has reached."""

    def greet(sock):
        with suppress(OSError), sock:
            sock.sendall(sock.getsockname()[0].encode())
            while sock.recv(4096):
                pass

    while True:
        threading.Thread(target=greet, args=(listening.accept()[0],), daemon=True).start()


def _is_open(port: Port) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port.number)) == 0


def _observe(host, port: Port) -> dict:
    """Return the servers that each kind of client reaches in the namespace of `host`."""
    os.setns(host.namespace, os.CLONE_NEWNET)
    plain = b"GET / HTTP/1.0\r\n\r\n"
    sent = {name: plain if port.kind == "tls" else hello_for(name) for name in _NAMES} | {"plain": plain}
    seen = {}
    for name, data in sent.items():
        first = _ask(port, name, data)
        seen[name] = {first, _ask(port, name, data)} if first else set()
    seen["other source"] = {bool(_ask(port, "a.test", sent["a.test"], source="127.0.0.2"))}
    seen["silent"] = {_ask(port, "plain", b"") in seen["plain"]}
    return seen


def _ask(port: Port, name: str | None, data: bytes, source: str = "127.0.0.1") -> str:
    """Return the address of the server that answers; "" if none does."""
    with suppress(OSError), ExitStack() as stack:
        sock = stack.enter_context(socket.create_connection(("127.0.0.1", port.number), 8, (source, 0)))
        if port.kind == "tls":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            sock = stack.enter_context(context.wrap_socket(sock, server_hostname=name))
        sock.sendall(data)
        answer = sock.recv(100).decode()
        return "" if answer.startswith("HTTP/") else answer  # kubevip itself answers on a port without servers
    return ""
