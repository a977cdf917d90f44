"""The ConfigMap of address pools as values: `kubevip_k8s.pools`."""

from ipaddress import ip_address, ip_network

import pytest

from kubevip import Severity
from kubevip_k8s.pools import AddressRange, read_pools


def config_map(name="plndr", /, **data):
    keys = {key.replace("_", "-"): value for key, value in data.items()}
    return {"metadata": {"namespace": "kube-system", "name": name}, "data": keys}


def shown(pool, of="ranges"):
    return [str(found) for found in getattr(pool, of)]


def errors(pools):
    return [str(problem) for problem in pools.problems if problem.severity is Severity.ERROR]


def warnings(pools):
    return [str(problem) for problem in pools.problems if problem.severity is Severity.WARNING]


def test_pool_has_every_address_of_lists_of_both_families():
    pools = read_pools(
        config_map(cidr_shop="192.168.0.200/29, 2001:db8::/120", range_blog="10.0.0.9-10.0.0.20,fd00::1-fd00::2")
    )
    assert shown(pools.pool_of("shop")) == ["192.168.0.200-192.168.0.207", "2001:db8::-2001:db8::ff"]
    assert shown(pools.pool_of("blog")) == ["10.0.0.9-10.0.0.20", "fd00::1-fd00::2"]
    assert pools.pool_of("shop").networks == (ip_network("192.168.0.200/29"), ip_network("2001:db8::/120"))
    assert not pools.problems


def test_network_with_host_bits_stands_for_the_whole_network():
    pools = read_pools(config_map(cidr_plunder="192.168.0.210/29"))
    assert shown(pools.pool_of("plunder")) == ["192.168.0.208-192.168.0.215"]


@pytest.mark.parametrize(
    ("keys", "found"),
    [
        (("cidr-shop", "cidr-global", "range-shop", "range-global"), "cidr-shop"),
        (("cidr-global", "range-shop", "range-global"), "cidr-global"),
        (("range-shop", "range-global"), "range-shop"),
        (("range-global", "cidr-blog"), "range-global"),
        (("cidr-blog",), None),
    ],
)
def test_namespace_has_the_first_pool_in_order(keys, found):
    pools = read_pools({"data": {key: f"10.0.{at}.1" for at, key in enumerate(keys)}})
    pool = pools.pool_of("shop")
    assert (pool and pool.key) == found


@pytest.mark.parametrize(
    ("network", "usable"),
    [
        ("10.0.0.0/29", "10.0.0.1-10.0.0.6"),
        ("10.0.0.4/31", "10.0.0.4-10.0.0.5"),
        ("10.0.0.4/32", "10.0.0.4"),
        ("fd00::/126", "fd00::-fd00::3"),
        ("fd00::/127", "fd00::-fd00::1"),
        ("fd00::9/128", "fd00::9"),
    ],
)
def test_ends_of_networks_are_skipped_when_asked(network, usable):
    pools = read_pools(config_map(cidr_global=network, skip_end_ips_in_cidr="true"))
    assert shown(pools.pool_of("any"), "usable") == [usable]
    assert pools.pool_of("any").networks == (ip_network(network),)


def test_settings_of_a_namespace_come_before_the_global_ones():
    pools = read_pools(
        config_map(allow_share_global="true", allow_share_shop="false", interface_global="eth1", interface_shop="eth2")
    )
    assert (pools.is_shared("shop"), pools.is_shared("blog")) == (False, True)
    assert (pools.interface_of("shop"), pools.interface_of("blog")) == ("eth2", "eth1")
    assert not pools.is_descending
    assert read_pools(config_map(search_order="desc")).is_descending


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("cidr-shop", "192.168.0.0/33", 'expected a network such as 192.168.0.200/29, got "192.168.0.0/33"'),
        ("cidr-shop", "192.168.000.1/32", "expected a network"),
        ("cidr-shop", "10.0.0.1-10.0.0.9", "a range has the key range-..."),
        ("range-shop", "10.0.0.0/24", "a network has the key cidr-..."),
        ("range-shop", "10.0.0.9-10.0.0.1", "10.0.0.9-10.0.0.1 ends before it begins: write 10.0.0.1-10.0.0.9"),
        ("range-shop", "10.0.0.9-fd00::1", "mixes IPv4 and IPv6"),
        ("range-shop", "10.0.0.9-", "expected a range"),
        ("range-shop", "a-b", "expected a range"),
        ("cidr-shop", "0.0.0.0/32", "DHCP, which is not supported"),
        ("cidr-shop", "0.0.0.0/0", "0.0.0.0 means any address"),
        ("cidr-shop", "224.0.0.0/24", "multicast"),
        ("cidr-shop", "127.0.0.0/24", "loopback"),
        ("cidr-shop", "240.0.0.0/24", "reserved"),
        ("cidr-shop", "fe80::/64", "link-local"),
        ("range-shop", "fe80::1%eth0", "has a zone"),
        ("cidr-shop", "::ffff:10.0.0.1/128", "is an IPv4 address written as IPv6; write 10.0.0.1"),
        ("cidr-shop", " , ", "names no addresses"),
        ("cidr-", "10.0.0.0/24", 'no namespace can be called ""'),
        ("cidr-Shop", "10.0.0.0/24", 'no namespace can be called "Shop"'),
        ("allow-share-shop", "yes", 'expected true or false, got "yes"'),
        ("search-order", "down", 'expected asc or desc, got "down"'),
        ("interface-shop", "eth0/1", "expected the name of a network interface"),
    ],
)
def test_bad_value_gets_one_error_with_its_key(key, value, message):
    found = errors(read_pools({"metadata": {"namespace": "kube-system", "name": "plndr"}, "data": {key: value}}))
    assert len(found) == 1
    assert found[0].startswith(f"ConfigMap kube-system/plndr: data.{key}: ")
    assert message in found[0]


def test_bad_part_of_a_list_leaves_the_others():
    pools = read_pools(
        config_map(cidr_shop="10.0.0.8/30,nonsense,10.0.0.12/30", cidr_blog="nonsense", cidr_global="10.1.0.0/24")
    )
    assert shown(pools.pool_of("shop")) == ["10.0.0.8-10.0.0.15"]
    assert pools.pool_of("blog").ranges == ()  # and not the global one
    assert len(errors(pools)) == 2


def test_overlapping_and_unused_pools_are_told():
    pools = read_pools(
        config_map(cidr_a="10.0.0.0/24", cidr_b="10.0.0.128/25", cidr_c="10.0.1.0/24", range_c="10.0.0.1", nonsense="1")
    )
    assert warnings(pools) == [
        "ConfigMap kube-system/plndr: data.nonsense: is left out: expected one of cidr-, range-, allow-share- and "
        "interface-NAMESPACE, pool-NAME, search-order, skip-end-ips-in-cidr",
        "ConfigMap kube-system/plndr: data.range-c: is not used: cidr-c comes before it; remove one of them",
        "ConfigMap kube-system/plndr: data.cidr-b: has addresses in common with cidr-a (10.0.0.128 is one): each is "
        "given once only",
    ]


def test_first_of_two_config_maps_counts():
    pools = read_pools(
        config_map("plndr", cidr_a="10.0.0.0/24", plndr_services="{}"),
        config_map("kubevip", cidr_a="10.1.0.0/24", cidr_b="10.2.0.0/24"),
    )
    assert (shown(pools.pool_of("a")), shown(pools.pool_of("b"))) == (["10.0.0.0-10.0.0.255"], ["10.2.0.0-10.2.0.255"])
    assert [text.partition(": ")[0] for text in warnings(pools)] == ["ConfigMap kube-system/kubevip"]


def test_config_map_without_data_has_no_pools():
    assert read_pools({"metadata": {}}) == read_pools() == read_pools({"data": ["nonsense"]})


def test_range_knows_its_addresses():
    found = AddressRange(ip_address("10.0.0.1"), ip_address("10.0.0.3"))
    assert ip_address("10.0.0.3") in found
    assert ip_address("10.0.0.4") not in found
    assert ip_address("::a00:1") not in found
    assert found.networks == (ip_network("10.0.0.1/32"), ip_network("10.0.0.2/31"))
    assert (found.size, AddressRange(ip_address("fd00::"), ip_address("fd00::ffff:ffff:ffff:ffff")).size) == (3, 2**64)
