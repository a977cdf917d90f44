"""The hosts of `tcp.py` and the programs on them: clients, servers, and each balancer with its configuration."""

from __future__ import annotations

import contextlib
import os
import resource
import signal
import socket
import subprocess
import sys
import threading  # noqa: TID251 -- clients that block, while no loop runs
from collections.abc import Generator, Mapping, Sequence
from pathlib import Path

from balancers import SPLICING, Subject, name_programs, wait_until

from kubevip_keeper.memory import open_memory
from kubevip_lab._network.network import SUBNET, open_network

#: The port of a balancer is that of its backends: bytes, an endless stream, and the server of the changed listener.
WEB = 8000
STREAM = 8001
OTHER_WEB = 8002
#: From here on there are the ports of the balancer that has many.
FIRST = 10_000
LISTENERS = 1000
#: A connection takes two descriptors of a balancer: as many idle ones as this process may have, 10,000 at most.
IDLE = min(10_000, resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 2 - 200)
BACKENDS = tuple(str(SUBNET[256 + last]) for last in range(1, 11))
KERNEL = "kernel"
#: The balancer with direct return, and its virtual IP, which the servers have, too.
RETURNING = "returning"
VIP = SUBNET[100]

SERVERS = """
daemon off; pid {directory}/servers.pid; error_log /dev/null; worker_processes 1;
events {{ worker_connections {connections}; }}
http {{ access_log off; keepalive_requests 1000000000; keepalive_timeout 600s; tcp_nodelay on;
    server {{ listen {web} backlog=4096; listen {other} backlog=4096;
        location / {{ return 200 "$server_port {filling}"; }} }} }}
"""
STREAM_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")  # where Debian has it
NGINX = """
{load} daemon off; pid {directory}/{name}.pid; error_log /dev/null; worker_processes 1;
events {{ worker_connections {connections}; }}
stream {{ {listeners} }}
"""
NGINX_LISTENER = """
    upstream u{port} {{ {servers} }}
    server {{ listen {port} backlog=4096; proxy_pass u{port}; proxy_buffer_size {buffer}; }}
"""
HAPROXY = """
global
    nbthread {threads}
    {tuning}
defaults
    mode tcp
    timeout connect 5s
    timeout client 600s
    timeout server 600s
    option tcp-smart-accept
    option tcp-smart-connect
    {options}
{listeners}
"""
HAPROXY_LISTENER = """
listen l{port}
    bind :{port} backlog 4096
    {servers}
"""
KUBEVIP = """
apiVersion: kubevip/v1
{sections}
loadBalancers:{listeners}
"""
KUBEVIP_LISTENER = """
- name: l{port}
  type: tcp
  port: {port}
  {keys}
  backends: [{servers}]
"""
PLAIN = {"tuning": f"maxconn {IDLE + 100}", "options": ""}
#: HAProxy's best for bulk: it splices, with long pipes.
SPLICE = {
    "tuning": "maxconn 1000\n    tune.pipesize 1048576\n    tune.bufsize 65536",
    "options": "option splice-request\n    option splice-response",
}

#: Which port of the backends each port of the balancer leads to.
Ports = Mapping[int, int]
FEW = {WEB: WEB, STREAM: STREAM}
MANY = {FIRST + number: WEB for number in range(LISTENERS)}
CHANGED = {**MANY, FIRST + LISTENERS - 1: OTHER_WEB}


def count_workers(name: str) -> int:
    return 2 if name.endswith(" x 2") else 1


def write_kubevip_file(name: str, ports: Ports, file: Path) -> None:
    if name == RETURNING:
        sections = f"elections: {{single: {{}}}}\nvirtualIPs: [{{name: web, address: {VIP}}}]"
        keys = ["bindTo: [web]", "proxy: nft", "nft: {direct: true}"]
    elif name.startswith(KERNEL):
        sections = ""
        keys = ["bindTo: all", "proxy: nft"]
    else:
        sections = f"proxies: {{tcp: {{workers: {count_workers(name)}}}}}"
        keys = ["bindTo: all"]
    listeners = [
        KUBEVIP_LISTENER.format(port=port, keys="\n  ".join(keys), servers=", ".join(f'"{it}:{to}"' for it in BACKENDS))
        for port, to in ports.items()
    ]
    file.write_text(KUBEVIP.format(sections=sections, listeners="".join(listeners)))


def configure_peer(name: str, ports: Ports, file: Path) -> list[str]:
    """Write the file of HAProxy or nginx; return the command that starts it."""
    if name == "nginx":
        listeners = [
            NGINX_LISTENER.format(
                port=port,
                servers=" ".join(f"server {host}:{to};" for host in BACKENDS),
                buffer="256k" if port == STREAM else "16k",
            )
            for port, to in ports.items()
        ]
        load = f"load_module {STREAM_MODULE};" if STREAM_MODULE.exists() else ""  # others have it built in
        file.write_text(
            NGINX.format(
                load=load, directory=file.parent, name=name, connections=2 * IDLE + 200, listeners="".join(listeners)
            )
        )
        return ["nginx", "-c", str(file)]
    listeners = [
        HAPROXY_LISTENER.format(
            port=port, servers="\n    ".join(f"server s{index} {host}:{to}" for index, host in enumerate(BACKENDS))
        )
        for port, to in ports.items()
    ]
    tuned = SPLICE if name == SPLICING else PLAIN if ports is FEW else {**PLAIN, "tuning": "maxconn 1000"}
    file.write_text(HAPROXY.format(listeners="".join(listeners), threads=count_workers(name), **tuned))
    return ["haproxy", "-W", "-f", str(file)]


class Rig:
    """Clients, servers and balancers, each on a host of its own."""

    def __init__(self, directory: Path, programs: Sequence[Path]) -> None:
        self.directory = directory
        self._programs = name_programs("kubevip", programs) | name_programs(KERNEL, programs)
        self._programs |= dict.fromkeys(("kubevip x 2", RETURNING), self._programs["kubevip"])
        self._stack = contextlib.ExitStack()
        self.network = self._stack.enter_context(open_network())
        self.client = self.network.add_host("client", SUBNET[11])
        self._servers = self.network.add_host("servers", SUBNET[12])
        self._count = 512  # above the virtual IP and the backends

    def close(self) -> None:
        self._stack.close()

    def start_servers(self) -> None:
        with self._servers.entered():
            for address in BACKENDS:
                subprocess.run(["ip", "address", "add", f"{address}/16", "dev", "e0"], check=True)
        self.network.park("servers", VIP)
        file = self.directory / "servers.conf"
        settings = {"directory": self.directory, "filling": 120 * ".", "connections": 2 * IDLE + 200}
        file.write_text(SERVERS.format(**settings, web=WEB, other=OTHER_WEB))
        self._servers.start(["nginx", "-c", str(file)])
        self._servers.start([sys.executable, __file__])
        for port in (WEB, STREAM):
            wait_until(lambda port=port: self.answers(BACKENDS[0], port), "the servers listen")  # type: ignore[misc]

    @contextlib.contextmanager
    def balancer(self, name: str, ports: Ports) -> Generator[tuple[Subject, float]]:
        """Run a balancer; yield it, and how many seconds passed until its ports answered."""
        self._count += 1
        host = self.network.add_host(f"h{self._count}", SUBNET[self._count])
        with host.entered():
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
            Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("20000 65000")  # not the ports that it listens on
        address = str(VIP if name == RETURNING else host.address)
        command = self._configure(name, ports, address)
        with host.start(
            command, errors=sys.stderr.fileno() if name in self._programs else subprocess.DEVNULL
        ) as started:
            try:
                some = [*list(ports)[::50], max(ports)]
                took = wait_until(lambda: all(self.answers(address, it) for it in some), f"{name} answers")
                yield Subject(name=name, address=address, port=min(ports), pid=started.pid), took
            finally:
                started.terminate()

    def change_listener(self, subject: Subject) -> float:
        """Give the last of many ports other backends in the file; return the seconds until they answer."""
        self._configure(subject.name, CHANGED, subject.address)
        with contextlib.ExitStack() as stack:
            if subject.name in self._programs:
                command = [self._programs[subject.name], "reload", f"--state-dir={self.directory / subject.address}"]
                stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            else:
                os.kill(subject.pid, signal.SIGHUP)
            return wait_until(lambda: self.answers(subject.address, max(MANY), OTHER_WEB), f"{subject.name} changes")

    def _configure(self, name: str, ports: Ports, address: str) -> list[str]:
        file = self.directory / f"{address}.conf"
        if name not in self._programs:
            return configure_peer(name, ports, file)
        write_kubevip_file(name, ports, file)
        state = self.directory / address
        return [self._programs[name], "run", f"--config={file}", f"--state-dir={state}", "--log-level=error"]

    def answers(self, address: str, port: int, by: int = WEB) -> bool:
        """Whether the server at the port `by` answers clients of `port`; of the stream, whether it comes."""
        with self.client.entered(), socket.create_connection((address, port), 1) as sock:
            sock.settimeout(1)
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            if port == STREAM:
                return bool(sock.recv(1))
            said = b""
            while more := sock.recv(4096):
                said += more
            return f"\r\n\r\n{by} ".encode() in said


def stream() -> None:
    """Send without end to everybody who says something."""
    size = 16 << 20
    source = open_memory()
    os.truncate(source, size)
    os.pwrite(source, os.urandom(size), 0)

    def send(client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            client.recv(99)
            while os.sendfile(client.fileno(), source, 0, size):
                pass

    with socket.create_server(("", STREAM), backlog=128) as server:
        while True:
            threading.Thread(target=send, args=(server.accept()[0],), daemon=True).start()


if __name__ == "__main__":
    stream()
