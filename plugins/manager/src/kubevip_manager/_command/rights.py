"""Asks the API server whether the role grants what the features in use need.

Without a right the Pod would look well and serve nothing, and the roll-out would go on to the next node. A server that
gives no answer ends no start: the control plane's address may be needed to bring it up.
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

    Written = Mapping[str, Any]  # Any: YAML

REQUEST_SECONDS = 10.0
_REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
_FOLLOW = ("list", "watch")
_MOST_NAMED = 5


class Right(NamedTuple):
    """The right to one verb; without `namespace` in all namespaces, without `name` on all objects."""

    verb: str
    resource: Resource
    namespace: str = ""
    name: str = ""
    subresource: str = ""

    def __str__(self) -> str:
        what = "/".join(filter(None, (self.resource.plural, self.subresource)))
        return " ".join(filter(None, (self.verb, what, self.name, self.namespace and f"in namespace {self.namespace}")))


class Need(NamedTuple):
    """A feature works with all of `rights`, or else with all of `others` if there are any."""

    feature: str
    rights: tuple[Right, ...]
    others: tuple[Right, ...] = ()


def check_rights(written: Written) -> None:
    """Return if the role is enough for a configuration of `kubevip manager`, or if the server does not tell.

    :raises NotPermittedError: naming the missing rights, and their features.
    """

    async def ask() -> list[str]:
        config = structure(Section(provider="manager", data=written["sources"]["manager"]), ManagerConfig)
        async with open_api(config.access) as api:
            return await find_missing_rights(api, written)

    if any(_needs_of_settings(written)) and (missing := anyio.run(ask)):
        more = f"; and {len(missing) - _MOST_NAMED} more" if len(missing) > _MOST_NAMED else ""
        raise NotPermittedError(f"add rights to the Pod's role: {'; '.join(missing[:_MOST_NAMED])}{more}")


async def find_missing_rights(api: Api, written: Written) -> list[str]:
    """Return a phrase for each need that the server is known to refuse."""
    role, missing = _Role(api), dict[tuple[Right, ...], str]()

    async def check(needs: Iterable[Need]) -> None:
        for need in needs:
            if (refused := await role.refused(need.rights)) and (not need.others or await role.refused(need.others)):
                missing.setdefault(refused, f"{', '.join(map(str, refused))} (for {need.feature})")

    try:
        await check(_needs_of_settings(written))
        if "k8s" in written["sources"]:
            await check(await _needs_of_services(api, written))
    except ApiError:  # the daemon reports it
        pass
    return list(missing.values())


def _rights(resource: Resource, verbs: Sequence[str], namespace: str = "") -> tuple[Right, ...]:
    return tuple(Right(verb, resource, namespace) for verb in verbs)


def _need_of_lease(feature: str, lease: LeaseName) -> Need:
    """Return the need of an elector. It does without list and watch, as kube-vip does."""
    return Need(feature, tuple(Right(it, LEASES, lease.namespace, lease.name) for it in ("get", "update", "create")))


def _needs_of_settings(written: Written) -> Iterator[Need]:
    own, source = written["sources"]["manager"], written["sources"].get("k8s")
    for lease in own.get("leases", ()):
        yield _need_of_lease("cp_enable", parse_lease_name(lease))
    if "balance" in own:
        yield Need("lb_enable", _rights(NODES, _FOLLOW))
    if own.get("nodeLabels"):
        patching, updating = (*_FOLLOW, "patch"), (*_FOLLOW, "get", "update")
        yield Need("enable_node_labeling", _rights(NODES, patching), _rights(NODES, updating))
    if source is not None:
        yield Need("svc_enable", _rights(SERVICES, _FOLLOW, *source.get("namespaces", ())))
        if lease := own["services"].get("lease"):
            yield _need_of_lease("svc_enable", parse_lease_name(lease))
        if "peerAnnotations" in source:
            yield Need("annotation", _rights(NODES, _FOLLOW))


async def _needs_of_services(api: Api, written: Written) -> list[Need]:
    """Return the needs of the Services that exist: a role may be bound in their namespaces alone."""
    source, needs = written["sources"]["k8s"], list[Need]()
    (scope,) = source.get("namespaces", ("",))

    def add(item: object) -> None:
        if is_for_class(service := as_mapping(item), source["loadBalancerClass"], only_class=source["onlyClass"]):
            needs.extend(_needs_of_service(service, scope, written))

    await api.request("GET", SERVICES.path(scope or None), timeout_seconds=REQUEST_SECONDS, each=add)
    return needs or list(_needs_of_service({"metadata": {"namespace": scope}}, scope, written))  # of the first to come


def _needs_of_service(service: JsonObject, scope: str, written: Written) -> Iterator[Need]:
    source, annotations = written["sources"]["k8s"], inner(service, "metadata", "annotations")
    namespace, name = key_of(service)
    is_leased = asks_for_dhcp(service) and "agents" in written
    if source["writeStatus"] or is_leased:
        updating = Right("update", SERVICES, namespace, subresource="status")
        yield Need("the status of Services", (Right("get", SERVICES, namespace), updating))
    if source["leasePerService"] and not name:
        yield Need("svc_election", _rights(LEASES, ("get", "update", "create"), namespace))
    elif source["leasePerService"]:
        lease = lease_in_use(namespace, name, text(annotations, "kube-vip.io/leaseName").strip())
        yield _need_of_lease("svc_election", lease)
        for further in written["elections"][source["election"]]["leases"] if is_leased else ():
            yield _need_of_lease("addresses by DHCP", parse_lease_name(further))
    is_local = text(service, "spec", "externalTrafficPolicy") == "Local"
    if is_local or text(annotations, "kube-vip.io/egress").lower() == "true":
        slices = _rights(ENDPOINT_SLICES, _FOLLOW, scope) if source["endpoints"] == "auto" else ()
        yield Need(f"the Pods of Service {namespace}/{name}", _rights(ENDPOINTS, _FOLLOW, scope), slices)


class _Role:
    """The answers of the server about these credentials. A usual role takes one question for each verb and resource."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._answers: dict[Right, bool] = {}

    async def refused(self, rights: Sequence[Right]) -> tuple[Right, ...]:
        """Return those of the rights that are missing.

        :raises ApiError: the server does not tell.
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
        except (NotFound, Forbidden):
            return False
        return True

    async def _review(self, right: Right) -> bool:
        if right not in self._answers:
            asked = {**right._asdict(), "group": right.resource.group, "resource": right.resource.plural}
            body = {"spec": {"resourceAttributes": asked}}
            answer = await self._api.request("POST", _REVIEWS, body=body, timeout_seconds=REQUEST_SECONDS)
            self._answers[right] = inner(answer, "status").get("allowed") is True
        return self._answers[right]
