"""Tells the voters that this member has given up groups of virtual IPs, so that the next holder need not wait.

A group is released when the leader has moved it to another member, or when this node no longer wants it. The release
ends the voters' promises to this member, so it is sent only after the addresses are withdrawn. Groups that are
withdrawn together are released in one message.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable

from anyio import Event, create_task_group, move_on_after
from anyio.lowlevel import checkpoint

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._machine.driver import Driver

#: One task waits for the groups one after the other, because they go down together and a task per group would be
#: slower. A group may be stuck, so the number of new tasks doubles each time this interval passes.
STUCK_SECONDS = 0.02


class Releases:
    """The groups that this member gives back, each as soon as its addresses are withdrawn."""

    def __init__(self, driver: Driver, wait_until_withdrawn: Callable[[str], Awaitable[None]]) -> None:
        """Begin without groups.

        :param wait_until_withdrawn: returns when the addresses of a group are withdrawn.
        """
        self._driver = driver
        self._wait_until_withdrawn = wait_until_withdrawn
        self._withdrawing: set[str] = set()
        self._waiting: deque[str] = deque()  # the withdrawing groups that no task waits for yet
        self._withdrawn: list[str] = []  # the withdrawn groups that are to be released
        self._is_waiting = Event()
        self._has_withdrawn = Event()
        self._unwanted: tuple[list[str], Event] | None = None  # groups, and when they were released

    async def run(self) -> None:
        """Give back the groups that `withdraw` names, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._keep_releasing)
            tasks = 1
            while True:
                with move_on_after(STUCK_SECONDS if self._waiting else None) as limit:
                    await self._is_waiting.wait()
                self._is_waiting = Event()
                tasks = min(max(2 * tasks, 1) if limit.cancelled_caught else 1, len(self._waiting))
                for _ in range(tasks):
                    tg.start_soon(self._wait_for_groups)

    def withdraw(self, groups: Iterable[str]) -> None:
        """Give back these groups, unless that is under way."""
        new = [group for group in groups if group not in self._withdrawing]
        if new:
            self._withdrawing.update(new)
            self._waiting += new
            self._is_waiting.set()

    async def _wait_for_groups(self) -> None:
        while self._waiting:
            group = self._waiting.popleft()
            await self._wait_until_withdrawn(group)
            self._withdrawn.append(group)
            self._has_withdrawn.set()

    async def _keep_releasing(self) -> None:
        while True:
            await self._has_withdrawn.wait()
            self._has_withdrawn = Event()
            self._driver.do(self._release_withdrawn)

    def _release_withdrawn(self, node: Node, now: float) -> Ready:
        groups = self._withdrawn
        self._withdrawn = []
        self._withdrawing.difference_update(groups)
        return node.release_leaving(groups, now)

    async def release(self, group: str) -> None:
        """Release a group that is no longer wanted, in one batch with all other groups of this loop iteration."""
        batch = self._unwanted
        if batch is not None:
            groups, is_released = batch
            groups.append(group)
            await is_released.wait()
            return
        groups, is_released = self._unwanted = [group], Event()
        try:
            await checkpoint()
        finally:
            self._unwanted = None
            self._driver.do(lambda node, now: node.release(groups, now))
            is_released.set()
