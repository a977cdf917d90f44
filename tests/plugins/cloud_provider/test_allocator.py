"""Which Service gets which address: rules, and 10,000 random operations."""

from collections import defaultdict
from ipaddress import ip_address
from random import Random

import pytest
from tests.plugins.cloud_provider.services import Cluster, pools

from kubevip_cloud_provider._allocation.allocator import Allocator

BOTH = ("IPv4", "IPv6")


def test_services_get_the_lowest_free_addresses_in_order():
    cluster = Cluster(cidr_shop="10.0.0.8/30", cidr_global="10.0.1.1/32")
    for name in ("shop/a", "shop/b", "blog/a", "shop/c"):
        cluster.put(name)
    assert cluster.addresses("shop/a", "shop/b", "shop/c", "blog/a") == [
        "10.0.0.8",
        "10.0.0.9",
        "10.0.0.10",
        "10.0.1.1",
    ]
    cluster.delete("shop/b")
    cluster.put("shop/d")
    assert cluster.addresses("shop/d") == "10.0.0.9"


def test_highest_free_address_comes_first_when_asked():
    cluster = Cluster(cidr_shop="10.0.0.8/30,10.0.0.16/31", search_order="desc")
    for name in ("shop/a", "shop/b", "shop/c"):
        cluster.put(name)
    assert cluster.addresses("shop/a", "shop/b", "shop/c") == ["10.0.0.17", "10.0.0.16", "10.0.0.11"]


@pytest.mark.parametrize(
    ("network", "given"),
    [
        ("10.0.0.4/31", ["10.0.0.4", "10.0.0.5", ""]),
        ("10.0.0.4/32", ["10.0.0.4", "", ""]),
        ("10.0.0.254/23", ["10.0.0.1", "10.0.0.2", "10.0.0.3"]),
        ("fd00::4/127", ["fd00::4", "fd00::5", ""]),
        ("fd00::4/128", ["fd00::4", "", ""]),
        ("fd00::/64", ["fd00::1", "fd00::2", "fd00::3"]),
        ("fd00::/16", ["fd00::1", "fd00::2", "fd00::3"]),
        ("10.0.0.255/32", ["", "", ""]),
    ],
)
def test_pool_of_any_size_gives_its_addresses(network, given):
    cluster = Cluster(cidr_shop=network)
    names = ("shop/a", "shop/b", "shop/c")
    for name in names:
        cluster.put(name, families=BOTH[:1] if "." in network else BOTH[1:])
    assert cluster.addresses(*names) == given


def test_restarted_allocator_gives_the_same_before_anything_new():
    cluster = Cluster(cidr_shop="10.0.0.8/30")
    for name in ("shop/a", "shop/b", "shop/c"):
        cluster.put(name)
    before = cluster.addresses("shop/a", "shop/b", "shop/c")
    del cluster.services["shop/a"]  # while the controller is away
    cluster.services["shop/0"] = cluster.services["shop/b"] | {
        "metadata": {"namespace": "shop", "name": "0", "uid": "0", "creationTimestamp": "0"},
        "status": {},
    }
    cluster.restart()
    assert cluster.addresses("shop/b", "shop/c", "shop/0") == [*before[1:], before[0]]
    cluster.tell("shop/b")
    cluster.step()
    assert cluster.addresses("shop/b") == before[1]


def test_address_that_is_given_again_is_reserved_again():
    """Another cloud provider may have given the address to another Service in between."""
    cluster = Cluster(cidr_shop="10.0.0.8/32")
    for _ in range(2):
        cluster.put("shop/a")
        (outcome,) = cluster.allocator.settle(1)
        assert cluster.allocator.has_new_reservations
        cluster.allocator.has_new_reservations = False
        cluster.allocator.reconsider(("shop", "a"))
        assert cluster.allocator.settle(1)[0].addresses == outcome.addresses
        assert not cluster.allocator.has_new_reservations  # a reserved address is not reserved again
        cluster.write(outcome)
        cluster.put("shop/a", type="ClusterIP")
        assert cluster.addresses("shop/a") == ""


def test_released_address_goes_to_the_oldest_that_waits():
    cluster = Cluster(cidr_shop="10.0.0.8/32")
    for name in ("shop/a", "shop/b", "shop/c"):
        cluster.put(name)
    assert cluster.addresses("shop/a", "shop/b", "shop/c") == ["10.0.0.8", "", ""]
    assert cluster.problems["shop/b"] == (
        "the pool cidr-shop has no free IPv4 address (10.0.0.8): enlarge it, or delete a Service"
    )
    cluster.delete("shop/a")
    assert cluster.addresses("shop/b", "shop/c") == ["10.0.0.8", ""]
    cluster.put("shop/b", type="ClusterIP")
    assert cluster.addresses("shop/b", "shop/c") == ["", "10.0.0.8"]


def test_all_who_wait_get_an_address_when_the_pool_grows():
    cluster = Cluster(cidr_blog="10.0.0.1/32")
    names = [f"shop/{at}" for at in range(20)]
    for name in names:
        cluster.put(name)
    assert cluster.addresses(*names) == [""] * 20
    assert cluster.problems["shop/3"].startswith("namespace shop has no pool: add cidr-shop or cidr-global")
    cluster.allocator.set_pools(pools(cidr_global="10.1.0.0/24"))
    assert len(set(cluster.addresses(*names)) - {""}) == 20


@pytest.mark.parametrize(
    ("asked", "why"),
    [
        ("10.0.0.9", ""),
        ("10.0.9.9", "10.0.9.9 is outside the pool cidr-shop (10.0.0.8-10.0.0.11)"),
        ("10.0.0.8", "10.0.0.8 is in use by Service blog/web, of another namespace"),
        ("10.0.0.10", "10.0.0.10 is in use by node n1"),
        ("10.0.0.11", "10.0.0.11 is in use by Service shop/old, which has port 80/TCP, too"),
        ("10.0.0.9,10.0.0.8", "expected at most one IPv4 and one IPv6 address, got 2"),
        ("fd00::1", "fd00::1 is an IPv6 address, and the Service has IPv4 only"),
        ("::", "DHCPv6, which is not supported"),
        ("nonsense", 'expected an IPv4 or IPv6 address, got "nonsense"'),
    ],
)
@pytest.mark.parametrize("where", ["annotation", "specification"])
def test_requested_address_is_given_or_refused_with_the_reason(asked, why, where):
    cluster = Cluster(cidr_shop="10.0.0.8/30", cidr_blog="10.0.0.8/32")
    cluster.allocator.set_node("n1", [ip_address("10.0.0.10")])
    cluster.put("blog/web")
    cluster.put("shop/old", loadBalancerIP="10.0.0.11")
    cluster.step()
    key = (
        {"annotations": {"kube-vip.io/loadbalancerIPs": asked}} if where == "annotation" else {"loadBalancerIP": asked}
    )
    cluster.put("shop/web", **key)
    assert cluster.addresses("shop/web") == ("" if why else asked)
    assert why in cluster.problems["shop/web"]
    cluster.put("shop/web")
    assert cluster.addresses("shop/web") == "10.0.0.9"  # without a request: any free address


def test_refused_request_waits_and_keeps_its_old_address():
    cluster = Cluster(cidr_shop="10.0.0.8/29")
    cluster.put("shop/a")
    cluster.put("shop/b")
    cluster.step()
    cluster.put("shop/b", loadBalancerIP="10.0.0.8")
    assert cluster.addresses("shop/b") == "10.0.0.9"
    assert "is in use by Service shop/a" in cluster.problems["shop/b"]
    cluster.delete("shop/a")
    assert cluster.addresses("shop/b") == "10.0.0.8"
    cluster.put("shop/c")
    assert cluster.addresses("shop/c") == "10.0.0.9"


def test_service_keeps_its_address_when_the_pool_shrinks_or_goes():
    cluster = Cluster(cidr_shop="10.0.0.8/30")
    for name in ("shop/a", "shop/b"):
        cluster.put(name)
    before = cluster.addresses("shop/a", "shop/b")
    for keys in ({"cidr_shop": "10.0.0.9/32"}, {"cidr_blog": "10.0.0.8/30"}, {"cidr_shop": "10.0.0.8/30"}):
        cluster.allocator.set_pools(pools(**keys))
        cluster.put("blog/web")
        assert cluster.addresses("shop/a", "shop/b") == before
        assert cluster.addresses("blog/web") not in before
        cluster.delete("blog/web")


def test_dual_stack_service_gets_both_families_or_none():
    cluster = Cluster(cidr_shop="10.0.0.8/30,fd00::1/128")
    cluster.put("shop/a", families=BOTH, ipFamilyPolicy="RequireDualStack")
    cluster.put("shop/b", families=BOTH, ipFamilyPolicy="RequireDualStack")
    cluster.put("shop/c", families=BOTH, ipFamilyPolicy="PreferDualStack")
    assert cluster.addresses("shop/a", "shop/b", "shop/c") == ["10.0.0.8,fd00::1", "", "10.0.0.9"]
    assert "the pool cidr-shop has no free IPv6 address" in cluster.problems["shop/b"]
    cluster.delete("shop/a")
    assert cluster.addresses("shop/b", "shop/c") == ["10.0.0.8,fd00::1", "10.0.0.9"]


def test_service_becomes_dual_stack_and_single_stack_again():
    cluster = Cluster(cidr_shop="10.0.0.8/30,fd00::/126")
    cluster.put("shop/a")
    assert cluster.addresses("shop/a") == "10.0.0.8"
    cluster.put("shop/a", families=BOTH[::-1])
    assert cluster.addresses("shop/a") == "fd00::1,10.0.0.8"
    cluster.put("shop/a", families=BOTH[1:])
    assert cluster.addresses("shop/a") == "fd00::1"
    cluster.put("shop/b")
    assert cluster.addresses("shop/b") == "10.0.0.8"


def test_address_is_shared_only_where_ports_and_protocols_differ():
    cluster = Cluster(cidr_shop="10.0.0.8/31", allow_share_shop="true")
    cluster.put("shop/web", ports=("TCP:80", "TCP:443"))
    cluster.put("shop/dns", ports=("UDP:443",))
    cluster.put("shop/blog", ports=("TCP:80",))
    cluster.put("shop/local", ports=("TCP:81",), externalTrafficPolicy="Local")
    assert cluster.addresses("shop/web", "shop/dns", "shop/blog") == ["10.0.0.8", "10.0.0.8", "10.0.0.9"]
    assert cluster.addresses("shop/local") == ""
    cluster.put("shop/dns", ports=("UDP:443", "TCP:443"))  # the older one keeps the address
    assert cluster.addresses("shop/web", "shop/dns") == ["10.0.0.8", "10.0.0.9"]
    cluster.put("shop/web", ports=("TCP:443",))
    cluster.put("shop/last", ports=("TCP:443",))
    assert cluster.addresses("shop/last") == ""
    cluster.put("shop/web", ports=("TCP:1",))
    assert cluster.addresses("shop/last") == "10.0.0.8"


def test_services_share_the_interface_of_their_pool():
    cluster = Cluster(cidr_shop="10.0.0.8/31", allow_share_shop="true", interface_shop="eth1")
    cluster.put("shop/web", annotations={"kube-vip.io/serviceInterface": "eth1"})
    cluster.put("shop/ssh", ports=("TCP:22",))
    cluster.put("shop/vpn", ports=("TCP:44",), annotations={"kube-vip.io/serviceInterface": "eth2"})
    assert cluster.addresses("shop/web", "shop/ssh", "shop/vpn") == ["10.0.0.8", "10.0.0.8", "10.0.0.9"]


def test_service_without_an_interface_shares_with_any():
    cluster = Cluster(cidr_shop="10.0.0.8/31", allow_share_shop="true")
    cluster.put("shop/ssh", ports=("TCP:22",))
    cluster.put("shop/web", annotations={"kube-vip.io/serviceInterface": "eth1"})
    cluster.put("shop/vpn", ports=("TCP:44",), annotations={"kube-vip.io/serviceInterface": "eth2"})
    assert cluster.addresses("shop/ssh", "shop/web", "shop/vpn") == ["10.0.0.8", "10.0.0.8", "10.0.0.9"]


def test_key_for_sharing_is_heeded_when_it_is_added():
    cluster = Cluster(cidr_shop="10.0.0.8/32")
    cluster.put("shop/web")
    cluster.put("shop/ssh", ports=("TCP:22",))
    cluster.put("blog/ssh", ports=("TCP:23",), loadBalancerIP="10.0.0.8")
    assert cluster.addresses("shop/web", "shop/ssh") == ["10.0.0.8", ""]
    cluster.allocator.set_pools(pools(cidr_global="10.0.0.8/32", allow_share_global="true"))
    assert cluster.addresses("shop/web", "shop/ssh", "blog/ssh") == ["10.0.0.8", "10.0.0.8", ""]


def test_waiting_service_that_wants_nothing_is_passed_over():
    cluster = Cluster(cidr_shop="10.0.0.8/32")
    for name in ("shop/a", "shop/b", "shop/c"):
        cluster.put(name)
    cluster.allocator.settle(10)  # nothing is written
    cluster.put("shop/b", type="ClusterIP")
    cluster.delete("shop/a")
    assert cluster.addresses("shop/c") == "10.0.0.8"


def test_service_of_another_class_gets_nothing_and_keeps_its_own():
    cluster = Cluster(cidr_shop="10.0.0.8/31")
    cluster.put("shop/metal", loadBalancerClass="metallb")
    cluster.services["shop/metal"]["status"] = {"loadBalancer": {"ingress": [{"ip": "10.0.0.8"}]}}
    cluster.tell("shop/metal")
    cluster.put("shop/ours", loadBalancerClass="kube-vip.io/kube-vip-class")
    cluster.put("shop/ignored", annotations={"kube-vip.io/ignore": "true"})
    assert cluster.addresses("shop/metal", "shop/ours", "shop/ignored") == ["", "10.0.0.9", ""]


class Model:
    """Random operations on a cluster whose writes come late, or never; checks the invariants."""

    def __init__(self, seed):
        self.rng = Random(seed)
        self.cluster = Cluster(**self.keys())
        self.written = []
        self.names = [f"{namespace}/{at}" for namespace in ("a", "b", "c") for at in range(12)]

    def keys(self):
        choice = self.rng.choice
        return {
            "cidr_a": choice(["10.0.0.0/29", "10.0.0.4/30,fd00::/64", "10.0.0.0/28"]),
            "range_b": choice(["10.0.0.3-10.0.0.9", "10.0.0.12-10.0.0.14,fd00::1-fd00::5"]),
            "cidr_c": choice(["10.0.0.0/24", "10.0.0.1/32", "fd00::/120"]),
            "allow_share_a": choice(["true", "false"]),
            "search_order": choice(["asc", "desc"]),
        }

    def operate(self):
        rng, cluster = self.rng, self.cluster
        name, what = rng.choice(self.names), rng.random()
        if what < 0.45:
            cluster.put(name, **self.wish())
        elif what < 0.65:
            if name in cluster.services:
                cluster.delete(name)
        elif what < 0.68:
            cluster.allocator.set_pools(pools(**self.keys()))
        elif what < 0.7:
            cluster.restart()  # the reservations that were not written are lost with their Services' addresses
            self.written.clear()
        elif what < 0.75:
            cluster.allocator.set_node("n1", [ip_address(f"10.0.0.{rng.randrange(16)}")])
        else:
            self.written += cluster.allocator.settle(rng.randrange(1, 5))
        rng.shuffle(self.written)
        for outcome in self.written[: rng.randrange(3)]:
            found = cluster.services.get(outcome.claim.name)
            if found is not None and found["metadata"]["resourceVersion"] == outcome.claim.version:
                cluster.write(outcome)
        del self.written[:2]

    def wish(self):
        rng = self.rng
        wish = {"ports": rng.sample(("TCP:80", "UDP:80", "TCP:443", "TCP:22"), k=rng.randrange(1, 3))}
        wish["families"] = rng.choice((BOTH, BOTH[:1], BOTH[:1], BOTH[1:]))
        wish["ipFamilyPolicy"] = rng.choice(("RequireDualStack", "PreferDualStack"))
        wish["type"] = rng.choice(("LoadBalancer", "LoadBalancer", "LoadBalancer", "ClusterIP"))
        if rng.random() < 0.2:
            wish["loadBalancerIP"] = rng.choice((f"10.0.0.{rng.randrange(20)}", "fd00::3"))
        return wish

    def check(self):
        """Compare the allocator's records with the Services, and check that no two have the same address."""
        allocator, users = self.cluster.allocator, defaultdict(list)
        for key, claim in allocator.claims.items():
            for address in {*claim.given, *allocator.addresses_of(key)}:
                users[address].append(claim)
        for address, claims in users.items():
            assert set(allocator.holdings.services(address)) == {claim.key for claim in claims}
        counted = {address for address in allocator.holdings._services}
        assert counted == set(users)
        assert all(len({claim.key[0] for claim in claims}) == 1 for claims in users.values())
        return users


@pytest.mark.computing
@pytest.mark.parametrize("seed", range(5))
def test_no_address_is_given_twice_in_random_operations(seed):
    model = Model(seed)
    for at in range(2000):
        model.operate()
        if at % 4 == 0:
            model.check()
    model.cluster.step()
    for claims in model.check().values():
        ports = [port for claim in claims for port in claim.ports]
        assert len(ports) == len(set(ports))
    given = sum(bool(claim.given) for claim in model.cluster.allocator.claims.values())
    assert given > 0


def test_addresses_that_differ_only_in_their_zone_can_both_go():
    cluster = Cluster(cidr_shop="10.0.0.8/30")
    cluster.allocator.set_node("n1", map(ip_address, ("10.0.0.8", "fe80::1%eth0", "fe80::1%eth1")))
    cluster.allocator.set_node("n1", ())
    cluster.put("shop/a")
    assert cluster.addresses("shop/a") == "10.0.0.8"


@pytest.mark.parametrize("names", [("shop/old", "shop/new"), ("shop/new", "shop/old")])
def test_older_service_cannot_take_a_given_address(names):
    """Another controller has written the same address into the status of an older Service."""
    cluster = Cluster(cidr_shop="10.0.0.8/31")
    cluster.put("shop/new", created="2")
    assert cluster.addresses("shop/new") == "10.0.0.8"
    cluster.put("shop/old", created="1")
    cluster.services["shop/old"]["status"] = {"loadBalancer": {"ingress": [{"ip": "10.0.0.8"}]}}
    cluster.services = {name: cluster.services[name] for name in names}
    cluster.restart()
    assert cluster.addresses("shop/new", "shop/old") == ["10.0.0.8", "10.0.0.9"]


def test_reservation_ends_when_its_service_wants_no_address():
    """The ConfigMap still has the reservation when the next cloud provider starts."""
    cluster = Cluster(cidr_shop="10.0.0.8/30")
    cluster.put("shop/gone", type="ClusterIP")
    cluster.allocator = Allocator({cluster.services["shop/gone"]["metadata"]["uid"]: (ip_address("10.0.0.8"),)})
    cluster.allocator.set_pools(cluster.pools)
    cluster.tell("shop/gone")
    cluster.put("shop/new")
    assert cluster.addresses("shop/new") == "10.0.0.8"
