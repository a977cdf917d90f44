"""Generates the kubevip configuration file that `kubevip manifest` embeds in the Pod or DaemonSet that it prints.

The command's options decide what the file contains: virtual IPs for the API servers (`--vip`), the addresses of
Services of type LoadBalancer (`--services`), or both. Each top-level key of the file configures one kind of plugin:

- `elections` choose the node that holds a group of addresses: by raft, by a Kubernetes Lease, or anycast (all nodes).
- `sources` discover addresses at run time, here from the Services.
- `announcers` make the network send an address's traffic to this node.
- `agents` has agents such as the cloud provider, which gives Services addresses from pools.
- `observers` report the state, here as metrics.
"""

from __future__ import annotations

from itertools import zip_longest

from kubevip_control_plane._manifest.cloud import CLOUD
from kubevip_control_plane._manifest.pod import OWN_KEYS, STATE_DIRECTORY, Json
from kubevip_control_plane._manifest.wanted import API_PORT, ElectionKind, ManifestOptions

#: The same Lease names as kube-vip, so that replacing kube-vip cannot cause a split brain.
CONTROL_PLANE_LEASE = "plndr-cp-lock"
SERVICES_LEASE = "plndr-svcs-lock"

#: The Lease of a cloud provider that runs alone, or beside anycast. It is not the Lease of the Services, because an
#: earlier raft installation may still hold that one.
PROVIDER_LEASE = "kubevip-cloud-provider"

#: The load balancer class that `--metallb` serves instead of kube-vip's class.
OWN_CLASS = "kubevip.io/kubevip"

#: The Secret with the shared key of the raft cluster for Services, and that cluster's port. The port is not the
#: default, because another kubevip uses the default port on control-plane nodes.
GROUP_SECRET = "kubevip-services"
SERVICES_PORT = 10001


def configuration(options: ManifestOptions) -> Json:
    """Return the configuration in the native format."""
    config: Json = {"apiVersion": "kubevip/v1"}
    if options.vips:
        config |= _control_plane(options)
    elif options.election is ElectionKind.ANYCAST:
        config["elections"] = {"anycast": {}}
    if options.vips and options.routing is not None:
        config["announcers"] = {"bgp": options.routing.section()}
    if options.cloud is not None:
        config["announcers"] = {CLOUD: options.cloud.section()}
    if options.finds_nodes:
        file = f"{STATE_DIRECTORY}/group.json"
        config["elections"] = {"raft": {"groupFile": file, "port": SERVICES_PORT, **_timing(options)}}
        config["agents"] = {"k8s-group": {"secret": f"{options.namespace}/{GROUP_SECRET}", "file": file}}
    if options.is_services:
        config["sources"] = {"k8s": _services(options)}
    if options.gives_addresses or options.uses_dhcp:
        _add_agents(config, options)
    if options.metrics is not None:
        config["observers"] = {"metrics": {"listen": options.metrics}}
    return config


def write_comment(options: ManifestOptions) -> str:
    """Return the lines that precede the configuration, if any."""
    if options.timing == "steady":
        return "# The timing is `steady`: it tolerates pauses of 2 s, and fails over 3 s after a power cut.\n"
    return ""


def cloud_provider_configuration(options: ManifestOptions) -> Json:
    """Return the configuration of a cloud provider that only allocates addresses, and lists them for the Deployments.

    It has no source, because a source would take the addresses that the Deployments serve.
    """
    name = "cloud-provider"
    return {
        "apiVersion": "kubevip/v1",
        "elections": {name: {"type": "k8s", "lease": f"{options.namespace}/{PROVIDER_LEASE}"}},
        "groups": {name: {"election": name}},
        "agents": {name: {"group": name, "annotate": False, **_pool_sources(options)}},
    }


def starboard_configuration(options: ManifestOptions) -> Json:
    """Return the configuration of a Pod that only lets the addresses of the pools bypass kube-proxy."""
    return {"apiVersion": "kubevip/v1", "agents": {"starboard": _pool_sources(options)}}


def _control_plane(options: ManifestOptions) -> Json:
    """Return the API servers' virtual IPs. They need no load balancer, because each server listens on all addresses."""
    # The timeout is the whole interval, because a busy API server answers late and a failover ends all its clients'
    # connections.
    check: Json = {"type": "apiserver", "timeout": "2s"}
    if options.api_port != API_PORT:
        check["port"] = options.api_port
    addresses = [
        str(vip) if length is None else f"{vip}/{length}" for vip, length in zip_longest(options.vips, options.prefixes)
    ]
    names = [f"api{index or ''}" for index in range(len(options.vips))]
    announce = _announce(options)
    return {
        "elections": _control_plane_election(options),
        "groups": {"api": {"election": options.election.value, "healthCheck": check}},
        "virtualIPs": [
            {"name": name, "address": address, "interface": options.interface, "group": "api", **announce}
            for name, address in zip(names, addresses, strict=True)
        ],
    }


def _control_plane_election(options: ManifestOptions) -> Json:
    """Return the `elections` section that chooses the holder of the API servers' virtual IPs."""
    if options.finds_members:
        first = {"first": True} if options.is_first else {}
        manifest = f"{options.installer_paths.static_pods}/kubevip.yaml"
        return {
            "raft": {"join": str(options.vips[0]), **first, "pki": OWN_KEYS, "manifest": manifest, **_timing(options)}
        }
    if options.election is ElectionKind.RAFT:
        members = [{"name": name, "address": str(address)} for name, address in options.members]
        return {"raft": {"members": members, "pki": "/etc/kubevip-keys", **_timing(options)}}
    if options.election is ElectionKind.ANYCAST:
        # A node without an API server must not keep the address: its kubelet, and `kubeadm join`, need the other nodes.
        return {"anycast": {"whenUnfit": "withdraw"}}

    # controlPlane: reach the API neither through this virtual IP nor through the cluster IP, which depends on it.
    election: Json = {"lease": f"{options.namespace}/{CONTROL_PLANE_LEASE}", "controlPlane": True}
    if options.api_port != API_PORT:
        election |= _own_server(options)
    return {"k8s": election}


def _announce(options: ManifestOptions) -> Json:
    """Return the key `announce`, unless the addresses are announced by ARP."""
    if options.routing is not None:
        return {"announce": ["address", "bgp"]}
    return {} if options.cloud is None else {"announce": ["address", CLOUD]}


def _timing(options: ManifestOptions) -> Json:
    if options.timing == "steady":  # as numbers, because an image of 0.5.0 would refuse the name
        return {"timing": {"heartbeat": "200ms", "promise": "2900ms"}}
    if options.timing in (None, "quick"):  # by the name that an image of 0.7.0 knows too
        return {"timing": "default"}
    return {"timing": options.timing}


def _add_agents(config: Json, options: ManifestOptions) -> None:
    """Add the agents that allocate addresses, and the agent that routes traffic past kube-proxy.

    With a Lease election, the allocating agents share the Lease of the Services. That Lease is then held before any
    Service exists, so the first Service does not have to wait for it.
    """
    name = "cloud-provider"
    access = _own_server(options)
    class_key = _class(options)
    election_name = "raft"
    if options.election is not ElectionKind.RAFT:
        election_name = name
        lease = SERVICES_LEASE if options.election is ElectionKind.K8S else PROVIDER_LEASE
        election = {"type": "k8s", "lease": f"{options.namespace}/{lease}", **access}
        config.setdefault("elections", {})[name] = election
    config.setdefault("groups", {})[name] = {"election": election_name}
    if options.uses_dhcp:
        config.setdefault("agents", {})["dhcp"] = {"group": name, "interface": options.interface, **class_key, **access}
    if not options.gives_addresses:
        return
    pools = _pool_sources(options)
    agent = {"group": name, "entries": options.has_namespace_lists, **pools, **class_key, **access}
    config.setdefault("agents", {})[name] = agent
    if options.is_balanced_by_kubevip:
        # The agent `starboard` keeps kube-proxy from intercepting the traffic that kubevip balances itself.
        config["agents"]["starboard"] = {**pools, **access}


def _class(options: ManifestOptions) -> Json:
    """Return the `loadBalancerClass` key. Like MetalLB, `--metallb` leaves kube-vip's class to a running kube-vip."""
    name = options.load_balancer_class or (None if options.metallb is None else OWN_CLASS)
    return {} if name is None else {"loadBalancerClass": name}


def _pool_sources(options: ManifestOptions) -> Json:
    """Return the keys that say in which namespaces the pools are."""
    own = {} if options.namespace == "kube-system" else {"namespace": options.namespace}
    return own if options.metallb is None else {**own, "metallb": options.metallb}


def _own_server(options: ManifestOptions) -> Json:
    """Return the keys for reaching the node's own API server directly, without kube-proxy or the virtual IP."""
    return {"server": f"https://127.0.0.1:{options.api_port}", "tlsServerName": "kubernetes"} if options.vips else {}


def _services(options: ManifestOptions) -> Json:
    """Return the section of the source `k8s`, which watches the cluster's Services for addresses to serve."""
    source: Json = {"mode": "services", **_class(options)}
    if options.gives_addresses:
        source |= {"onlyAllocated": True, "pools": _pool_sources(options)}
    if options.is_balanced_by_kubevip:
        # nft needs no socket, so a Service's port cannot conflict with a port of the node. It can also preserve the
        # client's address.
        source |= {"balance": "kubevip", "proxy": "nft"}
    elif options.is_static:  # in other Pods it is the default
        source["resetUnknown"] = True
    source["onlyServicePorts"] = options.only_service_ports is not False
    if options.addresses:
        source["addresses"] = [str(it) for it in options.addresses]
    if options.shared:
        source["share"] = {"addresses": [str(it) for it in options.shared], "reservedPorts": [options.api_port]}
    if options.interface != "auto":
        source["interface"] = options.interface
    source |= _election_of_services(options) | _announce(options)
    return source | _routes_of_services(options) | _own_server(options)


def _election_of_services(options: ManifestOptions) -> Json:
    """Return the source's keys that decide which node holds the addresses of Services."""
    if options.election is ElectionKind.ANYCAST:
        return {"election": "anycast"}

    lease = f"{options.namespace}/{SERVICES_LEASE}"
    if options.election is ElectionKind.K8S:
        if options.is_static:  # a static Pod may not list Nodes, so it cannot see that its node is cordoned
            return {"lease": lease}
        return {"lease": lease, "drainWhen": ["cordoned"]}

    keys: Json = {"election": "raft", "formerLease": lease, "drainWhen": _drain_conditions(options)}
    if options.finds_nodes and not options.is_last_resort:
        keys["lastResort"] = False
    if options.spreads:
        keys["spread"] = True
    if options.is_local_policy:
        keys["formerLocalLeases"] = True
    return keys


def _drain_conditions(options: ManifestOptions) -> list[str]:
    """Return the states of a Node in which it gives up the addresses of Services.

    With virtual IPs the Pods run only on control-plane nodes, and kubeadm labels all of those nodes as excluded from
    load balancers. That label must then be ignored.
    """
    return ["cordoned"] if options.vips else ["cordoned", "excluded"]


def _routes_of_services(options: ManifestOptions) -> Json:
    """Return the source's BGP keys. With virtual IPs, the announcer is top-level, so that it works without the API."""
    if options.routing is None:
        return {}
    keys: Json = {"drainWhen": _drain_conditions(options)}
    if options.election is ElectionKind.ANYCAST or not (options.vips or options.is_last_resort):
        keys["lastResort"] = False
    if not options.vips:
        keys["bgp"] = options.routing.section()
    if options.routing.annotations is not None:
        keys["peerAnnotations"] = options.routing.annotations
    return keys
