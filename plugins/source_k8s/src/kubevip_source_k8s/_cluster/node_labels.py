"""Watches the labels of all Nodes, but only once an advertisement prefers some nodes over others."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Latest
from kubevip_k8s import NODES, Reflector
from kubevip_k8s.pools import labels_of

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from random import Random

    from kubevip_k8s import Api
    from kubevip_k8s.pools import Pools


class NodeLabels:
    """The labels of all Nodes. Nothing waits for the list: until it arrives, this node assumes that it is preferred."""

    def __init__(self, api: Api, rng: Random) -> None:
        self._nodes = Reflector(
            api, NODES, keep=lambda node: labels_of(node, "metadata", "labels"), rng=rng, is_optional=True
        )
        self._is_needed = Latest(False)

    def needed_for(self, pools: Pools) -> tuple[Mapping[str, str], ...]:
        """Return the labels of each Node; none if these pools prefer no nodes."""
        if not any(it.preferred for pool in pools.pools.values() for it in pool.advertisements):
            return ()
        self._is_needed.set(True)
        return tuple(self._nodes.objects.values())

    async def run(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` after each change of the Nodes, until cancelled."""
        await self._is_needed.wait_until(bool)
        await self._nodes.run(lambda _: on_change())
