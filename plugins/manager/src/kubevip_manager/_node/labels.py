"""Labels the Kubernetes Node that holds a virtual IP, as kube-vip does with `enable_node_labeling`.

For example, the holder of the control plane's address gets `kube-vip.io/has-ip=192.168.0.40`. The holder also removes
that label from other Nodes, because a previous holder that crashed cannot remove it. A `Snapshot` is the daemon's
current state, which says which addresses this node holds.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from anyio import create_task_group, move_on_after, sleep

from kubevip_k8s import MERGE_PATCH, NODES, ApiError, Forbidden
from kubevip_k8s.fields import inner
from kubevip_manager._node.objects import HAS_IP, SERVICE_PROVIDED

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from kubevip import IPAddress, Latest, Snapshot
    from kubevip_k8s import Api, Reflector
    from kubevip_manager._node.objects import Node, Service

log = logging.getLogger("kubevip.manager")

REQUEST_SECONDS = 5.0
GATHER_SECONDS = 0.5
RETRY_SECONDS = 10.0
STOP_SECONDS = 1.0
_MAX_LABEL_LENGTH = 63


def _value_of(address: IPAddress) -> str:
    return str(address) if address.version == 4 else address.packed.hex()  # a label has no colons


class NodeLabels:
    """Keeps the Node labels in sync with the addresses that this node holds.

    Another manifest may label the same Nodes, so only the labels for this manifest's addresses and Services are
    changed.

    :param addresses: the control plane's addresses. Only the first address gets a label.
    """

    def __init__(
        self,
        api: Api,
        node: str,
        nodes: Reflector[Node],
        services: Reflector[Service],
        addresses: Latest[Mapping[str, IPAddress]],
    ) -> None:
        self._api = api
        self._node = node
        self._nodes = nodes
        self._services = services
        self._addresses = addresses
        self._written: set[str] = set()

    async def run(self, status: Latest[Snapshot], changes: Latest[object]) -> None:
        """Write after each change of the status or of the cluster, until cancelled."""
        while True:
            snapshot = status.value
            seen = changes.value
            try:
                for node, labels in list(self._differences(snapshot)):
                    await self._patch(node, labels)
            except ApiError as error:
                log.warning("cannot label Nodes: %s", error)
                await sleep(RETRY_SECONDS)
                continue
            await sleep(GATHER_SECONDS)
            await _wait_for_either(status, snapshot, changes, seen)

    async def remove_own(self) -> None:
        """Remove the labels that this process gave its Node, within a second, also when cancelled."""
        with move_on_after(STOP_SECONDS, shield=True):
            try:
                await self._patch(self._node, dict.fromkeys(self._written))
            except ApiError as error:
                log.warning("cannot remove the labels of this Node; the next holder will: %s", error)

    def _differences(self, snapshot: Snapshot) -> Iterator[tuple[str, Mapping[str, str | None]]]:
        """Yield each Node with the changes of its labels; None removes one."""
        groups = {vip.address: vip.group for vip in snapshot.vips if vip.is_held}
        anycast_groups = {it.name for it in snapshot.groups if it.has_many_holders}
        known = self._known()
        held = {name: address for name, address in known.items() if address in groups}
        self._written |= held.keys()
        for (_, node), node_object in self._nodes.objects.items():
            changes: dict[str, str | None]
            if node == self._node:
                changes = {
                    name: _value_of(it) for name, it in held.items() if node_object.labels.get(name) != _value_of(it)
                }
                changes |= dict.fromkeys(self._stale(node_object, known, held))
            else:
                taken = (
                    name
                    for name, value in node_object.labels.items()
                    if name in held and value == _value_of(held[name])
                )
                changes = {name: None for name in taken if groups[held[name]] not in anycast_groups}
            yield node, changes

    def _known(self) -> dict[str, IPAddress]:
        """Return the address of each label that this manifest may write."""
        known = dict(zip([HAS_IP], self._addresses.value.values(), strict=False))
        for (namespace, name), service in self._services.objects.items():
            if service.addresses and len(label := f"{name}.{namespace}") <= _MAX_LABEL_LENGTH:
                known[SERVICE_PROVIDED + label] = service.addresses[0]
        return known

    def _stale(self, own: Node, known: Mapping[str, IPAddress], held: Collection[str]) -> list[str]:
        """Return the labels of this node for addresses that it does not hold."""
        left = {name for name, it in known.items() if own.labels.get(name) == _value_of(it)}
        self._written &= {*own.labels, *held}
        return sorted((left | self._written).difference(held))

    async def _patch(self, node: str, labels: Mapping[str, str | None]) -> None:
        if not labels:
            return
        send = partial(self._api.request, path=NODES.path(name=node), timeout_seconds=REQUEST_SECONDS)
        try:
            await send("PATCH", body={"metadata": {"labels": labels}}, content_type=MERGE_PATCH)
        except Forbidden:  # kube-vip's older roles grant only update
            whole = await send("GET")
            merged = {**inner(whole, "metadata", "labels"), **labels}
            kept = {name: it for name, it in merged.items() if it is not None}
            await send("PUT", body={**whole, "metadata": {**inner(whole, "metadata"), "labels": kept}})


async def _wait_for_either(status: Latest[Snapshot], snapshot: Snapshot, changes: Latest[object], seen: object) -> None:
    async with create_task_group() as tg:

        async def wait_for_status() -> None:
            await status.wait_for_change(snapshot)
            tg.cancel_scope.cancel()

        tg.start_soon(wait_for_status)
        await changes.wait_for_change(seen)
        tg.cancel_scope.cancel()
