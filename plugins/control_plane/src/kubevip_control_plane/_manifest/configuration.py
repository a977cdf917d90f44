"""Generates the configuration inside a manifest: the API servers' virtual IPs, and the source for Services."""

from __future__ import annotations

from itertools import zip_longest

from kubevip_control_plane._manifest.pod import OWN_KEYS, STATE_DIRECTORY, Json
from kubevip_control_plane._manifest.wanted import API_PORT, ElectionKind, ManifestOptions

#: The same Lease names as kube-vip, so that replacing kube-vip cannot cause a split brain.
CONTROL_PLANE_LEASE = "plndr-cp-lock"
SERVICES_LEASE = "plndr-svcs-lock"

#: With anycast, only the cloud provider needs an election. It has its own Lease, because an earlier raft installation
#: may still hold the usual one.
PROVIDER_LEASE = "kubevip-cloud-provider"

#: The load balancer class that `--metallb` serves instead of kube-vip's class.
OWN_CLASS = "kubevip.io/kubevip"

_BY_BGP = ("address", "bgp")

#: The Secret with the shared key of the raft cluster for Services, and that cluster's port. The port is not the
#: default, because another kubevip uses the default port on control-plane nodes.
GROUP_SECRET = "kubevip-services"
SERVICES_PORT = 10001


def configuration(wanted: ManifestOptions) -> Json:
    """Return the configuration in the native format."""
    written: Json = {"apiVersion": "kubevip/v1"}
    if wanted.vips:
        written |= _control_plane(wanted)
    elif wanted.election is ElectionKind.ANYCAST:
        written["elections"] = {"anycast": {}}
    if wanted.vips and wanted.routing is not None:
        written["announcers"] = {"bgp": wanted.routing.section()}
    if wanted.finds_nodes:
        file = f"{STATE_DIRECTORY}/group.json"
        written["elections"] = {"raft": {"groupFile": file, "port": SERVICES_PORT, **_timing(wanted)}}
        written["agents"] = {"k8s-group": {"secret": f"{wanted.namespace}/{GROUP_SECRET}", "file": file}}
    if wanted.is_services:
        written["sources"] = {"k8s": _services(wanted)}
    if wanted.gives_addresses or wanted.uses_dhcp:
        _add_agents(written, wanted)
    if wanted.metrics is not None:
        written["observers"] = {"metrics": {"listen": wanted.metrics}}
    return written


def _control_plane(wanted: ManifestOptions) -> Json:
    """Return the API servers' virtual IPs. They need no load balancer, because each server listens on all addresses."""
    if wanted.finds_members:
        found = {"first": True} if wanted.is_first else {}
        election: Json = {"raft": {"join": str(wanted.vips[0]), **found, "pki": OWN_KEYS, **_timing(wanted)}}
    elif wanted.election is ElectionKind.RAFT:
        members = [{"name": name, "address": str(address)} for name, address in wanted.members]
        election = {"raft": {"members": members, "pki": "/etc/kubevip-keys", **_timing(wanted)}}
    elif wanted.election is ElectionKind.ANYCAST:
        # A node without an API server must not keep the address: its kubelet, and `kubeadm join`, need the others.
        election = {"anycast": {"whenUnfit": "withdraw"}}
    else:
        # controlPlane: reach the API neither through this virtual IP nor through the cluster IP, which depends on it.
        election = {"k8s": {"lease": f"{wanted.namespace}/{CONTROL_PLANE_LEASE}", "controlPlane": True}}
        if wanted.api_port != API_PORT:
            election["k8s"] |= _own_server(wanted)
    # The timeout is the whole interval, because a busy API server answers late and a failover ends all its clients'
    # connections.
    check: Json = {"type": "apiserver", "timeout": "2s"}
    if wanted.api_port != API_PORT:
        check["port"] = wanted.api_port
    addresses = [
        str(vip) if length is None else f"{vip}/{length}" for vip, length in zip_longest(wanted.vips, wanted.prefixes)
    ]
    names = [f"api{index or ''}" for index in range(len(wanted.vips))]
    announce = {} if wanted.routing is None else {"announce": list(_BY_BGP)}
    return {
        "elections": election,
        "groups": {"api": {"election": wanted.election.value, "healthCheck": check}},
        "virtualIPs": [
            {"name": name, "address": address, "interface": wanted.interface, "group": "api", **announce}
            for name, address in zip(names, addresses, strict=True)
        ],
    }


def _timing(wanted: ManifestOptions) -> Json:
    return {} if wanted.timing is None else {"timing": wanted.timing}


def _add_agents(written: Json, wanted: ManifestOptions) -> None:
    """Add the agents that allocate addresses, and the agent that routes traffic past kube-proxy.

    With a Lease election, the allocating agents share the Lease of the Services. That Lease is then held before any
    Service exists, so the first Service does not have to wait for it.
    """
    name = "cloud-provider"
    access = _own_server(wanted)
    served = _class(wanted)
    by = "raft"
    if wanted.election is not ElectionKind.RAFT:
        by = name
        lease = SERVICES_LEASE if wanted.election is ElectionKind.K8S else PROVIDER_LEASE
        election = {"type": "k8s", "lease": f"{wanted.namespace}/{lease}", **access}
        written.setdefault("elections", {})[name] = election
    written.setdefault("groups", {})[name] = {"election": by}
    if wanted.uses_dhcp:
        written.setdefault("agents", {})["dhcp"] = {"group": name, "interface": wanted.interface, **served, **access}
    if not wanted.gives_addresses:
        return
    pools = _pool_sources(wanted)
    agent = {"group": name, "entries": wanted.has_namespace_lists, **pools, **served, **access}
    written.setdefault("agents", {})[name] = agent
    if wanted.is_balanced_by_kubevip:
        written["agents"]["starboard"] = {**pools, **access}


def _class(wanted: ManifestOptions) -> Json:
    """Return the `loadBalancerClass` key. Like MetalLB, `--metallb` leaves kube-vip's class to a running kube-vip."""
    name = wanted.load_balancer_class or (None if wanted.metallb is None else OWN_CLASS)
    return {} if name is None else {"loadBalancerClass": name}


def _pool_sources(wanted: ManifestOptions) -> Json:
    """Return the keys that say in which namespaces the pools are."""
    own = {} if wanted.namespace == "kube-system" else {"namespace": wanted.namespace}
    return own if wanted.metallb is None else {**own, "metallb": wanted.metallb}


def _own_server(wanted: ManifestOptions) -> Json:
    """Return the keys for reaching the node's own API server directly, without kube-proxy or the virtual IP."""
    return {"server": f"https://127.0.0.1:{wanted.api_port}", "tlsServerName": "kubernetes"} if wanted.vips else {}


def _services(wanted: ManifestOptions) -> Json:
    source: Json = {"mode": "services", **_class(wanted)}
    if wanted.gives_addresses:
        source |= {"onlyAllocated": True, "pools": _pool_sources(wanted)}
    if wanted.is_balanced_by_kubevip:
        # nft needs no socket, so a Service's port cannot conflict with a port of the node. It can also preserve the
        # client's address.
        source |= {"balance": "kubevip", "proxy": "nft"}
    else:
        source["resetUnknown"] = True
    if wanted.only_service_ports or wanted.metallb is not None:  # MetalLB assigns no address to an interface
        source["onlyServicePorts"] = True
    if wanted.addresses:
        source["addresses"] = [str(it) for it in wanted.addresses]
    if wanted.shared:
        source["share"] = {"addresses": [str(it) for it in wanted.shared], "reservedPorts": [wanted.api_port]}
    if wanted.interface != "auto":
        source["interface"] = wanted.interface
    lease = f"{wanted.namespace}/{SERVICES_LEASE}"
    if wanted.election is ElectionKind.K8S:
        source["lease"] = lease
        if not wanted.is_static:  # a static Pod may not list Nodes
            source["drainWhen"] = ["cordoned"]
    elif wanted.election is ElectionKind.ANYCAST:
        source["election"] = "anycast"
    else:
        source |= {"election": "raft", "formerLease": lease}
        # with virtual IPs the Pods run on the control plane alone, and kubeadm excludes all of its nodes
        source["drainWhen"] = ["cordoned"] if wanted.vips else ["cordoned", "excluded"]
        if wanted.finds_nodes and not wanted.is_last_resort:
            source["lastResort"] = False
        if wanted.spreads:
            source["spread"] = True
        if wanted.is_local_policy:
            source["formerLocalLeases"] = True
    return source | _routes_of_services(wanted) | _own_server(wanted)


def _routes_of_services(wanted: ManifestOptions) -> Json:
    """Return the source's BGP keys. With virtual IPs, the announcer is top-level, so that it works without the API."""
    if wanted.routing is None:
        return {}
    keys: Json = {"announce": list(_BY_BGP), "drainWhen": ["cordoned"] if wanted.vips else ["cordoned", "excluded"]}
    if wanted.election is ElectionKind.ANYCAST or not (wanted.vips or wanted.is_last_resort):
        keys["lastResort"] = False
    if not wanted.vips:
        keys["bgp"] = wanted.routing.section()
    if wanted.routing.annotations is not None:
        keys["peerAnnotations"] = wanted.routing.annotations
    return keys
