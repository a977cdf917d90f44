"""Writes the configuration that a manifest brings along: virtual IPs of API servers, and the source for Services."""

from __future__ import annotations

from itertools import zip_longest

from kubevip_control_plane._manifest.pod import OWN_KEYS, STATE_FOLDER, Json
from kubevip_control_plane._manifest.wanted import API_PORT, ElectionKind, ManifestOptions

#: kube-vip's names of the Leases, so that replacing kube-vip causes no second holder.
CONTROL_PLANE_LEASE, SERVICES_LEASE = "plndr-cp-lock", "plndr-svcs-lock"

#: With anycast only the cloud provider needs an election. Raft, if it ran before, may still have the usual Lease.
PROVIDER_LEASE = "kubevip-cloud-provider"

#: The class of Services that is served in the place of kube-vip's, with MetalLB's objects.
OWN_CLASS = "kubevip.io/kubevip"

_BY_BGP = ("address", "bgp")

#: The Secret with the key of the nodes that elect among themselves for Services; and their port, since on a node of the
#: control plane another kubevip has the usual one.
GROUP_SECRET, SERVICES_PORT = "kubevip-services", 10001


def configuration(wanted: ManifestOptions) -> Json:
    """Return the file, of the native format."""
    written: Json = {"apiVersion": "kubevip/v1"}
    if wanted.vips:
        written |= _control_plane(wanted)
    elif wanted.election is ElectionKind.ANYCAST:
        written["elections"] = {"anycast": {}}
    if wanted.vips and wanted.routing is not None:
        written["announcers"] = {"bgp": wanted.routing.section()}
    if wanted.finds_nodes:
        file = f"{STATE_FOLDER}/group.json"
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
    """Write virtual IPs in front of the API servers, without a balancer: each has the port on all its addresses."""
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
        # controlPlane: not through the virtual IP that this is about, nor the cluster IP, which depends on it
        election = {"k8s": {"lease": f"{wanted.namespace}/{CONTROL_PLANE_LEASE}", "controlPlane": True}}
        if wanted.api_port != API_PORT:
            election["k8s"] |= _own_server(wanted)
    # The whole interval: a busy API server answers late, and a move ends the connections of all its clients.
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
    """Add the agents that give addresses, and the one that leads traffic past kube-proxy.

    With Leases the agents that give addresses use the Lease of the Services: so it is held before any Service exists,
    and the first Service need not wait for it.
    """
    name, access, served = "cloud-provider", _own_server(wanted), _class(wanted)
    by = "raft"
    if wanted.election is not ElectionKind.RAFT:
        by, lease = name, SERVICES_LEASE if wanted.election is ElectionKind.K8S else PROVIDER_LEASE
        election = {"type": "k8s", "lease": f"{wanted.namespace}/{lease}", **access}
        written.setdefault("elections", {})[name] = election
    written.setdefault("groups", {})[name] = {"election": by}
    if wanted.uses_dhcp:
        written.setdefault("agents", {})["dhcp"] = {"group": name, "interface": wanted.interface, **served, **access}
    if not wanted.gives_addresses:
        return
    pools = _pool_places(wanted)
    agent = {"group": name, "entries": wanted.has_namespace_lists, **pools, **served, **access}
    written.setdefault("agents", {})[name] = agent
    if wanted.is_balanced_by_kubevip:
        written["agents"]["starboard"] = {**pools, **access}


def _class(wanted: ManifestOptions) -> Json:
    """Return the key for the class of Services. MetalLB leaves kube-vip's class alone, and a kube-vip may serve it."""
    name = wanted.load_balancer_class or (None if wanted.metallb is None else OWN_CLASS)
    return {} if name is None else {"loadBalancerClass": name}


def _pool_places(wanted: ManifestOptions) -> Json:
    """Return the keys that say where the pools are."""
    own = {} if wanted.namespace == "kube-system" else {"namespace": wanted.namespace}
    return own if wanted.metallb is None else {**own, "metallb": wanted.metallb}


def _own_server(wanted: ManifestOptions) -> Json:
    """Return the way to a control-plane node's own API server, which needs neither kube-proxy nor the virtual IP."""
    return {"server": f"https://127.0.0.1:{wanted.api_port}", "tlsServerName": "kubernetes"} if wanted.vips else {}


def _services(wanted: ManifestOptions) -> Json:
    source: Json = {"mode": "services", **_class(wanted)}
    if wanted.gives_addresses:
        source |= {"onlyAllocated": True, "pools": _pool_places(wanted)}
    if wanted.is_balanced_by_kubevip:
        # the kernel needs no socket, so a Service's port never meets a port of the node; and it can keep the client
        source |= {"balance": "kubevip", "proxy": "nft"}
    else:
        source["resetUnknown"] = True
    if wanted.only_service_ports or wanted.metallb is not None:  # MetalLB puts no address on a device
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
    """Return the source's keys for BGP. Beside virtual IPs the file has the announcer, which needs no API."""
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
