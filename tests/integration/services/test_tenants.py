"""One namespace writes random legal Services, and those of another keep their addresses and their node."""

from __future__ import annotations

import time
from random import Random

import pytest
from tests.integration.services.pool import POOL, make_daemonset
from tests.support import lab_hosts
from tests.support.k8s.lab_cluster import BACKENDS, cluster_of, get, service, slice_of, status
from tests.support.lab_hosts import eventually

from kubevip_k8s import ENDPOINT_SLICES, NAMESPACES, SERVICES
from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(300), pytest.mark.long]

SEED, WRITES = 1, 40
OWN = [f"10.77.0.{last}" for last in range(100, 104)]


def random_service(rng, name, addresses, devices):
    """Return a Service with some of the fields that kubevip reads, and every field that it lacks set to None."""

    def sometimes(value):
        return value if rng.random() < 0.3 else None

    numbers = rng.sample(range(1, 7000), rng.choice((1, 1, 2, 3, 5, 20)))
    annotations = {
        "kube-vip.io/loadbalancerIPs": sometimes(",".join(rng.sample([*addresses, "nonsense"], rng.choice((1, 1, 5))))),
        "kube-vip.io/serviceInterface": rng.choice((None, "missing", *devices)),
        "kube-vip.io/ignore": sometimes(rng.choice(("true", "false"))),
        "note": sometimes("<" * 20_000),
    }
    spec = {
        "type": rng.choice(("LoadBalancer",) * 5 + ("NodePort",)),
        "ports": [{"name": f"p{it}", "port": it, "protocol": rng.choice(("TCP", "UDP", "SCTP"))} for it in numbers],
        "loadBalancerIP": sometimes(rng.choice(addresses)),
        "externalIPs": sometimes(addresses),
        "externalTrafficPolicy": rng.choice(("Cluster", "Cluster", "Local")),
    }
    return {"metadata": {"name": name, "annotations": annotations}, "spec": spec}


def test_services_keep_address_and_node_beside_a_tenant(tmp_path):
    def body():
        make = make_daemonset(tmp_path, "--pool", f"tenant={OWN[0]}/30", "--timing", "relaxed")
        with cluster_of(2, tmp_path, make, is_fake=True) as (lab, subject, kubectl):

            def create(name):
                kubectl.create(SERVICES, "shop", service(name, ("http", 80), type="LoadBalancer"))
                kubectl.create(ENDPOINT_SLICES, "shop", slice_of(name, "http", BACKENDS["b1"]))

            def held():
                """Return the node that holds each address, and since when."""
                rows = ((node, it) for node in lab.nodes for it in status(subject, node)["vips"])
                return {it["address"]: (node, it["held_since"]) for node, it in rows if it["is_held"]}

            for node in lab.nodes:  # a device that no other node has, like a Pod's
                host = lab.network.hosts[node]
                lab_hosts.output(host, "ip", "link", "add", f"pod-{node}", "up", "type", "veth", "peer", "name", "peer")
                lab_hosts.output(host, "ip", "link", "set", "peer", "up")
            create("web")
            eventually(lambda: get(lab.client, 80, POOL[0]), "an answer")
            eventually(lambda: all(status(subject, node)["vips"] for node in lab.nodes), "a node that stands by")
            before = eventually(lambda: held().get(POOL[0]), "a holder")

            kubectl.create(NAMESPACES, "", {"metadata": {"name": "tenant"}})
            rng, names = Random(SEED), [f"s{at}" for at in range(6)]
            for name in names:
                kubectl.create(SERVICES, "tenant", service(name, ("http", 80), type="LoadBalancer"))
            for _ in range(WRITES):
                name = rng.choice(names)
                found = random_service(rng, name, [*POOL, *OWN], [f"pod-{node}" for node in lab.nodes])
                kubectl.change(SERVICES, "tenant", name, found)
                time.sleep(0.1)  # noqa: TID251 -- other processes work
            (other,) = {*lab.nodes} - {before[0]}
            kubectl.create(SERVICES, "tenant", service("last", ("http", 80), type="LoadBalancer"))
            for name in names:
                kubectl.delete(SERVICES, "tenant", name)
            moved = {"metadata": {"annotations": {"kube-vip.io/serviceInterface": f"pod-{other}"}}}
            kubectl.change(SERVICES, "tenant", "last", moved)
            eventually(lambda: [node for node, _ in held().values()].count(other) == 1, "its own address has moved")

            create("late")
            answers = [eventually(lambda it=it: get(lab.client, 80, it), "an answer") for it in POOL]
            return {"answers": answers, "web": kubectl.ingress("web")[0]["ip"], "stayed": held()[POOL[0]] == before}

    assert sandbox.call(body) == {"answers": ["b1", "b1"], "web": POOL[0], "stayed": True}
