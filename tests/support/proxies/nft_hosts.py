"""A client, a node with a virtual IP that balances in its kernel, and two backends, each a host of its own."""

from __future__ import annotations

import socket
import subprocess
import threading  # noqa: TID251 -- servers beside clients that block
from collections import Counter
from collections.abc import Awaitable, Callable, Generator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import anyio
from anyio.to_thread import run_sync
from attrs import evolve, field, frozen
from tests.support.networks.ipv6 import wait_for_local_routes
from tests.support.waiting import until

from kubevip import Backend, Listener, ListenerHealth
from kubevip._plugins.machine import read_machine
from kubevip.abc import Proxy
from kubevip.testing import make_host, make_tenure
from kubevip_lab._network import sandbox
from kubevip_lab._network.host import IPV6_SUBNET, Host
from kubevip_lab._network.network import SUBNET, open_network
from kubevip_proxy_nft._config import NftConfig
from kubevip_proxy_nft.plugin import NFT

VIPS = {4: SUBNET[100], 6: IPV6_SUBNET[100]}
PORT = 5353
KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=20)
    assert done.returncode == 0, (command, done.stderr)
    return done.stdout


def _serve_tcp(server: socket.socket, name: str) -> None:
    def talk(client: socket.socket, peer: str) -> None:
        with client:
            try:
                while client.recv(99):
                    client.sendall(f"{name} {peer}".encode())
                client.sendall(b"bye")
            except OSError:
                return

    while True:
        try:
            client, peer = server.accept()
        except OSError:
            return
        threading.Thread(target=talk, args=(client, peer[0]), daemon=True).start()


def _serve_udp(server: socket.socket, name: str) -> None:
    while True:
        try:
            _, peer = server.recvfrom(9999)
        except OSError:
            return
        if peer is None:  # it was shut down
            return
        server.sendto(f"{name} {peer[0]}".encode(), peer)


@frozen
class Scene:
    """The hosts; `node` is where the test is."""

    node: Host
    client: Host
    backends: dict[str, Host]
    servers: dict[str, list[socket.socket]] = field(factory=dict)

    def start(self, name: str, port: int = 9000, address: str = "::") -> None:
        """Start a backend that answers every client with its name and the address that it sees."""
        with self.backends[name].entered():
            for kind, work in ((socket.SOCK_STREAM, _serve_tcp), (socket.SOCK_DGRAM, _serve_udp)):
                server = socket.socket(socket.AF_INET6, kind)
                server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
                server.bind((address, port))
                if kind == socket.SOCK_STREAM:
                    server.listen()
                self.servers.setdefault(name, []).append(server)
                threading.Thread(target=work, args=(server, name), daemon=True).start()

    def return_directly(self, name: str, version: int = 4, *, has_address: bool = True) -> Backend:
        """Set a backend up for direct return. A server of UDP has to answer from the virtual IP, so it binds that."""
        run(
            "ip", "address", "change", f"{VIPS[6]}/128", "dev", "e0", "nodad", "preferred_lft", "0"
        )  # as `address` does
        with self.backends[name].entered():
            for setting, value in (("arp_ignore", "1"), ("arp_announce", "2")):
                Path("/proc/sys/net/ipv4/conf/all", setting).write_text(value)
            if has_address:
                run("ip", "address", "add", str(VIPS[version]), "dev", "lo", *["nodad"] * (version == 6))
                wait_for_local_routes()
                server = socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_DGRAM)
                server.bind((str(VIPS[version]), PORT))
                self.servers[name].append(server)
                threading.Thread(target=_serve_udp, args=(server, name), daemon=True).start()
            server = socket.create_server(("", PORT), family=socket.AF_INET6, dualstack_ipv6=True, backlog=1024)
            self.servers[name].append(server)
            threading.Thread(target=_serve_tcp, args=(server, name), daemon=True).start()
        return evolve(self.backend(name, version), port=PORT)

    def stop(self, name: str) -> None:
        for server in self.servers.pop(name):
            try:
                server.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass  # of UDP: it has no peer, but is woken
            server.close()

    def backend(self, name: str, version: int = 4, weight: int = 1) -> Backend:
        host = self.backends[name]
        address = host.address if version == 4 else host.ipv6_address
        return Backend(address=str(address), port=9000, weight=weight)

    def connect(self, protocol: str, version: int, host: Host | None = None) -> socket.socket:
        with (host or self.client).entered():
            sock = socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, KINDS[protocol])
        sock.settimeout(5)
        sock.connect((str(VIPS[version]), PORT))
        return sock


def say(sock: socket.socket) -> str:
    """Return the backend's name and the client that it sees; "reset" or "refused" as the case may be."""
    try:
        sock.send(b"?")
        return sock.recv(99).decode().replace("::ffff:", "") or "end"
    except ConnectionRefusedError:
        return "refused"
    except ConnectionResetError:
        return "reset"


def ask(scene: Scene, protocol: str, version: int, host: Host | None = None) -> str:
    try:
        with scene.connect(protocol, version, host) as sock:
            return say(sock)
    except ConnectionRefusedError:
        return "refused"


def who(answers: list[str]) -> dict[str, int]:
    return dict(Counter(answer.partition(" ")[0] for answer in answers))


@contextmanager
def scene() -> Generator[Scene]:
    with open_network() as network, ExitStack() as stack:
        hosts = {name: network.add_host(name, SUBNET[number]) for number, name in enumerate(("n1", "c", "a", "b"), 11)}
        for name in hosts:
            network.add_ipv6(name)
        stack.enter_context(hosts["n1"].entered())
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        Path("/proc/sys/net/ipv6/conf/all/forwarding").write_text("1")
        run("ip", "address", "add", f"{VIPS[4]}/32", "dev", "e0")
        run("ip", "address", "add", f"{VIPS[6]}/128", "dev", "e0", "nodad")
        wait_for_local_routes()
        made = Scene(hosts["n1"], hosts["c"], {"a": hosts["a"], "b": hosts["b"]})
        for name in made.backends:
            made.start(name)
        yield made
        for name in tuple(made.servers):
            made.stop(name)


def play(act: Callable[[Scene, Proxy], Awaitable[Any]], **config: Any) -> Any:
    """Return the result of `act`, which runs beside a proxy on the node."""

    async def main(made: Scene, folder: str) -> Any:
        async with NFT.open(NftConfig(**config), evolve(make_host(Path(folder)), machine=read_machine)) as proxy:
            return await act(made, proxy)

    def body() -> Any:
        with scene() as made, TemporaryDirectory() as folder:
            return anyio.run(main, made, folder)

    return sandbox.call(body)


def listener(protocol: str, version: int | None, *backends: Backend, **more: Any) -> Listener:
    """A bound listener; without a version one on every address."""
    tenure = None if version is None else make_tenure(seconds=3600)
    address = None if version is None else VIPS[version]
    return Listener(name="dns", protocol=protocol, address=address, port=PORT, backends=backends, tenure=tenure, **more)


def ignore(health: ListenerHealth) -> None: ...


def say_soon(client: socket.socket) -> str:
    """Ask once, and wait for a moment only: a datagram may be lost while its connection is ended."""
    client.settimeout(0.2)
    try:
        return say(client)
    except TimeoutError:
        return ""
    finally:
        client.settimeout(5)


def address_of(host, version):
    return host.address if version == 4 else host.ipv6_address


async def until_used(at, protocol, version, *names):
    """Wait until new clients reach exactly these backends."""

    def find_used():
        try:
            return who([ask(at, protocol, version) for _ in range(30)]).keys()
        except OSError:
            return ()

    await until(lambda: run_sync(find_used), {*names})


def is_reset(client):
    """Whether a client that sends nothing has learnt of its end."""
    client.setblocking(False)
    try:
        return client.recv(1, socket.MSG_PEEK) is None
    except BlockingIOError:
        return False
    except ConnectionResetError:
        client.close()
        return True


async def until_reset(clients):
    waiting = {*clients}
    await until(lambda: waiting.difference_update([*filter(is_reset, waiting)]) or len(waiting), 0)


@asynccontextmanager
async def open_proxy(provider, kernel):
    if provider is NFT:
        yield kernel
        return
    with TemporaryDirectory() as directory:
        async with provider.open(provider.config(), make_host(Path(directory))) as proxy:
            yield proxy
