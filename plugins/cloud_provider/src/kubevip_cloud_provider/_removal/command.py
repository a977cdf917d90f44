"""`kubevip uninstall` removes what kubevip has left in a Kubernetes cluster after its manifest was deleted.

These traces are the fields that kubevip wrote into Services, its Leases, and its entries in each namespace's ConfigMap
of addresses. The module `traces` recognizes them, and this module sends the requests. The command needs no daemon, only
an administrator's kubeconfig.
"""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from anyio import run

from kubevip.errors import KubevipError
from kubevip_cloud_provider._allocation import entries
from kubevip_cloud_provider._cluster.kubeconfig import add_kubeconfig_options, find_kubeconfig
from kubevip_cloud_provider._removal import traces
from kubevip_k8s import (
    CONFIG_MAPS,
    LEASES,
    MERGE_PATCH,
    PODS,
    SERVICES,
    Access,
    Conflict,
    NotFound,
    Refused,
    Resource,
    as_mapping,
    open_api,
)
from kubevip_k8s.fields import key_of, text, version_of

if TYPE_CHECKING:
    import argparse
    from collections.abc import Awaitable, Callable

    from kubevip_k8s import Api, JsonObject

REQUEST_SECONDS = 30.0
PAGE_OBJECTS = 250
#: The maximum number of attempts on an object that another program keeps changing.
MAX_ATTEMPTS = 5

#: The field manager of the fields that remain. If it were "kubevip", a later installation would remove them.
_MANAGER = "kubevip-uninstall"
_DAEMON_SETS = Resource(group="apps", plural="daemonsets", kind="DaemonSet")
#: The workloads of the manifests for Services. Any other manifest serves them only if it has a ClusterRole.
_FOR_SERVICES = (
    "app.kubernetes.io/name=kubevip,"
    "app.kubernetes.io/instance in (kubevip-services,kubevip-configmap,kubevip-cloud-provider)"
)
_ROLES = Resource(group="rbac.authorization.k8s.io", plural="clusterroles", kind="ClusterRole", is_namespaced=False)


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the options."""
    parser.add_argument("--dry-run", action="store_true", help="only list the objects that the command would change")
    parser.add_argument(
        "--keep-addresses",
        action="store_true",
        help=(
            "keep each Service's addresses for the next load balancer: leave them in the status, and write them "
            "into the annotation kube-vip.io/loadbalancerIPs if the Service requests no address"
        ),
    )
    add_kubeconfig_options(parser)


def run_uninstall(args: argparse.Namespace) -> int:
    """Remove the traces, and print a line for each object."""

    async def uninstall() -> int:
        async with open_api(Access(kubeconfig=find_kubeconfig(args), context=args.context)) as api:
            return await Removal(api, keeps_addresses=args.keep_addresses, is_dry=args.dry_run).run()

    try:
        return run(uninstall)
    except (KubevipError, ValueError) as error:
        print(f"kubevip uninstall: {error}", file=sys.stderr)
        return 1


class Removal:
    """One pass over a cluster. It is safe to repeat, and continues if the server refuses to change an object."""

    def __init__(self, api: Api, *, keeps_addresses: bool, is_dry: bool) -> None:
        self._api = api
        self._keeps_addresses = keeps_addresses
        self._is_dry = is_dry
        self._changed = self._refused = 0

    async def run(self) -> int:
        """Remove all traces, and return the exit status.

        :raises KubevipError: kubevip still runs, or the server does not answer.
        """
        if not self._is_dry:
            await self._refuse_while_installed()
        for resource, clean, query in (
            (SERVICES, self._clean_service, {}),
            (LEASES, self._clean_lease, {}),
            (CONFIG_MAPS, self._clean_list, {"fieldSelector": f"metadata.name={entries.NAME}"}),
        ):
            for found in await self._list(resource, **query):
                await self._clean(resource, found, clean)
        if not self._changed and not self._refused:
            print("the cluster has no trace of kubevip")
        return 1 if self._refused else 0

    async def _refuse_while_installed(self) -> None:
        """Refuse to run while Pods could hold addresses, because deleting their Lease would cause a split brain."""
        for resource, selector in (
            (_DAEMON_SETS, _FOR_SERVICES),
            (_ROLES, "app.kubernetes.io/name=kubevip"),
            (PODS, _FOR_SERVICES),
        ):
            found = await self._list(resource, labelSelector=selector)
            if found:
                raise KubevipError(
                    f"{_name(resource, found[0])} is still there; first delete kubevip's manifest or chart, and wait "
                    "until its Pods have ended"
                )
        for lease in await self._list(LEASES):
            if traces.is_renewed(lease, datetime.now(UTC)):
                raise KubevipError(
                    f"{_name(LEASES, lease)} is held by a kubevip; first stop or replace its Pods, and wait until the "
                    "Lease has expired"
                )

    async def _list(self, resource: Resource, **query: str) -> list[JsonObject]:
        found: list[JsonObject] = []
        query["limit"] = str(PAGE_OBJECTS)
        while True:
            page = await self._api.request(
                "GET",
                resource.path(),
                query=query,
                timeout_seconds=REQUEST_SECONDS,
                each=lambda item: found.append(as_mapping(item)),
            )
            token = text(page, "metadata", "continue")
            if not token:
                return found
            query["continue"] = token

    async def _clean(
        self, resource: Resource, found: JsonObject, clean: Callable[[JsonObject], Awaitable[str]]
    ) -> None:
        """Call `clean` and print what it did. After a conflict, retry with the newer version of the object."""
        name = _name(resource, found)
        path = resource.path(*key_of(found))
        for attempt in range(1, MAX_ATTEMPTS + 1):
            try:
                now = found if attempt == 1 else await self._api.request("GET", path, timeout_seconds=REQUEST_SECONDS)
                done = await clean(now)
                if done:
                    self._changed += 1
                    print(f"{name}: {'would be ' if self._is_dry else ''}{done}")
            except NotFound:
                pass
            except Refused as error:
                if isinstance(error, Conflict) and attempt < MAX_ATTEMPTS:
                    continue
                self._refused += 1
                print(f"kubevip uninstall: {name}: {error}", file=sys.stderr)
            return

    async def _clean_service(self, service: JsonObject) -> str:
        key = key_of(service)
        is_changed = False
        if not self._keeps_addresses and (patch := traces.spec_patch(service)) is not None:
            service = await self._patch(SERVICES.path(*key), patch) or service
            is_changed = True
        patch = traces.status_patch(service, keeps_addresses=self._keeps_addresses)
        if patch is not None:
            await self._patch(SERVICES.path(*key, "status"), patch)
        return "cleaned" if is_changed or patch is not None else ""

    async def _clean_lease(self, lease: JsonObject) -> str:
        if not traces.is_left_lease(lease):
            return ""
        await self._delete(LEASES, lease)
        return "deleted"

    async def _clean_list(self, config_map: JsonObject) -> str:
        patch = traces.list_patch(config_map)
        if patch is None:
            return ""
        if traces.is_all_ours(config_map) and not text(patch, "data", entries.KEY):
            await self._delete(CONFIG_MAPS, config_map)
            return "deleted"
        await self._patch(CONFIG_MAPS.path(*key_of(config_map)), patch)
        return "cleaned"

    async def _patch(self, path: str, patch: JsonObject) -> JsonObject | None:
        """Return the object after the patch; None in a dry run."""
        if self._is_dry:
            return None
        query = {"fieldManager": _MANAGER}
        return await self._api.request(
            "PATCH", path, query=query, body=patch, content_type=MERGE_PATCH, timeout_seconds=REQUEST_SECONDS
        )

    async def _delete(self, resource: Resource, found: JsonObject) -> None:
        if not self._is_dry:
            body = {
                "kind": "DeleteOptions",
                "apiVersion": "v1",
                "preconditions": {"resourceVersion": version_of(found)},
            }
            await self._api.request("DELETE", resource.path(*key_of(found)), body=body, timeout_seconds=REQUEST_SECONDS)


def _name(resource: Resource, found: JsonObject) -> str:
    return f"{resource.kind} {'/'.join(filter(None, key_of(found)))}"
