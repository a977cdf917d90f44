"""Keeps this node's BGP peers and advertisements in step with the address pools and the labels of Nodes.

An address pool can say which nodes announce its addresses, and to which BGP peers. `ServicesSource` runs `BgpSettings`,
which watches the pools and passes the result to the `Translator`, the class that turns Services into virtual IPs. The
peers become the configuration of the announcer `bgp`, the plugin that advertises the routes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_k8s import PoolMaps, Reflector
from kubevip_source_k8s._objects.advertising import Advertising
from kubevip_source_k8s._objects.peers import make_announcer

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from random import Random
    from typing import Any

    from kubevip_k8s import Api
    from kubevip_k8s.pools import Pools
    from kubevip_source_k8s._cluster.disk_cache import DiskCache
    from kubevip_source_k8s._cluster.node_cache import NodeCache
    from kubevip_source_k8s._config import K8sSourceConfig
    from kubevip_source_k8s._objects.node import NodeInfo
    from kubevip_source_k8s._objects.translation.translator import Translator


class BgpSettings:
    """Follows the address pools, if the source has any, and gives `translator` the peers and the advertisements."""

    def __init__(
        self,
        api: Api,
        config: K8sSourceConfig,
        translator: Translator,
        nodes: NodeCache,
        rng: Random,
        disk_cache: DiskCache | None,
    ) -> None:
        self._config = config
        self._translator = translator
        self._disk_cache = disk_cache
        self._pools: Pools | None = None
        self._nodes = nodes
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
    def prefers_nodes(self) -> bool:
        """Whether an advertisement prefers some nodes, so that the settings depend on the labels of all Nodes."""
        pools = self._pools.pools.values() if self._pools is not None else ()
        return any(advertisement.preferred for pool in pools for advertisement in pool.advertisements)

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

        await self._pool_maps.run(on_pools)

    def update(self, own_node: NodeInfo) -> None:
        """Update the translator from the pools and the Nodes."""
        labels = own_node.labels
        advertising = Advertising()
        if self._pools is not None:
            advertising = Advertising(pools=self._pools, labels=labels, nodes=self._list_node_labels())
        self._translator.set_advertising(advertising)
        announcer, self.problems = make_announcer(self._config, labels, own_node.annotations, advertising.peers)
        self._translator.announcers = (announcer,) if self._config.bgp is not None or advertising.peers else ()

    def _list_node_labels(self) -> tuple[Mapping[str, str], ...]:
        """Return the labels of each Node; none if the pools prefer no nodes.

        Nothing waits for the list: until it arrives, this node assumes that it is preferred.
        """
        if not self.prefers_nodes:
            return ()
        self._nodes.watch_all()
        return tuple(node.labels for node in self._nodes.all.objects.values())


def _recall_nothing(_: object) -> None:
    """Replace `DiskCache.recall` when there is no disk cache: there is never a saved copy."""
