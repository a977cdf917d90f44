"""Watches this node's own addresses: its subnets, and whether the kubelet mistakes a virtual IP for its address.

A kubelet without `--node-ip` chooses an address itself. If it chooses a virtual IP, the node's Pods and the cluster's
routes follow an address that can move to another node.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, current_time, sleep, to_thread

from kubevip import in_turns
from kubevip_k8s import NODES, ApiError
from kubevip_k8s.fields import objects, text
from kubevip_source_k8s._objects.eligibility.subnets import Subnets

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio.abc import TaskStatus

    from kubevip import IPAddress, Latest, Machine, Snapshot
    from kubevip_k8s import Api

#: Subnets seldom change, and a holder has to read thousands of addresses to find them.
POLL_SECONDS = 30.0
#: The first pause is short, because addresses that kube-vip left behind look like the node's own until they are
#: removed.
FIRST_POLL_SECONDS = 2.0

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 5.0
#: The Node shows a change of the machine's addresses within this time, because the kubelet reports them every 10 s.
REPORT_SECONDS = 15.0
#: The interval of checks while this node takes no new address.
CHECK_INTERVAL_SECONDS = 600.0


async def follow_subnets(
    read_machine: Callable[[], Machine],
    on_change: Callable[[Subnets], None],
    with_hosts: bool,
    *,
    task_status: TaskStatus[None],
) -> None:
    """Call `on_change` with this node's subnets, now and after each change.

    The task is started after the first call.

    :param with_hosts: also follow the host addresses. They can come with a failover, so the pause stays short.
    """
    limiter = CapacityLimiter(1)

    async def read() -> Subnets:
        return await to_thread.run_sync(lambda: Subnets.of(read_machine(), with_hosts=with_hosts), limiter=limiter)

    known = await read()
    on_change(known)
    task_status.started()
    pause = FIRST_POLL_SECONDS
    while True:
        await sleep(pause)
        pause = min(1.5 * pause, FIRST_POLL_SECONDS if with_hosts else POLL_SECONDS)
        found = await read()
        if found != known:
            known = found
            on_change(known)


class OwnNode:
    """Checks this node's Node object from time to time, while the node holds a virtual IP.

    `problem` names a virtual IP that the Node reports as its own address. It is "" if there is no such address, or if
    the Node may not be read.

    :param is_meant: returns whether a Service was deliberately given a node's own address.
    """

    def __init__(self, api: Api, node: str, is_meant: Callable[[IPAddress], bool] = lambda address: False) -> None:
        self._api = api
        self._node = node
        self._is_meant = is_meant
        self.problem = ""
        self.requests = 0
        """The number of requests for the Node."""

    async def follow(self, status: Latest[Snapshot]) -> None:
        """Check the Node after this node has taken an address, while it has a problem, and now and then."""
        before: set[str] = set()
        due_at = 0.0
        while True:
            held = {vip.name async for vip in in_turns(status.value.vips) if vip.is_held}
            await sleep(REPORT_SECONDS)
            if self.problem or held - before or (held and current_time() >= due_at):
                await self._check_node(status.value)
                due_at = current_time() + CHECK_INTERVAL_SECONDS
            before = held

    async def _check_node(self, snapshot: Snapshot) -> None:
        self.requests += 1
        try:
            node = await self._api.request("GET", NODES.path(name=self._node), timeout_seconds=REQUEST_SECONDS)
        except ApiError as error:
            log.debug("node %s cannot be read: %s", self._node, error)
            return
        virtual = {str(vip.address) for vip in snapshot.vips if not self._is_meant(vip.address)}
        reported = {text(it, "address"): text(it, "type") for it in objects(node, "status", "addresses")}
        taken = [f"{address} ({kind})" for address, kind in reported.items() if address in virtual]
        problem = ""
        if taken:
            problem = (
                f"the kubelet of node {self._node} reports the virtual IP {taken[0]} as the node's own address; start "
                "it with --node-ip and the address that stays. On Talos, exclude the virtual IPs in "
                "machine.kubelet.nodeIP.validSubnets"
            )
        if problem and problem != self.problem:
            log.warning("%s", problem)
        self.problem = problem
