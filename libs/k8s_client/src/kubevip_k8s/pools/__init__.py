"""Address pools: which addresses a Kubernetes Service may get, and which nodes announce them.

This package does no I/O. `read_pools` takes ConfigMaps and MetalLB's objects, and returns `Pools`. The keys of the
ConfigMaps are those of kube-vip's cloud provider:

| key | value |
|---|---|
| `cidr-NAMESPACE`, `cidr-global` | networks: `192.168.0.200/29,2001:db8::/120` |
| `range-NAMESPACE`, `range-global` | ranges: `192.168.0.10-192.168.0.20` |
| `search-order` | `desc`: the highest free address first |
| `skip-end-ips-in-cidr` | `true`: not the first and the last address of an IPv4 network |
| `allow-share-NAMESPACE`, `allow-share-global` | `true`: Services with other ports may share an address |
| `interface-NAMESPACE`, `interface-global` | the network interface of the addresses |

Named pools are in keys `pool-NAME`, or in MetalLB's objects. Besides those a namespace has one pool, the first
existing one of `cidr-NAMESPACE`, `cidr-global`, `range-NAMESPACE` and `range-global`. A network means all of its
addresses, whichever of them is written: 192.168.0.210/29 is 192.168.0.208 to 192.168.0.215.
"""

from kubevip_k8s.pools._legacy import convert_legacy, load_yaml
from kubevip_k8s.pools._metallb import METALLB
from kubevip_k8s.pools._pools import GLOBAL, Advertisement, Peer, Pool, Pools, Route
from kubevip_k8s.pools._ranges import AddressRange, Network
from kubevip_k8s.pools._reading import CONFIG_MAPS, NAMESPACE, read_pools
from kubevip_k8s.pools._selectors import labels_of
from kubevip_k8s.pools._services import (
    ALLOCATED,
    ASKED_ADDRESSES,
    ASKED_POOL,
    BY_DHCP,
    IN_USE,
    LEASED,
    OF_NODES,
    REQUEST_ANNOTATIONS,
    SHARING_KEY,
    allocated_addresses,
    allocation_of,
    asks_for_dhcp,
    condition_of,
    find_annotation,
    find_request,
    ingress_addresses,
    is_for_class,
    leased_address,
)
from kubevip_k8s.pools._spec import LastValid
from kubevip_netfilter.bgp_options import read_peer_address

__all__ = [
    "ALLOCATED",
    "ASKED_ADDRESSES",
    "ASKED_POOL",
    "BY_DHCP",
    "CONFIG_MAPS",
    "GLOBAL",
    "IN_USE",
    "LEASED",
    "METALLB",
    "NAMESPACE",
    "OF_NODES",
    "REQUEST_ANNOTATIONS",
    "SHARING_KEY",
    "AddressRange",
    "Advertisement",
    "LastValid",
    "Network",
    "Peer",
    "Pool",
    "Pools",
    "Route",
    "allocated_addresses",
    "allocation_of",
    "asks_for_dhcp",
    "condition_of",
    "convert_legacy",
    "find_annotation",
    "find_request",
    "ingress_addresses",
    "is_for_class",
    "labels_of",
    "leased_address",
    "load_yaml",
    "read_peer_address",
    "read_pools",
]
