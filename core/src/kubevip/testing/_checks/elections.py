"""The conformance check for an election plugin on a single node, which therefore has to win.

The author of a plugin calls `check_election` in a test. It checks that the node leads, renews its lease in time,
releases when cancelled, and never repeats a term. `handover.py` has the check for several competing nodes.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import create_task_group

from kubevip.testing._checks.candidate import Candidate, Limits
from kubevip.testing._duty import plain_failures, require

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
    """Check an election that this node wins, because it is the only candidate.

    Opens the election twice and runs two candidacies each time; then runs two groups concurrently. It waits for
    `campaign` to return, so give the test a timeout.

    :param make: opens an instance; the second opening finds the state that the first has left.
    :param lead_within_seconds: how long this node may take to lead, also right after it released.
    :param longest_lease_seconds: no `valid_until` is further away than this.
    :param renewals: how many renewals to wait for.
    :raises AssertionError: naming the duty of `kubevip.abc.Election` that is broken.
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
