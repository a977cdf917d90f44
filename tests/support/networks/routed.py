"""A routed network in namespaces: a router, a client behind it, and nodes on links of their own.

    client 10.9.0.2 --- router 10.0.N.1, fd00:N::1 (device nN) --- node nN 10.0.N.2, fd00:N::2 (device e0)

n1 has more: the addresses 10.0.1.3 to .11, 10.254.0.1 on `lo`, and a link `u0` without addresses.
"""

import json
import os
import select
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from ipaddress import IPv4Address
from pathlib import Path

import yaml
from tests.support.waiting import wait_until

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_lab._network.daemon import Daemon, command_line, send
from kubevip_lab._network.host import Host

PATIENCE_SECONDS = 40.0


def run(host, *arguments, text=None):
    with host.entered():
        done = subprocess.run(arguments, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{arguments}: {done.stderr}{done.stdout}"
    return done.stdout


def ip(host, *commands):
    run(host, "ip", "-batch", "-", text="\n".join(commands))


def make_host(name):
    home = os.open("/proc/self/ns/net", os.O_RDONLY)
    os.unshare(os.CLONE_NEWNET)
    try:
        for setting, value in {
            "ipv6/conf/default/accept_dad": 0,
            "ipv4/conf/all/rp_filter": 0,
            "ipv4/conf/default/rp_filter": 0,
            "ipv4/ip_forward": int(name == "router"),
            "ipv6/conf/all/forwarding": int(name == "router"),
            "ipv4/fib_multipath_hash_policy": 1,
        }.items():
            Path("/proc/sys/net", setting).write_text(str(value))
        namespace = os.open("/proc/self/ns/net", os.O_RDONLY)
    finally:
        os.setns(home, os.CLONE_NEWNET)
        os.close(home)
    return Host(name=name, address=IPv4Address(0), mac="", namespace=namespace)


@contextmanager
def open_network(nodes):
    """Yield the hosts by name. They go with their last process."""
    with ExitStack() as stack:
        hosts = {name: make_host(name) for name in ("router", "client", *nodes)}
        for host in hosts.values():
            stack.callback(os.close, host.namespace)
            ip(host, "link set lo up")

        def connect(name, near, far):
            place = f"/proc/{os.getpid()}/fd/{hosts[name].namespace}"
            ip(hosts["router"], f"link add {near} type veth peer name {far} netns {place}", f"link set {near} up")
            ip(hosts[name], f"link set {far} up")

        for name in ("client", *nodes):
            four, six = ("10.9.0", "fd00:9:") if name == "client" else (f"10.0.{name[1]}", f"fd00:{name[1]}:")
            connect(name, name, "e0")
            ip(hosts["router"], f"address add {four}.1/24 dev {name}", f"address add {six}:1/64 dev {name}")
            ip(hosts[name], f"address add {four}.2/24 dev e0", f"address add {six}:2/64 dev e0")
            ip(hosts[name], f"route add default via {four}.1", f"route add default via {six}:1")
        connect("n1", "u0", "u0")
        ip(hosts["n1"], *(f"address add 10.0.1.{it}/24 dev e0" for it in range(3, 12)), "address add 10.254.0.1 dev lo")
        ip(hosts["router"], "address add 10.255.0.1 dev lo", "route add 10.254.0.1 via 10.0.1.2")
        yield hosts


@contextmanager
def cut_off(host):
    """Drop every packet of a host while the body runs; its link keeps its carrier."""
    chains = "".join(f"chain {it} {{ type filter hook {it} priority 0; policy drop; }}\n" for it in ("input", "output"))
    run(host, "nft", "-f", "-", text=f"table inet cut {{\n{chains}}}")
    try:
        yield
    finally:
        run(host, "nft", "delete table inet cut")


def kernel_routes(host, table="main"):
    """Return the gateways of each route that a daemon has written, by destination."""
    found = {}
    for family in ("-4", "-6"):
        for it in json.loads(run(host, "ip", "-json", family, "route", "show", "table", "all")):
            if it.get("table", "main") == table and it.get("protocol") not in (None, "kernel"):
                hops = it.get("nexthops", [it])
                found[it["dst"]] = {hop.get("gateway") or hop.get("via", {}).get("host") for hop in hops}
    return found


@contextmanager
def watching_routes(host):
    """Yield a list that holds the changes of routes to virtual IPs when the body has ended.

    A route of another table marks the beginning and the end: the monitor starts late, and prints late.
    """
    lines, printed = [], bytearray()
    process = host.start(["ip", "monitor", "route"], output=-1)

    def read_up_to(marker):
        while marker.encode() not in printed:
            ip(host, *(f"route {verb} blackhole {marker} table 77" for verb in ("add", "del")))
            while select.select([process.stdout], [], [], 0.1)[0]:
                data = os.read(process.stdout.fileno(), 1 << 20)
                assert data, "the monitor has ended"
                printed.extend(data)

    try:
        read_up_to("203.0.113.1")
        yield lines
        read_up_to("203.0.113.2")
    finally:
        process.terminate()
        process.communicate()
    lines += [line for line in printed.decode().splitlines() if "192.0.2." in line]


class Node:
    """`kubevip run` on one host."""

    def __init__(self, host, folder, plugins="bgp,arp,raft,tcp,checks"):
        self.host, self.file, self.state = host, folder / f"{host.name}.yaml", folder / host.name
        arguments = [sys.executable, "-m", "kubevip_keeper", "run", "--config", str(self.file), "--insecure"]
        arguments += ["--state-dir", str(self.state), "--node", host.name, "--plugins", plugins]
        self.daemon = Daemon(host=host, arguments=arguments, log=folder / f"{host.name}.log")

    def configure(self, **config):
        """Run with this configuration from now on."""
        text = yaml.safe_dump(json.loads(json.dumps({"apiVersion": "kubevip/v1", **config})))
        self.file.with_suffix(".new").write_text(text)
        self.file.with_suffix(".new").replace(self.file)
        if self.daemon.pid is None:
            self.daemon.start()
        else:
            self.wait_for(self.status)
            self.request("reload", wait=True)

    def request(self, verb, **arguments):
        return Client(self.state, timeout_seconds=PATIENCE_SECONDS).request(verb, arguments)

    def command(self, *arguments):
        with self.host.entered():
            words = [sys.executable, "-m", "kubevip", *arguments, "--state-dir", str(self.state)]
            return subprocess.run(words, capture_output=True, text=True, check=False)

    def status(self):
        try:
            return self.request("status")
        except KubevipError:
            return {}

    def peers(self):
        return {it["name"]: it for it in self.status().get("peers", ())}

    def wait_for(self, test, seconds=PATIENCE_SECONDS, explain=str):
        """The limit is shorter than the hold times and watchdogs of the tests, so their expiry does not pass."""

        def describe():
            return "\n".join((str(explain()), str(self.peers()), *self.daemon.last_lines(25)))

        return wait_until(test, seconds=seconds, explain=describe)

    def process(self, word):
        """Return the process whose command line has `word`: "kubevip\\0run", "launch", "speaker", "kernel"."""
        return self.wait_for(lambda: [it for it in self.daemon.tree() if word.encode() in command_line(it)])[0]

    def addresses(self):
        return {
            it["local"] for it in json.loads(run(self.host, "ip", "-json", "address", "show", "lo"))[0]["addr_info"]
        }

    def stop(self):
        send(self.daemon.tree(), signal.SIGCONT)
        send(self.daemon.tree()[:1], signal.SIGTERM)
        self.daemon.wait(20)
