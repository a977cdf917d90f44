"""Three nodes in a simulated cloud, and a client that asks the virtual IP every few milliseconds.

The router sends the address where the cloud's API has pointed it, one second after the request. Another machine answers
every ARP request for the address, as the networks of some clouds do.
"""

import json
import select
import signal
import socket
import subprocess
import sys
import threading  # noqa: TID251 -- the client and the servers run beside the test
import time
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import ip_address
from itertools import pairwise
from pathlib import Path

from tests.support.networks.ipv6 import wait_for_local_routes
from tests.support.networks.isolated import TOKEN, run, served
from tests.support.networks.pair import KUBEVIP
from tests.support.servers.aws import REGION, Moto
from tests.support.servers.hetzner import FakeHetzner
from tests.support.waiting import wait_until

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip.status import read_status
from kubevip_lab._network.daemon import Daemon, send
from kubevip_lab._network.network import open_network

ROUTER = "10.77.0.1"
NODES = {"n1": "10.77.0.11", "n2": "10.77.0.12", "n3": "10.77.0.13"}
ANCHORS = {"n1": "10.77.1.11", "n2": "10.77.1.12", "n3": "10.77.1.13"}
NUMBERS = {"n1": 1, "n2": 2, "n3": 3}
PROVIDER_SECONDS = 1.0
IP_FREEBIND = 15
POLLS = {"standbyPoll": "1s"}


class Site:
    """`point(node)` moves the address behind the holder's back. `writes()` counts the nodes' writes."""

    def __init__(self, kind, folder, network, stack, version):
        self.folder, self.network, self._stack = folder, network, stack
        self.vip = "10.0.0.100" if kind == "alias" else "203.0.113.5"
        if version == 6:
            self.vip = "2001:db8:1::5"
        self._is_ipv6 = version == 6
        self.program = lambda node: KUBEVIP
        self.answers = []  # (time, node)
        self.daemons = {}
        self.fitness = 100  # of a healthy node
        run(f"ip address add {ROUTER}/16 dev switch")
        for name, address in {**NODES, "arp": "10.77.0.2"}.items():
            with network.add_host(name, ip_address(address)).entered():
                run(f"ip address add {self.vip} dev e0" if name == "arp" else f"ip route add default via {ROUTER}")
        if self._is_ipv6:
            self._add_ipv6()
        self._route(None)
        self.section = getattr(self, f"_open_{kind}")()
        threading.Thread(target=self._ask, args=(self._open_servers(),), daemon=True).start()

    def _add_ipv6(self):
        Path("/proc/sys/net/ipv6/conf/switch/disable_ipv6").write_text("0")
        run(f"ip address add fd77::{ROUTER}/64 dev switch nodad")
        wait_for_local_routes()
        for name, address in NODES.items():
            with self.network.hosts[name].entered():
                run(f"ip address add fd77::{address}/64 dev e0 nodad")
                run(f"ip -6 route add default via fd77::{ROUTER}")
                wait_for_local_routes()

    # The providers

    def _open_floating(self):
        fake, section = self._open_hetzner()
        floating = fake.add_floating_ip("2001:db8:1::/64" if self._is_ipv6 else self.vip)
        self.floating = floating
        self.point = lambda node: fake.point(floating, NUMBERS[node])
        return section

    def _open_alias(self):
        fake, section = self._open_hetzner()
        fake.action_seconds /= 2  # a move takes two actions

        def point(node):
            for name, number in NUMBERS.items():
                others = [alias for alias in fake.aliases(number) if alias != self.vip]
                fake.aliases(number)[:] = [*others, self.vip] if name == node else others
            self._route(node)

        self.point = point
        return section

    def _open_hetzner(self):
        fake = FakeHetzner(PROVIDER_SECONDS, lambda address, server: self._route(server and f"n{server}"))
        for name, number in NUMBERS.items():
            fake.add_server(number, mac=self.network.hosts[name].mac)
        (self.folder / "token").write_text(TOKEN)
        self.api = fake
        self.writes = lambda: len(fake.writes)
        return fake, {"type": "hetzner", "endpoint": self._serve(fake.answer), "tokenFile": f"{self.folder}/token"}

    def _open_route(self):
        moto, interfaces, section = self._open_aws()
        route = {"RouteTableId": moto.add_table(interfaces["n1"], self.vip), "DestinationCidrBlock": f"{self.vip}/32"}
        self._route("n1")
        self.point = lambda node: moto.ec2.replace_route(NetworkInterfaceId=interfaces[node], **route)
        return section

    def _open_elastic(self):
        moto, interfaces, section = self._open_aws()
        elastic = {"AllocationId": moto.add_elastic_ip(self.vip), "AllowReassociation": True}
        self.point = lambda node: moto.ec2.associate_address(
            NetworkInterfaceId=interfaces[node], PrivateIpAddress=ANCHORS[node], **elastic
        )
        return section

    def _open_aws(self):
        def move(address, interface, anchor):
            node = next(name for name in interfaces if interfaces[name] == interface)
            threading.Timer(PROVIDER_SECONDS, self._route, (node, anchor)).start()

        moto = Moto(move)
        url = self._serve(moto.answer)
        moto.connect(url)
        hosts = self.network.hosts
        interfaces = {name: moto.add_interface(own, hosts[name].mac, ANCHORS[name]) for name, own in NODES.items()}
        self.api = moto
        self.interfaces = interfaces
        self.writes = lambda: len(moto.writes)
        return moto, interfaces, {"type": "aws", "region": REGION, "endpoint": url}

    def _open_hoster(self):
        from werkzeug import Response

        targets = ["nobody"]

        def answer(request):
            if request.method == "POST":
                time.sleep(PROVIDER_SECONDS)  # noqa: TID251 -- in the server's thread
                self.point(request.path[1:])
            return Response(targets[-1])

        def point(node):
            targets.append(node)
            self._route(node)

        self.point = point
        self.writes = lambda: len(targets)
        curl = f"curl -fsS --max-time 3 {self._serve(answer)}/$KUBEVIP_NODE"
        is_here = f'target=$({curl}) || exit 1; [ "$target" = "$KUBEVIP_NODE" ] || exit 10'
        return {"type": "hoster", "isHere": ["sh", "-c", is_here], "moveHere": ["sh", "-c", f"{curl} -X POST"]}

    def _open_probe(self):
        self.point = self._route
        self.writes = int
        return {"type": "probe"}

    def _serve(self, answer):
        url = self._stack.enter_context(served(answer, ROUTER))
        self._api_port = url.rpartition(":")[2]
        return url

    def _route(self, node, anchor=None):
        prefix = "fd77::" if self._is_ipv6 else ""
        run(f"ip route replace {self.vip} via {prefix}{NODES.get(node, '10.77.0.3')}")  # no machine has 10.77.0.3
        if anchor:
            rules = f"""table ip cloud; delete table ip cloud; table ip cloud {{
                chain outgoing {{ type filter hook postrouting priority 500
                    ip daddr {self.vip} ip daddr set {anchor}; }}
                chain incoming {{ type filter hook prerouting priority -500; ip saddr {self.vip} drop
                    ip saddr {anchor} ip saddr set {self.vip}; }}
            }}"""
            run("nft -f -", rules)

    def refuse_api(self, *nodes):
        """Let the API refuse the connections of these nodes, and of no others."""
        rules = "".join(f"ip saddr {NODES[it]} tcp dport {self._api_port} reject with tcp reset\n" for it in nodes)
        chain = f"chain api {{ type filter hook input priority 0\n{rules} }}"
        run("nft -f -", f"table ip api; delete table ip api; table ip api {{ {chain}\n}}")

    # The nodes

    def start_all(self, election=None, polls=POLLS, **more):
        members = [{"name": name, "address": address} for name, address in NODES.items()]
        config = {
            "apiVersion": "kubevip/v1",
            "elections": election or {"raft": {"timing": "relaxed", "members": members}},
            "announcers": {"cloud": self.section | ({} if self.section["type"] == "probe" else polls)},
            "virtualIPs": [{"name": "web", "address": self.vip, "announce": ["address", "cloud"]}],
            **more,
        }
        (self.folder / "config.yaml").write_text(json.dumps(config))
        for name in NODES:
            arguments = [*self.program(name), "run", *self._options(name), "--insecure"]
            self.daemons[name] = Daemon(self.network.hosts[name], arguments, self.folder / f"{name}.log")
            self._stack.callback(self.daemons[name].kill)
            self.daemons[name].start()

    def _options(self, node):
        return ["--config", f"{self.folder}/config.yaml", "--node", node, "--state-dir", f"{self.folder}/{node}"]

    def command(self, node, *words):
        options = self._options(node)[1 if words[0] == "doctor" else -2 :]  # doctor takes the file without --config
        command = [sys.executable, "-P", "-m", "kubevip", *words, *options]
        command = ["nsenter", f"--net=/proc/{self.daemons[node].pid}/ns/net", *command]
        return subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)

    def signal(self, node, number):
        send(self.daemons[node].tree(), number)

    def restart(self, node):
        send([self.daemons[node].pid], signal.SIGTERM)
        self.daemons[node].wait(20)
        self.daemons[node].start()

    def status(self, node):
        with suppress(KubevipError):
            return read_status(Client(self.folder / node).request("status"))
        return read_status({})

    def logs(self):
        return "".join(f"--- {name}\n{daemon.log.read_text()}" for name, daemon in self.daemons.items())

    def wait_until(self, see, *wanted):
        return wait_until(see, *wanted, seconds=60, explain=self.logs)

    def wait_until_calm(self):
        """Wait until a client is served and all nodes are fit; return the holder and another node."""

        def is_calm():
            groups = [group for name in NODES for group in self.status(name).groups]
            is_held = self.holder() and all(vip.is_held for vip in self.status(self.holder()).vips)
            seen = [(group.leader, group.fitness) for group in groups]
            return is_held and seen == [(self.holder(), self.fitness)] * 3

        self.wait_until(is_calm)
        holder = self.holder()
        return holder, next(name for name in NODES if name != holder)

    def wait_until_location_is_saved(self, holder):
        """Wait until only the holder has saved that the address points at it.

        Without the API a node relies on its last read, which may be older than the last move.
        """

        def has_saved_address(node):
            return any(json.loads(file.read_text())["here"] for file in (self.folder / node).glob("cloud-*.json"))

        self.wait_until(lambda: [name for name in NODES if has_saved_address(name)], [holder])

    # The client

    def _open_servers(self):
        family = socket.AF_INET6 if self._is_ipv6 else socket.AF_INET
        servers = {}
        for name in NODES:
            with self.network.hosts[name].entered():
                server = socket.socket(family, socket.SOCK_DGRAM)
            server.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
            server.bind((self.vip, 7))
            servers[server] = name
        return socket.socket(family, socket.SOCK_DGRAM), servers

    def _ask(self, sockets):
        client, servers = sockets
        while True:
            ready, _, _ = select.select([client, *servers], [], [], 0.01)
            with suppress(OSError):
                if not ready:
                    client.sendto(b"?", (self.vip, 7))
                elif ready[0] is client:
                    self.answers.append((time.monotonic(), client.recv(9).decode()))
                else:
                    ready[0].sendto(servers[ready[0]].encode(), ready[0].recvfrom(9)[1])

    def holder(self):
        """Return the node that answers the client now."""
        at, node = self.answers[-1] if self.answers else (0, None)
        return node if time.monotonic() - at < 0.2 else None

    def outage(self, since):
        """Return the longest time without an answer."""
        times = [since, *(at for at, _ in self.answers if at > since), time.monotonic()]
        return max(later - earlier for earlier, later in pairwise(times))


@contextmanager
def open_site(kind, folder, version=4):
    """Only in the sandbox."""
    with open_network() as network, ExitStack() as stack:
        yield Site(kind, folder, network, stack, version)
