"""Watches the Kubernetes objects that define address pools: kubevip's ConfigMaps, and MetalLB's objects.

An address pool is a range of addresses for Services of type LoadBalancer. The plugins that allocate or announce those
addresses run `PoolMaps`. It keeps each kind of object in a `Reflector` (a list-and-watch cache), parses all objects
again after each change, and passes the resulting `Pools` to a callback.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import Event, create_task_group, sleep

from kubevip import in_background
from kubevip_k8s import fields
from kubevip_k8s._cache.reflector import Reflector
from kubevip_k8s._resources import CONFIG_MAPS, NAMESPACES, SECRETS
from kubevip_k8s.options import MANIFEST_POOLS
from kubevip_k8s.pools import METALLB, LastValid, labels_of, read_pools

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from random import Random

    from kubevip_k8s._api import Api, JsonObject
    from kubevip_k8s._resources import Resource
    from kubevip_k8s.options import PoolPlaces
    from kubevip_k8s.pools import Pools

#: Changes of MetalLB's objects are batched for this long, so that a new pool is not seen without its advertisement.
GATHER_SECONDS = 0.3
#: Longer YAML is parsed in a thread, because parsing it on the event loop could delay the election's heartbeats.
_MAX_INLINE_CHARACTERS = 2000


class PoolMaps:
    """Watches the ConfigMaps and MetalLB objects that `options` names.

    Some released manifests grant no permission to read `kubevip-pools`. If other ConfigMaps are configured too, a
    forbidden `kubevip-pools` is treated as absent. So are MetalLB's ConfigMaps and Secrets, because a tool that moves a
    manifest to another namespace also moves the permissions.

    :param recall: returns the saved copy of a collection by its path, for a start without the API.
    """

    def __init__(
        self,
        api: Api,
        options: PoolPlaces,
        rng: Random,
        recall: Callable[[str], tuple[str, Mapping[fields.Key, Any]] | None] = lambda path: None,  # Any: JSON
    ) -> None:
        def follow(resource: Resource, namespace: str | None, **more: Any) -> Reflector[JsonObject]:
            def recall_copy() -> tuple[str, Mapping[fields.Key, Any]] | None:
                # No copy is saved of a collection that counts as absent. A watch from version "0" sends all objects.
                may_be_absent = more.get("is_optional") or more.get("is_custom")
                was_absent = may_be_absent and any(recall(it.path) is not None for it in self._own)
                return recall(reflector.path) or (("0", {}) if was_absent else None)

            reflector: Reflector[JsonObject] = Reflector(
                api,
                resource,
                keep=partial(_kept, resource),
                rng=rng,
                namespace=namespace,
                recall=recall_copy,
                **more,
            )
            return reflector

        self._own = [
            follow(
                CONFIG_MAPS,
                options.namespace,
                field_selector=f"metadata.name={name}",
                is_optional=name == MANIFEST_POOLS and len(options.config_maps) > 1,
            )
            for name in options.config_maps
        ]
        self._metallb: list[Reflector[JsonObject]] = []
        if options.metallb is not None:
            self._metallb = [
                *(follow(resource, options.metallb, is_custom=True) for resource in METALLB),
                follow(CONFIG_MAPS, options.metallb, is_optional=True),
                follow(SECRETS, options.metallb, field_selector="type=kubernetes.io/basic-auth", is_optional=True),
            ]
        self._namespaces = follow(NAMESPACES, None)
        self._changed = Event()
        self._last_valid = LastValid()  # keeps a pool usable after an invalid edit

    @property
    def reflectors(self) -> Sequence[Reflector[JsonObject]]:
        """All watched caches. Namespaces are listed only if a pool selects them by their labels."""
        return *self._own, *self._metallb, self._namespaces

    @property
    def problem(self) -> str:
        """Why the pools may be out of date, or "" if all watches work."""
        return next((it.problem for it in self.reflectors if it.problem), "")

    async def run(self, on_pools: Callable[[Pools], None]) -> None:
        """Call `on_pools` once all objects have been listed, and again after each change, until cancelled."""
        needed = [*self._own, *self._metallb]
        async with create_task_group() as tg:
            for reflector in needed:
                tg.start_soon(reflector.run, self._note_change)
            while True:
                await self._changed.wait()
                await sleep(GATHER_SECONDS if self._metallb else 0)
                self._changed = Event()
                if not all(it.synced.value for it in needed):
                    continue
                pools = await self._read()
                if pools.needs_namespaces and self._namespaces not in needed:
                    needed.append(self._namespaces)
                    tg.start_soon(self._namespaces.run, self._note_change)
                else:
                    on_pools(pools)

    def _note_change(self, changes: object) -> None:
        self._changed.set()

    async def _read(self) -> Pools:
        own = [found for it in self._own for found in it.objects.values()]
        metallb = [found for it in self._metallb for found in it.objects.values()]
        namespaces = {name: labels_of(it, "metadata", "labels") for (_, name), it in self._namespaces.objects.items()}
        read = partial(read_pools, *own, metallb=metallb, namespaces=namespaces, last_valid=self._last_valid)
        data = (item for it in (*own, *metallb) for item in labels_of(it, "data").items())
        is_long = sum(len(text) for key, text in data if key.startswith(("pool-", "config"))) > _MAX_INLINE_CHARACTERS
        return await in_background(read) if is_long else read()


def _kept(resource: Resource, found: JsonObject) -> JsonObject:
    """Return an object with its kind, which the items of a list lack, and without its status and annotations."""
    metadata = fields.inner(found, "metadata")
    data = fields.inner(found, "data")
    return {
        "apiVersion": resource.api_version,
        "kind": resource.kind,
        "metadata": {key: metadata[key] for key in ("namespace", "name", "uid", "labels") if key in metadata},
        "spec": found.get("spec"),
        "data": {"password": data.get("password")} if resource is SECRETS else dict(data),
    }
