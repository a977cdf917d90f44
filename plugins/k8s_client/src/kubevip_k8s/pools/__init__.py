"""The ConfigMap of address pools, as values: which addresses the Services of a namespace may have.

Pure: `read_pools` takes objects of the API and returns `Pools`. The keys are those of kube-vip's cloud provider:

| key | value |
|---|---|
| `cidr-NAMESPACE`, `cidr-global` | networks: `192.168.0.200/29,2001:db8::/120` |
| `range-NAMESPACE`, `range-global` | ranges: `192.168.0.10-192.168.0.20` |
| `search-order` | `desc`: the highest free address first |
| `skip-end-ips-in-cidr` | `true`: not the first and the last address of an IPv4 network |
| `allow-share-NAMESPACE`, `allow-share-global` | `true`: Services with other ports may share an address |
| `interface-NAMESPACE`, `interface-global` | the network device of the addresses |

A namespace has one pool, the first that is there of `cidr-NAMESPACE`, `cidr-global`, `range-NAMESPACE` and
`range-global`. A network stands for all of its addresses, whichever of them is written: 192.168.0.210/29 is
192.168.0.208 to 192.168.0.215.
"""

from kubevip_k8s.pools._condition import (
    ALLOCATED,
    IN_USE,
    allocated_addresses,
    allocation_of,
    condition_of,
    ingress_addresses,
)
from kubevip_k8s.pools._pools import GLOBAL, Pool, Pools
from kubevip_k8s.pools._ranges import AddressRange, Network
from kubevip_k8s.pools._reading import CONFIG_MAPS, NAMESPACE, read_pools

__all__ = [
    "ALLOCATED",
    "CONFIG_MAPS",
    "GLOBAL",
    "IN_USE",
    "NAMESPACE",
    "AddressRange",
    "Network",
    "Pool",
    "Pools",
    "allocated_addresses",
    "allocation_of",
    "condition_of",
    "ingress_addresses",
    "read_pools",
]
