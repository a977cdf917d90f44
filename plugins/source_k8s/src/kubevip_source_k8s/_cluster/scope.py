"""Reads the Services of one namespace, or of all, and their endpoints.

The Kubernetes source makes one `Scope` for each configured namespace. Each collection is kept in a `Reflector`, a
list-and-watch cache. Endpoints are listed only once a Service needs them, because a large cluster has very many. Until
they arrive, the address request of such a Service (the addresses and ports that it asks for) waits in the scope.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, create_task_group, move_on_after

from kubevip import Latest
from kubevip_k8s import SERVICES
from kubevip_source_k8s._cluster.disk_cache import make_cached_reflector
from kubevip_source_k8s._config import EndpointsFrom
from kubevip_source_k8s._objects.kept import ENDPOINTS_BY, kept_service, kept_service_with_labels
from kubevip_source_k8s._objects.settings import PLACES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from random import Random

    from kubevip import Problem
    from kubevip_k8s import Api, Change, JsonObject, Reflector
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._cluster.disk_cache import DiskCache
    from kubevip_source_k8s._config import K8sSourceConfig
    from kubevip_source_k8s._objects.kept import EndpointList
    from kubevip_source_k8s._objects.request import AddressRequest

    OnEndpoints = Callable[[Sequence[Change[EndpointList]]], None]

log = logging.getLogger("kubevip.k8s")

#: Failures other than refusals wake no task, so they are polled at this interval.
POLL_SECONDS = 1.0


class Scope:
    """One namespace, or the whole cluster. Scopes are read separately, so a forbidden scope delays no other scope.

    With `endpoints: auto`, the scope tries EndpointSlices first, and Endpoints if the server refuses EndpointSlices. It
    keeps the kind that it lists first for as long as the source runs.

    :param namespace: None means all namespaces.
    """

    def __init__(
        self, api: Api, config: K8sSourceConfig, namespace: str | None, rng: Random, disk_cache: DiskCache | None
    ) -> None:
        needs_labels = config.pools is not None and config.pools.metallb is not None
        self.services: Reflector[JsonObject] = make_cached_reflector(
            api, SERVICES, kept_service_with_labels if needs_labels else kept_service, rng, disk_cache, namespace
        )
        kinds = ENDPOINTS_BY.values() if config.endpoints is EndpointsFrom.AUTO else [ENDPOINTS_BY[config.endpoints]]
        #: The reflectors of endpoints that may still be chosen, each with the name of its kind.
        self._kinds: dict[Reflector[EndpointList], str] = {
            make_cached_reflector(api, resource, kept, rng, disk_cache, namespace): resource.kind
            for resource, kept in kinds
        }
        self._runs: dict[Reflector[EndpointList], CancelScope] = {}  # cancels each of these reflectors
        self._disk_cache = disk_cache
        self.needs_endpoints = Latest(False)
        """Whether any Service has ever depended on endpoints; until then they are not listed."""
        self.has_endpoints = Latest(False)
        """Whether the endpoints have been listed."""
        self.waiting: dict[Key, AddressRequest] = {}
        """Requests that wait for the first list of endpoints; until then their Services stay as they were."""
        self._where = f"in namespace {namespace}" if namespace is not None else "of the cluster"

    @property
    def reflectors(self) -> tuple[Reflector[Any], ...]:  # Any: the kept form differs by kind
        """The reflectors of Services, and of the kinds of endpoints that may still be used."""
        return self.services, *self._kinds

    @property
    def endpoints_refusal(self) -> str:
        """Why the server refuses every kind of endpoints; "" if it does not."""
        refusals = [it.refusal.value for it in self._kinds]
        return refusals[0] if all(refusals) else ""

    @property
    def is_ready(self) -> bool:
        """Whether the Services and the needed endpoints are listed, or may not be read."""
        is_listed = self.services.synced.value or bool(self.services.refusal.value)
        return is_listed and (not self.waiting or bool(self.endpoints_refusal))

    def wait(self, key: Key, request: AddressRequest) -> None:
        """Keep the request of a Service until its endpoints are known."""
        self.waiting[key] = request
        self.needs_endpoints.set(True)

    async def follow_endpoints(self, on_changes: OnEndpoints) -> None:
        """Report the changes of endpoints from when they are needed, until cancelled."""
        await self.needs_endpoints.wait_until(bool)
        self._runs = {it: CancelScope() for it in self._kinds}
        first = next(iter(self._kinds))

        async def follow(reflector: Reflector[EndpointList]) -> None:
            with self._runs[reflector]:
                while reflector is not first and not self._may_replace(first, reflector):
                    with move_on_after(POLL_SECONDS):
                        await first.refusal.wait_until(bool)
                await reflector.run(partial(self._on_endpoints, reflector, on_changes))

        async with create_task_group() as tg:
            for each in self._runs:
                tg.start_soon(follow, each)

    def _may_replace(self, first: Reflector[EndpointList], second: Reflector[EndpointList]) -> bool:
        """Return whether the first kind is refused, or the server is unreachable and the second has a saved copy."""
        has_copy = self._disk_cache is not None and self._disk_cache.recall(second.path) is not None
        return bool(first.refusal.value or (first.problem and has_copy))

    def _on_endpoints(
        self, reflector: Reflector[EndpointList], on_changes: OnEndpoints, changes: Sequence[Change[EndpointList]]
    ) -> None:
        """Pass changes on. The first kind of endpoints that delivers is chosen, and the other kind is stopped."""
        if reflector not in self._kinds:
            return
        for other in self._kinds.keys() - {reflector}:
            if other.problem:
                log.info("follows %s instead of %s", reflector.path, other.path)
            del self._kinds[other]
            self._runs[other].cancel()
        if reflector.synced.value and not self.has_endpoints.value:
            self.has_endpoints.set(True)
        on_changes(changes)

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for each collection that may not be read."""
        unseen = "changes of them are not seen"
        why = self.services.refusal.value
        if why:
            yield self._problem(SERVICES.kind, unseen if self.services.synced.value else "they get no addresses", why)
        # If no Service waits for endpoints, they only affect the preference of BGP routes, so a refusal is no problem.
        why = self.endpoints_refusal
        if why and (self.has_endpoints.value or self.waiting):
            outcome = unseen if self.has_endpoints.value else "Services that depend on them are left out"
            yield self._problem(next(iter(self._kinds.values())), outcome, why)

    def _problem(self, kind: str, outcome: str, why: str) -> Problem:
        return PLACES.problem(f"{kind}s {self._where} cannot be read, so {outcome}: {why}")
