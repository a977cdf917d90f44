"""The hosts of `backends.py`, the programs on them, and the faults of the backend `a`."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from anyio import connect_unix, run_process, sleep
from attrs import evolve, frozen
from balancers import wait_until

from kubevip_lab._network.network import SUBNET, Network

BODY = "served"

NGINX = """
daemon off; user root; pid {directory}/{name}.pid; error_log /dev/null;
events {{ worker_connections 4000; }}
http {{ log_format short $request; access_log {directory}/requests.log short;
    server {{ listen 80 backlog=4096; return 200 {body}; }} }}
"""
KUBEVIP = """
apiVersion: kubevip/v1
elections: {{single: {{}}}}
virtualIPs: [{{name: web, address: {address}}}]
loadBalancers: {balancers}
"""
HAPROXY = """
global
    nbthread 1
    maxconn 2000
    stats socket {directory}/haproxy.sock level admin
defaults
    timeout connect 1s
    timeout check 1s
    timeout client 60s
    timeout server 60s
    option redispatch 1
    option httpchk GET /
    balance roundrobin
"""
#: Repeats only reads. `tcp-ut` would save reads after a cut link, but would lose as many writes in a delay.
HTTP_RETRIES = (
    "retry-on conn-failure empty-response",
    "http-request disable-l7-retry unless METH_GET",
)


@frozen(kw_only=True)
class Frontend:
    """One port of a proxy, and the kind of traffic that it gets."""

    port: int
    proxy: str
    has_check: bool
    method: str
    is_kept: bool
    node: int
    """Each kubevip program has a node of its own, counted from 1. HAProxy runs on the first."""

    @property
    def address(self) -> str:
        return str(SUBNET[100 + self.node])

    @property
    def subject(self) -> str:
        return self.proxy if self.node == 1 else f"{self.proxy} #{self.node}"

    @property
    def mode(self) -> str:
        return "http" if self.proxy.endswith("http") else "tcp"


class Rig:
    """A client, a node for each of the kubevip `programs`, HAProxy, and the backends."""

    def __init__(
        self,
        network: Network,
        directory: Path,
        frontends: Sequence[Frontend],
        programs: Sequence[str],
        *,
        has_one_backend: bool,
    ) -> None:
        self._network = network
        self._directory = directory
        self._programs = dict(enumerate(programs, 1))
        self._of_haproxy = [it for it in frontends if it.proxy.startswith("haproxy")]
        self._of_kubevip = [it for it in frontends if it not in self._of_haproxy]
        self._nodes = {it: network.add_host(f"node{it}", SUBNET[30 + it]) for it in self._programs}
        self._switch = evolve(self._nodes[1], name="switch", namespace=os.open("/proc/self/ns/net", os.O_RDONLY))
        self.client = network.add_host("client", SUBNET[12])
        names = ("a",) if has_one_backend else ("a", "b")
        self._backends = {name: network.add_host(name, SUBNET[last]) for last, name in enumerate(names, 21)}
        self._pids: dict[str, int] = {}

    def start(self) -> None:
        """Start all programs, and wait until each port answers."""
        for name, host in self._backends.items():
            self._start_nginx(name)
            wait_until(partial(self._answers, str(host.address), 80), f"backend {name} answers")
        self._start_haproxy()
        for node, host in self._nodes.items():
            self._network.forward(host.name)
            self._start_kubevip(node)
        for it in (*self._of_haproxy, *self._of_kubevip):
            wait_until(partial(self._answers, it.address, it.port), f"{it.proxy} answers")

    def list_writes(self, frontend: Frontend) -> list[int]:
        """Return the numbers of the writes to `frontend`, in the order in which the backends have served them."""
        log = (self._directory / "requests.log").read_text()
        return [int(it) for it in re.findall(rf"(?:POST|PUT) /{frontend.port}/(\d+)", log)]

    def _answers(self, address: str, port: int) -> bool:
        with self.client.entered(), socket.create_connection((address, port), 1) as sock:
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return sock.recv(4096).endswith(BODY.encode())

    def _start_nginx(self, name: str) -> None:
        file = self._directory / f"{name}.conf"
        file.write_text(NGINX.format(directory=self._directory, name=name, body=BODY))
        self._pids[name] = self._backends[name].start(["nginx", "-c", str(file)]).pid

    def _start_haproxy(self) -> None:
        lines = [HAPROXY.format(directory=self._directory)]
        for it in self._of_haproxy:
            check = "check" if it.has_check else ""
            lines += [f"listen p{it.port}", f"mode {it.mode}", f"bind :{it.port}"]
            if it.mode == "http":
                lines += HTTP_RETRIES
            lines += [f"server {name} {host.address}:80 {check}" for name, host in self._backends.items()]
        file = self._directory / "haproxy.cfg"
        file.write_text("\n".join(lines) + "\n")
        self._nodes[1].start(["haproxy", "-db", "-f", str(file)])

    def _start_kubevip(self, node: int) -> None:
        backends = [f"{host.address}:80" for host in self._backends.values()]
        balancers: list[dict[str, object]] = []
        frontends = [it for it in self._of_kubevip if it.node == node]
        for it in frontends:
            check = {"healthCheck": {"type": "http"}} if it.has_check else {}
            keys = {"name": f"p{it.port}", "type": it.mode, "proxy": it.proxy, "port": it.port, "bindTo": ["web"]}
            balancers.append({**keys, **check, "backends": backends})
        file = self._directory / f"config{node}.yaml"
        file.write_text(KUBEVIP.format(address=frontends[0].address, balancers=json.dumps(balancers)))
        command = self._make_command(node, "run", f"--config={file}", "--log-level=error")
        self._nodes[node].start(command, errors=sys.stderr.fileno())

    def _make_command(self, node: int, *arguments: str) -> list[str]:
        return [self._programs[node], *arguments, f"--state-dir={self._directory}/state{node}"]

    async def revive(self) -> None:
        """Let a frozen or unreachable backend serve the requests that still wait for it."""
        self._backends["a"].start(["ip", "link", "set", "e0", "up"])
        with suppress(ProcessLookupError):
            os.killpg(self._pids["a"], signal.SIGCONT)
        await sleep(2)

    # Faults

    async def cut(self) -> None:
        """Take the link down, which looks like a power cut."""
        self._backends["a"].start(["ip", "link", "set", "e0", "down"])

    async def delay(self) -> None:
        """Hold the frames to the backend for three seconds, as a hypervisor does for a paused virtual machine."""
        self._limit_rate("8bit")
        await sleep(3)
        self._limit_rate("1gbit")

    def _limit_rate(self, rate: str) -> None:
        with self._switch.entered():
            subprocess.run(f"tc qdisc replace dev a root tbf rate {rate} burst 1600 limit 10m".split(), check=True)

    async def kill(self) -> None:
        """Kill nginx; its machine refuses connections."""
        os.killpg(self._pids["a"], signal.SIGKILL)

    async def freeze(self) -> None:
        """Freeze nginx; its machine still accepts connections."""
        os.killpg(self._pids["a"], signal.SIGSTOP)

    async def reload(self) -> None:
        """Reload nginx 16 times. Each reload closes the idle connections."""
        for _ in range(16):
            os.kill(self._pids["a"], signal.SIGHUP)
            await sleep(0.53)  # out of step with the requests

    async def drain(self) -> None:
        """Drain the backend in each proxy, and stop nginx two seconds later."""
        for node in self._nodes:
            await run_process(self._make_command(node, "backend", "drain", f"{self._backends['a'].address}:80"))
        for it in self._of_haproxy:
            async with await connect_unix(self._directory / "haproxy.sock") as control:
                await control.send(f"set server p{it.port}/a state drain\n".encode())
                error = (await control.receive()).strip()
                assert not error, error
        await sleep(2)
        os.kill(self._pids["a"], signal.SIGTERM)

    async def restart(self) -> None:
        """Stop nginx, and start it two seconds later."""
        os.kill(self._pids["a"], signal.SIGTERM)
        await sleep(2)
        self._start_nginx("a")


#: A restart without a second backend.
ONLY_BACKEND = "restart-alone"
FAULTS = {
    "cut": Rig.cut,
    "delay": Rig.delay,
    "kill": Rig.kill,
    "freeze": Rig.freeze,
    "reload": Rig.reload,
    "drain": Rig.drain,
    "restart": Rig.restart,
    ONLY_BACKEND: Rig.restart,
}
