"""Collects the status of all services, groups, addresses and listeners of this process.

The task of each item writes its own row and calls `touch`. `kubevip status` reads snapshots of all rows, and so do the
configuration sources that write a status back to Kubernetes.

Writing is cheap. A snapshot is made on request, and published at most every tenth of a second for readers that wait.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Generic, TypeVar

from anyio import sleep

from kubevip._contract.snapshot import GroupStatus, ListenerStatus, ServiceStatus, Snapshot, VipStatus
from kubevip._contract.toolbox.latest import Latest
from kubevip._contract.toolbox.persistent_map import PersistentMap
from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN, FEW
from kubevip._contract.toolbox.turns import in_turns

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from kubevip._contract.places import Problem

K = TypeVar("K")
V = TypeVar("V")

#: Changes that come closer together than this are published as one.
PUBLISH_SECONDS = 0.1

#: The store publishes the changes of a failover when it is over: no reader needs them sooner.
SETTLE_SECONDS = 0.01

#: A snapshot reads every group. The delay grows with their number, so that snapshots use little of the CPU time.
SECONDS_PER_GROUP = 0.0003


class Rows(Generic[K, V]):
    """The status that each item writes, by name; `now` gives a snapshot of all rows in constant time."""

    def __init__(self) -> None:
        self.now: PersistentMap[K, V] = PersistentMap()

    def __getitem__(self, key: K) -> V:
        return self.now[key]

    def __setitem__(self, key: K, value: V) -> None:
        self.now = self.now.with_item(key, value)

    def __contains__(self, key: K) -> bool:
        return key in self.now

    def get(self, key: K) -> V | None:
        """Return the row, None where there is none."""
        return self.now.get(key)

    def remove(self, key: K) -> None:
        """Take a row out, if it is there."""
        self.now = self.now.without(key)


class StatusStore:
    """The state of all items of this process, by name."""

    def __init__(self, *, node: str, instance: str) -> None:
        self.node = node
        self._instance = instance  # the name of this daemon (`--instance`)
        self.services: dict[tuple[str, str], ServiceStatus] = {}  # by kind and name
        # Functions, because the time left on a lease keeps changing.
        self.groups: dict[str, Callable[[], GroupStatus]] = {}
        self.vips: Rows[str, VipStatus] = Rows()
        self.listeners: Rows[tuple[str, str], ListenerStatus] = Rows()  # by name and "ADDRESS:PORT"
        self.problems: tuple[Problem, ...] = ()
        self.config_digest = ""
        self.published: Latest[Snapshot] = Latest(Snapshot(node=node, instance=instance))
        self.changes = Latest(0)
        """Grows with each change of a row."""

    def touch(self) -> None:
        """Note that a row changed, so that a new snapshot is published."""
        self.changes.set(self.changes.value + 1)

    def report_configuration(self, problems: tuple[Problem, ...], digest: str) -> None:
        """Store the problems and the digest of the current configuration."""
        self.problems = problems
        self.config_digest = digest
        self.touch()

    def snapshot(self) -> Snapshot:
        """Return the current status of all items."""
        return self._snapshot_with(tuple(status() for status in self.groups.values()))

    async def take_snapshot(self) -> Snapshot:
        """Return a snapshot, and let other tasks run while reading many groups."""
        readers = in_turns(tuple(self.groups.values()), CHEAP_PER_TURN)
        return self._snapshot_with(tuple([status() async for status in readers]))

    def _snapshot_with(self, groups: tuple[GroupStatus, ...]) -> Snapshot:
        # Agents have a table of their own in the status.
        agents = tuple(status for (kind, _), status in self.services.items() if kind == "agent")
        return Snapshot(
            node=self.node,
            instance=self._instance,
            services=tuple(status for (kind, _), status in self.services.items() if kind != "agent"),
            groups=groups,
            vips=self.vips.now,
            listeners=self.listeners.now,
            agents=agents,
            problems=tuple(map(str, self.problems)),
            config_problems=self.problems,
            config_digest=self.config_digest,
        )

    @property
    def has_many_addresses(self) -> bool:
        """Whether the log sums up the addresses of a failover, and has no line for each."""
        return len(self.vips.now) > FEW

    def count_items(self) -> int:
        """Return how many addresses, groups and listeners there are."""
        return len(self.vips.now) + len(self.groups) + len(self.listeners.now)

    async def addresses(self) -> Mapping[str, Collection[str]]:
        """Return the addresses of each group."""
        found: defaultdict[str, list[str]] = defaultdict(list)
        async for vip in in_turns(self.vips.now.values(), CHEAP_PER_TURN):
            found[vip.group].append(str(vip.address))
        return found

    async def run(self) -> None:
        """Publish a snapshot after changes, until cancelled."""
        seen: int | None = None
        while True:
            await self.changes.wait_for_change(seen)
            await sleep(max(SETTLE_SECONDS, SECONDS_PER_GROUP * len(self.groups)))
            seen = self.changes.value
            self.published.set(await self.take_snapshot())
            await sleep(PUBLISH_SECONDS)
