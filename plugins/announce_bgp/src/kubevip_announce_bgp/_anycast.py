"""The election "anycast": every healthy node announces the same virtual IPs, and the routers spread the clients.

This node "leads" (holds) each group of virtual IPs for which it is fit, without asking other nodes. A node that serves
only some clients reports its fitness as a *rank*, which makes routers prefer healthier nodes. The lease needs no vote,
and only makes the routes expire if this process hangs.

A node leaves a group in three steps, so that no client is refused. With `linger: 4s`, its routes get the worst
preference at once, they are withdrawn after 1 s, and the node stops answering after 4 s.
"""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from itertools import count
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, current_time, sleep

from kubevip import FitnessScale, Following, Handover, Latest, Leading, Lease
from kubevip_announce_bgp._advertisements import ANYCAST_CAUSE
from kubevip_announce_bgp._config import WhenUnfit

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable

    from kubevip import Candidacy
    from kubevip_announce_bgp._config import AnycastConfig

#: The part of `linger` for which the routes stay with the worst preference: routers find their other paths meanwhile.
_DEMOTED_SHARE = 0.25

#: The core gives a stop little more time than this; see `kubevip.abc.SupportsRelief`.
_LONGEST_STOP_SECONDS = 1.0

_RENEWALS_PER_LEASE = 4
_LONGEST_PAUSE_SECONDS = 0.25

#: A term numbers one period of leading a group. The counter is global, so a reopened election repeats no term.
_terms = count(1)


def _rank_for(fitness: int) -> int | None:
    """Return the rank of this node's routes: None if it serves all clients, 0 if it serves none, else its fitness."""
    if fitness >= FitnessScale.SERVES_ALL:
        return None
    return 0 if fitness <= FitnessScale.SERVES_NONE else fitness


class _GroupState:
    """This node's state in one group. `term` is 0 while the node does not lead the group."""

    def __init__(self, candidacy: Candidacy) -> None:
        self.candidacy = candidacy
        self.term = 0
        self.lease: Lease | None = None
        self.leaving_since = math.inf
        self.changed = Event()

    def wake(self, _: object = None) -> None:
        self.changed.set()


class AnycastElection:
    """Leads all groups on one lease, which `run` renews."""

    follows_fitness = True

    def __init__(self, config: AnycastConfig) -> None:
        self._config = config
        self._lease_seconds = float(config.lease)
        self._lease = Lease(current_time() + config.lease)
        self._groups: set[_GroupState] = set()
        self._leading = Latest(0)  # how many groups this node leads
        self._is_stopping = False

    def reconfigure(self, config: AnycastConfig) -> bool:
        """Apply a changed configuration."""
        self._config = config
        self._lease_seconds = config.lease
        self._renew()
        self._wake_all()
        return True

    async def run(self) -> None:
        """Renew the lease until cancelled."""
        while True:
            await sleep(min(self._config.lease / _RENEWALS_PER_LEASE, _LONGEST_PAUSE_SECONDS))
            self._renew()

    async def campaign(self, candidacy: Candidacy) -> None:
        """Lead the group while this node is fit for it; see `kubevip.abc.Election`."""
        group = _GroupState(candidacy)
        stops = [it.follow(group.wake) for it in (candidacy.fitness, candidacy.is_drained)]
        self._groups.add(group)
        try:
            while True:
                group.changed = Event()
                with CancelScope(deadline=self._report(group)):
                    await group.changed.wait()
        finally:
            self._groups.remove(group)
            self._set_term(group, 0)
            for stop in stops:
                stop()

    async def relieve(self) -> None:
        """Leave all groups, and return when the routers have had their time; see `kubevip.abc.SupportsRelief`."""
        self._is_stopping = True
        self._wake_all()
        await self._leading.wait_until(lambda groups: groups == 0)

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Extend the lease by `seconds` while the body runs; see `kubevip.abc.SupportsHandover`."""
        self._lease_seconds = seconds + self._config.lease
        try:
            self._renew()
            yield Handover
        finally:
            self._lease_seconds = self._config.lease

    def _renew(self) -> None:
        until = current_time() + self._lease_seconds
        if not self._lease.renew(until):  # this process was held up, and every tenure has ended
            self._lease = Lease(until)
        for group in self._groups:
            if group.term and (group.lease is not self._lease or not group.candidacy.shares_lease):
                group.wake()

    def _wake_all(self) -> None:
        for group in self._groups:
            group.wake()

    def _report(self, group: _GroupState) -> float:
        """Report the state of one group; return the time at which it changes by itself."""
        candidacy = group.candidacy
        now = current_time()
        if self._lease.valid_until <= now:
            self._renew()
        fitness = candidacy.fitness.value
        is_wanted = fitness > FitnessScale.SERVES_NONE or self._config.when_unfit is WhenUnfit.DEMOTE
        if is_wanted and not candidacy.is_drained.value and not self._is_stopping:
            group.leaving_since = math.inf
            if not group.term or group.lease is not self._lease:
                self._set_term(group, next(_terms))
            self._report_leading(group, _rank_for(fitness))
            return math.inf
        return self._report_leaving(group, now)

    def _report_leaving(self, group: _GroupState, now: float) -> float:
        """Report the current step of leaving a group; return the time of the next step."""
        group.leaving_since = min(group.leaving_since, now)
        linger = min(self._config.linger, _LONGEST_STOP_SECONDS) if self._is_stopping else self._config.linger
        withdraw_at = group.leaving_since + _DEMOTED_SHARE * linger
        end_at = group.leaving_since + linger
        if group.term and group.lease is self._lease and now < end_at:
            self._report_leading(group, 0, is_draining=now >= withdraw_at)
            return end_at if now >= withdraw_at else withdraw_at
        group.candidacy.report(Following(valid_until=self._lease.valid_until))
        self._set_term(group, 0)
        return math.inf

    def _report_leading(self, group: _GroupState, rank: int | None, *, is_draining: bool = False) -> None:
        """Report leadership. Fully fit nodes have no rank, so they are equal. Other nodes are ranked by fitness."""
        group.lease = self._lease
        leading = Leading(
            term=group.term,
            valid_until=self._lease.valid_until,
            cause=ANYCAST_CAUSE,
            lease=self._lease if group.candidacy.shares_lease else None,
            rank=rank,
            is_draining=is_draining,
        )
        group.candidacy.report(leading)

    def _set_term(self, group: _GroupState, term: int) -> None:
        self._leading.set(self._leading.value + bool(term) - bool(group.term))
        group.term = term
