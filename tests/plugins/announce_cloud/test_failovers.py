"""Real daemons in a simulated cloud, judged by a client."""

import os
import signal
import socket
import time
from itertools import pairwise

import anyio
import pytest
from tests.plugins.announce_cloud.cloud_site import NODES, PROVIDER_SECONDS, open_site
from tests.stages import long_except
from tests.support.installations import install, use
from tests.support.k8s.lab_cluster import Kubectl, service
from tests.support.networks.isolated import AWS_SECRET, AWS_SESSION, TOKEN, isolated, run
from tests.support.networks.pair import KUBEVIP

from kubevip_announce_cloud._reconciling.rules import CONTESTED
from kubevip_k8s import NAMESPACES, SERVICES
from kubevip_lab._subjects.api_server import open_api_server
from kubevip_observing.commands.running import run_command

pytestmark = pytest.mark.slow

KINDS = ("floating", "alias", "route", "elastic", "hoster")
ELECTION_SECONDS = 1.2  # of the timing "relaxed"


def pause(seconds):
    time.sleep(seconds)  # noqa: TID251 -- the client has to see that nothing happens


def move(site):
    _, other = site.wait_until_calm()
    began = time.monotonic()
    done = site.command(other, "move", "web", other)
    assert done.returncode == 0, done.stdout + done.stderr
    site.wait_until(site.holder, other)
    return site.outage(began)


def cut(site):
    holder, _ = site.wait_until_calm()
    began = time.monotonic()
    site.network.cut(holder)
    site.wait_until(lambda: site.holder() not in (holder, None))
    site.network.restore(holder)
    return site.outage(began)


def send_late_request(site):
    holder, other = site.wait_until_calm()
    began = time.monotonic()
    writes = site.writes()
    site.point(other)
    site.wait_until(lambda: site.writes() > writes)
    pause(2 * PROVIDER_SECONDS)
    site.wait_until(site.holder, holder)
    return site.outage(began)


@pytest.mark.parametrize("kind", long_except(KINDS, "floating"))
@isolated
def test_client_is_served_through_each_fault(kind, tmp_path):
    with open_site(kind, tmp_path) as site:
        site.start_all()
        move(site)
        cut(site)
        send_late_request(site)

        holder, other = site.wait_until_calm()
        report = site.command(other, "doctor").stdout
        assert f"ok  announcer cloud: {site.vip} does not point at this node" in report, report
        assert "!!  announcer cloud" not in report, report

        site.wait_until_location_is_saved(holder)
        began = time.monotonic()
        site.refuse_api(*NODES)
        site.wait_until(lambda: [site.status(name).groups[0].fitness < 50 for name in NODES].count(True), 2)
        pause(1)  # until the leader knows it
        assert site.command(other, "move", "web", other).returncode != 0
        assert {node for at, node in site.answers if at > began} == {holder}
        assert site.holder() == holder

        site.restart(holder)
        site.wait_until(site.holder, holder)
        shown = site.logs() + report + repr([site.status(name) for name in NODES])
        assert [secret for secret in (TOKEN, AWS_SECRET, AWS_SESSION, "Traceback") if secret in shown] == []


def time_command():
    """Return how long this machine takes to run a command like the hoster's, without its request."""
    began = time.monotonic()
    anyio.run(run_command, ["sh", "-c", "curl --version"], {"PATH": os.environ["PATH"]}, 10)
    return time.monotonic() - began


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.parametrize("kind", KINDS)
@isolated
def test_failover_takes_the_election_and_the_provider(kind, tmp_path):
    with open_site(kind, tmp_path) as site:
        site.start_all()
        outages = [move(site), cut(site), send_late_request(site)]
        print(kind, "move, cut, late request:", *(f"{seconds:.2f} s" for seconds in outages))
        provider_seconds = PROVIDER_SECONDS
        if kind == "hoster":  # the operator's two commands are a part of this provider
            provider_seconds += time_command() + time_command()
        limits = [provider_seconds + 0.2, ELECTION_SECONDS + provider_seconds + 0.2, 3]
        assert all(outage <= limit for outage, limit in zip(outages, limits, strict=True)), outages


@pytest.mark.long
@pytest.mark.parametrize("kind", ["floating", "route", "hoster"])
@isolated
def test_ipv6_client_is_served_after_a_failover(kind, tmp_path):
    with open_site(kind, tmp_path, version=6) as site:
        site.start_all()
        move(site)
        cut(site)


def confine(state):
    """Return the command of a daemon that has the capabilities of our Pods, and can write only its state."""
    script = f"""mkdir -p -m 755 {state}
        for point in $(findmnt -lno TARGET -t noproc); do mount -o remount,bind,ro $point || true; done
        mount -o bind,ro /proc/sys /proc/sys
        mount --bind {state} {state}
        mount -o remount,bind,rw {state}
        for directory in / /tmp /run {state}/..; do test ! -w $directory; done
        exec setpriv --no-new-privs --inh-caps=-all --bounding-set=-all,+net_admin,+net_raw,+net_bind_service "$@"
    """
    return ["unshare", "--mount", "--propagation=private", "sh", "-ec", script, "sh", *KUBEVIP]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["floating", "elastic"])
@isolated
def test_client_is_served_with_the_permissions_of_a_pod(kind, tmp_path):
    with open_site(kind, tmp_path) as site:
        if kind == "elastic":
            (tmp_path / "keys").write_text(f"[default]\naws_access_key_id = a\naws_secret_access_key = {AWS_SECRET}\n")
            site.section["credentialsFile"] = str(tmp_path / "keys")
        site.program = lambda node: confine(tmp_path / node)
        site.start_all()
        cut(site)
        holder, _ = site.wait_until_calm()
        site.wait_until_location_is_saved(holder)
        site.refuse_api(*NODES)  # so the holder needs its saved locations
        site.restart(holder)
        site.wait_until(lambda: any(vip.is_held for vip in site.status(holder).vips))
        site.wait_until(site.holder, holder)


def wait_for_reason(site, node, words):
    site.wait_until(lambda: words in site.status(node).vips[0].health.reason)


@pytest.mark.long
@isolated
def test_client_is_served_after_each_failed_write(tmp_path):
    with open_site("floating", tmp_path) as site:
        del site.api.floating_ips[site.floating["id"]]
        for number in range(119):
            site.api.add_floating_ip(f"198.51.100.{number}")
        site.api.add_floating_ip(site.vip)  # on the third page
        site.start_all()
        for fault in ("lost reply", "error", "endless"):
            holder, other = site.wait_until_calm()
            site.api.next_faults = [fault]
            site.command(other, "move", "web", other)
            site.wait_until(lambda holder=holder: site.holder() not in (holder, None))
            assert site.api.next_faults == []


@pytest.mark.long
@isolated
def test_holder_serves_while_hetzner_refuses(tmp_path):
    with open_site("floating", tmp_path) as site:
        site.start_all(polls={"poll": "1s", "standbyPoll": "1s"})
        holder, other = site.wait_until_calm()
        began = time.monotonic()
        site.api.refusal = "rate_limit_exceeded"
        wait_for_reason(site, holder, "rate_limit_exceeded")
        site.api.refusal = ""
        site.api.tokens = {"second": "write"}
        wait_for_reason(site, holder, "unauthorized")
        site.api.tokens[TOKEN] = "read"
        site.floating["blocked"] = True
        wait_for_reason(site, holder, "blocked")
        deleted = site.api.floating_ips.pop(site.floating["id"])
        wait_for_reason(site, holder, "no such Floating IP")
        assert ({node for at, node in site.answers if at > began}, site.holder()) == ({holder}, holder)

        site.api.floating_ips[deleted["id"]] = deleted
        site.floating["blocked"] = False
        site.point(other)
        wait_for_reason(site, holder, "token_readonly")
        (tmp_path / "token").write_text("second")
        site.wait_until(site.holder)
        assert TOKEN not in site.logs()


@pytest.mark.long
@isolated
def test_group_comes_to_rest_if_no_node_can_move_one_address(tmp_path):
    bad = "203.0.113.4"
    with open_site("floating", tmp_path) as site:
        site.api.add_floating_ip(bad)
        site.api.refused[bad] = "locked"
        shared = {"group": "web", "announce": ["address", "cloud"]}
        vips = [{"name": "web", "address": site.vip, **shared}, {"name": "bad", "address": bad, **shared}]
        site.start_all(polls={}, virtualIPs=vips)
        site.wait_until(lambda: {node for _, node in site.answers}, set(NODES))
        pause(2 * PROVIDER_SECONDS)
        answers = len(site.answers)
        pause(50)  # until the other nodes are fit again
        assert {node for _, node in site.answers[answers:]} == {site.holder()}


@pytest.mark.long
@isolated
def test_foreign_aliases_survive_a_failover(tmp_path):
    with open_site("alias", tmp_path) as site:
        for number in (1, 2, 3):
            site.api.aliases(number).append(f"10.0.0.20{number}")
        site.start_all()
        move(site)
        cut(site)
        assert [site.api.aliases(number)[0] for number in (1, 2, 3)] == ["10.0.0.201", "10.0.0.202", "10.0.0.203"]


@pytest.mark.long
@isolated
def test_clients_of_other_route_tables_are_served(tmp_path):
    with open_site("route", tmp_path) as site:
        _, refusing = (site.api.add_table(site.interfaces["n1"], site.vip) for _ in range(2))
        site.start_all()
        _, other = site.wait_until_calm()
        site.api.refuse = lambda form: "UnauthorizedOperation" if form.get("RouteTableId") == refusing else ""
        site.command(other, "move", "web", other)
        site.wait_until(site.holder, other)
        wait_for_reason(site, other, refusing)
        began = time.monotonic()
        pause(10)
        assert ({node for at, node in site.answers if at > began}, site.holder()) == ({other}, other), site.logs()


@pytest.mark.long
@isolated
def test_group_leaves_a_new_holder_without_the_api(tmp_path):
    with open_site("floating", tmp_path) as site:
        site.start_all(polls={})  # so that the standby does not know in advance
        holder, other = site.wait_until_calm()
        (third,) = NODES.keys() - {holder, other}
        site.refuse_api(other)
        site.command(other, "move", "web", other)
        site.wait_until(lambda: site.status(other).groups[0].fitness < 50)
        assert site.wait_until(site.holder) in (holder, third)
        site.wait_until(lambda: site.status(site.holder()).vips[0].is_held)
        assert site.status(site.holder()).vips[0].health.level == "good"


@pytest.mark.long
@isolated
def test_address_of_a_service_moves_in_the_cloud(tmp_path):
    with open_site("floating", tmp_path) as site, open_api_server(site.network, tmp_path, is_fake=True) as server:
        source = {"kubeconfig": str(server.kubeconfig), "election": "raft", "announce": ["address", "cloud"]}
        kubectl = Kubectl(site.network.hosts["arp"], server)
        site.fitness = 25  # no node has the address's subnet
        site.start_all(virtualIPs=[], sources={"k8s": {"mode": "services", **source}})
        kubectl.create(NAMESPACES, "", {"metadata": {"name": "shop"}})
        web = service("web", ("http", 80), type="LoadBalancer", loadBalancerIP=site.vip)
        web["spec"]["ports"].append({"name": "echo", "port": 7, "protocol": "UDP"})  # the filter closes other ports
        kubectl.create(SERVICES, "shop", web)
        cut(site)
        holder, other = site.wait_until_calm()
        assert kubectl.ingress("web")[0]["ip"] == site.vip
        assert f"{site.vip} does not point at this node" in site.command(other, "doctor").stdout

        site.wait_until_location_is_saved(holder)
        site.refuse_api(*NODES)
        site.wait_until(lambda: [site.status(name).groups[0].fitness < 25 for name in NODES].count(True), 2)
        site.restart(holder)
        site.wait_until(site.holder, holder)


@pytest.mark.long
@isolated
def test_history_includes_the_time_of_the_cloud(tmp_path):
    with open_site("floating", tmp_path) as site:
        site.start_all()
        move(site)
        holder, _ = site.wait_until_calm()
        assert site.status(holder).vips[0].last_outage.milliseconds >= 1000 * PROVIDER_SECONDS


@pytest.mark.long
@isolated
def test_partitioned_vrrp_nodes_stop_fighting(tmp_path):
    with open_site("floating", tmp_path) as site:
        site.start_all({"vrrp": {"id": 51, "interface": "e0", "interval": "300ms"}})
        holder = site.wait_until(site.holder)
        others = NODES.keys() - {holder}
        site.network.partition(holder, others)
        site.wait_until(lambda: any(vip.health.reason == CONTESTED for it in NODES for vip in site.status(it).vips))
        pause(5)
        writes = site.writes()
        answers = len(site.answers)
        pause(30)
        changes = sum(earlier != later for (_, earlier), (_, later) in pairwise(site.answers[answers:]))
        assert max(site.writes() - writes, changes) <= 5


@pytest.mark.long
@isolated
def test_frozen_holder_behind_an_anchor_answers_nothing(tmp_path):
    with open_site("elastic", tmp_path) as site:
        site.start_all()
        holder, _ = site.wait_until_calm()
        site.refuse_api(*NODES)  # so the cloud keeps sending the packets to the frozen node
        site.signal(holder, signal.SIGSTOP)
        pause(ELECTION_SECONDS + 0.1)
        answers = len(site.answers)
        pause(2)
        with site.network.hosts[holder].entered():
            assert site.vip in run("ip address")
        assert len(site.answers) == answers


def ask_probe(node):
    try:
        with socket.create_connection((NODES[node], 62500), timeout=5) as connection:
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return int(connection.recv(99).split()[1])
    except OSError as error:
        return type(error).__name__


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.parametrize("kind", ["elastic", "hoster", "probe"])
@isolated
def test_upgrade_sends_no_write_and_loses_no_packet(kind, tmp_path):
    from concurrent.futures import ThreadPoolExecutor

    install(tmp_path / "old", "1.0.0")
    install(tmp_path / "new", "1.1.0")
    use(tmp_path / "current", tmp_path / "old")
    os.environ["PYTHONPATH"] = str(tmp_path / "current")
    with open_site(kind, tmp_path) as site, ThreadPoolExecutor() as threads:
        site.start_all()
        if kind == "probe":
            holder = site.wait_until(lambda: next((name for name in NODES if ask_probe(name) == 200), None))
            site.point(holder)
        holder, _ = site.wait_until_calm()
        writes = site.writes()
        use(tmp_path / "current", tmp_path / "new")
        began = time.monotonic()
        upgrade = threads.submit(site.command, holder, "reload", "--upgrade")
        probes = set()
        while not upgrade.done():
            probes.add(ask_probe(holder) if kind == "probe" else 200)
            pause(0.1)
        pause(3)
        assert (site.status(holder).version, site.writes(), probes) == ("1.1.0", writes, {200}), site.logs()
        assert site.outage(began) < 0.5


@pytest.mark.long
@isolated
def test_only_the_holder_passes_the_probe(tmp_path):
    with open_site("probe", tmp_path) as site:
        site.start_all()
        site.wait_until(lambda: sorted(map(str, map(ask_probe, NODES))), ["200", "503", "503"])
        (holder,) = (name for name in NODES if ask_probe(name) == 200)
        site.point(holder)
        site.wait_until(site.holder, holder)
        site.signal(holder, signal.SIGSTOP)
        site.wait_until(lambda: sorted(ask_probe(name) for name in NODES if name != holder), [200, 503])
        assert (ask_probe(holder), site.holder()) == ("TimeoutError", None)
