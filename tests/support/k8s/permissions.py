"""The API requests that each manifest's Pods make, and the accounts that the manifests give them."""

from __future__ import annotations

import argparse
import copy
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import Any

from attrs import evolve, field, frozen

from kubevip_control_plane._manifest import objects as _objects
from kubevip_control_plane._manifest.command import configure, read_options
from kubevip_control_plane._manifest.wanted import ElectionKind, ManifestOptions
from kubevip_k8s import (
    CONFIG_MAPS,
    ENDPOINT_SLICES,
    ENDPOINTS,
    EVENTS,
    LEASES,
    NAMESPACES,
    NODES,
    SECRETS,
    SERVICES,
    Api,
    ApiError,
    Forbidden,
    Resource,
)
from kubevip_k8s.testing import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES

KINDS = {
    "Role": ROLES,
    "RoleBinding": ROLE_BINDINGS,
    "ClusterRole": CLUSTER_ROLES,
    "ClusterRoleBinding": CLUSTER_ROLE_BINDINGS,
}
_METHODS = {"get": "GET", "list": "GET", "create": "POST", "update": "PUT", "patch": "PATCH", "delete": "DELETE"}
WANTED = ManifestOptions(namespace="shop", image="kubevip")


def manifest(*arguments):
    """Return the objects by kind and name."""
    parser = argparse.ArgumentParser()
    configure(parser)
    objects = _objects.daemonset(read_options(parser.parse_args(["daemonset", "--services", *arguments])))
    return {(it["kind"], it["metadata"]["name"]): it for it in objects}


@frozen(kw_only=True)
class Call:
    """One request that the election or a source makes."""

    verb: str
    resource: Resource
    namespace: str | None = None
    name: str = ""
    subresource: str = ""
    selects: bool = field(default=False)

    async def by(self, api: Api) -> None:
        """Send the request; any refusal except for a missing right is ignored."""
        query = {"fieldSelector": f"metadata.name={self.name}"} if self.selects else {}
        path = self.resource.path(self.namespace, None if self.selects else self.name or None, self.subresource)
        try:
            if self.verb == "watch":
                async with api.watch(path, query=query, idle_seconds=1):
                    return
            body = {"metadata": {"name": self.name}} if self.verb in ("create", "update", "patch") else None
            kind = "application/merge-patch+json" if self.verb == "patch" else "application/json"
            method = "PUT" if self.verb == "create" and self.name else _METHODS[self.verb]
            await api.request(method, path, query=query, body=body, content_type=kind, timeout_seconds=1)
        except Forbidden:
            raise
        except ApiError:
            pass


def following(resource: Resource, namespace: str | None, name: str = "") -> list[Call]:
    return [
        Call(verb=verb, resource=resource, namespace=namespace, name=name, selects=bool(name))
        for verb in ("list", "watch")
    ]


def standing(namespace: str, lease: str) -> list[Call]:
    """Return the requests of the Lease election: `_elector`, `_watching`, and the last will."""
    named = [Call(verb=verb, resource=LEASES, namespace=namespace, name=lease) for verb in ("get", "update", "patch")]
    made = Call(verb="create", resource=LEASES, namespace=namespace)
    return [*named, made, *following(LEASES, namespace, lease)]


DEPLOYMENT = [
    *standing("shop", "plunder-lock"),
    *following(CONFIG_MAPS, "shop", "plndr"),
    *following(SERVICES, "shop"),
    Call(verb="patch", resource=SERVICES, namespace="shop", name="web", subresource="status"),
    *following(ENDPOINT_SLICES, "shop"),
    *following(ENDPOINTS, "shop"),  # in their place, where a cluster has no slices
    Call(verb="create", resource=EVENTS, namespace="shop"),
]
SERVING = [
    *standing("shop", "plndr-svcs-lock"),
    *following(SERVICES, None),
    *following(ENDPOINT_SLICES, None),
    Call(verb="patch", resource=SERVICES, namespace="elsewhere", name="web", subresource="status"),
    Call(verb="create", resource=EVENTS, namespace="elsewhere"),
    Call(verb="get", resource=NODES, name="n1"),
]
#: Pods with raft keep the record of their epoch, also while a roll-out replaces them with Pods of another election.
RECORDING = [Call(verb=verb, resource=SECRETS, namespace="shop", name="kubevip-services") for verb in ("get", "patch")]
#: The nodes elect among themselves: they take the Lease over from old Pods, which have the same account.
FINDING = [
    Call(verb="create", resource=LEASES, namespace="shop", name="plndr-svcs-lock"),
    *(call for call in SERVING if (call.verb, call.resource) != ("create", LEASES)),
    *RECORDING,
    *following(NODES, None),
]
RBAC = [*(call for call in standing("shop", "plndr-cp-lock") if call.verb != "create"), *SERVING]
RBAC_LOCAL = [
    *RBAC,
    *standing("shop", "plndr-svcs-lock-192.168.0.80"),
    *following(LEASES, "shop"),  # one watch for the Leases of all addresses
    Call(verb="delete", resource=LEASES, namespace="shop", name="plndr-svcs-lock-192.168.0.80"),  # of one that is gone
]
READING_POOLS = [
    *(call for name in ("kubevip-pools", "plndr", "kubevip") for call in following(CONFIG_MAPS, "shop", name)),
    *following(NAMESPACES, None),
]
ALLOCATING = [
    *standing("shop", "kubevip-cloud-provider"),
    *READING_POOLS,
    *(Call(verb=it, resource=CONFIG_MAPS, namespace="shop", name="kubevip-reservations") for it in ("get", "update")),
    *following(SERVICES, None),
    *following(NODES, None),
    *following(CONFIG_MAPS, None, "plndr"),
    *(Call(verb=it, resource=CONFIG_MAPS, namespace="elsewhere", name="plndr") for it in ("get", "patch")),
    *(Call(verb="create", resource=CONFIG_MAPS, namespace=it) for it in ("shop", "elsewhere")),
    Call(verb="patch", resource=SERVICES, namespace="elsewhere", name="web", subresource="status"),
    Call(verb="create", resource=EVENTS, namespace="elsewhere"),
]
BY_LEASE = evolve(WANTED, election=ElectionKind.K8S)
FOR_SERVICES = evolve(WANTED, is_services=True)
BESIDE_VIPS = evolve(FOR_SERVICES, election=ElectionKind.K8S, vips=(ip_address("192.168.0.75"),))
PER_NAMESPACE = _objects.per_namespace(evolve(BY_LEASE, is_services=True, uses_existing_pools=True))
PRINTED = {
    "cloud provider": ([it for it in PER_NAMESPACE if "cloud-provider" in it["metadata"]["name"]], ALLOCATING),
    "starboard": ([it for it in PER_NAMESPACE if "starboard" in it["metadata"]["name"]], READING_POOLS),
    "deployment": (_objects.deployment(WANTED), DEPLOYMENT),
    "daemonset": (_objects.daemonset(BY_LEASE), standing("shop", "plndr-cp-lock")),
    "daemonset for Services": (_objects.daemonset(FOR_SERVICES), FINDING),
    "daemonset for Services by Leases": (
        _objects.daemonset(evolve(FOR_SERVICES, election=ElectionKind.K8S)),
        [*SERVING, *RECORDING, *following(NODES, None)],
    ),
    "daemonset for Services beside virtual IPs": (_objects.daemonset(BESIDE_VIPS), [*RBAC, *following(NODES, None)]),
    "rbac": (_objects.rbac(BY_LEASE), RBAC),
    "rbac of the policy Local": (_objects.rbac(evolve(BY_LEASE, is_local_policy=True)), RBAC_LOCAL),
    "rbac beside raft": (_objects.rbac(WANTED), [call for call in SERVING if call.resource is not LEASES]),
}


def account_of(objects: Sequence[dict[str, Any]]) -> str:
    """Return the service account that the objects make."""
    (account,) = (str(it["metadata"]["name"]) for it in objects if it["kind"] == "ServiceAccount")
    return account


def without_one(objects: list[dict[str, Any]]) -> Iterator[tuple[str, list[dict[str, Any]]]]:
    """Yield the objects without one verb of one rule, for each of them."""
    for at, it in enumerate(objects):
        for number, rule in enumerate(it.get("rules", ())):
            for verb in rule["verbs"]:
                less = copy.deepcopy(objects)
                less[at]["rules"][number]["verbs"].remove(verb)
                yield f"{verb} {rule['resources'][0]} {rule.get('resourceNames', '')}", less
