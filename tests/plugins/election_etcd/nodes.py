"""Nodes that stand for groups in a real etcd, in one process and on one clock."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from anyio import CancelScope, create_task_group, current_time, fail_after, sleep
from anyio.lowlevel import checkpoint
from tests.support.waiting import until

from kubevip import Candidacy, Duration, Following, Latest, Leadership, Leading, Placement
from kubevip.testing import make_host
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd._driver.election import EtcdElection, open_instance


class Node:
    """One node with its election, and the last report for each of its groups."""

    def __init__(self, name: str, election: EtcdElection) -> None:
        self.name, self.election, self.fitness = name, election, Latest(100)
        self.now: dict[str, Leadership] = {}
        self.addresses = Latest(())
        self.permitted = frozenset()
        self.terms: list[int] = []
        self._scopes: dict[str, CancelScope] = {}

    def leads(self, group: str = "api") -> bool:
        now = self.now.get(group)
        return isinstance(now, Leading) and now.lease is not None and now.lease.remaining_seconds > 0

    async def stand(self, group: str = "api", placement: Placement | None = None) -> None:
        def report(now: Leadership) -> None:
            self.now[group] = now
            if isinstance(now, Leading) and now.term not in self.terms[-1:]:
                self.terms.append(now.term)

        scope = self._scopes[group] = CancelScope()
        with scope:
            await self.election.campaign(
                Candidacy(
                    group=group,
                    report=report,
                    fitness=self.fitness,
                    placement=placement or Placement(),
                    grace_seconds=1.0,
                    withdrawn=checkpoint,  # nothing is up that would have to be withdrawn
                    shares_lease=True,
                    addresses=self.addresses,
                    permit_addresses=lambda addresses: setattr(self, "permitted", addresses),
                )
            )
        self.now[group] = Following()

    def stop(self, group: str = "api") -> None:
        self.now[group] = Following()  # the core withdraws everything first
        self._scopes[group].cancel()


class Nodes:
    """Some nodes that all stand for the group "api". That two hold it at once fails the test."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.all = tuple(nodes)

    def __getitem__(self, name: str) -> Node:
        return next(node for node in self.all if node.name == name)

    async def holder(self, *, but: Node | None = None, seconds: float = 15.0) -> Node:
        """Wait until one of them holds the group, another one than `but`."""
        with fail_after(seconds):
            while True:
                holders = [node for node in self.all if node.leads()]
                assert len(holders) < 2, [node.name for node in holders]
                if holders and holders[0] is not but:
                    return holders[0]
                await sleep(0.002)

    async def nobody(self, seconds: float = 15.0) -> None:
        """Wait until none of them holds it."""
        await until(lambda: not any(node.leads() for node in self.all), seconds=seconds)

    async def watch(self, seconds: float) -> set[str]:
        """Return who held the group within the next seconds."""
        until, seen = current_time() + seconds, set[str]()
        while current_time() < until:
            seen |= {node.name for node in self.all if node.leads()}
            assert sum(node.leads() for node in self.all) < 2
            await sleep(0.002)
        return seen


@asynccontextmanager
async def opened(folder: Path, endpoints: Any, *names: str, **options: Any) -> AsyncGenerator[list[Node]]:
    """Open nodes without candidacies, under a prefix that only this test uses."""
    defaults: dict[str, Any] = {"ttl": Duration(3), "prefix": f"/{folder.name}"}
    config = EtcdConfig(endpoints=endpoints, **defaults | options)
    async with AsyncExitStack() as stack:
        nodes: list[Node] = []
        for name in names:
            (folder / name).mkdir(exist_ok=True)
            host = make_host(folder / name, node_name=name, seed=len(nodes))
            nodes.append(Node(name, await stack.enter_async_context(open_instance(config, host))))
        yield nodes


@asynccontextmanager
async def standing(
    folder: Path, endpoints: Any, *names: str, placement: Placement | None = None, **options: Any
) -> AsyncGenerator[Nodes]:
    """Let nodes stand for "api", the first one first, so that it holds the group."""
    async with opened(folder, endpoints, *names, **options) as nodes, create_task_group() as tg:
        for node in nodes:
            tg.start_soon(node.stand, "api", placement)
            with fail_after(15):
                while not any(other.leads() for other in nodes) or "api" not in node.now:
                    await sleep(0.002)
        yield Nodes(nodes)
        tg.cancel_scope.cancel()
