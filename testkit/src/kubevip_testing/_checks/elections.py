"""The conformance check for an election plugin on a single node, which therefore has to win.

The author of a plugin calls `check_election` in a test. It checks that the node leads, renews its lease in time,
releases when cancelled, and never repeats a term. `handover.py` has the check for several competing nodes.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import create_task_group

from kubevip_testing._checks.candidate import Candidate, Limits
from kubevip_testing._duty import plain_failures, require

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable
    from contextlib import AbstractAsyncContextManager

    from kubevip.abc import Election


@asynccontextmanager
async def _running_candidate(
    election: Election, group: str, terms: list[int], limits: Limits
) -> AsyncGenerator[Candidate]:
    """Run a candidacy for `group` while the body runs; then stop it, and check how it stops."""
    candidate = Candidate("this node", group, terms, limits)
    async with create_task_group() as tg:
        tg.start_soon(candidate.run, election)
        yield candidate
        await candidate.stop()


async def check_election(
    make: Callable[[], AbstractAsyncContextManager[Election]],
    *,
    groups: tuple[str, str] = ("check-a", "check-b"),
    lead_within_seconds: float = 10.0,
    longest_lease_seconds: float = 60.0,
    grace_seconds: float = 1.0,
    renewals: int = 3,
) -> None:
    """Check your election on a single node, which must win because it is the only candidate.

    The check calls your election's `campaign` for a group of virtual IPs. The election must report that this node
    leads, and must renew the lease before the lease expires. The check then cancels `campaign`. The check repeats these
    steps four times, and closes and reopens the election after the second time. The election must report a new term
    each time.

    Finally the check opens the election once more, and runs `campaign` for two groups at the same time. The node must
    keep leading the first group while the check starts and cancels the campaign for the second group.

    After each cancellation, the check waits without a time limit until `campaign` has ended. Give your test a timeout,
    in case the election hangs.

    :param make: a function that returns a context manager, which opens your election. The check calls `make` three
        times. Each new instance should find the state that the previous instance has stored.
    :param groups: the names of the two groups that the check uses.
    :param lead_within_seconds: how long this node may take to become the leader. The limit also applies right after the
        node has released the group.
    :param longest_lease_seconds: the longest lease that the election may report. The check fails if a reported
        `valid_until` is further in the future than this time.
    :param grace_seconds: how long `campaign` may take to release the group and end after it is cancelled.
    :param renewals: how many renewals of the lease the check waits for before it cancels `campaign`.
    :raises AssertionError: if the election breaks a rule of `kubevip.abc.Election`; the message names the rule.
    """
    limits = Limits(
        lead_within_seconds=lead_within_seconds,
        longest_lease_seconds=longest_lease_seconds,
        grace_seconds=grace_seconds,
        renewals=renewals,
    )
    terms: dict[str, list[int]] = {group: [] for group in groups}
    with plain_failures():
        for _ in range(2):
            async with make() as election:
                for _ in range(2):
                    async with _running_candidate(election, groups[0], terms[groups[0]], limits) as candidate:
                        await candidate.keeps_leading()
        async with make() as election:
            async with _running_candidate(election, groups[0], terms[groups[0]], limits) as first:
                held = await first.leads()
                async with _running_candidate(election, groups[1], terms[groups[1]], limits) as second:
                    await second.keeps_leading()
                now = await first.leads()
                seen = f"{held} of {groups[0]!r} became {now} when {groups[1]!r} came and went"
                require(now.term == held.term, "the core has any number of groups side by side", seen)
                await first.keeps_leading()
