"""The conformance check for an election plugin on several competing nodes: no two may ever lead at the same time.

The author of a plugin calls `check_handover` in a test. All nodes run in one process. The check stops the leader,
freezes it, cuts it off from the election's server (its "store", such as etcd), and restarts that server.

No check can see one part of duty 5 of `kubevip.abc.Election`: that an election which raises has released nothing.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

from anyio import create_task_group, move_on_after, sleep
from attrs import frozen

from kubevip._contract.toolbox.latest import Latest
from kubevip_testing._checks.candidate import RELEASE, REPORTS, RESTART, RETRIES, VALIDITY, Candidate, Limits
from kubevip_testing._duty import SLACK_SECONDS, plain_failures, require

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from contextlib import AbstractAsyncContextManager

    from anyio.abc import TaskGroup

    from kubevip.abc import Election


@frozen(kw_only=True)
class Store:
    """The functions with which `check_handover` disturbs the server that stores your election's locks.

    If your test cannot cause one of these failures, leave that field at None. The check then skips that failure.
    """

    cut_off: Callable[[int], AbstractAsyncContextManager[object]] | None = None
    """Returns a context manager that disconnects one node from the server while the context is open.

    The argument is the node's index in the list `makes` that you pass to `check_handover`, counted from 0.
    """
    restart: Callable[[], Awaitable[object]] | None = None
    """Kills the server and starts it again. The function should return when the server responds again."""


class _Contest:
    """The nodes that compete for one group. At each report of leadership, no other node may hold the group."""

    def __init__(self, elections: Sequence[Election], group: str, limits: Limits, tasks: TaskGroup) -> None:
        self._elections = elections
        self._group = group
        self._limits = limits
        self._tasks = tasks
        self._candidates: dict[int, Candidate] = {}
        self._terms: list[list[int]] = [[] for _ in elections]
        self._leader: Latest[int | None] = Latest(None)
        self._overlaps: list[str] = []  # the pairs of nodes that led at the same time

    def start_candidates(self) -> None:
        """Start a candidacy on every node that has none."""
        for node in range(len(self._elections)):
            if node not in self._candidates:
                self._start_candidate(node)

    async def stop(self, *, but: int | None = None) -> None:
        """Cancel the candidacies."""
        for node in [it for it in self._candidates if it != but]:
            await self._candidates[node].stop()
            del self._candidates[node]
        self._check_invariants(VALIDITY, "")

    async def rotate(self) -> None:
        """Cancel the leader, and restart its candidacy when another node leads. Repeat once for each node."""
        node = await self._require_leader(RELEASE)
        for _ in self._elections:
            await self._candidates[node].keeps_leading()
            await self._candidates[node].stop()
            former = node
            node = await self._require_leader(RELEASE, but=node)
            self._start_candidate(former)

    async def halt(self, *, is_before_report: bool) -> None:
        """Halt the leader until another node leads, as if its process were frozen; then let it continue.

        A halt right after a report detects a reported lease that lasts longer than the lock in the store. A halt right
        before a report detects a lease that is counted from the store's answer, and not from the request.
        """
        node = await self._require_leader(REPORTS)
        leader = self._candidates[node]
        await leader.keeps_leading()
        await leader.keeps_leading()  # now the freezer knows the number of steps between two reports
        leader.is_disturbed = True
        async with leader.freezer.halted(is_before_report=is_before_report) as is_halted:
            if is_halted:  # a lock that lasts as long as a connection lets nobody follow, which is safe
                await self._wait_for_leader(leader.seconds_left + self._limits.lead_within_seconds, but=node)
        await sleep(SLACK_SECONDS)
        self._check_invariants(VALIDITY, f" when {leader.name} was halted")

    async def cut_off(self, cut: Callable[[int], AbstractAsyncContextManager[object]]) -> None:
        """Cut the leader off from its store: another has to lead, and afterwards the first has to be able to."""
        node = await self._require_leader(REPORTS)
        self._candidates[node].is_disturbed = True
        when = f" when node {node + 1} was cut off from its store"
        async with cut(node):
            await self._require_leader(REPORTS, but=node, after_seconds=self._candidates[node].seconds_left, when=when)
        await sleep(SLACK_SECONDS)
        await self.stop(but=node)
        await self._require_leader(RETRIES, when=" after the store could be reached again")
        self.start_candidates()

    async def restart(self, restart: Callable[[], Awaitable[object]]) -> None:
        """Restart the store under a leader. Then restart it twice under one node, whose terms must not come back."""
        leader = self._candidates[await self._require_leader(REPORTS)]
        when = " after a restart of the store"
        await leader.keeps_leading()
        for candidate in self._candidates.values():
            candidate.is_disturbed = True
        lease_seconds = leader.seconds_left
        await restart()
        await sleep(lease_seconds)
        self._check_invariants(RESTART, when)
        await self._require_leader(RETRIES, after_seconds=lease_seconds, when=when)
        for _ in range(2):
            await self.stop()
            await restart()
            self._start_candidate(0).is_disturbed = True
            await self._require_leader(RETRIES, after_seconds=lease_seconds, when=when)

    def _start_candidate(self, node: int) -> Candidate:
        def check_report(candidate: Candidate) -> None:
            if candidate.is_holding:
                others = (it for it in self._candidates.values() if it.is_holding and it is not candidate)
                self._overlaps += (f"{it.name} and {candidate.name}" for it in others)
                self._leader.set(node)

        self._candidates[node] = Candidate(
            f"node {node + 1}", self._group, self._terms[node], self._limits, check_report
        )
        self._tasks.start_soon(self._candidates[node].run, self._elections[node])
        return self._candidates[node]

    async def _wait_for_leader(self, seconds: float, *, but: int | None) -> int | None:
        def is_held(node: int | None) -> bool:
            return node != but and node in self._candidates and self._candidates[node].is_holding

        with move_on_after(seconds):
            return await self._leader.wait_until(is_held)
        return None

    async def _require_leader(
        self, duty: str, *, but: int | None = None, after_seconds: float = 0.0, when: str = ""
    ) -> int:
        """Return the node that leads; `duty` is broken if none does in time."""
        seconds = after_seconds + self._limits.lead_within_seconds
        node = await self._wait_for_leader(seconds, but=but)
        self._check_invariants(VALIDITY, when)
        who = "nobody" if but is None else f"nobody but node {but + 1}"
        require(node is not None, duty, f"{who} led {self._group!r} within {seconds:g} s{when}")
        assert node is not None  # for the type checker
        return node

    def _check_invariants(self, duty: str, when: str) -> None:
        for candidate in self._candidates.values():
            candidate.check()
        for both in self._overlaps:
            require(False, duty, f"{both} held {self._group!r} at the same time{when}")


async def check_handover(
    makes: Sequence[Callable[[], AbstractAsyncContextManager[Election]]],
    *,
    store: Store | None = None,
    group: str = "check",
    lead_within_seconds: float = 10.0,
    longest_lease_seconds: float = 60.0,
    grace_seconds: float = 1.0,
) -> None:
    """Check that your election never lets two nodes lead a group at the same time (split brain).

    The check runs several nodes that compete for one group of virtual IPs, and causes the following failures. Each
    failure takes about as long as one lease of your election.

    - The check cancels the leader's `campaign`, and another node must become the leader. The check does this as many
      times as there are nodes.
    - The check pauses the leader's `campaign` twice, to simulate a frozen process.
    - If you provide `store.cut_off`, the check disconnects the leader from the election's server, and another node must
      become the leader.
    - If you provide `store.restart`, the check restarts the election's server, and a node must lead again afterwards.

    When the check pauses `campaign`, all other tasks of your election keep running. If your election renews its lease
    in a separate task, the pause therefore does not interrupt the renewals. For such an election, provide
    `store.cut_off`, because otherwise the check never tests what happens when the leader cannot renew its lease.

    :param makes: one function for each node. Each function returns a context manager, which opens that node's election.
        All nodes run in the test's process, so they share one clock.
    :param store: a `Store` with your functions that disconnect a node from the election's server (such as etcd), and
        that restart the server. To be able to disconnect one node, let each node connect to the server through its own
        TCP forwarder, which `kubevip.testing.relay` provides.
    :param lead_within_seconds: how long the group may be without a leader after the previous leader's lease has ended.
    :param longest_lease_seconds: the longest lease that the election may report. The check fails if a reported
        `valid_until` is further in the future than this time.
    :param grace_seconds: how long `campaign` may take to release the group and end after it is cancelled.
    :raises AssertionError: if the election breaks a rule of `kubevip.abc.Election`; the message names the rule.
    """
    limits = Limits(
        lead_within_seconds=lead_within_seconds,
        longest_lease_seconds=longest_lease_seconds,
        grace_seconds=grace_seconds,
        renewals=1,
    )
    with plain_failures():
        async with AsyncExitStack() as opened:
            elections = [await opened.enter_async_context(make()) for make in makes]
            async with create_task_group() as tasks:
                contest = _Contest(elections, group, limits, tasks)
                contest.start_candidates()
                await contest.rotate()
                for is_before_report in (False, True):
                    await contest.halt(is_before_report=is_before_report)
                if store is not None and store.cut_off is not None:
                    await contest.cut_off(store.cut_off)
                if store is not None and store.restart is not None:
                    await contest.restart(store.restart)
                await contest.stop()
