"""Stands for a group that needs several Leases: an address that Services with a Lease each have in common.

All nodes take the Leases in the same order, and stand for the next one only while they hold the one before. So two
nodes never wait for each other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from anyio import create_task_group
from attrs import evolve

from kubevip import Candidacy, Following, Latest, Leading
from kubevip_k8s.leases import LeaseName

Stand = Callable[[LeaseName, Candidacy], Awaitable[None]]


async def stand_for_all(leases: Sequence[LeaseName], candidacy: Candidacy, stand: Stand) -> None:
    """Stand until cancelled; the group leads while this node holds every Lease.

    :param stand: stands for one Lease until cancelled. Its terms never repeat for a group.
    """
    if len(leases) == 1:
        await stand(leases[0], candidacy)
        return
    reported: list[Leading | Following] = [Following() for _ in leases]
    leading = [Latest(False) for _ in leases]

    def report(position: int, now: Leading | Following) -> None:
        reported[position] = now
        if isinstance(now, Following):
            reported[position + 1 :] = [Following()] * (len(leases) - position - 1)
        if leading[position].value != isinstance(now, Leading):
            leading[position].set(isinstance(now, Leading))
        candidacy.report(_combine(reported))

    async def stand_for(position: int) -> None:
        await stand(leases[position], evolve(candidacy, report=partial(report, position)))

    async def stand_behind(position: int) -> None:
        while True:
            await leading[position - 1].wait_until(bool)
            async with create_task_group() as standing:
                standing.start_soon(stand_for, position)
                await leading[position - 1].wait_until(lambda leads: not leads)
                if candidacy.withdrawn is not None:  # the cancellation releases the Lease
                    await candidacy.withdrawn()
                standing.cancel_scope.cancel()
            report(position, Following())

    async with create_task_group() as tg:
        tg.start_soon(stand_for, 0)
        for position in range(1, len(leases)):
            tg.start_soon(stand_behind, position)


def _combine(reported: Sequence[Leading | Following]) -> Leading | Following:
    """Return the group's leadership: it ends with the first Lease that ends, and its term is the newest."""
    held = [it for it in reported if isinstance(it, Leading)]
    if len(held) < len(reported):
        return Following(leader=next(it.leader for it in reported if isinstance(it, Following)))
    return evolve(
        held[0],
        term=max(it.term for it in held),
        valid_until=min(it.valid_until for it in held),
        needs_probes=any(it.needs_probes for it in held),
    )
