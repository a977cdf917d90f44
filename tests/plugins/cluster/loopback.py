"""A cluster as `init` and `join` leave it, on loopback addresses of this process.

The commands, the observers, their TLS and their files are real, and so are the control socket and the validation. No
election runs and no address is assigned: a test says what each member's status shows.
"""

import argparse
import shutil
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import cache
from ipaddress import ip_address, ip_interface

import anyio
from anyio.from_thread import start_blocking_portal
from attrs import evolve

import kubevip
from kubevip import Desired, Interface
from kubevip.cli import options_from
from kubevip.control import Client
from kubevip.errors import ControlError
from kubevip.testing import free_port, make_host
from kubevip_cluster import plugin
from kubevip_cluster._channel import client, listeners, server
from kubevip_cluster._channel.tls import load_member_context
from kubevip_cluster._commands import leave, members, new_key, outcome, sessions
from kubevip_cluster._config import ClusterConfig
from kubevip_cluster._member import peers
from kubevip_cluster._member.observer import open_member
from kubevip_cluster._setup import service
from kubevip_cluster._setup.template import write_configuration
from kubevip_cluster._versions.store import Store
from kubevip_cluster._versions.version import Version
from kubevip_daemon._config.loading import load_plugins
from kubevip_daemon._config.survey import ChangeValidator
from kubevip_daemon._process import control_socket
from kubevip_daemon._process.keeper import NoKeeper
from kubevip_daemon._process.process import Process
from kubevip_election_raft._tls.keyring import Keyring

VIP = "192.0.2.75"
SITE = (
    "apiVersion: kubevip/v1\nloadBalancers:\n- {name: site, type: tcp, port: 80, bindTo: [web], backends: ['b:80']}\n"
)

HEARS_N3 = {"elections": [{"members": [{"name": "n3", "address": "127.0.0.13:1", "state": "leader", "heard_ms": 5}]}]}


@cache
def load_registry():
    return load_plugins(options_from({}, {"KUBEVIP_PLUGINS": "raft,arp,tcp,nft,exec,cluster,cloud,bgp,metrics"}))


class Machine:
    """`refused` has the requests that the daemon refuses, and `shown` has keys of the status by version number.

    `running` is the configuration with which the daemon compares a new one.
    """

    def __init__(self, cluster, name, address):
        self.cluster = cluster
        self.name = name
        self.address = address
        self.home = cluster.directory / address
        self.etc = self.home / "etc"
        self.pki = self.etc / "pki"
        self.file = self.etc / "config.yaml"
        self.store = Store(self.file, self.home)
        self.store.install(cluster.first_version)
        shutil.copytree(cluster.keys / name, self.pki)
        shutil.copy(cluster.keys / "_ca/ca.key", self.etc / "cluster.key")
        (self.etc / "role").write_text("member\n")
        self.options = options_from({"config": self.file, "state_dir": self.home, "node": name}, {})
        self.endpoint = client.Endpoint(name=name, address=address, port=cluster.port)
        self.keyring = Keyring.load(self.pki, name)
        self.loads_keys = True
        self.is_drained = False
        self.refused = set()
        self.shown = {}
        self.running = Desired()
        self.member = None
        self._running = cluster.stack.enter_context(ExitStack())

    @property
    def version(self):
        return self.store.load_current().number

    @property
    def problems(self):
        return [problem["kind"] for problem in self.member.status()["problem_details"]]

    def start(self, accept_apply=True):
        self.cluster.patch(listeners, "list_addresses", lambda port: [ip_address(self.address)])
        self.member = self._running.enter_context(
            self.cluster.portal.wrap_async_context_manager(self._open(accept_apply))
        )

    def stop(self):
        self._running.close()
        self.member = None

    def compare(self):
        """Do what the observer does every few seconds."""
        self.cluster.portal.call(self.member.compare)

    def run(self, name, *words):
        command = next(it for it in plugin.kubevip_commands() if it.name == name)
        parser = argparse.ArgumentParser()
        command.configure(parser)
        parser.set_defaults(config=self.file, state_dir=self.home, node=self.name)
        self.cluster.patch(members, "LOCAL_ADDRESS", self.address)
        own = Interface(name="lo", addresses=(ip_interface(self.address),))
        self.cluster.patch(leave, "read_machine", lambda: kubevip.Machine(interfaces=(own,)))
        self.cluster.patch(service, "stop", lambda *_: self.stop())
        command.run(parser.parse_args(map(str, words)), Client(self.home))

    def apply(self, text, *words, encoding="utf-8"):
        (self.home / "site.yaml").write_text(text, encoding)
        self.run("apply", self.home / "site.yaml", *words)

    def ask(self, other, verb, args=None):
        return anyio.run(client.ask, other.endpoint, load_member_context(self.pki), verb, args)

    @contextmanager
    def connect(self, other):
        """Yield a function that sends requests on one connection."""
        portal = self.cluster.portal
        with portal.wrap_async_context_manager(client.connect(other.endpoint, load_member_context(self.pki))) as it:
            yield lambda verb, **args: portal.call(it.ask, verb, args)

    @asynccontextmanager
    async def _open(self, accept_apply):
        key = self.etc / "cluster.key"
        config = ClusterConfig(port=self.cluster.port, pki=self.pki, ca_key=key, accept_apply=accept_apply)
        host = self.host = evolve(make_host(self.home), node_name=self.name, status=self._read_status)
        async with control_socket.serve(self.home / "control.sock", self._answer), open_member(config, host) as member:
            yield member

    async def _answer(self, request):
        if request.verb in self.refused:
            raise ControlError("refused")
        match request.verb:
            case "status":
                return await self._read_status()
            case "process":
                return {"config": str(self.file)}
            case "validate":
                validator = ChangeValidator(options=self.options, registry=self.cluster.registry, node=self.name)
                return await Process(validator, NoKeeper()).validate(request.args["file"], self.running)
            case "reload":
                return ""
            case "drain":
                self.is_drained = not request.args["undo"]
                return ""
            case "remove":
                return self.cluster.voters.pop(request.args["name"]).name
        return await self.member.request(request.verb, request.args)

    async def _read_status(self):
        if self.loads_keys:
            self.keyring.refresh()
        voters = self.cluster.voters.values()
        election = {
            "name": "raft",
            "provider": "raft",
            "quorum": f"{sum(bool(it.member) for it in voters)}/{len(voters)}",
            "certificates_digest": self.keyring.digest,
            "members": [
                {"name": it.name, "address": f"{it.address}:1", "state": "follower" if it.member else "unreachable"}
                for it in voters
            ],
        }
        return {
            "node": self.name,
            "elections": [election],
            "services": [{"kind": "observer", "name": "cluster", "provider": "cluster"}],
            "groups": [{"name": "web"}],
            "vips": [{"name": "web", "group": "web", "address": VIP, "holder": "n1", "is_held": self.name == "n1"}],
            **self.shown.get(self.version, {}),
        }


class Cluster:
    def __init__(self, directory, monkeypatch, stack, keys):
        self.directory = directory
        self.patch = monkeypatch.setattr
        self.stack = stack
        self.portal = stack.enter_context(start_blocking_portal())
        self.port = free_port()
        self.keys = shutil.copytree(keys, directory / "keys")
        text = write_configuration(ip_address(VIP), is_pair=False, timing="relaxed")
        self.first_version = Version(number=1, text=text)
        self.voters = {f"n{number}": Machine(self, f"n{number}", f"127.0.0.1{number}") for number in (1, 2, 3)}
        self.registry = load_registry()


@contextmanager
def open_machines(directory, monkeypatch, keys):
    """Yield three running members, of which n1 holds the address. Nothing happens by a timer."""
    interfaces = (
        Interface(name="eth0", addresses=(ip_interface("192.0.2.1/24"),)),
        Interface(name="down0", is_up=False),
    )
    monkeypatch.setattr("kubevip_daemon._config.survey.read_machine", lambda: kubevip.Machine(interfaces=interfaces))
    monkeypatch.setattr(client, "CONNECT_SECONDS", 30)
    for owner, name in (peers.Peers, "repeat"), (listeners.Listeners, "follow_addresses"):
        monkeypatch.setattr(owner, name, lambda *_: anyio.sleep_forever())
    for module, *names in (
        (server, "ACCEPT_SECONDS", "RELOAD_SECONDS"),
        (outcome, "SETTLE_SECONDS", "UP_SECONDS"),
        (sessions, "NOTICE_SECONDS"),
        (new_key, "POLL_SECONDS"),
        (peers, "CACHE_FACTOR"),
    ):
        for name in names:
            monkeypatch.setattr(module, name, 0)
    with ExitStack() as stack:
        cluster = Cluster(directory, monkeypatch, stack, keys)
        monkeypatch.setattr("kubevip_daemon._config.survey.load_plugins", lambda options: cluster.registry)
        machines = list(cluster.voters.values())
        for machine in machines:
            machine.start()
        yield machines


def with_tls(certificate):
    return SITE.replace("]}", f"], tcp: {{tls: {{certificates: [{{certFile: {certificate}}}]}}}}}}")


def shake_hands(server, client):
    """Do raft's handshake between two keyrings."""
    serving = server.channel(is_server=True)
    asking = client.channel(is_server=False)
    for _ in range(2):
        asking.shake(serving.outgoing())
        serving.shake(asking.outgoing())
