"""Open connections through whole daemons: nobody hangs after a takeover, and direct return loses no connection."""

import json
import subprocess
from contextlib import closing, contextmanager
from time import monotonic, sleep  # noqa: TID251 -- plain code that waits for real daemons

import pytest
from tests.support.lab_command import lab as run_lab

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip.status import read_status
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import VIP, open_lab, plan
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._subjects.kubevip import prepare_kubevip
from kubevip_lab._watch.talks import KINDS, Talks

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(300)]

PATIENT = {"type": "tcp", "timeout": "60s", "interval": "1s"}


@pytest.mark.parametrize(
    "more", [("--nat", "--fault", "move"), pytest.param(("--ipv6",), marks=pytest.mark.long)], ids=["nat", "ipv6"]
)
def test_no_client_hangs_and_direct_return_loses_none(more, tmp_path):
    options = ("--connections", "12", "--timing", "relaxed", "--timeout", "60s", "--json")
    done = run_lab("connections", *more, "--fault", "poweroff", *options, directory=tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    outcomes = json.loads(done.stdout)["outcomes"]
    assert {(it["way"], it["survived"]) for it in outcomes if it["way"] == "direct"} == {("direct", 12)}
    assert {it["hung"] for it in outcomes} == {0}


class Site:
    """Three nodes with one file, and two backends whose connections end in this process."""

    def __init__(self, lab, talks):
        self.lab, self.talks = lab, talks

    def wait_for(self, test, what):
        end = monotonic() + 90
        while not (found := test()):
            assert monotonic() < end, (what, [it.last_lines(8) for it in self.lab.subject.daemons.values()])
            self.talks.tick()
            self.talks.read()
            sleep(0.01)
        return found

    def listeners(self, node):
        try:
            return read_status(Client(self.lab.subject.state[node]).request("status")).listeners
        except KubevipError:
            return ()

    def balances(self, node):
        """Whether the node holds the address, and all backends are up."""
        found = [it for it in self.listeners(node) if it.name == "direct" and it.is_listening]
        return bool(found) and all(it.is_up for it in found[0].backends)

    def open(self, count=45):
        ends = [self.talks.connect(self.lab.client, VIP, 80, "direct", KINDS[it % 3]) for it in range(count)]
        self.wait_for(lambda: all(it.heard_at for it in ends), "answers")
        return ends

    def count_alive(self, ends):
        for end in ends:
            end.has_answered = False
        self.talks.ask()
        self.wait_for(lambda: all(it.has_answered or it.ended_at for it in ends), "an answer or an error")
        return sum(not it.ended_at for it in ends)


@contextmanager
def open_site(folder, make_config, parked_on):
    what, file = plan(3, 2), folder / "kubevip.yaml"
    file.write_text(json.dumps({"apiVersion": "kubevip/v1", **make_config(what)}))
    with closing(Talks()) as talks:

        def prepare(network, what):
            for name in what.backends:
                talks.serve(network.hosts[name], 80)
            for name in getattr(what, parked_on):
                network.park(name, VIP)
            return prepare_kubevip(network, what, folder, config=file)

        with open_lab(what, prepare) as lab:
            yield Site(lab, talks)


def balancer(name, addresses, **more):
    backends = [{"address": str(it), "port": 80} for it in addresses]
    return {"name": name, "port": 80, "backends": backends, "healthCheck": PATIENT, **more}


def direct(addresses):
    return balancer("direct", addresses, type="tcp", proxy="nft", bindTo=["web"], nft={"direct": True})


@pytest.mark.long
def test_anycast_breaks_no_connection_when_nodes_change(tmp_path):
    """The client stands for a router that spreads by a plain hash, so each change moves most connections."""

    def make_config(what):
        vip = {"name": "web", "address": str(VIP), "interface": "lo", "announce": ["address", "route"]}
        return {"elections": {"anycast": {}}, "virtualIPs": [vip], "loadBalancers": [direct(what.backends.values())]}

    def body():
        with open_site(tmp_path, make_config, "backends") as site:
            lab = site.lab

            def route_to(*nodes):
                hops = [word for it in nodes for word in ("nexthop", "via", str(lab.network.hosts[it].address))]
                with lab.client.entered():
                    subprocess.run(["sysctl", "-qw", "net.ipv4.fib_multipath_hash_policy=1"], check=True)
                    subprocess.run(["ip", "route", "replace", str(VIP), *hops], check=True)

            site.wait_for(lambda: all(map(site.balances, lab.nodes)), "three balancers")
            site.wait_for(lambda: all(uses_backends(lab, it, 2) for it in lab.nodes), "the checks of a slow machine")
            route_to("n1", "n2")
            ends, alive = site.open(), []
            for fault, node, left in ((None, "", "n1 n2 n3"), ("term", "n1", "n2 n3"), ("poweroff", "n2", "n3")):
                if fault == "poweroff":
                    FAULTS[fault].inject(lab, node)
                route_to(*left.split())
                if fault == "term":
                    FAULTS[fault].inject(lab, node)
                    site.wait_for(lambda: lab.subject.daemons["n1"].pid is None, "the end of n1")
                alive.append(site.count_alive(ends))
            return alive

    assert sandbox.call(body) == [45, 45, 45]


def uses_backends(lab, node, count):
    """Whether the kernel of a node gives turns to so many backends: `status` shows an unchecked backend as up."""
    with lab.network.hosts[node].entered():
        command = ["nft", "-j", "list", "map", "ip", "kubevip_balance_default", "backends"]
        listed = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)["nftables"][-1]["map"]
    return len({number for _, number in listed.get("elem", ())}) == count


@pytest.mark.long
def test_nodes_share_the_work_of_one_address(tmp_path):
    """The nodes are the backends, each with `type: http`. A move ends nothing, a power cut one node's share."""

    def make_config(what):
        members = [{"name": name, "address": str(address)} for name, address in what.nodes.items()]
        return {
            "elections": {"raft": {"timing": "relaxed", "insecure": True, "members": members}},
            "virtualIPs": [{"name": "web", "address": str(VIP)}],
            "loadBalancers": [
                direct(what.nodes.values()),
                balancer("site", what.backends.values(), type="http", bindTo="all"),
            ],
        }

    def body():
        with open_site(tmp_path, make_config, "nodes") as site:
            lab = site.lab

            def find_holder(but=""):
                return next((it for it in lab.nodes if it != but and site.balances(it)), None)

            def count_on(node):
                return next((it.connections for it in site.listeners(node) if it.name == "site"), 0)

            first = site.wait_for(find_holder, "a holder")
            site.wait_for(lambda: not lab.subject.trouble(), "all members")
            site.wait_for(lambda: all(uses_backends(lab, it, 3) for it in lab.nodes), "all backends everywhere")
            ends = site.open()
            site.wait_for(lambda: sum(map(count_on, lab.nodes)) == 45 and all(map(count_on, lab.nodes)), "shares")
            FAULTS["move"].inject(lab, site.wait_for(find_holder, "a holder"))
            holder = site.wait_for(lambda: find_holder(but=first), "the next holder")
            alive, share = site.count_alive(ends), count_on(holder)
            FAULTS["poweroff"].inject(lab, holder)
            site.wait_for(lambda: sum(bool(it.ended_at) for it in ends) >= share, "the errors of its clients")
            return alive, site.count_alive(ends) + share

    assert sandbox.call(body) == [45, 45]
