"""Watches this node's Node object, so that addresses move away if it is cordoned, excluded or has no network.

The Kubernetes source runs `NodeDrain`, and passes its result on to the election. A drained node is the last choice for
every virtual IP. With `lastResort: false`, an excluded or deleted node also gets a ban: after a short time for an
orderly failover, the node stops being a candidate, even for addresses that no other node can hold.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, move_on_after

from kubevip import Latest
from kubevip_k8s import NODES, Reflector
from kubevip_k8s.fields import inner, objects
from kubevip_source_k8s._cluster.disk_cache import make_cached_reflector
from kubevip_source_k8s._config import NodeState
from kubevip_source_k8s._objects.quorum.ban import EXCLUDED, NOT_EXCLUDED, Ban, DrainReason
from kubevip_source_k8s._objects.quorum.leaving import is_leaving

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from random import Random

    from kubevip_k8s import Api, Change, JsonObject
    from kubevip_source_k8s._cluster.disk_cache import DiskCache

log = logging.getLogger("kubevip.k8s")

#: The election gets this long to move the addresses without downtime. Then this node drops the remaining addresses.
MOVE_SECONDS = 3.0


#: The condition that a network plugin or a cloud sets while Pods on a node cannot be reached.
_NO_NETWORK = "NetworkUnavailable"


def _drain_states(node: JsonObject) -> JsonObject:
    """Reduce a Node to the flags that can drain it, which is all that the cache has to keep."""
    conditions = objects(inner(node, "status"), "conditions")
    return {
        _NO_NETWORK: any((it.get("type"), it.get("status")) == (_NO_NETWORK, "True") for it in conditions),
        NodeState.CORDONED.value: is_leaving(node),
        NodeState.EXCLUDED.value: inner(node, "metadata", "labels").get(EXCLUDED, "false") not in NOT_EXCLUDED,
    }


def _drain_states_with_labels(node: JsonObject, prefix: str | None) -> JsonObject:
    """Reduce a Node to its drain flags, its labels, and its annotations under `prefix`, without that prefix."""
    annotations = inner(node, "metadata", "annotations") if prefix is not None else dict[str, object]()
    chosen = {key.partition("/")[2]: it for key, it in annotations.items() if key.partition("/")[0] == prefix}
    return {**_drain_states(node), "labels": dict(inner(node, "metadata", "labels")), "annotations": chosen}


class NodeDrain:
    """Tracks why this node is drained, and calls `on_change` when `reason`, `ban` or `own` changes.

    :param states: the states that drain the node. A node that is deleted or has no network is always drained.
    :param is_last_resort: a drained node still holds the addresses that no other node can hold, so there is never a
        `ban`. The exclusion label then applies only while some node lacks it. Otherwise it would drain every node of a
        cluster that has only control-plane nodes.
    :param annotation_prefix: `own` contains the annotations with this prefix.
    """

    def __init__(
        self,
        api: Api,
        node: str,
        states: Collection[NodeState],
        *,
        is_last_resort: bool,
        rng: Random,
        disk_cache: DiskCache | None,
        on_change: Callable[[], None],
        annotation_prefix: str | None = None,
    ) -> None:
        self.reason = Latest(DrainReason.NONE)
        self.ban: Ban | None = None
        self.own: JsonObject = {}
        """The "labels" and "annotations" of this node, as they were last known."""
        self._node = node
        self._states = states
        self._disk_cache = disk_cache
        self._on_change = on_change
        self._is_last_resort = is_last_resort
        kept = partial(_drain_states_with_labels, prefix=annotation_prefix)
        self._own = make_cached_reflector(api, NODES, kept, rng, disk_cache, field_selector=f"metadata.name={node}")
        self._all = make_cached_reflector(api, NODES, _drain_states, rng, disk_cache)
        self._needs_others = Event()  # set once this node is excluded; only then are all Nodes watched
        self._was_listed = False  # whether this Node was ever seen, so that its absence means a deletion

    @property
    def reflectors(self) -> Sequence[Reflector[JsonObject]]:
        """The watched caches of this Node, and of all Nodes."""
        return self._own, self._all

    @property
    def problem(self) -> str:
        """Why the node's object is unknown; "" if it may be read."""
        why = self._own.refusal.value or self._all.refusal.value
        what = "drainWhen has" if self._states else "the Node's labels and annotations have"
        return f"{what} no effect, because Nodes cannot be read: {why}" if why else ""

    @property
    def is_known(self) -> bool:
        """Whether the `ban` is decided, or the API does not answer."""
        return self._is_last_resort or self.is_read

    @property
    def is_read(self) -> bool:
        """Whether the node's object is known, or the API does not answer."""
        return self._own.synced.value or bool(self._own.problem)

    async def wait_until_allowed(self) -> None:
        """Return when this node may hold addresses."""
        await self.reason.wait_until(lambda reason: self._is_last_resort or not reason.is_severe)

    async def run(self) -> None:
        """Follow this Node until cancelled, and all Nodes once this one is drained."""
        async with create_task_group() as tg:
            tg.start_soon(self._own.run, self._on_nodes)
            if not self._is_last_resort:
                tg.start_soon(self._ban_when_moved)
            await self._needs_others.wait()
            await self._all.run(self._on_nodes)

    async def _ban_when_moved(self) -> None:
        """Each time this node has to give up its addresses, wait `MOVE_SECONDS` and then impose the ban."""
        while True:
            await self.reason.wait_until(lambda reason: reason.is_severe)
            with move_on_after(MOVE_SECONDS):
                await self.wait_until_allowed()
            self._update_ban()
            await self.wait_until_allowed()

    def _on_nodes(self, changes: Sequence[Change[JsonObject]]) -> None:
        own = next(iter(self._own.objects.values()), self.own)
        if own != self.own:
            self.own = own
            self._on_change()
        reason = self._find_reason()
        if reason != self.reason.value:
            self._set_reason(reason)
        if self.ban is not None or not self._was_listed:  # a node that starts has nothing to move
            self._update_ban()
        self._was_listed |= bool(self._own.objects)

    def _find_reason(self) -> DrainReason:
        """Return the most severe reason why this node is drained."""
        if self._was_listed and not self._own.objects:
            return DrainReason.DELETED
        found = [state for own in self._own.objects.values() for state in self._states if own.get(state.value)]
        found.sort(key=lambda state: state is not NodeState.EXCLUDED)
        if NodeState.EXCLUDED in found:
            self._needs_others.set()
        others = (it for (_, name), it in self._all.objects.items() if name != self._node)
        if found and self._is_last_resort and all(it.get(NodeState.EXCLUDED.value) for it in others):
            found = [state for state in found if state is not NodeState.EXCLUDED]
        lacks_network = any(own.get(_NO_NETWORK) for own in self._own.objects.values())
        if found:
            return DrainReason[found[0].name]
        return DrainReason.WITHOUT_NETWORK if lacks_network else DrainReason.NONE

    def _set_reason(self, reason: DrainReason) -> None:
        if reason is not DrainReason.NONE:
            is_mild = self._is_last_resort or reason.is_mild
            held = "only addresses that no other node can hold" if is_mild else "no addresses"
            log.info("node %s is %s: it holds %s", self._node, reason.value, held)
        else:
            before = self.reason.value
            log.info("node %s is no longer %s: it holds addresses again", self._node, before.value)
        self.reason.set(reason)
        self._on_change()
        if self._disk_cache is not None:
            self._disk_cache.touch(is_urgent=True)

    def _update_ban(self) -> None:
        ban = None
        if self.reason.value.is_severe and not self._is_last_resort:
            nodes = self._all.objects.items()
            others = frozenset(name for (_, name), it in nodes if not it.get(NodeState.EXCLUDED.value))
            ban = Ban(node=self._node, reason=self.reason.value, others=others if self._all.synced.value else None)
        if ban != self.ban:
            self.ban = ban
            self._on_change()
