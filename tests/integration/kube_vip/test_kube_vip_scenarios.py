"""The scenarios of kube-vip's end-to-end tests for Services, and those of a change from it, with `kubevip manager`.

A cluster takes long to start, so each test plays a list of scenarios in one. A failure names its scenario.
"""

import sys
from http.client import HTTPConnection
from pathlib import Path

import pytest
from tests.integration.dhcp_server import DNSMASQ
from tests.integration.kube_vip.kube_vip_cluster import ANSWER, NODES, POD_NETWORKS, play, rule
from tests.integration.kube_vip.roles import NODE_RULES
from tests.support import lab_hosts
from tests.support.lab_hosts import eventually
from tests.support.networks.routed import run

from kubevip_k8s import LEASES, NAMESPACES, SERVICES
from kubevip_lab._network.host import DEVICE

pytestmark = [
    *(pytest.mark.netns, pytest.mark.slow, pytest.mark.apiserver, pytest.mark.kubeproxy),
    pytest.mark.timeout(600),
    pytest.mark.long,
]

#: The DaemonSet and the rights of kube-vip's tests.
VARIABLES = {"vip_arp": "true", "svc_enable": "true", "svc_election": "true", "vip_subnet": "auto,auto"}
VARIABLES |= {"egress_podcidr": POD_NETWORKS, "enable_endpoints": "false", "EGRESS_CLEAN": "true"}
LEASE_RULE, NODE_RULE = rule("leases", "list get watch update create"), rule("nodes", "list get watch update patch")
RULES = [
    *(rule("services services/status endpoints", "list get watch update"), LEASE_RULE),
    *(rule("endpointslices", "list get watch"), rule("pods", "list")),
]


def other_than(node):
    return next(it for it in NODES if it != node)


def in_namespace(name):
    return VARIABLES | {"svc_namespace": name, "instance_name": name}


# Traffic, with a DaemonSet for one namespace. Scenarios delete their Services: with a slow API a node takes few Leases.


def prepare_traffic(cluster):
    cluster.kubectl.create(NAMESPACES, "", {"metadata": {"name": "other"}})
    for name in ("shop", "other"):
        cluster.grant(name, [NODE_RULE], RULES)
    cluster.run_daemonset("shop", in_namespace("shop"))
    cluster.neighbour = cluster.run_manager("other", "n2", in_namespace("other"))
    cluster.far = cluster.add_service("far", ["n2"], policy="Local", namespace="other", egress="true")


def serve_and_delete(cluster, pods, **options):
    """Make a Service for each name in `pods`, with Pods on those nodes. Its addresses come, and go with it."""
    made = {name: cluster.add_service(name, nodes, **options) for name, nodes in pods.items()}
    for name, addresses in made.items():
        cluster.wait_until_served(name, addresses, by=pods[name])
    for name in made:
        cluster.kubectl.delete(SERVICES, "shop", name)
    eventually(lambda: not any(cluster.holders(it) for addresses in made.values() for it in addresses), "no holder")


def service_gets_a_status_a_holder_and_traffic(cluster):
    serve_and_delete(cluster, {"simple": NODES})


def several_services_lead_to_the_same_pods(cluster):
    serve_and_delete(cluster, {f"many-{at}": NODES for at in range(4)})


def each_local_service_is_held_beside_its_pod_alone(cluster):
    serve_and_delete(cluster, {f"local-{at}": [NODES[at % 2]] for at in range(4)}, policy="Local")


def dual_stack_service_answers_in_both_families(cluster):
    serve_and_delete(cluster, {"dual": NODES}, is_dual=True)


def egress_scenario(version, **notes):
    def scenario(cluster):
        name = f"egress-{version}-{len(notes)}"
        addresses = cluster.add_service(name, ["n1"], policy="Local", is_dual=version == 6, egress="true", **notes)
        eventually(lambda: cluster.seen_as("n1", version) == addresses[-1], "the Pod leaves from the address")
        cluster.kubectl.delete(SERVICES, "shop", name)
        rules = ("nft", "list", "ruleset")
        eventually(
            lambda: f"to {addresses[-1]}" not in lab_hosts.output(cluster.hosts["n1"], *rules), "no rule is left"
        )

    scenario.__name__ = f"pod_leaves_from_its_ipv{version}_address_with_{'_and_'.join(['egress', *notes])}"
    return scenario


def daemonsets_of_two_namespaces_share_a_node(cluster):
    """Both want port 2112. The egress of one outlasts the other's changes."""
    cluster.wait_until_served("far", cluster.far, namespace="other")
    eventually(lambda: [cluster.seen_as("n2", 4)] == cluster.far, "the neighbour's egress")
    assert cluster.lease("kubevip-far") == cluster.lease("kubevip-simple", "other") == {}


def address_moves_each_time_its_holder_is_deleted(cluster):
    cluster.moving = cluster.add_service("moving", policy="Local")
    holder = cluster.wait_until_served("moving", cluster.moving)
    for _ in range(3):
        cluster.stop(stopped := cluster.managers[holder])
        holder = cluster.wait_until_served("moving", cluster.moving, by=[other_than(holder)])
        stopped.start()


def address_follows_its_only_pod(cluster):
    for node in (*NODES, *NODES):
        cluster.place_pods("moving", [node])
        cluster.wait_until_served("moving", cluster.moving, by=[node])


def deleted_daemonset_leaves_nothing(cluster):
    for each in (*cluster.managers.values(), cluster.neighbour):
        cluster.stop(each)
    assert not any(map(cluster.holders, (*cluster.far, *cluster.moving)))
    assert not any("kubevip" in lab_hosts.output(cluster.hosts[it], "nft", "list", "tables") for it in NODES)


def test_manager_serves_as_kube_vips_tests_expect(tmp_path):
    scenarios = [
        service_gets_a_status_a_holder_and_traffic,
        several_services_lead_to_the_same_pods,
        each_local_service_is_held_beside_its_pod_alone,
        dual_stack_service_answers_in_both_families,
        egress_scenario(4),
        egress_scenario(4, egress_internal="true"),
        egress_scenario(6, egress_ipv6="true"),
        egress_scenario(6, egress_ipv6="true", egress_internal="true"),
        daemonsets_of_two_namespaces_share_a_node,
        address_moves_each_time_its_holder_is_deleted,
        address_follows_its_only_pod,
        deleted_daemonset_leaves_nothing,
    ]
    assert not (failures := play(tmp_path, prepare_traffic, scenarios)), "\n".join(failures)


# Faults of the election, with a DaemonSet for all namespaces. After each the Service `web` is served again.


def prepare_faults(cluster):
    cluster.grant("kube-system", [NODE_RULE, *RULES])
    cluster.run_daemonset("kube-system", VARIABLES)
    cluster.web = cluster.add_service("web", ["n1"], policy="Local")
    cluster.siblings = {name: cluster.add_service(name, leaseName="common") for name in ("leaving", "staying")}


def recover(cluster, by=NODES):
    """Return the holder when the Service is served, after two renewals of its Lease: the fault is known by then."""
    wait_for_renewals(cluster, 2)
    return cluster.wait_until_served("web", cluster.web, by=by)


def wait_for_renewals(cluster, count, name="kubevip-web", namespace="shop"):
    seen = set()
    eventually(
        lambda: seen.add(cluster.lease(name, namespace).get("renewTime")) or len(seen) > count, f"{count} renewals"
    )


def daemonset_serves_another_namespace(cluster):
    recover(cluster)


def local_address_goes_with_its_last_pod(cluster):
    cluster.place_pods("web", [])
    eventually(lambda: not cluster.holders(*cluster.web), "no holder")
    cluster.place_pods("web", ["n1"])
    recover(cluster)


def service_outlasts_flapping_pods(cluster):
    for _ in range(5):
        cluster.place_pods("web", [])
        eventually(lambda: not cluster.holders(*cluster.web), "no holder")
        cluster.place_pods("web", ["n1"])
        eventually(lambda: cluster.holders(*cluster.web), "a holder")
    recover(cluster)


def service_outlasts_the_deletion_of_its_slices(cluster):
    cluster.remove_endpoints("web")
    cluster.annotate("web", {"example.com/probe": "deleted"})
    eventually(lambda: not cluster.holders(*cluster.web), "no holder")
    cluster.add_endpoints("web", NODES)
    recover(cluster)


def service_outlasts_the_deletion_of_its_lease(cluster):
    cluster.kubectl.delete(LEASES, "shop", "kubevip-web")
    recover(cluster)


def service_outlasts_an_emptied_lease(cluster):
    cluster.kubectl.change(LEASES, "shop", "kubevip-web", {"spec": {"holderIdentity": None}})
    recover(cluster)


def holder_without_the_api_gives_way_and_stands_again(cluster):
    holder = cluster.wait_until_served("web", cluster.web)
    with cluster.without_api(holder):
        recover(cluster, by=[other_than(holder)])
    cluster.place_pods("web", [holder])
    recover(cluster, by=[holder])
    cluster.place_pods("web", NODES)


def service_outlasts_changes_of_its_policy(cluster):
    for policy in ("Cluster", "Local"):
        cluster.kubectl.change(SERVICES, "shop", "web", {"spec": {"externalTrafficPolicy": policy}})
        recover(cluster)


def service_outlasts_a_burst_of_changes(cluster):
    for count in range(15):
        cluster.annotate("web", {"example.com/probe": str(count)})
    recover(cluster)


def services_with_a_common_lease_have_one_holder(cluster):
    serve = cluster.wait_until_served
    eventually(lambda: len({serve(*it, lease=("common",)) for it in cluster.siblings.items()}) == 1, "one holder")


def common_lease_outlasts_one_of_its_services(cluster):
    cluster.kubectl.delete(SERVICES, "shop", "leaving")
    eventually(lambda: not cluster.holders(*cluster.siblings["leaving"]), "no holder")
    wait_for_renewals(cluster, 2, "common")
    cluster.wait_until_served("staying", cluster.siblings["staying"], lease=("common",))


def follower_without_the_api_takes_nothing(cluster):
    holder = cluster.wait_until_served("web", cluster.web)
    with cluster.without_api(other_than(holder)):
        wait_for_renewals(cluster, 5)  # with those below, longer than the Lease lasts
        recover(cluster, by=[holder])
    recover(cluster)


def metrics_name_the_leader_and_no_election_loops(cluster):
    """kube-vip's tests count its loops, attempts and errors. Their absence is one of the manual's "Differences"."""

    def scrape(node):
        with cluster.hosts[node].entered():
            connection = HTTPConnection("127.0.0.1", 2112, timeout=10)
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode().splitlines()

    def leads(node):
        return any(
            it.startswith("kube_vip_is_leader") and "kubevip-web" in it and it.endswith(" 1.0") for it in scrape(node)
        )

    eventually(lambda: [it for it in NODES if leads(it)] == [cluster.wait_until_served("web", cluster.web)], "a leader")
    assert not any(it.startswith("kube_vip_service_election") for it in eventually(lambda: scrape("n1"), "metrics"))


def test_manager_recovers_as_kube_vips_tests_expect(tmp_path):
    scenarios = [
        daemonset_serves_another_namespace,
        local_address_goes_with_its_last_pod,
        service_outlasts_flapping_pods,
        service_outlasts_the_deletion_of_its_slices,
        service_outlasts_the_deletion_of_its_lease,
        service_outlasts_an_emptied_lease,
        holder_without_the_api_gives_way_and_stands_again,
        service_outlasts_changes_of_its_policy,
        service_outlasts_a_burst_of_changes,
        services_with_a_common_lease_have_one_holder,
        common_lease_outlasts_one_of_its_services,
        follower_without_the_api_takes_nothing,
        metrics_name_the_leader_and_no_election_loops,
    ]
    assert not (failures := play(tmp_path, prepare_faults, scenarios)), "\n".join(failures)


# A change from an old kube-vip, which was killed on n1. It had one Lease for all Services, and no EndpointSlices.

API, LEASED, MAC, FAR = "10.77.0.100", "10.77.0.155", "00:00:6c:12:34:56", "10.88.0.120"
COMMON = ("plndr-svcs-lock", "kube-system")
OLD_RULES = [rule("services services/status nodes endpoints", "list get watch update"), LEASE_RULE]
OLD_VARIABLES = {"vip_arp": "true", "svc_enable": "true", "cp_enable": "true", "address": API, "vip_cidr": "24"}
OLD_VARIABLES |= {"vip_interface": DEVICE, "enable_service_security": "true", "enable_node_labeling": "true"}


def prepare_change(cluster):
    leases = cluster.folder / "leases"
    leases.write_text(f"0 {MAC} {LEASED} shop {b'shop'.hex(':')}\n")
    options = ["--no-daemon", "--conf-file=/dev/null", "--port=0", "--no-ping", "--dhcp-authoritative"]
    options += ["--dhcp-range=10.77.0.150,10.77.0.250,1h", f"--dhcp-leasefile={leases}"]
    cluster.start(cluster.client, "dnsmasq", DNSMASQ, *options)
    notes = {"loadbalancerHostname": "shop", "hwaddr": MAC, "requestedIP": LEASED}
    cluster.add_service("leased", address="0.0.0.0", **notes)
    cluster.macvlan = "vip-" + cluster.kubectl.get(SERVICES, "shop", "leased")["metadata"]["uid"][:8]
    cluster.ip("n1", f"link add {cluster.macvlan} link {DEVICE} address {MAC} up type macvlan")
    cluster.ip("n1", f"address add {LEASED}/32 dev {cluster.macvlan}")

    cluster.add_service("far", address=FAR, vipHost="n1")
    cluster.kubectl.change(SERVICES, "shop", "far/status", {"status": {"loadBalancer": {"ingress": [{"ip": FAR}]}}})
    cluster.ip("client", f"address add 10.88.0.2/24 dev {DEVICE}")
    cluster.ip("n1", f"address add {FAR}/24 dev {DEVICE}")
    for node in NODES:
        cluster.ip(node, "route replace default via 10.77.0.3")  # a router that knows nothing of that network
        run(cluster.hosts[node], "nft", "-f", "-", text=NODE_RULES)  # in the place of its own API server
        with cluster.hosts[node].entered():
            Path("/proc/sys/net/ipv4/conf", DEVICE, "route_localnet").write_text("1")
        cluster.start(cluster.hosts[node], f"own-{node}", sys.executable, "-I", "-c", ANSWER, node)

    cluster.add_service("ingress", address=API)
    cluster.local = cluster.add_service("local", ["n1"], policy="Local", egress="true")
    cluster.grant("kube-system", OLD_RULES)
    cluster.grant("shop", [rule("services", "list get watch"), LEASE_RULE])
    cluster.run_daemonset("kube-system", OLD_VARIABLES)


def lease_under_a_host_name_is_taken_from_its_device(cluster):
    cluster.wait_until_served("leased", [LEASED], lease=COMMON)
    assert cluster.macvlan not in lab_hosts.output(cluster.hosts["n1"], "ip", "link")


def prefix_leads_answers_to_a_network_without_nodes(cluster):
    """If n1 becomes the holder, kubevip assigns the same address there, but with a lifetime."""
    eventually(
        lambda: FAR not in lab_hosts.output(cluster.hosts["n1"], "ip", "address", "show", "permanent"), "no leftover"
    )
    cluster.wait_until_served("far", [FAR], lease=COMMON)


def service_shares_the_address_of_the_control_plane(cluster):
    """The nodes' own server at port 8080 shows that the filter of ports spares the address."""
    eventually(lambda: cluster.ask(API) and cluster.holders(API) == [cluster.ask(API, 8080)], "both ports")
    cluster.kubectl.delete(SERVICES, "shop", "ingress")
    wait_for_renewals(cluster, 2, "plndr-cp-lock", "kube-system")
    eventually(lambda: cluster.holders(API) == [cluster.ask(API, 8080)], "the control plane's address")


def leader_holds_a_local_address_without_its_pod(cluster):
    for node in NODES:
        cluster.place_pods("local", [node])
        log = cluster.managers[other_than(node)].log
        eventually(lambda: "does not follow its Pods" in log.read_text(), "a warning")  # noqa: B023
        eventually(lambda: len(cluster.holders(*cluster.local)) == 1, "a holder")


def old_role_is_enough_for_egress_and_labels(cluster):
    cluster.place_pods("local", NODES)

    def works():
        holder = cluster.wait_until_served("local", cluster.local, lease=COMMON)
        labels = cluster.kubectl.ask("GET", f"/api/v1/nodes/{holder}")["metadata"].get("labels", ())
        return [cluster.seen_as(holder, 4)] == cluster.local and "service-provided.kube-vip.io/local.shop" in labels

    eventually(works, "egress and a label")


def start_ends_without_a_needed_right(cluster):
    daemon = cluster.run_manager("shop", "n1", VARIABLES)
    assert daemon.wait(120) == 77
    (line,) = daemon.last_lines(10)
    assert "update services/status in namespace shop" in line
    assert "watch endpoints (for the Pods of Service shop/local)" in line


@pytest.mark.skipif(not DNSMASQ, reason="dnsmasq is not installed")
def test_manager_takes_over_from_an_old_kube_vip(tmp_path):
    scenarios = [
        lease_under_a_host_name_is_taken_from_its_device,
        prefix_leads_answers_to_a_network_without_nodes,
        service_shares_the_address_of_the_control_plane,
        leader_holds_a_local_address_without_its_pod,
        old_role_is_enough_for_egress_and_labels,
        start_ends_without_a_needed_right,
    ]
    assert not (failures := play(tmp_path, prepare_change, scenarios)), "\n".join(failures)
