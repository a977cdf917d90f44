"""Follows the ConfigMaps of address pools."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import create_task_group

from kubevip_k8s._copies.reflector import Reflector
from kubevip_k8s._resources import CONFIG_MAPS
from kubevip_k8s.options import MANIFEST_POOLS
from kubevip_k8s.pools import read_pools

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from kubevip_k8s._api import Api, JsonObject
    from kubevip_k8s.options import PoolOptions
    from kubevip_k8s.pools import Pools


class PoolMaps:
    """The ConfigMaps that `options` names.

    Released manifests grant no right to `kubevip-pools`. Beside others it counts as absent while it is forbidden.
    """

    def __init__(self, api: Api, options: PoolOptions, rng: Random) -> None:
        self._reflectors: list[Reflector[JsonObject]] = [
            Reflector(
                api,
                CONFIG_MAPS,
                keep=lambda config_map: config_map,
                rng=rng,
                namespace=options.namespace,
                field_selector=f"metadata.name={name}",
                is_optional=name == MANIFEST_POOLS and len(options.config_maps) > 1,
            )
            for name in options.config_maps
        ]

    @property
    def problem(self) -> str:
        """Why the pools may be old; "" if they are followed."""
        return next((it.problem for it in self._reflectors if it.problem), "")

    async def run(self, on_pools: Callable[[Pools], None]) -> None:
        """Call `on_pools` when all ConfigMaps were looked for, and after each change; runs until cancelled."""

        def read(_: object) -> None:
            if all(it.synced.value for it in self._reflectors):
                on_pools(read_pools(*(found for it in self._reflectors for found in it.objects.values())))

        async with create_task_group() as tg:
            for reflector in self._reflectors:
                tg.start_soon(reflector.run, read)
