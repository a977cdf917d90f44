"""Bad settings, and the output of `kubevip check`, `plan` and `doctor` for good ones."""

from ipaddress import ip_address, ip_interface

import pytest
from tests.plugins.announce_bgp.configs import read, read_peer

from kubevip import Interface, Machine, Outlook
from kubevip._plugins.registry import PluginRegistry
from kubevip.cli import Options, survey
from kubevip.errors import AnnounceError, ConfigError
from kubevip_announce_bgp._config import AnycastConfig, BgpConfig, BgpOptions, RouteConfig
from kubevip_announce_bgp._control.next_hops import find_next_hops
from kubevip_announce_bgp._control.peers import read_password
from kubevip_announce_bgp._examination import examine_bgp

PEER = "address: 10.0.0.1, asn: 65000"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("asn: 65000", "needs an address, or an interface"),
        ("address: 10.0.0.1", "asn"),
        ("address: 10.0.0.1, asn: 0", "number of an AS"),
        ("address: 10.0.0.1, asn: 23456", "number of an AS"),
        ("address: 10.0.0.1, asn: 4294967296", "number of an AS"),
        ("address: 10.0.0.1, asn: any", "internal"),
        ("address: 224.0.0.1, asn: 1", "not a plain unicast address"),
        ("address: 'fe80::1', asn: 1", "also set interface"),
        ("interface: 'eth0; }', asn: 1", "name of a network interface"),
        ("interface: eth0, asn: 1, passive: true", "neither passive nor multihop"),
        (f"{PEER}, source: 'fd00::1'", "is not IPv4"),
        (f"{PEER}, nextHops: [10.0.0.2, 10.0.0.3]", "one address for each family"),
        (f"{PEER}, password: a, passwordFile: /b", "not both"),
        (f"{PEER}, password: {'x' * 81}", "longer than 80 bytes"),
        (f"{PEER}, holdTime: 2s", "holdTime: 2 s is not between 3 s and 65535 s"),
        (f"{PEER}, multihop: 256", "multihop: 256 is not between"),
        (f"{PEER}, routerId: 0.0.0.0", "not a valid router ID"),
        (f"{PEER}, bfd: {{interval: 300us}}", "interval: 0.0003 s is not between"),
        (f"{PEER}, bfd: {{multiplier: 1}}", "multiplier: 1 is not between"),
    ],
)
def test_bad_peer_is_refused(text, problem):
    with pytest.raises(ConfigError, match=problem) as caught:
        read_peer(text)
    assert "xxx" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "kind", "problem"),
    [
        (f"peers: [{{{PEER}}}]", BgpConfig, "name the AS of the nodes"),
        (f"{{asn: 1, peers: [{{{PEER}}}, {{{PEER}}}]}}", BgpConfig, "two are called '10.0.0.1'"),
        ("communities: ['65536:1']", BgpOptions, "each at most 65535"),
        ("communities: ['1:1 ] med 0']", BgpOptions, "expected"),
        ("also: [{aggregationLength: 0}]", BgpOptions, "aggregationLength: 0 is not between"),
        ("localPreference: -1", BgpOptions, "localPreference: -1 is not between 0 and 4294967295"),
        ("protocol: 2", RouteConfig, "protocol: 2 is not between 5 and 255"),
        ("whenUnfit: stay", AnycastConfig, "demote"),
    ],
)
def test_bad_section_is_refused(text, kind, problem):
    with pytest.raises(ConfigError, match=problem):
        read(text, kind)


def test_node_has_the_peers_that_select_it():
    config = read("""
        asn: 65001
        labels: {rack: "2"}
        peers:
        - {name: all, address: 10.0.0.1, asn: 1}
        - {name: top, address: 10.0.1.1, asn: 1, nodes: [n1]}
        - {name: top, address: 10.0.2.1, asn: 1, nodeSelector: {rack: "2"}}
        - {name: far, address: 10.0.3.1, asn: 1, nodeSelector: {rack: "3"}}
    """)
    assert {name: str(it.address) for name, it in config.peers_of("n2").items()} == {
        "all": "10.0.0.1",
        "top": "10.0.2.1",
    }


@pytest.mark.parametrize("content", [b"", b"\n", b"x" * 81])
def test_password_file_without_a_password_is_refused(tmp_path, content):
    (tmp_path / "key").write_bytes(content)
    with pytest.raises(AnnounceError, match="1 to 80 bytes"):
        read_password(read_peer(f"{PEER}, passwordFile: {tmp_path}/key"))


@pytest.mark.parametrize(
    ("own", "more", "next_hops"),
    [
        (["10.0.0.2/24", "fe80::2/64", "fd00::2/64"], "", {"ipv4": "10.0.0.2", "ipv6": "fd00::2"}),
        (["10.0.0.2/24", "fe80::2/64", "2001:db8::75/128"], "", {"ipv4": "10.0.0.2"}),
        (["10.0.0.2/24"], ", nextHops: ['fd00::9']", {"ipv4": "10.0.0.2", "ipv6": "fd00::9"}),
        (["fd00::2/64", "10.0.0.2/24"], "", {"ipv4": "10.0.0.2", "ipv6": "fd00::2"}),
        (["fd00::2/64"], "", {"ipv4": "fd00::2", "ipv6": "fd00::2"}),
    ],
)
def test_next_hops_come_from_the_device_of_the_source(own, more, next_hops):
    machine = Machine(interfaces=(Interface(name="e0", addresses=tuple(map(ip_interface, own))),))
    peer = read_peer(f"{PEER}, families: [ipv4, ipv6]{more}")
    assert find_next_hops(peer, ip_address(own[0].partition("/")[0]), lambda: machine) == next_hops


def look(tmp_path, *vips, bfd="{}", when_unfit="withdraw"):
    (tmp_path / "config.yaml").write_text(
        f"""apiVersion: kubevip/v1
elections: {{anycast: {{whenUnfit: {when_unfit}}}}}
announcers: {{bgp: {{asn: 65001, peers: [{{name: rack, {PEER}, bfd: {bfd}}}]}}}}
virtualIPs: [{", ".join(f"{{name: v{number}, {it}}}" for number, it in enumerate(vips))}]
"""
    )
    return survey(Options(config=tmp_path / "config.yaml", node="n1"), PluginRegistry.load())


def test_check_warns_that_a_kernel_route_cannot_be_demoted(tmp_path):
    problem, unused = look(tmp_path, "address: 192.0.2.1, announce: [route]", when_unfit="demote").problems
    assert "no virtual IP uses this announcer" in unused.message
    assert "set whenUnfit: withdraw" in problem.message


@pytest.mark.parametrize(
    ("election", "bfd", "asks"), [("single", "null", True), ("single", "{}", False), ("anycast", "null", False)]
)
def test_check_asks_for_bfd_between_racks_with_one_holder(tmp_path, election, bfd, asks):
    peers = ", ".join(f"{{address: 10.0.{it}.1, asn: 1, nodes: [n{it}], bfd: {bfd}}}" for it in (1, 2))
    (tmp_path / "config.yaml").write_text(
        f"""apiVersion: kubevip/v1
elections: {{{election}: {{}}}}
announcers: {{bgp: {{asn: 65001, peers: [{peers}]}}}}
virtualIPs: [{{name: web, address: 192.0.2.1, announce: [bgp]}}]
"""
    )
    found = survey(Options(config=tmp_path / "config.yaml", node="n1"), PluginRegistry.load())
    assert ["add `bfd: {}`" in it.message for it in found.problems] == [True] * asks


def test_plan_names_routes_peers_and_ports(tmp_path):
    found = look(tmp_path, "address: 192.0.2.1, announce: [route, {bgp: {also: [{aggregationLength: 24}]}}]")
    said = [it.description for it in found.answers if it.group is not None]
    assert tuple(line for it in said for line in it.lines) == (
        "table 198 += 192.0.2.1/32 (protocol 248)",
        "BGP 192.0.2.1/32, 192.0.2.0/24 to rack (10.0.0.1, AS 65000, BFD 100 ms x 3)",
    )
    assert [port for it in said for port in it.firewall] == ["out 179/tcp to 10.0.0.1", "in 3784/udp from 10.0.0.1"]
    assert found.problems == ()


@pytest.mark.parametrize(
    ("vip", "is_error", "problem"),
    [
        ("address: 192.0.2.1", True, "announcer 'arp' needs one holder"),
        ("address: 192.0.2.1, announce: [{bgp: {peers: [rak]}}]", True, "there is no peer 'rak' (peers: rack)"),
        ("address: 192.0.2.1, announce: [{bgp: {aggregationLength: 64}}]", True, "longer than an IPv4 address"),
        ("address: 'fe80::1', interface: lo, announce: [bgp]", True, "is link-local"),
        ("address: '2001:db8::1', announce: [bgp]", False, "n1 has no peer for ipv6 routes"),
        ("address: 192.0.2.1, announce: [address, bgp]", False, "set interface: lo"),
    ],
)
def test_check_finds_an_address_that_cannot_be_routed(tmp_path, vip, is_error, problem):
    found = look(tmp_path, vip)
    assert problem in str([it.message for it in found.problems])
    assert bool(found.errors) == is_error


def test_check_warns_of_fast_bfd_at_its_place(tmp_path):
    (problem,) = look(tmp_path, "address: 192.0.2.1, announce: [bgp]", bfd="{interval: 20ms}").problems
    assert "announcers.bgp.peers[0].bfd: below 50 ms" in str(problem)


def test_doctor_tells_what_the_router_has_to_expect():
    config = read("{asn: 65001, peers: [{address: 127.0.0.1, asn: 1}, {interface: nosuch0, asn: 1}]}")
    good, bad = examine_bgp(config, Outlook(node_name="n1", instance="test", machine=Machine()))
    assert (good.fact, good.is_good) == ("BGP peer 127.0.0.1: the router has to expect 127.0.0.1 with AS 65001", True)
    assert (bad.fact, bad.is_good) == ("BGP peer nosuch0: nosuch0 is missing, down or without IPv6", False)
