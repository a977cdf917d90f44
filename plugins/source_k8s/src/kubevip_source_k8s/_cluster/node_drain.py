"""Moves addresses away from this node if its Node is cordoned, excluded, deleted or not ready, or has no network.

The Kubernetes source runs `NodeDrain`, and passes its result on to the election. A drained node is the last choice for
every virtual IP, but while its network works it loses no address to a node outside that address's subnet. With
`lastResort: false`, an excluded or deleted node also gets a ban: after a short time for an orderly failover, the node
stops being a candidate, even for addresses that no other node can hold.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING

from anyio import current_time, move_on_after, sleep

from kubevip import Latest
from kubevip_source_k8s._config import NodeState
from kubevip_source_k8s._objects.eligibility.ban import Ban, DrainReason
from kubevip_source_k8s._objects.node import NodeInfo

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from kubevip_source_k8s._cluster.disk_cache import DiskCache
    from kubevip_source_k8s._cluster.node_cache import NodeCache

log = logging.getLogger("kubevip.k8s")

#: The election gets this long to move the addresses without downtime. Then this node drops the remaining addresses.
MOVE_SECONDS = 3.0

#: A Node is briefly not ready when its kubelet restarts, and after an outage of the API server. Its Pods keep serving,
#: so its addresses move only after this time.
NOT_READY_SECONDS = 30.0
#: How often the watch of the Node is checked during that time.
_POLL_SECONDS = 1.0


class NodeDrain:
    """Tracks why this node is drained, and calls `on_change` when `reason`, `ban` or `own` changes.

    :param states: the states that drain the node. A node that is deleted, is not ready or has no network is always
        drained.
    :param is_last_resort: a drained node still holds the addresses that no other node can hold, so there is never a
        `ban`. The exclusion label then applies only while some node lacks it. Otherwise it would drain every node of a
        cluster that has only control-plane nodes.
    """

    def __init__(
        self,
        nodes: NodeCache,
        node: str,
        states: Collection[NodeState],
        *,
        is_last_resort: bool,
        disk_cache: DiskCache | None,
        on_change: Callable[[], None],
    ) -> None:
        self.reason = Latest(DrainReason.NONE)
        self.ban: Ban | None = None
        self.own = NodeInfo()
        """This Node, as it was last known."""
        self._nodes = nodes
        self._node = node
        self._states = states
        self._disk_cache = disk_cache
        self._on_change = on_change
        self._is_last_resort = is_last_resort
        self._was_listed = False  # whether this Node was ever seen, so that its absence means a deletion
        # From this time on, a Node that is not ready is drained. That is at once if it has never been seen ready,
        # because its network may never have worked.
        self._tolerated_until = -math.inf

    @property
    def problem(self) -> str:
        """Why the node's object is unknown; "" if it may be read."""
        why = self._nodes.own.refusal.value
        what = "drainWhen has" if self._states else "the Node's labels and annotations have"
        return f"{what} no effect, because Nodes cannot be read: {why}" if why else ""

    @property
    def has_network(self) -> bool:
        """Whether the Node has been seen ready, so that its network has worked, and reports no loss of that network."""
        return self._tolerated_until > -math.inf and not self.own.lacks_network

    @property
    def is_known(self) -> bool:
        """Whether the `ban` is decided, or the API does not answer."""
        return self._is_last_resort or self.is_read

    @property
    def is_read(self) -> bool:
        """Whether the node's object is known, or the API does not answer."""
        return self._nodes.own.synced.value or bool(self._nodes.own.problem)

    async def wait_until_allowed(self) -> None:
        """Return when this node may hold addresses."""
        await self.reason.wait_until(lambda reason: self._is_last_resort or not reason.is_severe)

    async def follow_readiness(self) -> None:
        """Drain this node when its Node has been not ready for `NOT_READY_SECONDS`. Runs until cancelled."""
        while True:
            await sleep(_POLL_SECONDS)
            if not self.own.is_not_ready:
                continue
            # During an outage the Node may be ready, and afterwards the kubelet needs time to say so.
            if self._nodes.own.problem and current_time() < self._tolerated_until:
                self._tolerated_until = current_time() + NOT_READY_SECONDS
            self.update()

    async def run(self) -> None:
        """Each time this node has to give up its addresses, wait `MOVE_SECONDS` and then impose the ban."""
        if self._is_last_resort:
            return
        while True:
            await self.reason.wait_until(lambda reason: reason.is_severe)
            with move_on_after(MOVE_SECONDS):
                await self.wait_until_allowed()
            self._update_ban()
            await self.wait_until_allowed()

    def update(self) -> None:
        """Follow a change of the Nodes."""
        listed = next(iter(self._nodes.own.objects.values()), None)
        before = self.own
        self.own = listed or before
        if self.own.is_not_ready:
            self._tolerated_until = min(self._tolerated_until, current_time() + NOT_READY_SECONDS)
        elif listed is not None:
            self._tolerated_until = math.inf
        if self.own != before:
            self._on_change()
        reason = self._find_reason(listed)
        if reason != self.reason.value:
            self._set_reason(reason)
        if self.ban is not None or not self._was_listed:  # a node that starts has nothing to move
            self._update_ban()
        self._was_listed |= listed is not None

    def _find_reason(self, own: NodeInfo | None) -> DrainReason:
        """Return the most severe reason why this node is drained."""
        if own is None:
            return DrainReason.DELETED if self._was_listed else DrainReason.NONE
        if own.is_excluded and NodeState.EXCLUDED in self._states:
            self._nodes.watch_all()
            if not self._is_last_resort or self._list_included() - {self._node}:
                return DrainReason.EXCLUDED
        if own.is_leaving and NodeState.CORDONED in self._states:
            return DrainReason.CORDONED
        if own.lacks_network:
            return DrainReason.WITHOUT_NETWORK
        return DrainReason.NOT_READY if current_time() >= self._tolerated_until else DrainReason.NONE

    def _list_included(self) -> frozenset[str]:
        """Return the nodes that are not excluded from load balancers."""
        return frozenset(name for (_, name), node in self._nodes.all.objects.items() if not node.is_excluded)

    def _set_reason(self, reason: DrainReason) -> None:
        if reason is not DrainReason.NONE:
            is_mild = self._is_last_resort or reason.is_mild
            held = "only addresses that no other node can serve" if is_mild else "no addresses"
            log.info("node %s is %s: it holds %s", self._node, reason.value, held)
        else:
            before = self.reason.value
            state = "ready" if before is DrainReason.NOT_READY else f"no longer {before.value}"
            log.info("node %s is %s: it holds addresses again", self._node, state)
        self.reason.set(reason)
        self._on_change()
        if self._disk_cache is not None:
            self._disk_cache.touch(is_urgent=True)

    def _update_ban(self) -> None:
        ban = None
        if self.reason.value.is_severe and not self._is_last_resort:
            others = self._list_included() if self._nodes.all.objects else None
            ban = Ban(node=self._node, reason=self.reason.value, others=others)
        if ban != self.ban:
            self.ban = ban
            self._on_change()
