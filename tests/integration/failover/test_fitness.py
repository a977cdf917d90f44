"""Every kind of problem against every election: the node that can serve holds, and a shared fault moves nothing."""

import os
import signal
import socket
import subprocess
import time
from contextlib import ExitStack, contextmanager

import pytest
from scapy.layers.inet import IP
from scapy.layers.vrrp import VRRPv3
from tests.integration import dhcp_server
from tests.integration.failover.fitness_site import BACKEND_PORT, CHECK_PORT, NODES, ROUTE_PORT, VIPS, Site
from tests.stages import long_except
from tests.support.certificates import Authority
from tests.support.lab_hosts import addresses
from tests.support.networks.routed import ip, run

from kubevip import Kind
from kubevip._plugins.registry import PluginRegistry
from kubevip.status import ProblemKind
from kubevip_lab._subjects.api_server import ADDRESS

pytestmark = pytest.mark.timeout(400)

RAFT_PORT = 10000

#: Longer than any holder waits before it counts a fault, and than any standby waits before it counts a rise.
FAULT_SECONDS, RISE_SECONDS = 7.0, 4.0


# Each of these faults is a generator: it breaks some nodes, yields, and repairs them.


def fail_check(site, names):
    for name in names:
        site.close(name, CHECK_PORT)
    yield
    for name in names:
        site.listen(name, CHECK_PORT)


def lose_backends(site, names):
    for name in names:
        site.close(name, BACKEND_PORT)
    yield
    for name in names:
        site.listen(name, BACKEND_PORT)


def lose_route(site, names):
    for name in NODES:
        site.listen(name, ROUTE_PORT)
    backends = [{"address": "127.0.0.1", "port": it} for it in (BACKEND_PORT, ROUTE_PORT)]
    check = {"type": "tcp", "interval": "1s", "timeout": "1s", "rise": 1, "fall": 1}
    routes = [{"serverName": "shop.example", "backends": [f"127.0.0.1:{ROUTE_PORT}"]}]
    routed = {"name": "routed", "type": "tcp", "proxy": "tcp", "port": 443, "bindTo": [*VIPS], "healthCheck": check}
    for _ in edit(site, NODES, balancers=[{**routed, "backends": backends, "tcp": {"routes": routes}}]):
        site.wait_for(lambda: all("routed" in str(it.status().get("listeners")) for it in site.nodes.values()))
        for name in names:
            site.close(name, ROUTE_PORT)
        yield
    for name in {*NODES} - {*names}:
        site.close(name, ROUTE_PORT)


def lose_link(site, names):
    ip(site.hosts["router"], *(f"link set vips-{it} down" for it in names))
    yield
    ip(site.hosts["router"], *(f"link set vips-{it} up" for it in names))


def lose_router(site, names):
    for name in names:
        site.router.ask(f"disable p{NODES.index(name)}")
    yield
    site.router.ask("enable all")


def take_port(site, names):
    for name in names:
        site.listen(name, 81, "0.0.0.0")
    site.port = 81
    yield from edit(site, NODES, ports=(80, 81))
    site.port = 80
    for name in names:
        site.close(name, 81)


def protect_state(site, names):
    def mount(name, *arguments):
        node = site.nodes[name]
        subprocess.run(["nsenter", "-m", "-t", str(node.daemon.pid), "mount", *arguments, node.state], check=True)

    for name in names:
        mount(name, "-o", "bind,ro", site.nodes[name].state)
    yield
    for name in names:
        mount(name, "-o", "remount,bind,rw")


def add_silent_source(site, names):
    """Its API server is a closed port of the node itself."""
    kubeconfig = site.folder / "silent"
    kubeconfig.write_text(site.api.kubeconfig.read_text().replace(str(ADDRESS), "127.0.0.1"))
    source = {"type": "k8s", "mode": "services", "kubeconfig": str(kubeconfig), "election": "raft"}
    yield from edit(site, names, sources={"more": source})


def add_broken_proxy(site, names):
    balancer = {"name": "more", "type": "tcp", "proxy": "broken", "port": 90, "bindTo": "all"}
    yield from edit(site, names, balancers=[{**balancer, "backends": [{"address": "127.0.0.1", "port": BACKEND_PORT}]}])


def edit(site, names, **more):
    """An edit reaches the nodes one after the other, so the holder gets it last, and is rid of it first."""
    for name in reversed(names):
        site.configure(name, **more)
    yield
    for name in names:
        site.configure(name)


# The faults below are context managers. They leave the node as fit as it was, or concern only some elections.


@contextmanager
def edited(site, names=("n1",), **more):
    for _ in edit(site, names, **more):
        yield


@contextmanager
def filtered(host, rule):
    run(host, "nft", f"table inet fault {{ chain packets {{ type filter hook input priority 0; {rule}; }}; }}")
    yield
    run(host, "nft", "delete table inet fault")


@contextmanager
def break_file(site):
    site.nodes["n1"].file.write_text("{")
    yield
    site.configure("n1")


def add_source_of_invalid_item(site):
    return edited(site, sources={"invalid": {}})


@contextmanager
def start_with_slow_announcer(site):
    """Its command may take longer than a VRRP backup waits."""
    vip = {"name": "slow", "address": "192.0.2.98", "group": "vrrp", "announce": ["exec"]}
    site.nodes["n1"].stop()
    with edited(site, vips=[vip], announcers={"exec": {"after": ["true"], "reserve": "8s"}}):
        site.wait_until_well()
        yield


def turn_fence_off(site):
    return edited(site, announcers={"address": {"fence": "off"}})


def fail_hook(site):
    return edited(site, observers={"exec": {"command": ["false"]}})


@contextmanager
def break_certificate(site):
    certificate = Authority(site.folder).issue("shop.example")
    backends = [{"address": "127.0.0.1", "port": BACKEND_PORT}]
    tls = {"certificates": [{"certFile": str(certificate)}]}
    balancer = {"name": "tls", "type": "http", "port": 443, "bindTo": [*VIPS], "backends": backends}
    with edited(site, balancers=[balancer | {"http": {"tls": tls}}]):
        site.wait_for(lambda: site.count_listening("n1", "tls") == len(VIPS))
        certificate.write_text("broken")
        yield


def serve_other_name(site):
    tls = {"certificates": [{"certFile": str(Authority(site.folder).issue("other.example"))}]}
    routes = [{"host": "shop.example", "answer": {"status": 200, "text": "hello"}}]
    balancer = {"name": "tls", "type": "http", "port": 443, "bindTo": [*VIPS], "http": {"tls": tls, "routes": routes}}
    return edited(site, balancers=[balancer])


def add_address_outside_subnet(site):
    vip = {"name": "far", "address": "192.0.2.99", "group": "raft", "interface": "vrrp", "announce": ["address", "arp"]}
    return edited(site, vips=[vip])


@contextmanager
def stop_other_node(site):
    site.nodes["n3"].stop()
    yield
    site.configure("n3")


def refuse_connections_to_other_node(site):
    return filtered(site.hosts["n3"], f"ip saddr 10.0.1.2 tcp dport {RAFT_PORT} reject with tcp reset")


@contextmanager
def fail_checks_of_other_nodes(site):
    for _ in fail_check(site, ["n2", "n3"]):
        yield


def cut_raft(site):
    return filtered(site.hosts["n1"], "ip saddr { 10.0.2.2, 10.0.3.2 } drop")


def cut_etcd(site):
    return filtered(site.hosts["n1"], "tcp sport 2379 drop")


def ask_for_bfd(site):
    """The router has BFD turned off."""
    return edited(site, bfd={})


@contextmanager
def break_route_worker(site):
    """Python runs `sitecustomize` when it starts, so the worker ends each time it is started again."""
    hook = site.folder / "sitecustomize.py"
    hook.write_text("import os, sys\nif 'kubevip_announce_bgp' in str(sys.orig_argv): os._exit(1)")
    os.kill(site.nodes["n1"].process("launch"), signal.SIGKILL)
    yield
    hook.unlink()


def name_absent_gateway(site):
    return edited(site, vrrp={"gateway": "10.7.0.99"})


@contextmanager
def empty_password_file(site):
    password = site.folder / "password"
    password.write_text("secret")
    with edited(site, NODES, vrrp={"version": 2, "passwordFile": str(password)}):
        site.wait_until_well()  # these keys restart the election
        password.write_text("")
        yield
        password.write_text("secret")


def leave_out_of_members(site):
    return edited(site, vrrp={"members": [{"name": "n2"}, {"name": "n3"}], "priority": 250})


@contextmanager
def advertise_other_address(site):
    """A router with the same ID and the lowest priority sends one advertisement."""
    advert = VRRPv3(vrid=51, priority=1, ipcount=1, adv=200, addrlist=["192.0.2.99"])
    packet = IP(src="10.7.0.254", dst="224.0.0.18", ttl=255) / advert
    with site.hosts["router"].entered(), socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lan")
        raw.sendto(bytes(packet), (packet.dst, 0))
    yield


@contextmanager
def lose_vrrp_link(site):
    ip(site.hosts["router"], "link set vrrp-n1 down")
    yield
    ip(site.hosts["router"], "link set vrrp-n1 up")


def ask_for_lease(site):
    """No DHCP server runs."""
    address = {"name": "leased", "hostName": "shop", "interface": "vrrp", "group": "raft"}
    return edited(site, sources={"dhcp": {"addresses": [address]}})


@contextmanager
def stop_dhcp_server(site):
    if not dhcp_server.DNSMASQ:
        pytest.skip("dnsmasq is not installed")
    with ask_for_lease(site):
        with dhcp_server.serving(site.hosts["router"], site.folder, "10.7.0.150"):
            site.wait_for(lambda: "10.7.0.150" in addresses(site.hosts["n1"]))
        yield


def follow_unknown_name(site):
    """The node's namespace reaches no DNS server."""
    host_name = {"name": "shop.invalid", "interface": "vrrp"}
    source = {"kubeconfig": str(site.api.kubeconfig), "group": "raft", "hostName": host_name}
    return edited(site, sources={"manager": source})


#: Faults that make a node less fit, and the kinds of problem that show them.
UNFIT = {
    fail_check: {ProblemKind.GROUP_UNFIT},
    protect_state: {ProblemKind.GROUP_UNFIT},
    lose_link: {ProblemKind.VIP_FAILED},
    lose_router: {ProblemKind.VIP_FAILED, "peer-down"},
    take_port: {ProblemKind.LISTENER_FAILED},
    lose_backends: {ProblemKind.BACKEND_DOWN},
    lose_route: {ProblemKind.ROUTE_DOWN},
    add_silent_source: {ProblemKind.SOURCE_UNREAD},
    add_broken_proxy: {ProblemKind.SERVICE_CLOSED},
}

#: Other faults: the kinds of problem that the holder shows, and the groups that leave it.
OF_THE_HOLDER = {
    break_file: ({ProblemKind.CONFIG_REFUSED}, set()),
    add_source_of_invalid_item: ({ProblemKind.CONFIG_ITEM}, set()),
    turn_fence_off: ({ProblemKind.UNFENCED, ProblemKind.VIP_DEGRADED}, set()),
    start_with_slow_announcer: ({ProblemKind.ELECTION_WARNING}, set()),
    fail_hook: ({ProblemKind.SERVICE_PROBLEM}, set()),
    break_certificate: ({ProblemKind.LISTENER_AT_RISK}, set()),
    serve_other_name: ({ProblemKind.CERTIFICATE}, set()),
    add_address_outside_subnet: ({ProblemKind.VIP_WARNING, ProblemKind.MEMBER_DIFFERS}, set()),
    stop_other_node: ({ProblemKind.MEMBER_SILENT}, set()),
    refuse_connections_to_other_node: ({ProblemKind.MEMBER_UNREACHABLE}, set()),
    fail_checks_of_other_nodes: ({ProblemKind.NO_SPARE}, set()),
    cut_raft: ({ProblemKind.NO_MAJORITY, ProblemKind.VIP_UNHELD}, {"raft"}),
    cut_etcd: ({ProblemKind.ELECTION_WAITS}, {"etcd"}),
    ask_for_bfd: ({"peer-degraded"}, set()),
    break_route_worker: ({"route-worker-down"}, {"raft", "k8s", "etcd", "vrrp"}),
    name_absent_gateway: ({"vrrp-gateway"}, {"vrrp"}),
    advertise_other_address: ({"vrrp-mismatch"}, set()),
    empty_password_file: ({"vrrp-password"}, set()),
    leave_out_of_members: ({"vrrp-stranger"}, set()),
    lose_vrrp_link: ({"vrrp-unheard"}, {"vrrp"}),
    ask_for_lease: ({"no-lease"}, set()),
    stop_dhcp_server: ({"lease-not-renewed"}, set()),
    follow_unknown_name: ({"host-name"}, set()),
}


def test_table_has_a_fault_for_every_kind_of_problem():
    registry = PluginRegistry.load(None)
    providers = [provider for kind in Kind for provider in registry.providers(kind).values()]
    declared = {kind for provider in providers for kind in provider.problem_kinds}
    shown = set().union(*UNFIT.values(), *(kinds for kinds, _ in OF_THE_HOLDER.values()))
    # These need a cluster from `init`; see tests/plugins/cluster.
    shown |= {"cluster-outdated", "cluster-file-changed", "cluster-key-rotation", "cluster-removed"}
    shown |= {"cluster-removal-unsaved", "file-unapplied"}
    # This needs a second installation; see tests/integration/changes/test_upgrade.py.
    shown |= {"upgrade-failed"}
    # These need a CA; see tests/plugins/acme.
    shown |= {"acme-differs", "acme-failed", "acme-missing", "acme-unsaved", "acme-unshared"}
    assert shown == {*ProblemKind, *declared}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with ExitStack() as stack:
        yield Site(tmp_path_factory.mktemp("site"), stack)


@contextmanager
def injected(fault, site, names):
    """Repair the nodes after a failed assertion too, because the next test uses the same site."""
    steps = fault(site, names)
    next(steps)
    try:
        yield
    finally:
        next(steps, None)


@pytest.mark.netns
@pytest.mark.etcd
@pytest.mark.slow
@pytest.mark.parametrize("fault", long_except(UNFIT, fail_check), ids=lambda fault: fault.__name__)
def test_group_moves_for_a_fault_of_one_node_not_of_all(site, fault):
    site.wait_until_well()
    before = site.tenures()
    with injected(fault, site, NODES):
        site.wait_for(lambda: all(UNFIT[fault] <= site.kinds(it) for it in NODES), explain=lambda: site.kinds("n1"))
        time.sleep(FAULT_SECONDS)  # noqa: TID251
        assert site.tenures() == before
        assert site.router.next_hops(VIPS["anycast"]) or fault is lose_router
    site.wait_until_well()
    time.sleep(RISE_SECONDS)  # noqa: TID251
    assert site.tenures() == before

    def left_behind():
        return [it for it in VIPS if site.ask(it, 30 if it == "anycast" else 1) & {"", "n1"}]

    with injected(fault, site, ["n1"]):
        site.wait_for(lambda: not left_behind(), explain=lambda: (left_behind(), site.tenures()))
    site.nodes["n1"].stop()  # a node whose address has failed stays less fit for minutes, unless it restarts
    site.configure("n1")


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.etcd
@pytest.mark.slow
def test_withdrawing_group_is_held_only_where_its_check_passes(tmp_path):
    with ExitStack() as stack:
        site, single = Site(tmp_path, stack, when_unfit="withdraw"), [it for it in VIPS if it != "anycast"]
        site.wait_until_well()
        for name in NODES:
            site.close(name, CHECK_PORT)
        site.wait_for(lambda: site.router.routes().keys() == {VIPS["anycast"]} and not site.tenures())
        taken = [node.daemon.log.read_text().count("announced vip=") for node in site.nodes.values()]
        time.sleep(FAULT_SECONDS)  # noqa: TID251 -- every node stands again meanwhile
        assert [node.daemon.log.read_text().count("announced vip=") for node in site.nodes.values()] == taken
        assert "holds none of the group" in str(site.nodes["n1"].status()["problem_details"])

        site.listen("n3", CHECK_PORT)
        site.wait_for(lambda: all(site.ask(it) == {"n3"} for it in single), explain=site.tenures)
        site.wait_for(lambda: {it["holder"] for it in site.nodes["n1"].status()["vips"]} >= {"n3"})


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.etcd
@pytest.mark.slow
@pytest.mark.parametrize("fault", OF_THE_HOLDER, ids=lambda fault: fault.__name__)
def test_holder_loses_only_the_groups_that_a_fault_hits(site, fault, request):
    kinds, leaving = OF_THE_HOLDER[fault]
    site.wait_until_well()
    site.wait_for(lambda: not kinds & site.kinds("n1"), explain=lambda: site.kinds("n1"))

    def find_moved():
        return {group for group, (holder, _) in site.tenures().items() if holder != "n1"}

    repair = ExitStack()
    request.addfinalizer(repair.close)  # also after a failure, because the next test uses the same site
    repair.enter_context(fault(site))
    site.wait_for(lambda: kinds <= site.kinds("n1"), explain=lambda: site.kinds("n1"))
    site.wait_for(lambda: find_moved() >= leaving, 90, site.tenures)
    time.sleep(FAULT_SECONDS)  # noqa: TID251
    tenures = site.tenures()
    served_by = {group: site.ask(group) for group in tenures}
    assert {group for group, tenure in site.settled.items() if tenures.get(group) != tenure} == leaving
    assert {group for group, names in served_by.items() if names <= {"n2", "n3"}} == leaving
    assert {group for group, names in served_by.items() if names == {"n1"}} == site.settled.keys() - leaving
