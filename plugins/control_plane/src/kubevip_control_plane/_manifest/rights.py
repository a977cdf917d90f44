"""The RBAC permissions that kubevip needs in a cluster, from which `kubevip manifest` builds its roles.

The nodes elect the holder of an address either through a Kubernetes Lease, where each node is a candidate, or among
themselves by raft. A pool is a range of addresses from which kubevip allocates to Services.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import frozen

from kubevip_control_plane._manifest.pools import CONFIG_MAP, OTHER_CONFIG_MAPS, RESERVATIONS


@frozen(kw_only=True)
class Right:
    """Permission for some verbs on one resource. `names` limits it to named objects; a POST cannot be limited so."""

    group: str
    resource: str
    verbs: tuple[str, ...]
    why: str
    names: tuple[str, ...] = ()

    def rule(self) -> dict[str, object]:
        """Return the permission as a rule of a Role or ClusterRole."""
        rule: dict[str, object] = {
            "apiGroups": [self.group],
            "resources": [self.resource],
            "verbs": list(self.verbs),
        }
        if self.names:
            rule["resourceNames"] = list(self.names)
        return rule


_LEASES = "coordination.k8s.io"
_SERVICES = Right(group="", resource="services", verbs=("list", "watch"), why="know which services want an address")
_STATUS = Right(
    group="",
    resource="services/status",
    verbs=("patch",),
    why="write the address of a service, with its annotations; remove an old finalizer",
)
_EVENTS = Right(
    group="events.k8s.io",
    resource="events",
    verbs=("create",),
    why="say what happened to an object",
)


def election_rights(*leases: str) -> tuple[Right, ...]:
    """Return the permissions that a candidate needs in the namespace of its Leases."""
    return (
        Right(group=_LEASES, resource="leases", verbs=("create",), why="make the Lease where there is none"),
        Right(
            group=_LEASES,
            resource="leases",
            verbs=("get", "list", "watch", "update", "patch"),
            why="follow who holds it, take and renew it; patch: the cleanup action of a dead process releases it",
            names=leases,
        ),
    )


def takeover_rights(lease: str) -> tuple[Right, ...]:
    """Return the permissions that raft nodes need to take a Lease over from Pods that elect by it."""
    return (
        Right(
            group=_LEASES,
            resource="leases",
            verbs=("create", "get", "list", "watch", "update", "patch"),
            why="take it over, with a PUT where there is none; until then Pods that elect by it have this account",
            names=(lease,),
        ),
    )


def any_lease_rights() -> tuple[Right, ...]:
    """Return the permissions that a candidate needs for Leases whose names are not known beforehand."""
    return (
        Right(
            group=_LEASES,
            resource="leases",
            verbs=("create", "get", "list", "watch", "update", "patch", "delete"),
            why="elect for each Service of the policy Local by a Lease named after its address; delete those left over",
        ),
    )


def group_rights(secret: str) -> tuple[Right, ...]:
    """Return the permissions in a namespace that nodes need to find one another, and to share a key."""
    return (
        Right(
            group="",
            resource="secrets",
            verbs=("get", "patch"),
            why="read the key of the nodes that elect by raft, and record their voters",
            names=(secret,),
        ),
    )


#: The cluster-wide permissions of nodes that elect by raft for Services, or allocate their addresses.
NODE_RIGHTS = (
    Right(
        group="",
        resource="nodes",
        verbs=("list", "watch"),
        why="find the other nodes, see cordons and deletions; give no service an address of a node",
    ),
)


def config_map_rights(name: str) -> tuple[Right, ...]:
    """Return the permissions in a namespace to serve the Services that the ConfigMap `name` lists."""
    return (
        Right(
            group="",
            resource="configmaps",
            verbs=("list", "watch"),
            why="read which services want an address",
            names=(name,),
        ),
        Right(group="", resource="services", verbs=("list", "watch"), why="know how the ports of a service are called"),
        _STATUS,
        Right(group="", resource="endpoints", verbs=("list", "watch"), why="know the backends of old clusters"),
        Right(
            group="discovery.k8s.io",
            resource="endpointslices",
            verbs=("list", "watch"),
            why="know the backends of each service",
        ),
        _EVENTS,
    )


SERVICE_RIGHTS: tuple[Right, ...] = (
    _SERVICES,
    _STATUS,
    Right(
        group="discovery.k8s.io",
        resource="endpointslices",
        verbs=("list", "watch"),
        why="know the backends of each service, and whether one of them is on this node",
    ),
    Right(group="", resource="nodes", verbs=("get",), why="warn when the kubelet took a virtual IP for the node's own"),
    _EVENTS,
)
"""The permissions across the cluster to follow Services of type LoadBalancer."""


READ_POOLS_RIGHT = Right(
    group="",
    resource="configmaps",
    verbs=("list", "watch"),
    why="read the pools",
    names=(CONFIG_MAP, *OTHER_CONFIG_MAPS),
)

#: The permissions in the namespace of the pools to give Services addresses.
POOL_RIGHTS = (
    READ_POOLS_RIGHT,
    Right(
        group="",
        resource="configmaps",
        verbs=("get", "update"),
        why="reserve an address before a service gets it, so that no other one does",
        names=(RESERVATIONS,),
    ),
)

#: The permissions for MetalLB's resources. They are cluster-wide, so they still apply if the manifest moves to another
#: namespace.
METALLB_KIND_RIGHTS = tuple(
    Right(group="metallb.io", resource=it, verbs=("list", "watch"), why="read pools, advertisements and peers")
    for it in ("ipaddresspools", "l2advertisements", "bgpadvertisements", "bgppeers", "bfdprofiles", "communities")
)

#: The permissions in MetalLB's namespace.
METALLB_RIGHTS = (
    Right(group="", resource="configmaps", verbs=("list", "watch"), why="read the format of MetalLB before 0.13"),
    Right(group="", resource="secrets", verbs=("list", "watch"), why="read the passwords of peers"),
)

#: The permission across the cluster that the `namespaceSelectors` of pools need.
NAMESPACE_RIGHT = Right(group="", resource="namespaces", verbs=("list", "watch"), why="know their labels")

#: The permissions across the cluster to list the addresses of each namespace in its ConfigMap.
LIST_RIGHTS = (
    Right(
        group="",
        resource="configmaps",
        verbs=("list", "watch", "get", "patch"),
        why="list the addresses of each namespace, for the Pods of a Deployment",
        names=("plndr",),
    ),
    Right(group="", resource="configmaps", verbs=("create",), why="make that ConfigMap where there is none"),
)

#: The permissions across the cluster of a cloud provider that serves no Service itself.
CLOUD_PROVIDER_RIGHTS = (_SERVICES, _STATUS, _EVENTS, *NODE_RIGHTS, NAMESPACE_RIGHT, *LIST_RIGHTS)


def rules(rights: Iterable[Right]) -> Sequence[dict[str, object]]:
    """Return permissions as the rules of a Role or ClusterRole."""
    return [right.rule() for right in rights]
