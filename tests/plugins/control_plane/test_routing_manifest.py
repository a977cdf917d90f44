"""The manifests for the options `--bgp-...` of `kubevip manifest`."""

import pytest
from tests.plugins.control_plane.manifests import SERVICES, manifest, resolved

from kubevip import Kind

BGP = "--bgp-as 65001 --bgp-peer 192.168.0.1=65000,bfd"


@pytest.mark.parametrize(
    ("line", "has_many_holders"),
    [
        (SERVICES, True),
        ("daemonset --services", True),
        (f"{SERVICES} --vip 192.0.2.100 --balance kubevip", True),
        ("pod --vip 192.0.2.100", True),
        ("daemonset --vip 192.0.2.100", True),
        ("pod --vip 192.0.2.100 --election raft --first", False),
        (f"{SERVICES} --election raft", False),
        (f"{SERVICES} --election k8s", False),
    ],
)
def test_all_addresses_are_announced_by_bgp(line, has_many_holders):
    found = resolved(f"{line} {BGP}")
    groups = {it.name: it.has_many_holders for it in found.groups}
    assert {(it.announcers, it.interface, groups[it.group]) for it in found.vips} == {
        (("address", "bgp"), "lo", has_many_holders)
    }
    assert not groups.get("cloud-provider")
    (peer,) = found.instance(Kind.ANNOUNCER, "bgp").config.peers
    assert (str(peer.address), peer.asn, peer.bfd.multiplier) == ("192.168.0.1", 65000, 3)


def test_options_of_peers_reach_the_announcer():
    more = "fd00::1=internal,multihop=3,port=1179,hold=9,dual,passive,source=fd00::2,node=n1,node=n2,label=a/rack=2"
    line = (
        f"{SERVICES} --bgp-as 65001 --bgp-peer {more} --bgp-peer eth1=external --bgp-community 1:2:3 --bgp-secret key"
    )
    config = resolved(line).instance(Kind.ANNOUNCER, "bgp").config
    far, bare = config.peers
    assert (far.asn, far.multihop, far.port, far.hold_time, far.passive) == ("internal", 3, 1179, 9, True)
    assert (far.carried, far.nodes, far.node_selector) == (("ipv4", "ipv6"), ("n1", "n2"), {"a/rack": "2"})
    assert (bare.interface, bare.address, config.communities) == ("eth1", None, ("1:2:3",))
    pod = manifest(line)[-1]["spec"]["template"]["spec"]
    assert (pod["volumes"][-1]["secret"]["secretName"], pod["containers"][0]["volumeMounts"][-1]["mountPath"]) == (
        "key",
        str(bare.password_file.parent),
    )


def test_anycast_needs_no_secret_and_one_lease():
    made = manifest(f"{SERVICES} {BGP}")
    rules = [rule for it in made for rule in it.get("rules", ())]
    assert "Secret" not in {it["kind"] for it in made}
    assert [it.get("resourceNames") for it in rules if it["resources"] == ["leases"]] == [
        None,
        ["kubevip-cloud-provider"],
    ]
    assert any(it["resources"] == ["nodes"] and "watch" in it["verbs"] for it in rules)


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        (f"{SERVICES} --bgp-peer 10.0.0.1=1", "also name the AS"),
        (f"{SERVICES} --bgp-as 1", "also name a router"),
        (f"{SERVICES} --bgp-as 0 --bgp-peer 10.0.0.1=1", "--bgp-as: expected the number of an AS"),
        (f"{SERVICES} --bgp-as 1 --bgp-peer 10.0.0.1", "expected ROUTER=AS"),
        (f"{SERVICES} --bgp-as 1 --bgp-peer 10.0.0.300=1", "expected an IPv4 or IPv6 address"),
        (f"{SERVICES} --bgp-as 1 --bgp-peer eth0=1,passive", "neither passive nor multihop"),
        (f"{SERVICES} {BGP},bdf", "there is no option 'bdf'"),
        (f"{SERVICES} {BGP},hold=1", "hold: expected 3-65535"),
        (f"{SERVICES} {BGP},source=fd00::1", "another family"),
        (f"{SERVICES} {BGP} --bgp-peer 192.168.0.1=1", "given twice"),
        (f"{SERVICES} {BGP} --bgp-community 70000:1", "--bgp-community: expected"),
        (f"{SERVICES} {BGP} --bgp-secret a --bgp-password-file /b", "not both"),
        (f"{SERVICES} {BGP} --local-policy", "leave it out"),
        (f"{SERVICES} --election anycast", "together with --bgp-as"),
        (f"daemonset {BGP}", "together with --vip or --services"),
        (f"pod --vip 192.0.2.100 {BGP},label=rack=1", "cannot depend on labels"),
    ],
)
def test_bad_options_of_bgp_are_refused(line, problem):
    with pytest.raises(ValueError, match=problem):
        manifest(line)
