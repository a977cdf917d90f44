"""The Kubernetes source's one cache of Nodes, which the drain, the firewall rules and the BGP settings read."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from anyio import Event, create_task_group

from kubevip_k8s import NODES, Reflector
from kubevip_source_k8s._objects.node import NodeInfo, read_node

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from random import Random

    from kubevip_k8s import Api, Key
    from kubevip_source_k8s._cluster.disk_cache import DiskCache
    from kubevip_source_k8s._config import K8sSourceConfig


class NodeCache:
    """Watches the Node `node` in `own`, and all Nodes in `all`.

    In a large cluster, a watch of all Nodes by all nodes is expensive, so it starts only with `watch_all`.
    """

    def __init__(self, api: Api, config: K8sSourceConfig, node: str, rng: Random, disk_cache: DiskCache | None) -> None:
        self._disk_cache = disk_cache
        self._needs_all = Event()
        self.own: Reflector[NodeInfo] = Reflector(
            api,
            NODES,
            keep=partial(read_node, keeps_labels=True, annotation_prefix=config.peer_annotations),
            field_selector=f"metadata.name={node}",
            recall=lambda: self._recall(self.own.path),
            rng=rng,
        )
        self.all: Reflector[NodeInfo] = Reflector(
            api,
            NODES,
            keep=partial(read_node, keeps_labels=config.pools is not None),
            recall=lambda: self._recall(self.all.path),
            rng=rng,
            is_optional=True,
        )

    def watch_all(self) -> None:
        """Start the watch of all Nodes, unless it runs already."""
        self._needs_all.set()

    async def run(self, on_change: Callable[[], None], *, watches_own: bool) -> None:
        """Call `on_change` after each change of a Node, until cancelled."""

        def on_changes(_: object) -> None:
            on_change()

        async with create_task_group() as tg:
            if watches_own:
                tg.start_soon(self.own.run, on_changes)
            await self._needs_all.wait()
            await self.all.run(on_changes)

    def _recall(self, path: str) -> tuple[None, Mapping[Key, NodeInfo]] | None:
        """Return the saved Nodes without their version: they lack some facts, which only a new list brings."""
        copy = self._disk_cache.recall(path) if self._disk_cache is not None else None
        return None if copy is None else (None, copy[1])
