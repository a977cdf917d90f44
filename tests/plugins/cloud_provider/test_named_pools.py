"""Named pools and sharing keys: which Service gets which address."""

import json

import pytest
from tests.plugins.cloud_provider.services import Cluster, pools
from tests.support.k8s.metallb import selecting


def named(*addresses, **more):
    return json.dumps({"addresses": addresses, **more})


def asking(prefix="kubevip.io/", **annotations):
    return {"annotations": {prefix + key.replace("_", "-"): value for key, value in annotations.items()}}


def test_service_gets_an_address_of_the_first_pool_with_room():
    cluster = Cluster(
        pool_a=named("10.0.4.1/32"),
        pool_manual=named("10.0.9.1/32", autoAssign=False),
        pool_second=named("10.0.2.1/32", serviceAllocation={"namespaces": ["shop"]}),
        pool_z=named("10.0.1.1-10.0.1.1", serviceAllocation={"namespaces": ["shop"], "priority": 5}),
        cidr_shop="10.0.3.1/32",
    )
    names = [f"shop/s{at}" for at in range(5)]
    for name in names:
        cluster.put(name)
    assert cluster.addresses(*names) == ["10.0.1.1", "10.0.2.1", "10.0.3.1", "10.0.4.1", ""]
    cluster.delete("shop/s3")
    assert cluster.addresses("shop/s4") == "10.0.4.1"


@pytest.mark.parametrize("prefix", ["kubevip.io/", "metallb.io/", "metallb.universe.tf/"])
def test_service_asks_for_a_pool_or_its_address(prefix):
    cluster = Cluster(pool_manual=named("10.0.9.1-10.0.9.9", autoAssign=False))
    cluster.put("shop/pool", **asking(prefix, address_pool="manual"))
    cluster.put("shop/address", **asking(prefix, loadBalancerIPs="10.0.9.5"))
    cluster.put("shop/silent")
    assert cluster.addresses("shop/pool", "shop/address", "shop/silent") == ["10.0.9.1", "10.0.9.5", ""]
    assert cluster.problems["shop/silent"].startswith("no pool has autoAssign: name one of manual")


@pytest.mark.parametrize("wish", [{"address_pool": "own"}, {"loadBalancerIPs": "10.0.1.1"}])
def test_service_gets_nothing_of_another_tenants_pool(wish):
    cluster = Cluster(pool_own=named("10.0.1.0/29", serviceAllocation={"namespaces": ["shop"]}), cidr_blog="10.0.2.1")
    cluster.put("blog/web", **asking(**wish))
    assert cluster.addresses("blog/web") == ""
    assert "own" not in cluster.problems["blog/web"].replace('"own"', "")


def test_service_moves_to_another_pool_when_it_has_room():
    cluster = Cluster(pool_a=named("10.0.1.1/32"), pool_b=named("10.0.2.1/32"))
    cluster.put("shop/web")
    cluster.put("shop/other")
    assert cluster.addresses("shop/web", "shop/other") == ["10.0.1.1", "10.0.2.1"]
    for name, problem in (("typo", 'no pool "typo"'), ("b", "the pool b has no free IPv4")):
        cluster.put("shop/web", **asking(address_pool=name))
        assert cluster.addresses("shop/web") == "10.0.1.1"
        assert problem in cluster.problems["shop/web"]
    cluster.delete("shop/other")
    assert cluster.addresses("shop/web") == "10.0.2.1"
    cluster.restart(pool_b=named("10.0.3.1/32"))
    assert cluster.addresses("shop/web") == "10.0.2.1"


def test_dual_stack_service_prefers_one_pool():
    cluster = Cluster(pool_a=named("2001:db8:a::1/128"), pool_b=named("10.0.2.1/32", "2001:db8:b::1/128"))
    cluster.put("shop/web", families=("IPv4", "IPv6"))
    assert cluster.addresses("shop/web") == "10.0.2.1,2001:db8:b::1"


def test_services_of_a_namespace_share_by_key():
    cluster = Cluster(cidr_global="10.0.1.0/28", allow_share_global="true")
    wanted = {"tcp": ("dns", "TCP:53"), "udp": ("dns", "UDP:53"), "same": ("dns", "TCP:53"), "other": ("x", "TCP:1")}
    for name, (key, port) in wanted.items():
        cluster.put(f"shop/{name}", ports=(port,), **asking(allow_shared_ip=key))
    cluster.put("shop/none", ports=("TCP:2",))
    found = cluster.addresses(*(f"shop/{it}" for it in (*wanted, "none")))
    assert found == ["10.0.1.1", "10.0.1.1", "10.0.1.2", "10.0.1.3", "10.0.1.4"]


def test_namespaces_share_only_when_both_agree():
    cluster = Cluster(cidr_global="10.0.1.0/28")
    cluster.put("shop/web")
    assert cluster.addresses("shop/web") == "10.0.1.1"
    cluster.put("blog/asks", ports=("TCP:81",), loadBalancerIP="10.0.1.1", **asking(allow_shared_ip="k"))
    assert cluster.addresses("blog/asks") == ""
    cluster.put("shop/web", **asking(allow_shared_ip="k"))
    cluster.put("wiki/same-chart", ports=("TCP:82",), **asking(allow_shared_ip="k"))
    local = {"externalTrafficPolicy": "Local", "loadBalancerIP": "10.0.1.1"}
    cluster.put("wiki/local", ports=("TCP:83",), **local, **asking(allow_shared_ip="k"))
    assert cluster.addresses("blog/asks", "wiki/same-chart", "wiki/local") == ["10.0.1.1", "10.0.1.2", ""]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("addresses: [", "is not YAML"),
        ("10.0.0.0/24", "expected a mapping"),
        ("addresses: 10.0.0.0/24", "addresses: expected a list"),
        (named("10.0.0.0/24", "10.0.0.9-10.0.0.1"), "ends before it begins"),
        (named(), "expected a list of networks or ranges"),
        (named("10.0.0.0/24", autoAssign="no"), "expected true or false"),
        (named("10.0.0.0/24", namespaces=["shop"]), "namespaces: unknown key"),
        (named("10.0.0.0/24", serviceAllocation={"namespace": "shop"}), "namespace: unknown key"),
        (named("10.0.0.0/24", nodeSelectors=[{"zone": "a"}]), "expected selectors with matchLabels"),
        (named("10.0.0.0/24", nodeSelectors=selecting(rack=1)), "in quotes"),
        (named("10.0.0.0/24", interfaces=["a b"]), "name of a network interface"),
        ("[" * 5000, "is not YAML"),
        ("#" * 300_000, "is longer than"),
    ],
    ids=lambda it: it[:40],
)
def test_invalid_pool_is_left_out_alone(text, problem):
    found = pools(pool_bad=text, pool_good=named("10.1.0.0/24"))
    assert list(found.pools) == ["good"]
    (line,) = map(str, found.problems)
    assert problem in line
    assert "pool-bad" in line
