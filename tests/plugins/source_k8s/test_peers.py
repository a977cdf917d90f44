"""The source completes the announcer `bgp` from its Node's labels and annotations."""

import pytest
from anyio import sleep
from tests.support.k8s.source import following

from kubevip import structure
from kubevip_announce_bgp._config import BgpConfig
from kubevip_k8s import NODES
from kubevip_k8s.testing import FakeCluster
from kubevip_source_k8s._config import K8sSourceConfig, NodeState
from kubevip_source_k8s._objects.node import EXCLUDED

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

RACKS = [{"name": f"rack{it}", "address": f"10.0.{it}.1", "asn": 1, "nodeSelector": {"rack": it}} for it in "12"]
SETTINGS = {"election": "anycast", "announce": ("address", "bgp"), "bgp": {"asn": 65001, "peers": RACKS}}


def put_node(cluster, labels=None, **annotations):
    written = {f"bgp.example.com/{key.replace('_', '-')}": it for key, it in annotations.items()}
    cluster.put(NODES, {"metadata": {"name": "n1", "labels": labels or {}, "annotations": written}})


async def peers(source):
    await sleep(2)
    announcer, _ = source.now.instances
    return structure(announcer.section, BgpConfig).peers_of("n1")


async def test_peers_follow_the_labels_of_the_node():
    put_node(cluster := FakeCluster(), {"rack": "1"})
    async with following(cluster, drain_when=(NodeState.EXCLUDED,), last_resort=False, **SETTINGS) as source:
        assert list(await peers(source)) == ["rack1"]
        assert len(source.published.value) == 1  # nothing before the labels were known
        put_node(cluster, {"rack": "2"})
        assert list(await peers(source)) == ["rack2"]
        put_node(cluster, {"rack": "2", EXCLUDED: ""})
        assert list(await peers(source)) == []


async def test_annotations_of_kube_vip_add_peers():
    first = {"node_asn": "65010", "peer_asn": "65000", "peer_ip": "10.1.0.1, 10.1.0.2", "src_ip": "10.1.0.9"}
    second = {"bgp_peers_1_peer_ip": "fd00::1", "bgp_peers_1_peer_multi_hop": "true"}
    put_node(cluster := FakeCluster(), bgp_pass="c2VjcmV0", **first, **second)
    async with following(cluster, peer_annotations="bgp.example.com", **SETTINGS) as source:
        found = (await peers(source)).values()
    assert {(it.local_asn, it.asn, it.password) for it in found} == {(65010, 65000, "secret")}
    assert [(str(it.address), str(it.source), it.multihop) for it in found] == [
        ("10.1.0.1", "10.1.0.9", None),
        ("10.1.0.2", "10.1.0.9", None),
        ("fd00::1", "None", 50),
    ]


@pytest.mark.parametrize(
    ("bad", "problem"),
    [
        ({"peer_ip": "router"}, "expected an IPv4 or IPv6 address"),
        ({"peer_ip": "10.1.0.1,224.0.0.1"}, "not a plain unicast address"),
        ({"peer_asn": "0"}, "peer-asn: expected the number of an AS"),
        ({"bgp_pass": "hunter2!"}, "bgp-pass: expected a text in base64"),
    ],
)
async def test_bad_annotation_costs_no_other_peer(bad, problem):
    put_node(cluster := FakeCluster(), {"rack": "1"}, **{"peer_ip": "10.1.0.1", "peer_asn": "1", **bad})
    async with following(cluster, peer_annotations="bgp.example.com", **SETTINGS) as source:
        assert list(await peers(source)) == ["rack1"]
        said = str(source.source.status())
    assert problem in said
    assert "hunter2" not in said


@pytest.mark.parametrize("keys", [{"bgp": {}}, {"peer_annotations": "a"}, {**SETTINGS, "peer_annotations": "a/b"}])
def test_keys_of_bgp_that_have_no_effect_are_refused(keys):
    with pytest.raises(ValueError, match="bgp"):
        K8sSourceConfig(**keys)
