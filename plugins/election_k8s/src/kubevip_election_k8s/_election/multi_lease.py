"""Competes for a group of virtual IPs that needs several Kubernetes Leases.

That happens when each Service has its own Lease, and several Services share an address. All nodes take the Leases in
the same order, and compete for a Lease only while they hold the previous Lease. So two nodes cannot deadlock.

A `Candidacy` is the core's request to compete for the group. Its `report` callback gets `Leading` while this node holds
every Lease, and `Following` otherwise.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from anyio import create_task_group
from attrs import evolve

from kubevip import Candidacy, Following, Latest, Leading
from kubevip_k8s.leases import LeaseName

Campaign = Callable[[LeaseName, Candidacy], Awaitable[None]]


async def campaign_for_all(leases: Sequence[LeaseName], candidacy: Candidacy, campaign_for: Campaign) -> None:
    """Compete until cancelled. This node holds the group while it holds every Lease.

    :param campaign_for: competes for one Lease until cancelled. Its terms never repeat for a group.
    """
    if len(leases) == 1:
        await campaign_for(leases[0], candidacy)
        return
    reported: list[Leading | Following] = [Following() for _ in leases]
    leading = [Latest(False) for _ in leases]

    def report(position: int, leadership: Leading | Following) -> None:
        reported[position] = leadership
        if isinstance(leadership, Following):
            reported[position + 1 :] = [Following()] * (len(leases) - position - 1)
        if leading[position].value != isinstance(leadership, Leading):
            leading[position].set(isinstance(leadership, Leading))
        candidacy.report(_combine(reported))

    async def campaign_at(position: int) -> None:
        await campaign_for(leases[position], evolve(candidacy, report=partial(report, position)))

    async def campaign_after_previous(position: int) -> None:
        while True:
            await leading[position - 1].wait_until(bool)
            async with create_task_group() as attempt:
                attempt.start_soon(campaign_at, position)
                await leading[position - 1].wait_until(lambda leads: not leads)
                if candidacy.withdrawn is not None:  # the cancellation releases the Lease
                    await candidacy.withdrawn()
                attempt.cancel_scope.cancel()
            report(position, Following())

    async with create_task_group() as tg:
        tg.start_soon(campaign_at, 0)
        for position in range(1, len(leases)):
            tg.start_soon(campaign_after_previous, position)


def _combine(reported: Sequence[Leading | Following]) -> Leading | Following:
    """Return the group's leadership: it ends with the first Lease that ends, and its term is the newest."""
    held = [it for it in reported if isinstance(it, Leading)]
    if len(held) < len(reported):
        following = next(it for it in reported if isinstance(it, Following))
        return Following(leader=following.leader, cause=following.cause)
    return evolve(
        held[0],
        term=max(it.term for it in held),
        valid_until=min(it.valid_until for it in held),
        needs_probes=any(it.needs_probes for it in held),
    )
