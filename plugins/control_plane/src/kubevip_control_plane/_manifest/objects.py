"""The objects that `kubevip manifest` prints, in the order in which to apply them."""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING

from kubevip_control_plane._manifest.configuration import (
    CONTROL_PLANE_LEASE,
    GROUP_SECRET,
    PROVIDER_LEASE,
    SERVICES_LEASE,
    configuration,
)
from kubevip_control_plane._manifest.parts import (
    ACCOUNT,
    CONFIG_MAP,
    CONTROL_PLANE,
    NAMESPACE_LEASE,
    SERVICES,
    STATIC_POD,
    STATIC_POD_USER,
    Installation,
)
from kubevip_control_plane._manifest.pod import (
    CONFIGURATION,
    DIGEST,
    Json,
    config_map_spec,
    control_plane_spec,
    services_spec,
    static_spec,
)
from kubevip_control_plane._manifest.pools import CONFIG_MAP as POOLS
from kubevip_control_plane._manifest.pools import RESERVATIONS, pool_data
from kubevip_control_plane._manifest.rights import (
    LIST_RIGHTS,
    METALLB_KIND_RIGHTS,
    METALLB_RIGHTS,
    NAMESPACE_RIGHT,
    NODE_RIGHTS,
    POOL_RIGHTS,
    SERVICE_RIGHTS,
    Right,
    any_lease_rights,
    config_map_rights,
    election_rights,
    group_rights,
    rules,
    takeover_rights,
)
from kubevip_control_plane._manifest.text import render
from kubevip_control_plane._manifest.wanted import ElectionKind, ManifestOptions

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


def pod(wanted: ManifestOptions) -> list[Json]:
    """Return a static Pod for a node of the control plane; it needs no API server to start."""
    made = _object("v1", "Pod", wanted, STATIC_POD)
    if wanted.vips:
        made["metadata"]["annotations"] = {CONFIGURATION: render(configuration(wanted)), **wanted.annotations}
    return [made | {"spec": static_spec(wanted)}]


def daemonset(wanted: ManifestOptions) -> list[Json]:
    """Return the objects that run kubevip on every node of the control plane; for Services alone, on every node."""
    part = SERVICES if wanted.is_services and not wanted.vips else CONTROL_PLANE
    objects: list[Json] = []
    annotations = wanted.annotations
    if wanted.needs_account:
        objects += [_account(wanted, part), *_roles(wanted, part)]
    elif wanted.checks_with_token:
        objects.append(_account(wanted, part))
    if wanted.finds_nodes:
        objects.append(_named("Secret", GROUP_SECRET, wanted, part))
    if wanted.has_configuration:
        text = render(configuration(wanted))
        objects.append(_object("v1", "ConfigMap", wanted, part) | {"data": {"config.yaml": text}})
        annotations |= {DIGEST: sha256(text.encode()).hexdigest()[:8]}  # a changed configuration triggers a rollout
    spec: Json = {
        "selector": {"matchLabels": part.labels},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}},
        "template": {
            "metadata": {"labels": part.labels, **({"annotations": annotations} if annotations else {})},
            "spec": services_spec(wanted) if part is SERVICES else control_plane_spec(wanted),
        },
    }
    return [*objects, *_pools(wanted, part), _object("apps/v1", "DaemonSet", wanted, part) | {"spec": spec}]


def deployment(wanted: ManifestOptions) -> list[Json]:
    """Return the objects that hold the addresses of one namespace's services, as its ConfigMap lists them."""
    spec: Json = {
        "replicas": wanted.replicas,
        "selector": {"matchLabels": CONFIG_MAP.labels},
        # No surge: if every node already runs a Pod, an extra Pod cannot be scheduled.
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}},
        "template": {"metadata": {"labels": CONFIG_MAP.labels}, "spec": config_map_spec(wanted)},
    }
    rights = (*election_rights(NAMESPACE_LEASE), *config_map_rights(wanted.config_map))
    return [
        _account(wanted, CONFIG_MAP),
        *_role(wanted, CONFIG_MAP, rights),
        _object("apps/v1", "Deployment", wanted, CONFIG_MAP) | {"spec": spec},
    ]


def rbac(wanted: ManifestOptions) -> list[Json]:
    """Return the service account, with permissions for all Services and for the Leases of the elections.

    Raft needs no Lease permissions, because a group that raft elects also holds the addresses of Services.
    """
    roles: Sequence[Json] = _role(wanted, ACCOUNT, _rights_to_services(wanted), is_cluster_wide=True)
    if wanted.election is ElectionKind.K8S:
        roles = _service_roles(wanted, ACCOUNT, (CONTROL_PLANE_LEASE,))
    elif wanted.gives_addresses:
        roles = (*_role(wanted, ACCOUNT, POOL_RIGHTS), *roles)
    return [_account(wanted, ACCOUNT), *roles, *_pools(wanted, ACCOUNT)]


def static_pod_rights(namespace: str) -> list[Json]:
    """Return the roles of `rbac`, bound to the user in the client certificate of a static Pod."""
    wanted = ManifestOptions(election=ElectionKind.K8S, namespace=namespace, image="none", is_services=True)
    user = {"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": STATIC_POD_USER.name}
    roles = _service_roles(wanted, STATIC_POD_USER, (CONTROL_PLANE_LEASE,))
    return [it | {"subjects": [user]} if "subjects" in it else it for it in roles]


def _account(wanted: ManifestOptions, part: Installation) -> Json:
    return _object("v1", "ServiceAccount", wanted, part)


def _roles(wanted: ManifestOptions, part: Installation) -> tuple[Json, ...]:
    """Return a DaemonSet's roles and bindings: for the Leases of its elections, and for Services if it serves them."""
    leases = (CONTROL_PLANE_LEASE,) if part is CONTROL_PLANE and wanted.election is ElectionKind.K8S else ()
    if wanted.is_services:
        return _service_roles(wanted, part, leases, follows_nodes=True)
    return _role(wanted, part, election_rights(*leases))


def _service_roles(
    wanted: ManifestOptions, part: Installation, leases: Sequence[str], *, follows_nodes: bool = False
) -> tuple[Json, ...]:
    """Return the roles and bindings for serving Services, and for electing by their Leases and by `leases`.

    With raft, the nodes take the Lease over from older Pods that use the same service account and elect by that Lease.
    """
    is_raft = wanted.election is ElectionKind.RAFT
    to_elect = takeover_rights(SERVICES_LEASE) if is_raft else election_rights(*leases, SERVICES_LEASE)
    if wanted.election is ElectionKind.ANYCAST:
        to_elect = election_rights(PROVIDER_LEASE) if wanted.gives_addresses else ()
    # In a roll-out from raft to another election, the old Pods have to record in the Secret that they have stopped.
    may_follow_raft = follows_nodes and not wanted.vips
    in_namespace = (
        *(any_lease_rights() if wanted.is_local_policy else to_elect),
        *(group_rights(GROUP_SECRET) if wanted.finds_nodes or may_follow_raft else ()),
        *(POOL_RIGHTS if wanted.gives_addresses else ()),
    )
    to_serve = _rights_to_services(wanted, follows_nodes=follows_nodes or wanted.routing is not None)
    return (
        *(_role(wanted, part, in_namespace) if in_namespace else ()),
        *_role(wanted, part, to_serve, is_cluster_wide=True),
    )


def _rights_to_services(wanted: ManifestOptions, *, follows_nodes: bool = False) -> tuple[Right, ...]:
    return (
        *SERVICE_RIGHTS,
        *(NODE_RIGHTS if follows_nodes or wanted.gives_addresses else ()),
        *((NAMESPACE_RIGHT,) if wanted.gives_addresses else ()),
        *(METALLB_KIND_RIGHTS if wanted.metallb is not None else ()),
        *(LIST_RIGHTS if wanted.has_namespace_lists else ()),
    )


def _pools(wanted: ManifestOptions, part: Installation) -> Iterator[Json]:
    """Yield the cloud provider's ConfigMaps, and its role and binding in MetalLB's namespace."""
    for it in _role(wanted, part, METALLB_RIGHTS) if wanted.metallb is not None else ():
        name = f"{part.cluster_wide(wanted.namespace)}-metallb"
        binding = {"roleRef": it["roleRef"] | {"name": name}} if "roleRef" in it else {}
        yield it | {"metadata": it["metadata"] | {"name": name, "namespace": wanted.metallb}} | binding
    if wanted.gives_addresses:
        yield _named("ConfigMap", RESERVATIONS, wanted, part)
    if wanted.pools:
        yield _named("ConfigMap", POOLS, wanted, part) | {"data": pool_data(wanted.pools)}


def _named(kind: str, name: str, wanted: ManifestOptions, part: Installation) -> Json:
    """Return an object without data, so that applying it again keeps the data that kubevip has written."""
    made = _object("v1", kind, wanted, part)
    made["metadata"]["name"] = name
    return made


def _role(
    wanted: ManifestOptions, part: Installation, rights: Sequence[Right], *, is_cluster_wide: bool = False
) -> tuple[Json, Json]:
    kind = "ClusterRole" if is_cluster_wide else "Role"
    group = "rbac.authorization.k8s.io"
    role: Json = _object(f"{group}/v1", kind, wanted, part) | {"rules": list(rules(rights))}
    binding = _object(f"{group}/v1", f"{kind}Binding", wanted, part) | {
        "roleRef": {"apiGroup": group, "kind": kind, "name": role["metadata"]["name"]},
        "subjects": [{"kind": "ServiceAccount", "name": part.name, "namespace": wanted.namespace}],
    }
    return role, binding


def _object(version: str, kind: str, wanted: ManifestOptions, part: Installation) -> Json:
    metadata: Json = {"name": part.name, "namespace": wanted.namespace, "labels": part.labels}
    if kind.startswith("Cluster"):
        metadata = {"name": part.cluster_wide(wanted.namespace), "labels": part.labels}
    return {"apiVersion": version, "kind": kind, "metadata": metadata}
