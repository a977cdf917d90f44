"""Services get their addresses from MetalLB's pools. A scenario whose name begins with `unlike` is a "Difference"."""

import pytest
from tests.integration.metallb.metallb_site import MARKS, PREFER, REQUIRE, SIX, asking, replay, run, scenario

from kubevip_k8s import SERVICES

pytestmark = [*MARKS, pytest.mark.long]

A, B, C, A6, B6 = "10.77.1.1", "10.77.1.2", "10.77.1.3", "fd77::1:1", "fd77::1:2"
SCENARIOS = []


def pools(site, **addresses):
    for name, listed in addresses.items():
        site.pool(name, *listed)
    site.await_objects()


@scenario(SCENARIOS)
def waiting_service_gets_the_address_that_is_given_up(site):
    pools(site, only=[A])
    site.service("first")
    site.expect_addresses("first", A)
    for name in ("second", "third"):
        site.service(name)
        site.expect_pending(name)
    site.change("first", type="ClusterIP")
    site.expect_addresses("second", A)
    site.expect_addresses("first")
    site.delete(SERVICES, "shop", "second")
    site.expect_addresses("third", A)


@scenario(SCENARIOS)
def range_and_network_give_their_addresses(site):
    pools(site, a=[f"{A}-{B}"], b=["10.77.2.0/31"])
    for number, address in enumerate((A, B, "10.77.2.1")):
        site.service(f"s{number}")
        site.expect_addresses(f"s{number}", address)


@scenario(SCENARIOS)
def service_asks_for_a_pool_with_or_without_auto_assign(site):
    site.pool("a", C)
    site.pool("manual", A, A6, autoAssign=False)
    pools(site, z=[B, B6])
    for name, four, six in (("manual", A, A6), ("z", B, B6)):
        site.service(f"{name}4", asking("address-pool", name))
        site.service(f"{name}6", asking("address-pool", name), **SIX)
        site.expect_addresses(f"{name}4", four)
        site.expect_addresses(f"{name}6", six)


@scenario(SCENARIOS)
def service_of_another_class_gets_nothing(site):
    pools(site, only=[A])
    site.service("a-other", loadBalancerClass="example.com/other")
    site.service()
    site.expect_addresses("web", A)
    assert site.kubectl.get(SERVICES, "shop", "a-other")["status"] == {"loadBalancer": {}}


def reserved(site, labels=None, **allocations):
    """Make a pool for each allocation, with A, B and C, and one for all; return the address of a new Service."""
    for address, (name, allocation) in zip((A, B, C), allocations.items(), strict=False):
        site.pool(name, address, serviceAllocation=allocation)
    pools(site, common=["10.77.2.1"])
    site.service(labels=labels, namespace="blog")
    site.expect(lambda: len(site.addresses("web", "blog")), 1)
    return site.addresses("web", "blog")[0]


TEAM, GOLD = [{"matchLabels": {"team": "blog"}}], [{"matchLabels": {"tier": "gold"}}]


@scenario(SCENARIOS)
def pool_of_a_namespace_comes_first(site):
    own = {"namespaces": ["blog"]}
    assert reserved(site, a={"namespaces": ["shop"]}, b={**own, "priority": 20}, c={**own, "priority": 10}) == C


@scenario(SCENARIOS)
def pool_with_the_lowest_priority_comes_first(site):
    assert reserved(site, a={"priority": 20}, b={"priority": 10}) == B


@scenario(SCENARIOS)
def pools_by_name_and_by_label_of_a_namespace_compete(site):
    assert reserved(site, a={"namespaces": ["blog"], "priority": 9}, b={"namespaceSelectors": TEAM, "priority": 2}) == B


@scenario(SCENARIOS)
def pool_selects_a_namespace_by_its_labels(site):
    other = [{"matchLabels": {"team": "other"}}]
    assert reserved(site, a={"namespaceSelectors": other}, b={"namespaceSelectors": TEAM}) == B


@scenario(SCENARIOS)
def pool_selects_a_service_by_its_labels(site):
    assert reserved(site, {"tier": "gold"}, a={"serviceSelectors": TEAM}, b={"serviceSelectors": GOLD}) == B


@scenario(SCENARIOS)
def pool_selects_by_namespace_and_service_together(site):
    a, b = ({"namespaces": [it], "serviceSelectors": GOLD} for it in ("shop", "blog"))
    assert reserved(site, {"tier": "gold"}, a=a, b=b) == B


@scenario(SCENARIOS)
def preferring_both_families_takes_the_pool_that_has_both(site):
    pools(site, a=[A], b=[A6], c=[B, B6])
    site.service(**PREFER)
    site.expect_addresses("web", B, B6)


@scenario(SCENARIOS)
def preferring_both_takes_ipv4_alone_of_two_pools(site):
    pools(site, a=[A6], b=[A])
    site.service(**PREFER)
    site.expect_addresses("web", A)


@scenario(SCENARIOS)
def preferring_both_takes_ipv6_alone_if_that_is_first(site):
    pools(site, a=[A], b=[A6])
    site.service(**PREFER, ipFamilies=["IPv6", "IPv4"])
    site.expect_addresses("web", A6)


@scenario(SCENARIOS)
def second_family_comes_when_the_pool_gets_it(site):
    pools(site, a=[B])
    site.service(**PREFER)
    site.expect_addresses("web", B)
    site.pool("a", A, B, A6)
    site.expect_addresses("web", B, A6)


@scenario(SCENARIOS)
def service_stays_when_a_pool_with_both_families_comes(site):
    pools(site, a=[A])
    site.service(**PREFER)
    site.expect_addresses("web", A)
    pools(site, b=[B, B6])
    assert site.addresses() == [A]


@scenario(SCENARIOS)
def single_address_of_a_node_is_given_and_left_alone(site):
    """A range that merely contains a node's address does not give it."""
    own, other = (str(site.hosts[it].address) for it in ("n1", "n2"))
    site.apply("L2Advertisement", "all")
    pools(site, a=[f"{own}/32"], b=[f"{other}-10.77.0.13"])
    site.service()
    site.expect_addresses("web", own)
    site.service("next")
    site.expect_addresses("next", "10.77.0.13")
    site.expect_served("10.77.0.13")
    site.expect(lambda: (site.who(own), site.reaches(own, "n1", port=22)), ("n1", True))
    run(site.hosts["n2"], f"ip -o address show to {own}")


@scenario(SCENARIOS)
def unlike_metallb_require_dual_stack_takes_no_address_away(site):
    pools(site, a=[A])
    site.service(**PREFER)
    site.expect_addresses("web", A)
    assert "RequireDualStack: shop/web" in site.overview()
    site.change(**REQUIRE)
    site.service("new", **REQUIRE)
    site.expect_pending("new")
    assert site.addresses() == [A]


@scenario(SCENARIOS)
def unlike_metallb_service_outlives_its_pool_and_a_part_of_it(site):
    pools(site, a=[A, A6])
    site.service(**PREFER)
    site.expect_addresses("web", A, A6)
    assert "keeps its address when its pool shrinks or goes" in site.overview()
    pools(site, a=[A6], b=[B, B6])
    assert site.addresses() == [A, A6]
    for name in "ab":
        site.remove("IPAddressPool", name)
        site.await_objects()
        assert site.addresses() == [A, A6]


@scenario(SCENARIOS)
def unlike_metallb_sharers_stay_when_their_terms_change(site):
    pools(site, a=[A])
    for port, name in enumerate(("one", "other"), 80):
        site.service(name, asking("allow-shared-ip", "key"), port=port)
        site.expect_addresses(name, A)
    assert "selector changes: shop/one, shop/other" in site.overview()
    site.change("other", externalTrafficPolicy="Local", selector={"app": "b"})
    site.await_objects()
    assert site.addresses("one") == site.addresses("other") == [A]


@scenario(SCENARIOS)
def addresses_outlive_a_restart_of_all_pods(site):
    pools(site, a=[f"{A}-{C}"])
    for name, address in (("gone", A), ("web", B)):
        site.service(name)
        site.expect_addresses(name, address)
    site.change("gone", type="ClusterIP")
    site.expect_addresses("gone")
    site.await_objects()  # the cloud provider has taken the address back
    site.stop("n1", "n2")
    site.start("n1", "n2")
    site.service("new")
    site.expect_addresses("new", A)
    assert site.addresses() == [B]


def test_services_get_the_addresses_that_metallb_gives(tmp_path):
    replay(tmp_path, SCENARIOS)
