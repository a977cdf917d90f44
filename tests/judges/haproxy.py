"""Lets HAProxy judge the import: the same clients and servers meet HAProxy with a file, and kubevip with its import.

Each program has a network namespace of its own.
"""

from __future__ import annotations

import http.client
import json
import os
import socket
import ssl
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import pairwise
from pathlib import Path
from random import Random
from statistics import mean
from urllib.parse import urlsplit

from tests.judges import haproxy_servers
from tests.judges.haproxy_files import AGENTS, HOSTS, PATHS, SERVER_NAMES, SOURCES, Port, Written, write
from tests.support.networks.pair import KUBEVIP, find_program

from kubevip_import._command import convert
from kubevip_import._draft import RemarkKind
from kubevip_import._files import File
from kubevip_lab._network.network import open_network

#: Files that run side by side.
BATCH = 8
#: How long two answers may differ: checks have to settle, and a busy machine trips short timeouts.
PATIENCE_SECONDS = 12
_SLACK = 1.75  # between the pauses of the two programs: a busy machine delays checks
_REPEATS = 8  # of a request, so that each server has had its turn


@dataclass(frozen=True)
class Knock:
    """One request. With `repeats` it is sent again and again, with the cookies that came back."""

    port: Port
    source: str
    host: str
    method: str = "GET"
    path: str = "/"
    fields: tuple[tuple[str, str], ...] = ()
    tls: str = ""
    repeats: int = 1


def list_knocks(file: Written, rng: Random) -> list[Knock]:
    knocks = []
    for port in file.ports:
        for number in range(2 if port.number % 2 else 20):
            host = rng.choice(SERVER_NAMES if port.kind == "name" else HOSTS)
            fields = [("User-Agent", rng.choice(AGENTS)), ("X-Forwarded-For", rng.choice(SOURCES))]
            fields += rng.sample([("X-Mode", "a, B"), ("X-Mode", "c"), ("X-One", "mine"), ("X-Two", "mine")], 2)
            fields += rng.choice(([], [("X-Forwarded-Proto", "claimed")]))
            knocks.append(
                Knock(
                    port=port,
                    source=rng.choice((*SOURCES, *SOURCES, "::1")),
                    host=host,
                    method=rng.choice(("GET", "GET", "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS")),
                    path=rng.choice(PATHS) + ("-slow" if number == 19 else ""),
                    fields=tuple(fields),
                    tls=rng.choice(("certificate", "certificate", "none", "1.2", "AES128")),
                    repeats=_REPEATS if number % 5 == 0 else 1,
                )
            )
    return knocks


def import_file(file: Written):
    """Return the load balancers, or None if the import says that something is lost."""
    draft = convert([File(name="haproxy.cfg", text=file.text)])
    return None if any(it.kind is RemarkKind.LOST for it in draft.remarks) else draft.sections["loadBalancers"]


class Clients:
    def __init__(self, folder: Path) -> None:
        self._contexts = {
            kind: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) for kind in ("certificate", "none", "1.2", "AES128")
        }
        for kind, context in self._contexts.items():
            context.check_hostname = False
            context.load_verify_locations(folder / "ca.crt")
            if kind != "none":
                context.load_cert_chain(folder / "client.example.pem")
            if kind in ("1.2", "AES128"):
                context.maximum_version = ssl.TLSVersion.TLSv1_2
        self._contexts["AES128"].set_ciphers("ECDHE-ECDSA-AES128-GCM-SHA256")

    def observe(self, host, knock: Knock, file: Written) -> dict:
        """Return what a client and the servers see of a knock, in the namespace of `host`."""
        os.setns(host.namespace, os.CLONE_NEWNET)
        seen, reached, cookie = {}, [], ""
        for _ in range(knock.repeats):
            seen = self._ask(knock, cookie)
            cookie = seen.pop("cookie", "") or cookie
            reached += filter(None, [seen.pop("server", "")])
        if reached:
            chosen = sorted(set(reached))
            is_free = knock.repeats == 1 or cookie or chosen[0] in file.hashed
            seen |= {"backend": file.backend_of[chosen[0]], "servers": None if is_free else chosen}
            if knock.repeats > 1 and (cookie or chosen[0] in file.sticky):
                seen["is bound to one"] = len(chosen) == 1
        return seen

    def _ask(self, knock: Knock, cookie: str) -> dict:
        seen = {}
        try:
            with ExitStack() as stack:
                place = ("::1" if ":" in knock.source else "127.0.0.1", knock.port.number)
                sock = stack.enter_context(socket.create_connection(place, 20, (knock.source, 0)))
                if knock.port.kind != "plain":
                    name = knock.host.partition(":")[0]
                    sock = stack.enter_context(self._contexts[knock.tls].wrap_socket(sock, server_hostname=name))
                    seen["certificate"] = sock.getpeercert()["subject"]
                fields = [("Host", knock.host), ("X-Client", "1"), *knock.fields, *[("Cookie", cookie)] * bool(cookie)]
                head = "".join(f"{name}: {value}\r\n" for name, value in fields)
                sock.sendall(f"{knock.method} {knock.path} HTTP/1.1\r\n{head}\r\n".encode())
                response = stack.enter_context(closing(http.client.HTTPResponse(sock, method=knock.method)))
                response.begin()
                return _describe(response, seen)
        except OSError, http.client.HTTPException:
            return {"status": "refused"}


def _describe(response: http.client.HTTPResponse, seen: dict) -> dict:
    body, fields = response.read().decode(), response.headers
    if response.status in (401, 403) and "text-of" not in body:  # kubevip answers so where HAProxy closes
        return {"status": "refused"}
    seen |= {"status": 503 if response.status == 502 else response.status, "location": fields["Location"]}
    if "X-Seen" not in fields:
        return seen | {"text": body if "text-of" in body and response.status not in (502, 503) else None}
    cookies = fields.get_all("Set-Cookie", [])
    seen["cookie"] = next((it.partition(";")[0] for it in cookies if it.startswith("SERVER")), "")
    seen["cookies"] = [it for it in cookies if not it.startswith("SERVER")]
    seen |= {name: ", ".join(fields.get_all(name, [])) for name in ("X-Served", "X-Extra")}
    seen["client is to close"] = fields["Connection"] == "close"
    return seen | json.loads(fields["X-Seen"])


def are_alike(judged: dict, own: dict, knock: Knock) -> bool:
    """kubevip always names the client, the host and the protocol, and may drop what the client claims of them."""
    if judged == {"status": "refused"} and own["status"] == 403:  # with the file's own page
        return True
    own, judged = dict(own), dict(judged)
    for name in ("x-forwarded-proto", "x-forwarded-host"):
        if judged.get(name, "claimed") == "claimed" and own.get(name) != "claimed":
            own.pop(name, None)
            judged.pop(name, None)
    if "x-real-ip" in judged:  # HAProxy writes a client of IPv4 in this way on a socket of IPv6
        addresses = judged["x-real-ip"].replace("::ffff:", "").split(", ")
        judged["x-real-ip"] = ", ".join(dict.fromkeys(addresses))  # and twice, if a rule and `forwardfor` both name it
    theirs, ours = (it.pop("x-forwarded-for", "").replace("::ffff:", "") for it in (judged, own))
    is_named = ours == theirs or ours.endswith(knock.source)
    return judged == own and is_named


def judge(seeds, folder: Path) -> dict:
    """Return the differences by seed, and which seeds were compared. Only in the lab's sandbox."""
    authority, failing, result = haproxy_servers.prepare(folder), set(), {"compared": [], "differences": {}}
    with open_network() as network, ThreadPoolExecutor(BATCH) as pool:
        hosts = [network.add_host(name, ip_address(f"10.77.0.{it}")) for it, name in enumerate(("theirs", "ours"), 70)]
        checks = []
        for host in hosts:
            with host.entered():
                Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("32768 60999")  # above those of the files
                checks.append(haproxy_servers.start(authority, failing))
        seeds = list(seeds)
        for at in range(0, len(seeds), BATCH):
            files = {seed: write(seed, 10000 + 20 * (seed % 1000), folder) for seed in seeds[at : at + BATCH]}
            imported = {seed: found for seed, it in files.items() if (found := import_file(it))}
            files = {seed: files[seed] for seed in imported}
            with ExitStack() as stack:
                start_all(files, imported, hosts, folder, stack)
                for is_second in (False, True):
                    failing.clear()
                    failing.update(it for seed, file in files.items() for it in _choose_failing(seed, file, is_second))
                    time.sleep(1.5)  # noqa: TID251 -- spares most requests a second try
                    found = pool.map(lambda it: _compare(*it, hosts, Clients(folder)), files.items())
                    result["differences"] |= {str(seed): it for seed, it in zip(files, found, strict=True) if it}
            for seed, file in files.items():
                if difference := _compare_checks(file, imported[seed], *checks):
                    result["differences"].setdefault(str(seed), difference)
            result["compared"] += files
    return result


def _choose_failing(seed: int, file: Written, is_second: bool) -> list[str]:
    """A server fails in one of the two rounds at most, so that some recover."""
    rng = Random(seed)
    return [it for it in file.backend_of if rng.choice((None, False, True, True)) is is_second]


def start_all(files, imported, hosts, folder, stack) -> None:
    balancers = [{"name": f"{seed}-{name}", **it} for seed, own in imported.items() for name, it in own.items()]
    (folder / "config.json").write_text(json.dumps({"apiVersion": "kubevip/v1", "loadBalancers": balancers}))
    state = stack.enter_context(tempfile.TemporaryDirectory())
    commands = [(hosts[1], "kubevip", [*KUBEVIP, "run", "--config", folder / "config.json", "--state-dir", state])]
    for seed, file in files.items():
        (folder / f"{seed}.cfg").write_text(file.modern_text)
        commands.append((hosts[0], seed, [find_program("haproxy"), "-db", "-f", folder / f"{seed}.cfg"]))
    processes = {}
    for host, name, command in commands:
        with host.entered(), (folder / f"{name}.log").open("w") as log:
            processes[name] = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        stack.callback(processes[name].terminate)
    end = time.monotonic() + 120
    while (folder / "kubevip.log").read_text().count("serving listener") < len(balancers):
        for name, process in processes.items():
            assert process.poll() is None, f"{name} has ended: {(folder / f'{name}.log').read_text()[-3000:]}"
        assert time.monotonic() < end, (folder / "kubevip.log").read_text()[-3000:]
        time.sleep(0.2)  # noqa: TID251


def _compare_checks(file: Written, balancers, theirs, ours) -> str:
    """Return the first server that got other bytes from kubevip's checks, or got them at another pace; "" without any.

    HAProxy checks a server once, also one that gets no clients; kubevip checks it for each port.
    """
    for address in (it for it in file.backend_of if ours[it] and theirs[it]):
        judged, own = ({sent for _, sent in seen[address]} for seen in (theirs, ours))
        if max(judged, key=len) != max(own, key=len):  # a dialogue with a failing server ends early
            return f"the checks of {address}\n  HAProxy: {judged}\n  kubevip: {own}"
        judged, own = (_list_pauses(seen[address]) for seen in (theirs, ours))
        ports = sum(address in _list_used(it) for it in balancers.values())
        if not ports or min(len(judged), len(own)) <= 5 * ports:
            continue
        if not min(judged) / _SLACK < mean(own) * ports < mean(judged) * _SLACK:
            return (
                f"the pauses between the checks of {address}\n  HAProxy: {mean(judged)}\n  kubevip: {mean(own) * ports}"
            )
    return ""


def _list_used(balancer) -> list[str]:
    """Return the addresses of the backends that get new clients."""
    used = (it for it in balancer.get("backends", ()) if it.get("weight") != 0)
    return [urlsplit(it["url"]).hostname if "url" in it else it["address"] for it in used]


def _list_pauses(checks) -> list[float]:
    return [after - before for before, after in pairwise(sorted(began for began, _ in checks))]


def _compare(seed: int, file: Written, hosts, clients: Clients) -> str:
    """Return the first difference that lasts; "" without any."""
    for knock in list_knocks(file, Random(seed)):
        end = time.monotonic() + PATIENCE_SECONDS
        while not are_alike(*(seen := [clients.observe(host, knock, file) for host in hosts]), knock):
            if time.monotonic() > end:
                return f"{knock}\n  HAProxy: {seen[0]}\n  kubevip: {seen[1]}"
            time.sleep(0.5)  # noqa: TID251
    return ""
