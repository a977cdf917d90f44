"""Follows the ConfigMaps of address pools."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import create_task_group

from kubevip import Latest, Severity
from kubevip_k8s import CONFIG_MAPS, Reflector
from kubevip_k8s.pools import read_pools

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from kubevip_k8s import Api, Change, JsonObject
    from kubevip_starboard._config import StarboardConfig
    from kubevip_starboard._rules.ranges import Ranges


class PoolRanges:
    """The ranges of the pools in the ConfigMaps of a cluster; None until all have been looked for."""

    def __init__(self, api: Api, config: StarboardConfig, rng: Random) -> None:
        self.ranges: Latest[Ranges | None] = Latest(None)
        self._keys = [(config.namespace, name) for name in config.config_maps]
        self._found: tuple[str, ...] = ()
        self._reflectors = [
            Reflector(
                api,
                CONFIG_MAPS,
                keep=lambda config_map: config_map,
                namespace=namespace,
                field_selector=f"metadata.name={name}",
                rng=rng,
            )
            for namespace, name in self._keys
        ]

    @property
    def problems(self) -> tuple[str, ...]:
        """The problems of the pools, and why they may be old."""
        return (*(it.problem for it in self._reflectors if it.problem), *self._found)

    async def run(self) -> None:
        """Follow the ConfigMaps until cancelled."""
        async with create_task_group() as tg:
            for reflector in self._reflectors:
                tg.start_soon(reflector.run, self._read)

    def _read(self, _: Sequence[Change[JsonObject]]) -> None:
        if not all(reflector.synced.value for reflector in self._reflectors):
            return
        there = {key: it for reflector in self._reflectors for key, it in reflector.objects.items()}
        pools = read_pools(*(there[key] for key in self._keys if key in there))
        self._found = tuple(str(problem) for problem in pools.problems if problem.severity is Severity.ERROR)
        ranges = {key: pool.networks for key, pool in pools.pools.items()}
        if ranges != self.ranges.value:
            self.ranges.set(ranges)
