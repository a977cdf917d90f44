"""MetalLB's objects as the tests need them."""

from kubevip_k8s import NAMESPACES
from kubevip_k8s.pools import METALLB

NAMESPACE = "metallb-system"
RESOURCES = {it.kind: it for it in METALLB}
PEER = {"myASN": 65001, "peerASN": 65000, "peerAddress": "10.0.1.1"}

OLD_FORMAT = """
peers:
- peer-address: 10.0.1.1
  peer-asn: 65000
  my-asn: 65001
  hold-time: 1m30s
  bfd-profile: fast
  node-selectors: [{match-labels: {rack: a}}]
bfd-profiles: [{name: fast, transmit-interval: 100}]
bgp-communities: {quiet: "65535:65282"}
address-pools:
- {name: lan, protocol: layer2, addresses: [192.168.0.10-192.168.0.12]}
- name: routed
  protocol: bgp
  auto-assign: false
  addresses: [192.0.2.0/28]
  bgp-advertisements: [{localpref: 200, communities: [quiet]}, {aggregation-length: 28}]
"""


def make(kind, name, labels=None, **spec):
    metadata = {"namespace": NAMESPACE, "name": name, "labels": labels or {}}
    return {"apiVersion": RESOURCES[kind].api_version, "kind": kind, "metadata": metadata, "spec": spec}


def pool(name, *addresses, **spec):
    return make("IPAddressPool", name, addresses=list(addresses), **spec)


def put(cluster, *objects):
    cluster.put(NAMESPACES, {"metadata": {"name": NAMESPACE}})
    for it in objects:
        cluster.put(RESOURCES[it["kind"]], it)


def selecting(**labels):
    return [{"matchLabels": labels}]
