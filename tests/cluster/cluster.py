"""A cluster of tools/cluster, as a user of the documentation sees it: commands on nodes, and a client."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from tests.support import lab_hosts
from tests.support.checkout import ROOT

TOOL = ROOT / "tools" / "cluster" / "cluster"
VIP = "192.168.0.75"
CLIENT = "203.0.113.10"
SHOP = "localhost/cluster/shop:1"
KUBELET_PORT = 10250
SERVICES_STATE = "/var/lib/kubevip-kube-svc"
ADDRESSES = {f"n{number}": f"192.168.0.{69 + number}" for number in range(1, 6)}

#: The nodes share the machine with their API servers, so the router waits long for their packets.
BIRD = """router id 192.168.0.1;
protocol device {}
protocol kernel { merge paths; ipv4 { export all; }; }
protocol bfd { interface "*" { interval 1 s; multiplier 10; }; }
"""
BIRD_PEER = """protocol bgp {node} {{ local as 65000; neighbor {address} as 65001; direct; passive; {options}
    bfd on; error wait time 1, 1; ipv4 {{ import all; export none; }}; }}
"""

eventually = partial(lab_hosts.eventually, seconds=240.0)

MANIFESTS = "/etc/kubernetes/manifests"


class CommandError(OSError):
    """A command failed; for `eventually` that means not yet."""


def pause(seconds):
    time.sleep(seconds)  # noqa: TID251 -- plain code that waits for a real system


def documented(page, *parts):
    """Return the first line of a page of docs/ that begins with the first part and contains the others."""
    lines = (ROOT / "docs" / page).read_text().splitlines()
    return next(line for line in lines if line.startswith(parts[0]) and all(part in line for part in parts))


class Cluster:
    def __init__(self, name):
        self.environment = os.environ | {"CLUSTER": name}
        self.folder = Path(os.environ.get("CLUSTER_DIR", "/var/tmp/kubevip-cluster"))
        self.state = self.folder / "clusters" / name

    def tool(self, *arguments, **options):
        command = [TOOL, *map(str, arguments)]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False, **options)
        if done.returncode:
            raise CommandError(f"{arguments}: {done.stdout}{done.stderr}")
        return done.stdout

    def sh(self, node, line, **options):
        return self.tool("exec", node, "bash", "-e", "-o", "pipefail", "-c", line, **options)

    def kubectl(self, line, **options):
        """Run kubectl on n1. The address leaves an API server that is too busy, and that ends kubectl's connection."""
        try:
            return self.sh("n1", f"kubectl {line}", **options)
        except CommandError as error:
            if "Unable to connect to the server" not in str(error):
                raise
            print(f"once more: {error}")
            return self.sh("n1", f"kubectl {line}", **options)

    def get(self, what):
        return json.loads(self.kubectl(f"get {what} -o json"))

    def status(self, node, state="/var/lib/kubevip"):
        return json.loads(self.sh(node, f"kubevip status --json --state-dir {state}"))

    @property
    def nodes(self):
        """The nodes that have power."""
        prefix = f"kubevip-{self.environment['CLUSTER']}-"
        return sorted(path.name.removeprefix(prefix) for path in Path("/run/netns").glob(f"{prefix}n?"))

    def holders(self, address):
        return [node for node in self.nodes if f" {address}/" in self.sh(node, "ip -o address")]

    def holder(self, address):
        (node,) = eventually(lambda: self.holders(address), f"a holder of {address}")
        return node

    def wait_for_voters(self, count, state="/var/lib/kubevip"):
        """Wait until every node that runs this instance hears `count` of `count` voters."""

        def are_heard():
            nodes = [node for node in self.nodes if self.sh(node, f"ls {state}/control.sock 2>/dev/null || true")]
            return {self.status(node, state)["elections"][0]["quorum"] for node in nodes} == {f"{count}/{count}"}

        eventually(are_heard, f"{count} voters")

    def wait_for_roll_out(self, what="-n kube-system daemonset/kubevip-services"):
        self.kubectl(f"rollout status {what} --timeout 600s")

    def replace_static_pod(self, node, text):
        """Write the manifest, and wait until the kubelet runs a new Pod that is ready."""

        def pod():
            return self.get(f"-n kube-system pod kubevip-{node}")

        before = eventually(pod, f"the Pod of {node}")["metadata"]["uid"]
        self.sh(node, "cat >/root/new.yaml; mv /root/new.yaml /etc/kubernetes/manifests/kubevip.yaml", input=text)
        eventually(lambda: (now := pod())["metadata"]["uid"] != before and is_ready(now), f"a new Pod on {node}")

    def start_shop(self, replicas):
        self.kubectl(f"create deployment shop --image {SHOP} --replicas {replicas}")
        self.wait_for_roll_out("deployment/shop")

    def address_of(self, service):
        def ingress():
            return self.get(f"service {service}")["status"]["loadBalancer"].get("ingress")

        return eventually(ingress, f"an address of {service}")[0]["ip"]

    def ask(self, address):
        """Return the Pod that answers the client, and the address that it sees."""
        return self.sh("client", f"curl --silent --fail --max-time 2 http://{address}/cgi-bin/who").split()

    def is_open(self, address, port):
        """Return whether the client can connect to a port."""
        line = f"timeout 3 bash -c ': </dev/tcp/{address}/{port}' 2>/dev/null && echo open || true"
        return bool(self.sh("client", line))

    def node_port_of(self, service):
        return self.get(f"service {service}")["spec"]["ports"][0]["nodePort"]

    def check_only_the_service_answers(self, address):
        """The address has port 80 and answers pings. The kubelet answers only at the holder's own address."""
        eventually(lambda: self.ask(address), "an answer")
        assert not self.is_open(address, KUBELET_PORT)
        assert self.is_open(ADDRESSES[self.holder(address)], KUBELET_PORT)
        self.sh("client", f"ping -c 1 -w 10 {address}")

    def on_router(self, *words):
        return ["ip", "netns", "exec", f"kubevip-{self.environment['CLUSTER']}-router", *map(str, words)]

    @contextmanager
    def running_bird(self, peers, options=""):
        """Run Debian's bird2 on the router while the body runs. The router spreads connections over the peers."""
        sections = (BIRD_PEER.format(node=it, address=ADDRESSES[it], options=options) for it in peers)
        (self.state / "bird.conf").write_text(BIRD + "".join(sections))
        subprocess.run(self.on_router("sysctl", "-q", "net.ipv4.fib_multipath_hash_policy=1"), check=True)
        program = shutil.which("bird") or "/usr/sbin/bird"
        command = self.on_router(program, "-f", "-c", self.state / "bird.conf", "-s", self.state / "bird.ctl")
        with subprocess.Popen(command) as bird:
            try:
                yield
            finally:
                bird.terminate()

    def routed_to(self, address):
        """Return the nodes to which the router sends an address."""
        routes = json.loads(subprocess.check_output(self.on_router("ip", "-json", "route", "show", address)))
        gateways = {hop["gateway"] for it in routes for hop in it.get("nexthops", [it])}
        return [node for node, own in ADDRESSES.items() if own in gateways]

    @contextmanager
    def watching(self, kind, address):
        """Probe an address from the client while the body runs. The dictionary has probe.py's result afterwards."""
        command = [TOOL, "exec", "client", sys.executable, Path(__file__).with_name("probe.py"), kind, address]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, env=self.environment, text=True, **pipes) as probe:
            assert probe.stdout.readline() == "answered\n"
            result = {}
            yield result
            result |= json.loads(probe.communicate(timeout=60)[0])
            print(f"{kind} {address}: {result}")


def is_ready(pod):
    return any(it["type"] == "Ready" and it["status"] == "True" for it in pod["status"].get("conditions", ()))


QUICK_START = documented("how-to/install/kubernetes.md", "kubevip manifest daemonset --services --pool")


def remove_static_pod(cluster):
    cluster.sh("n1", f"rm -f {MANIFESTS}/kubevip.yaml")
    eventually(lambda: not cluster.holders(VIP), "the end of the Pod")
    eventually(lambda: "kubevip-n1" not in cluster.kubectl("-n kube-system get pods"), "its removal")
