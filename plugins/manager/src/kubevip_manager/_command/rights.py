"""Asks the API server whether the Pod's role grants the permissions that the enabled features need.

`kubevip manager` runs this check before it starts the daemon in a Pod that was written for kube-vip. The features are
named after kube-vip's settings, such as `cp_enable`, and are read from the configuration generated from those settings.

Without a permission, the Pod would look healthy but serve nothing, and the rollout would continue to the next node. An
unreachable API server does not prevent the start, because the server may need the control plane's virtual IP to come
up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import anyio

from kubevip import Section, structure
from kubevip.errors import NotPermittedError
from kubevip_k8s import (
    ENDPOINT_SLICES,
    ENDPOINTS,
    LEASES,
    NODES,
    SERVICES,
    ApiError,
    Forbidden,
    NotFound,
    as_mapping,
    open_api,
)
from kubevip_k8s.fields import inner, key_of, text
from kubevip_k8s.leases import lease_in_use, parse_lease_name
from kubevip_k8s.pools import asks_for_dhcp, is_for_class
from kubevip_manager._config import ManagerConfig

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from kubevip_k8s import Api, JsonObject, Resource
    from kubevip_k8s.leases import LeaseName

    Document = Mapping[str, Any]  # Any: YAML

REQUEST_SECONDS = 10.0
_REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
_WATCH_VERBS = ("list", "watch")
_MAX_NAMED = 5


class Right(NamedTuple):
    """Permission for one verb. An empty `namespace` means all namespaces, and an empty `name` all objects."""

    verb: str
    resource: Resource
    namespace: str = ""
    name: str = ""
    subresource: str = ""

    def __str__(self) -> str:
        what = "/".join(filter(None, (self.resource.plural, self.subresource)))
        return " ".join(filter(None, (self.verb, what, self.name, self.namespace and f"in namespace {self.namespace}")))


class Requirement(NamedTuple):
    """The permissions that a feature needs: all of `rights`, or else all of `alternative` if that is not empty."""

    feature: str
    rights: tuple[Right, ...]
    alternative: tuple[Right, ...] = ()


def check_rights(document: Document) -> None:
    """Check the role against a configuration of `kubevip manager`. Pass if the API server does not answer.

    :raises NotPermittedError: permissions are missing; the message names them and their features.
    """

    async def ask() -> list[str]:
        config = structure(Section(provider="manager", data=document["sources"]["manager"]), ManagerConfig)
        async with open_api(config.access) as api:
            return await find_missing_rights(api, document)

    if any(_settings_requirements(document)) and (missing := anyio.run(ask)):
        more = f"; and {len(missing) - _MAX_NAMED} more" if len(missing) > _MAX_NAMED else ""
        raise NotPermittedError(f"add permissions to the Pod's role: {'; '.join(missing[:_MAX_NAMED])}{more}")


async def find_missing_rights(api: Api, document: Document) -> list[str]:
    """Return a description of each requirement that the API server denies."""
    role = _Role(api)
    missing = dict[tuple[Right, ...], str]()

    async def check(needs: Iterable[Requirement]) -> None:
        for need in needs:
            refused = await role.refused(need.rights)
            if refused and (not need.alternative or await role.refused(need.alternative)):
                missing.setdefault(refused, f"{', '.join(map(str, refused))} (for {need.feature})")

    try:
        await check(_settings_requirements(document))
        if "k8s" in document["sources"]:
            await check(await _all_service_requirements(api, document))
    except ApiError:  # the daemon reports it
        pass
    return list(missing.values())


def _rights(resource: Resource, verbs: Sequence[str], namespace: str = "") -> tuple[Right, ...]:
    return tuple(Right(verb, resource, namespace) for verb in verbs)


def _lease_requirement(feature: str, lease: LeaseName) -> Requirement:
    """Return the permissions for a Lease election. Like kube-vip, it works without list and watch."""
    return Requirement(
        feature, tuple(Right(it, LEASES, lease.namespace, lease.name) for it in ("get", "update", "create"))
    )


def _settings_requirements(document: Document) -> Iterator[Requirement]:
    """Yield the requirements that follow from the configuration alone."""
    manager = document["sources"]["manager"]
    source = document["sources"].get("k8s")
    for lease in manager.get("leases", ()):
        yield _lease_requirement("cp_enable", parse_lease_name(lease))
    if "balance" in manager:
        yield Requirement("lb_enable", _rights(NODES, _WATCH_VERBS))
    if manager.get("nodeLabels"):
        patching = (*_WATCH_VERBS, "patch")
        updating = (*_WATCH_VERBS, "get", "update")
        yield Requirement("enable_node_labeling", _rights(NODES, patching), _rights(NODES, updating))
    if source is not None:
        yield Requirement("svc_enable", _rights(SERVICES, _WATCH_VERBS, *source.get("namespaces", ())))
        lease = manager["services"].get("lease")
        if lease:
            yield _lease_requirement("svc_enable", parse_lease_name(lease))
        if "peerAnnotations" in source:
            yield Requirement("annotation", _rights(NODES, _WATCH_VERBS))


async def _all_service_requirements(api: Api, document: Document) -> list[Requirement]:
    """Return the requirements of the existing Services, because a role may be bound only in their namespaces."""
    source = document["sources"]["k8s"]
    needs = list[Requirement]()
    (scope,) = source.get("namespaces", ("",))

    def add(item: object) -> None:
        service = as_mapping(item)
        if is_for_class(service, source["loadBalancerClass"], only_class=source["onlyClass"]):
            needs.extend(_service_requirements(service, scope, document))

    await api.request("GET", SERVICES.path(scope or None), timeout_seconds=REQUEST_SECONDS, each=add)
    future_service = {"metadata": {"namespace": scope}}  # stands in if no Service exists yet
    return needs or list(_service_requirements(future_service, scope, document))


def _service_requirements(service: JsonObject, scope: str, document: Document) -> Iterator[Requirement]:
    """Yield the requirements for serving one Service. `scope` is the watched namespace, or "" for all."""
    source = document["sources"]["k8s"]
    annotations = inner(service, "metadata", "annotations")
    namespace, name = key_of(service)
    uses_dhcp = asks_for_dhcp(service) and "agents" in document
    if source["writeStatus"] or uses_dhcp:
        updating = Right("update", SERVICES, namespace, subresource="status")
        yield Requirement("the status of Services", (Right("get", SERVICES, namespace), updating))
    if source["leasePerService"] and not name:
        yield Requirement("svc_election", _rights(LEASES, ("get", "update", "create"), namespace))
    elif source["leasePerService"]:
        lease = lease_in_use(namespace, name, text(annotations, "kube-vip.io/leaseName").strip())
        yield _lease_requirement("svc_election", lease)
        for further in document["elections"][source["election"]]["leases"] if uses_dhcp else ():
            yield _lease_requirement("addresses by DHCP", parse_lease_name(further))
    is_local = text(service, "spec", "externalTrafficPolicy") == "Local"
    if is_local or text(annotations, "kube-vip.io/egress").lower() == "true":
        slices = _rights(ENDPOINT_SLICES, _WATCH_VERBS, scope) if source["endpoints"] == "auto" else ()
        yield Requirement(f"the Pods of Service {namespace}/{name}", _rights(ENDPOINTS, _WATCH_VERBS, scope), slices)


class _Role:
    """Asks the API server what these credentials may do, and caches the answers.

    Wide permissions are checked first, so a typical role needs one request for each verb and resource.
    """

    def __init__(self, api: Api) -> None:
        self._api = api
        self._answers: dict[Right, bool] = {}

    async def refused(self, rights: Sequence[Right]) -> tuple[Right, ...]:
        """Return the permissions among `rights` that are missing.

        :raises ApiError: the API server does not answer.
        """
        return tuple([it for it in rights if not await self._has(it)])

    async def _has(self, right: Right) -> bool:
        for wider in (right._replace(namespace="", name=""), right._replace(name="")):
            if await self._review(wider):
                return True
        if right.verb != "create" or not right.name:
            return await self._review(right)
        try:  # an object that is there need not be created
            path = right.resource.path(right.namespace, right.name)
            await self._api.request("GET", path, timeout_seconds=REQUEST_SECONDS)
        except NotFound, Forbidden:
            return False
        return True

    async def _review(self, right: Right) -> bool:
        if right not in self._answers:
            asked = {**right._asdict(), "group": right.resource.group, "resource": right.resource.plural}
            body = {"spec": {"resourceAttributes": asked}}
            answer = await self._api.request("POST", _REVIEWS, body=body, timeout_seconds=REQUEST_SECONDS)
            self._answers[right] = inner(answer, "status").get("allowed") is True
        return self._answers[right]
