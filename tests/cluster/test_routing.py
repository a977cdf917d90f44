"""The command of docs/how-to/serve/bgp.md: Services of two workers behind BIRD (Debian: bird2)."""

import json
from collections import Counter
from contextlib import suppress

import pytest
from tests.cluster.cluster import CLIENT, SERVICES_STATE, CommandError, documented, eventually

QUICK_START = documented("how-to/serve/bgp.md", "kubevip manifest daemonset --services --pool")
PASSWORD = "of-the-router"


@pytest.fixture(scope="module")
def cluster(nodes):
    nodes.tool("create", 1, 2)
    with nodes.running_bird(("n2", "n3"), f'password "{PASSWORD}";'):
        nodes.kubectl(f"-n kube-system create secret generic bgp --from-literal password={PASSWORD}")
        nodes.sh("n1", QUICK_START.replace(" | ", " --bgp-secret bgp | "))
        nodes.wait_for_roll_out()
        yield nodes


def test_service_answers_through_both_workers(cluster):
    cluster.start_shop(1)
    cluster.kubectl("expose deployment shop --type LoadBalancer --port 80")
    address = cluster.address_of("shop")
    eventually(lambda: cluster.routed_to(address) == ["n2", "n3"], "a route to each worker")
    eventually(lambda: cluster.ask(address), "an answer")
    assert len({cluster.ask(address)[1] for _ in range(30)}) == 2  # the Pod sees the address of each node
    assert cluster.status("n1", SERVICES_STATE)["peers"] == []  # kubeadm excludes the control plane
    assert [(it["state"], it["bfd"]) for it in cluster.status("n2", SERVICES_STATE)["peers"]] == [("established", "up")]


def test_only_nodes_with_an_endpoint_announce_under_local(cluster):
    cluster.kubectl("""expose deployment shop --name local --type LoadBalancer --port 80 \
        --overrides '{"spec": {"externalTrafficPolicy": "Local"}}'""")
    address = cluster.address_of("local")
    (pod,) = cluster.get("pods -l app=shop")["items"]
    eventually(lambda: cluster.routed_to(address) == [pod["spec"]["nodeName"]], "a route to the Pod's node alone")
    assert CLIENT in eventually(lambda: cluster.ask(address), "an answer")[1]

    cluster.kubectl("scale deployment shop --replicas 2")
    eventually(lambda: cluster.routed_to(address) == ["n2", "n3"], "a route to each worker")
    eventually(lambda: len(Counter(cluster.ask(address)[0] for _ in range(20))) == 2, "answers of both Pods")


def test_shared_address_goes_to_the_node_with_more_services_while_that_announces(cluster):
    address = "192.0.2.9"
    for port, (name, nodes) in enumerate((("web", ["n2", "n3"]), ("mail", ["n2"])), 80):
        spec = {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerIP": address}
        spec |= {"selector": {"app": "none"}, "ports": [{"port": port}]}  # sharing needs equal selectors
        service = {"apiVersion": "v1", "kind": "Service", "spec": spec}
        endpoints = [{"addresses": [f"10.244.{it[1]}.{port}"], "nodeName": it} for it in nodes]
        its_slice = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4"}
        metadata = {"metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}}}
        for it in (service, its_slice | {"ports": [{"port": port}], "endpoints": endpoints}):
            cluster.kubectl("apply -f -", input=json.dumps(it | metadata))
    eventually(lambda: cluster.routed_to(address) == ["n2"], "a route to the node of both Services")
    cluster.kubectl("cordon n2")
    eventually(lambda: cluster.routed_to(address) == ["n3"], "a route to the node of one Service")
    cluster.kubectl("uncordon n2")
    eventually(lambda: cluster.routed_to(address) == ["n2"], "a route to the node of both Services")


def test_cordoned_node_withdraws_its_routes(cluster):
    address = cluster.address_of("shop")
    with cluster.watching("ping", address) as seen:
        for node, other in (("n2", "n3"), ("n3", "n2")):
            cluster.kubectl(f"cordon {node}")
            eventually(lambda other=other: cluster.routed_to(address) == [other], f"a route to {other} alone")
            cluster.kubectl(f"uncordon {node}")
            eventually(lambda: cluster.routed_to(address) == ["n2", "n3"], "a route to each worker")
    assert seen["longest"] <= 0.5


def test_kubernetes_test_of_all_nodes_with_endpoints_passes(cluster):
    """It wants answers from two nodes under the policy Local, which no single holder gives."""
    with suppress(CommandError):  # the report says why
        cluster.tool("upstream", "--procs", 1, "--focus", "should target all nodes with endpoints")
    (suite,) = json.loads((cluster.state / "upstream.json").read_text())
    tests = [it for it in suite["SpecReports"] if it["LeafNodeType"] == "It" and it["NumAttempts"]]
    assert [(it["State"], it.get("Failure", {}).get("Message")) for it in tests] == [("passed", None)]
