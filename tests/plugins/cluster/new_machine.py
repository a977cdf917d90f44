"""A machine on which a test runs `kubevip init` or `kubevip join`, without a daemon."""

from contextlib import ExitStack, contextmanager, redirect_stdout
from io import StringIO
from ipaddress import ip_interface
from types import SimpleNamespace

from anyio.from_thread import start_blocking_portal
from attrs import evolve

from kubevip import Interface, Machine
from kubevip._plugins import machine as machine_reader
from kubevip.control import Client
from kubevip.errors import NoDaemonError
from kubevip.testing import free_port, make_host
from kubevip_cluster._config import ClusterConfig
from kubevip_cluster._member.daemon import Daemon
from kubevip_cluster._member.observer import open_member
from kubevip_cluster._member.peers import save_peers
from kubevip_cluster._setup import checks, installation, network, router_ids, service
from kubevip_daemon._cli.main import main

VIP = "192.0.2.75"
MEMBER = "127.0.0.2"


def make_status(node="n1", count=1, *, voters=None, silent=(), holder="n1", **election):
    names = [f"n{it + 1}" for it in range(count)]
    members = [{"name": name, "state": "unreachable" if name in silent else "follower"} for name in names]
    voters = voters or count
    raft = {"name": "raft", "provider": "raft", "leader": "n1", "voters": voters, "voters_heard": voters - len(silent)}
    return {
        "node": node,
        "elections": [raft | {"members": members} | election],
        "vips": [{"name": "web", "address": VIP, "holder": holder}],
        "services": [{"kind": "observer", "name": "cluster", "provider": "cluster"}],
    }


class Site:
    """Machines that are directories. `status(seconds)` is the daemon's status at a virtual time; None without one."""

    def __init__(self, directory, capsys):
        self.directory = directory
        self.capsys = capsys
        self.port = free_port()
        self.raft_port = free_port()
        self.address = VIP  # the argument of `init`
        self.host_names = {}
        self.subnets = {"lo": "127.0.0.1/8", "eth0": "192.0.2.70/24"}
        self.owner = ""  # the MAC address that answers for the virtual IP
        self.firewall = ""
        self.routers = {}  # the sender of each VRRP router ID on the network
        self.status = None
        self.seconds = 0.0
        self.requests = []
        self.channel = {}  # the observer's answer to `list`
        self.stack = ExitStack()

    def run(self, node, *words):
        self.host_name = self.host_names.get(node, node)
        paths = ("--config", self.directory / node / "etc/config.yaml", "--state-dir", self.directory / node / "state")
        code = main([*map(str, (*words, *paths))])
        self.output = "".join(self.capsys.readouterr())
        return code

    def init(self, *words, node="n1", address=None):
        election = () if "--pair" in words else ("--raft-port", self.raft_port)
        return self.run(node, "init", address or self.address, "--port", self.port, *election, *words)

    def start_n1(self, *words):
        """Run `init`, and n1's observer. That gets a port of its own, because all machines share the network."""
        assert self.init(*words) == 0, self.output
        self.token = self.output.split()[-1]
        etc = self.directory / "n1/etc"
        self.member = ClusterConfig(port=free_port(), pki=etc / "pki", ca_key=etc / "cluster.key")
        save_peers(self.directory / "n1/state", {"n7": "127.0.0.7"})
        host = evolve(make_host(self.directory / "n1/state"), node_name="n1")
        portal = self.stack.enter_context(start_blocking_portal())
        self.stack.enter_context(portal.wrap_async_context_manager(open_member(self.member, host)))

    def join(self, *words, node="n2"):
        return self.run(node, "join", MEMBER, "--port", self.member.port, "--token", self.token, *words)

    def read(self, node):
        top = self.directory / node
        return {str(path.relative_to(top)): path.read_bytes() for path in top.rglob("*") if path.is_file()}

    def write(self, path, text):
        (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / path).write_text(text)

    def kubevip_machine(self):
        interfaces = (Interface(name=name, addresses=(ip_interface(it),)) for name, it in self.subnets.items())
        return Machine(host_name=self.host_name, interfaces=tuple(interfaces), default_device4="eth0")

    def request(self, verb, *_, **__):
        if self.status is None:
            raise NoDaemonError("no daemon")
        self.requests.append(verb)
        if verb == "list":
            return self.channel
        return self.status(self.seconds) if verb == "status" else {}

    def run_command(self, *words):
        if words[0] == "plan":
            return self.firewall
        with redirect_stdout(StringIO()) as output:
            assert main(words) == 0
        return output.getvalue()

    def monotonic(self):
        return self.seconds

    def sleep(self, seconds):
        self.seconds += seconds


@contextmanager
def open_site(tmp_path, capsys, monkeypatch):
    site = Site(tmp_path, capsys)

    async def find_file(*_):
        return {"answer": {"config": str(tmp_path / "n1/etc/config.yaml")}}

    monkeypatch.setattr(machine_reader, "_manager", lambda: SimpleNamespace(hook=site))
    monkeypatch.setattr(checks, "find_owner", lambda *_: site.owner)
    monkeypatch.setattr(router_ids, "listen_for_ids", lambda _: site.routers)
    monkeypatch.setattr(installation.Installation, "run_command", site.run_command)
    monkeypatch.setattr(network, "FIRMWARE", tmp_path)
    monkeypatch.setattr(service, "time", site)
    monkeypatch.setattr(Client, "request", site.request)
    monkeypatch.setattr(Daemon, "request", find_file)
    with site.stack:
        yield site
