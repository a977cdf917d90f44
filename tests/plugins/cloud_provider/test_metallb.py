"""MetalLB's objects: how they are read, and how a cloud provider uses them."""

import base64

import pytest
from anyio import sleep
from tests.support.k8s.cloud_provider import addresses, change, cluster_with, providing, put_service, show
from tests.support.k8s.metallb import NAMESPACE, OLD_FORMAT, PEER, make, pool, put, selecting

from kubevip import Section
from kubevip._structuring.structure import structure
from kubevip_announce_bgp._config import PeerConfig
from kubevip_k8s import EVENTS, NAMESPACES
from kubevip_k8s.pools import LastValid, Route, read_pools
from kubevip_k8s.testing import Fail

pytestmark = pytest.mark.virtual_time


def other(kind, name, **data):
    return {"kind": kind, "metadata": {"namespace": NAMESPACE, "name": name}, "data": data}


def read(*objects):
    found = read_pools(metallb=objects)
    return found, [str(it) for it in found.problems]


def test_announcer_accepts_every_field_of_a_peer():
    more = {"peerPort": 1179, "sourceAddress": "10.0.1.2", "routerID": "1.2.3.4", "holdTime": "1m30s", "vrf": "red"}
    more |= {"localASN": 7, "bfdProfile": "p", "passwordSecret": {"name": "key", "namespace": NAMESPACE}}
    flags = dict.fromkeys(("ebgpMultiHop", "enableGracefulRestart", "dualStackAddressFamily"), True)
    found, problems = read(
        make("BGPPeer", "a", **PEER, **more, **flags),
        make("BGPPeer", "b", myASN=1, dynamicASN="external", interface="eth1", keepaliveTime="2s"),
        make("BFDProfile", "p", transmitInterval=50, passiveMode=True),
        other("Secret", "key", password=base64.b64encode(b"secret").decode()),
    )
    a, b = (structure(Section(provider="bgp", data=it.section), PeerConfig) for it in found.peers)
    assert problems == []
    assert (a.asn, a.local_asn, a.port, a.hold_time, a.multihop, a.interface) == (65000, 7, 1179, 90, 255, "red")
    assert (a.password, a.graceful_restart, a.carried) == ("secret", 120, ("ipv4", "ipv6"))
    assert (a.bfd.interval, a.bfd.receive_interval, a.bfd.passive) == (0.05, 0.3, True)
    assert (b.address, b.interface, b.asn, b.hold_time) == (None, "eth1", "external", 6)
    assert "secret" not in repr(found)


@pytest.mark.parametrize(
    "spec",
    [
        {"myASN": 0},
        {"peerASN": 23456},
        {"peerAddress": "router"},
        {"peerAddress": "fe80::1"},
        {"sourceAddress": "2001:db8::1"},
        {"routerID": "0.0.0.0"},
        {"holdTime": "1s"},
        {"holdTime": "soon"},
        {"password": "x" * 81},
        {"passwordSecret": {"name": "missing"}},
        {"bfdProfile": "missing"},
        {"nodeSelectors": [{"matchExpressions": [{"key": "a", "operator": "Like"}]}]},
    ],
    ids=lambda it: str(it)[:40],
)
def test_invalid_peer_is_left_out_alone(spec):
    found, (problem,) = read(make("BGPPeer", "bad", **PEER | spec), make("BGPPeer", "good", **PEER))
    assert [it.name for it in found.peers] == ["good"]
    assert problem.startswith(f"BGPPeer {NAMESPACE}/bad: spec.{next(iter(spec))}: ")


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        (make("BGPPeer", "r", **PEER), make("BGPPeer", "r", **PEER, bfdProfile="typo")),
        (pool("p", "10.0.0.0/24"), pool("p", "10.0.0.0/42")),
        (other("ConfigMap", "config", config=OLD_FORMAT), other("ConfigMap", "config", config=OLD_FORMAT + "[")),
    ],
    ids=lambda it: it["kind"],
)
def test_invalid_change_takes_nothing_away(valid, invalid):
    last_valid = LastValid()
    before, spoilt, still, _, anew = (
        read_pools(metallb=it, last_valid=last_valid) for it in ([valid], [invalid], [invalid], [], [invalid])
    )
    assert before == spoilt == still != anew == read_pools()
    assert "its last valid version applies" in str(still.problems[0])


def test_advertisement_covers_pools_by_name_or_label():
    found, problems = read(
        *(pool(name, f"10.0.{at}.0/24", labels={"zone": name}) for at, name in enumerate("abc")),
        make("L2Advertisement", "l2", ipAddressPools=["a"], ipAddressPoolSelectors=selecting(zone="b")),
    )
    assert {name: len(it.advertisements) for name, it in found.pools.items()} == {"a": 1, "b": 1, "c": 0}
    assert len(problems) == 1
    assert "/c: " in problems[0]


def test_old_config_map_counts_while_there_is_no_pool():
    found, problems = read(old := other("ConfigMap", "config", config=OLD_FORMAT))
    assert problems == []
    assert [it.route for it in found.pools["lan"].advertisements] == [None]
    assert [it.route for it in found.pools["routed"].advertisements] == [
        Route(communities=("65535:65282",), local_preference=200),
        Route(lengths=(28, 128)),
    ]
    (peer,) = found.peers
    assert (peer.section["holdTime"], peer.section["bfd"]["interval"]) == ("90s", "100ms")
    assert (peer.nodes.match({"rack": "a"}), peer.nodes.match({})) == (True, False)
    assert list(read(old, pool("new", "10.0.0.0/24"))[0].pools) == ["new"]


@pytest.mark.parametrize("text", ["address-pools: [", "address-pools: 1", "address-pools: [1]", "address-pools: [{}]"])
def test_invalid_old_config_map_is_one_problem(text):
    found, (problem,) = read(other("ConfigMap", "config", config=text))
    assert not found.pools
    assert problem.startswith(f"ConfigMap {NAMESPACE}/config: data.config: ")


@pytest.mark.anyio
async def test_services_keep_the_addresses_that_metallb_gave():
    cluster = cluster_with()
    put(cluster, pool("auto", "10.0.0.0/30"), pool("manual", "10.0.1.1/32", autoAssign=False))
    before = {"shop/zero": "10.0.0.0", "shop/x": "10.0.0.1", "blog/x": "10.0.0.1", "shop/manual": "10.0.1.1"}
    put_service(cluster, "blog/a-new")
    for port, (name, address) in enumerate(before.items(), 80):
        put_service(cluster, name, ports=[{"port": port}], annotations={"metallb.universe.tf/allow-shared-ip": "k"})
        show(cluster, name, address)
    async with providing(cluster, metallb=NAMESPACE):
        assert addresses(cluster, *before, "blog/a-new") == [*before.values(), "10.0.0.2"]


@pytest.mark.anyio
async def test_pools_select_namespaces_and_services_by_label():
    cluster = cluster_with()
    wanted = {"namespaceSelectors": selecting(team="a"), "serviceSelectors": selecting(public="yes")}
    put(cluster, pool("team", "10.0.0.1/32", serviceAllocation=wanted))
    put_service(cluster, "shop/web")
    async with providing(cluster, metallb=NAMESPACE):
        await change(cluster, "shop/web", {"metadata": {"labels": {"public": "yes"}}})
        assert addresses(cluster, "shop/web") == ""
        cluster.put(NAMESPACES, {"metadata": {"name": "shop", "labels": {"team": "a"}}})
        await sleep(3)
        assert addresses(cluster, "shop/web") == "10.0.0.1"


@pytest.mark.anyio
async def test_event_names_a_field_without_effect():
    cluster = cluster_with()
    put(cluster, make("BFDProfile", "p", echoMode=True), make("BGPPeer", "r", **PEER, disableMP=False))
    async with providing(cluster, metallb=NAMESPACE):
        (event,) = cluster.list(EVENTS, NAMESPACE)
    assert (event["regarding"]["apiVersion"], event["regarding"]["kind"]) == ("metallb.io/v1beta1", "BFDProfile")
    assert event["reason"] == "Ignored"
    assert "spec.echoMode" in event["note"]


@pytest.mark.anyio
@pytest.mark.parametrize(("status", "given"), [(404, "10.0.0.1"), (403, "")])
async def test_absent_kind_is_empty_and_a_forbidden_one_is_not(status, given):
    cluster = cluster_with()
    put(cluster, pool("a", "10.0.0.1/32"))
    put_service(cluster, "shop/web")
    cluster.fail(Fail(status=status), when=lambda it: it.path.endswith("/bgppeers"))
    async with providing(cluster, metallb=NAMESPACE) as agent:
        assert (addresses(cluster, "shop/web"), bool(agent.problem)) == (given, not given)
