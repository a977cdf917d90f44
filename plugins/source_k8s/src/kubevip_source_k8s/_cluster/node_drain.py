"""Follows this node's object, so that a node that is cordoned or excluded gives its addresses to others."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import Event, create_task_group

from kubevip_k8s import NODES, Reflector
from kubevip_source_k8s._cluster.memory import remembering_reflector
from kubevip_source_k8s._config import NodeState
from kubevip_source_k8s._objects.fields import inner

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from random import Random

    from kubevip_k8s import Api, Change, JsonObject
    from kubevip_source_k8s._cluster.memory import Memory

log = logging.getLogger("kubevip.k8s")

#: Its key counts, whatever the value. kubeadm gives it to every node of the control plane.
EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"


def _kept(node: JsonObject) -> JsonObject:
    return {
        NodeState.CORDONED.value: inner(node, "spec").get("unschedulable") is True,
        NodeState.EXCLUDED.value: EXCLUDED in inner(node, "metadata", "labels"),
    }


class NodeDrain:
    """Tells `on_change` whether this node is in one of `states`; `reason` names that state, or is "".

    The label counts only while some node lacks it: in a cluster of control-plane nodes alone it would drain them all.
    """

    def __init__(
        self,
        api: Api,
        node: str,
        states: Collection[NodeState],
        *,
        rng: Random,
        memory: Memory | None,
        on_change: Callable[[bool], None],
    ) -> None:
        self.reason = ""
        self._node, self._states, self._memory, self._on_change = node, states, memory, on_change
        self._own = remembering_reflector(api, NODES, _kept, rng, memory, field_selector=f"metadata.name={node}")
        self._included = remembering_reflector(api, NODES, _kept, rng, memory, label_selector=f"!{EXCLUDED}")
        self._has_label = Event()

    @property
    def reflectors(self) -> Sequence[Reflector[JsonObject]]:
        """The copies of this node, and of the nodes without the label."""
        return self._own, self._included

    @property
    def problem(self) -> str:
        """Why the node's object is unknown; "" if it may be read."""
        why = self._own.refusal.value or self._included.refusal.value
        return f"drainWhen has no effect, because Nodes cannot be read: {why}" if why else ""

    async def run(self) -> None:
        """Follow until cancelled. Only the few nodes with the label follow the others."""
        async with create_task_group() as tg:
            tg.start_soon(self._own.run, self._on_nodes)
            await self._has_label.wait()
            await self._included.run(self._on_nodes)

    def _on_nodes(self, changes: Sequence[Change[JsonObject]]) -> None:
        found = [state for own in self._own.objects.values() for state in self._states if own.get(state.value)]
        if NodeState.EXCLUDED in found:
            self._has_label.set()
            if all(name == self._node for _, name in self._included.objects):
                found = [state for state in found if state is not NodeState.EXCLUDED]
        reason = found[0].value if found else ""
        if reason == self.reason:
            return
        if reason:
            log.info("node %s is %s: it holds only addresses that no other node can hold", self._node, reason)
        else:
            log.info("node %s is no longer %s: it holds addresses again", self._node, self.reason)
        self.reason = reason
        self._on_change(bool(reason))
        if self._memory is not None:
            self._memory.touch(is_urgent=True)
