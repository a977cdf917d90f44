"""Provides the list of the cluster's Nodes to the agent `k8s-group`.

That agent tells the raft election which nodes exist, and where they are. It usually takes the Nodes from a watch.
Before it treats a Node as deleted, it calls `fetch` for a list that cannot be out of date.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import current_time

from kubevip import Backoff
from kubevip_k8s import NODES, ChangeKind, Reflector, as_mapping
from kubevip_k8s.fields import text
from kubevip_source_k8s._objects.node import NodeInfo, read_node

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from kubevip_k8s import Api, Change

REQUEST_SECONDS = 10.0
PAGE_OBJECTS = 100

#: Without permission to watch Nodes, they are listed at growing intervals.
FIRST_PAUSE_SECONDS = 15.0
MAX_PAUSE_SECONDS = 3600.0


class NodeList:
    """The Nodes of the cluster: watched, or listed now and then if the manifest gives no permission to watch."""

    def __init__(self, api: Api, rng: Random, on_change: Callable[[], None]) -> None:
        self._api = api
        self._rng = rng
        self._on_change = on_change
        self._watch = Reflector(api, NODES, keep=read_node, rng=rng)
        self._backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        self._listed: list[NodeInfo] = []  # the last list, which is used while there is no watch
        self._list_at = current_time()  # when the next list is due

    async def run(self) -> None:
        """Watch until cancelled."""
        await self._watch.run(self._note_changes)

    def _note_changes(self, changes: Sequence[Change[NodeInfo]]) -> None:
        if any(change.kind is not ChangeKind.MODIFIED or change.object != change.old for change in changes):
            self._on_change()

    @property
    def last_known(self) -> list[NodeInfo]:
        """The Nodes without a request, however old they are; empty if they were never read."""
        return list(self._watch.objects.values()) or self._listed

    async def get(self, *, is_urgent: bool) -> list[NodeInfo]:
        """Return the Nodes, possibly out of date. Without a watch they may be an hour old, unless `is_urgent`."""
        if self._watch.synced.value and not self._watch.problem:
            return list(self._watch.objects.values())
        if is_urgent or current_time() >= self._list_at:
            self._listed = await self.fetch()
        if current_time() >= self._list_at:
            self._list_at = current_time() + self._backoff.next(self._rng.random())
        return self._listed

    async def fetch(self) -> list[NodeInfo]:
        """Return the Nodes as they are now. A list without a resourceVersion is never out of date."""
        nodes: list[NodeInfo] = []
        query = {"limit": str(PAGE_OBJECTS)}
        while True:
            page = await self._api.request(
                "GET",
                NODES.path(),
                query=query,
                timeout_seconds=REQUEST_SECONDS,
                each=lambda item: nodes.append(read_node(as_mapping(item))),
            )
            query["continue"] = text(page, "metadata", "continue")
            if not query["continue"]:
                return nodes
