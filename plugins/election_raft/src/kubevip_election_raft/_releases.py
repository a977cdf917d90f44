"""Gives groups back that another member is to hold, or that are not wanted here any more: many of them in one step."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence

from anyio import Event, create_task_group
from anyio.lowlevel import checkpoint

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._machine.driver import Driver

#: So many tasks wait for the groups of one decision. More groups share them: they fall silent together, and a task for
#: each would take longer than that.
MOST_TASKS = 20

#: Releases groups: a method of the node.
Release = Callable[[Node, Iterable[str], float], Ready]


class Releases:
    """The groups that this member gives back, each as soon as nothing of it is up here."""

    def __init__(self, wait_until_withdrawn: Callable[[str], Awaitable[None]]) -> None:
        """Prepare.

        :param wait_until_withdrawn: returns when nothing of a group is up any more.
        """
        self._wait_until_withdrawn = wait_until_withdrawn
        self._driver: Driver | None = None
        self._withdrawing: set[str] = set()
        self._waiting: list[str] = []
        self._is_waiting = Event()
        self._batches: dict[Release, tuple[list[str], Event]] = {}  # groups, and when they were released

    async def run(self, driver: Driver) -> None:
        """Give back what `withdraw` named, until cancelled."""
        self._driver = driver
        async with create_task_group() as tg:
            while True:
                await self._is_waiting.wait()
                self._is_waiting = Event()
                groups, self._waiting = self._waiting, []
                for first in range(min(len(groups), MOST_TASKS)):
                    tg.start_soon(self._withdraw, groups[first::MOST_TASKS])

    def withdraw(self, groups: Iterable[str]) -> None:
        """Give back these groups, unless that is under way."""
        new = [group for group in groups if group not in self._withdrawing]
        if new:
            self._withdrawing.update(new)
            self._waiting += new
            self._is_waiting.set()

    async def _withdraw(self, groups: Sequence[str]) -> None:
        try:
            for group in groups:
                await self._wait_until_withdrawn(group)
            await self.release(groups, Node.release_leaving)
        finally:
            self._withdrawing.difference_update(groups)

    async def release(self, groups: Sequence[str], release: Release) -> None:
        """Release groups in one step with all others that are released in the same turn of the event loop."""
        if (batch := self._batches.get(release)) is not None:
            batch[0].extend(groups)
            await batch[1].wait()
            return
        groups, is_released = self._batches[release] = [*groups], Event()
        try:
            await checkpoint()
        finally:
            del self._batches[release]
            if self._driver is not None:
                self._driver.do((release.__name__, *groups), lambda node, now: release(node, groups, now))
            is_released.set()
