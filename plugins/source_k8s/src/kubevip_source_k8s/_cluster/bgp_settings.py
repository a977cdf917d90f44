"""Keeps this node's BGP peers and advertisements in step with the address pools and the labels of Nodes.

An address pool can say which nodes announce its addresses, and to which BGP peers. `ServicesSource` runs `BgpSettings`,
which watches the pools and passes the result to the `Translator`, the class that turns Services into virtual IPs. The
peers become the configuration of the announcer `bgp`, the plugin that advertises the routes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import create_task_group

from kubevip import Latest
from kubevip_k8s import NODES, PoolMaps, Reflector
from kubevip_k8s.pools import labels_of
from kubevip_source_k8s._objects.advertising import Advertising
from kubevip_source_k8s._objects.peers import make_announcer

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from random import Random
    from typing import Any

    from kubevip_k8s import Api, JsonObject
    from kubevip_k8s.pools import Pools
    from kubevip_source_k8s._cluster.disk_cache import DiskCache
    from kubevip_source_k8s._config import K8sSourceConfig
    from kubevip_source_k8s._objects.translation.translator import Translator


class BgpSettings:
    """Follows the address pools, if the source has any, and gives `translator` the peers and the advertisements."""

    def __init__(
        self, api: Api, config: K8sSourceConfig, translator: Translator, rng: Random, disk_cache: DiskCache | None
    ) -> None:
        self._config = config
        self._translator = translator
        self._disk_cache = disk_cache
        self._pools: Pools | None = None
        self._node_labels = _NodeLabels(api, rng)
        self._pool_maps: PoolMaps | None = None
        if config.pools is not None:
            recall = disk_cache.recall if disk_cache is not None else _recall_nothing
            self._pool_maps = PoolMaps(api, config.pools, rng, recall)
        self.problems: Sequence[str] = ()
        """The problems of this node's peers."""

    @property
    def reflectors(self) -> Sequence[Reflector[Any]]:
        """The watched caches of the objects that define the pools."""
        return self._pool_maps.reflectors if self._pool_maps is not None else ()

    @property
    def needs_own_node(self) -> bool:
        """Whether the settings depend on the labels and annotations of this node."""
        return self._config.bgp is not None or self._pool_maps is not None

    @property
    def is_read(self) -> bool:
        """Whether the pools are known, or the source has none."""
        return self._pool_maps is None or self._pools is not None

    async def run(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever `update` is due, until cancelled. Without pools, return at once."""
        if self._pool_maps is None:
            return

        def on_pools(pools: Pools) -> None:
            self._pools = pools
            if self._disk_cache is not None:
                self._disk_cache.touch()
            on_change()

        async with create_task_group() as tg:
            tg.start_soon(self._node_labels.run, on_change)
            await self._pool_maps.run(on_pools)

    def update(self, own_node: JsonObject) -> None:
        """Update the translator from the pools, and from the "labels" and "annotations" of this node."""
        labels = labels_of(own_node, "labels")
        annotations = labels_of(own_node, "annotations")
        advertising = Advertising()
        if self._pools is not None:
            advertising = Advertising(pools=self._pools, labels=labels, nodes=self._node_labels.needed_for(self._pools))
        self._translator.set_advertising(advertising)
        announcer, self.problems = make_announcer(self._config, labels, annotations, advertising.peers)
        self._translator.announcers = (announcer,) if self._config.bgp is not None or advertising.peers else ()


def _recall_nothing(_: object) -> None:
    """Replace `DiskCache.recall` when there is no disk cache: there is never a saved copy."""


class _NodeLabels:
    """The labels of all Nodes, watched only once an advertisement prefers some nodes over others.

    Nothing waits for the list: until it arrives, this node assumes that it is preferred.
    """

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
