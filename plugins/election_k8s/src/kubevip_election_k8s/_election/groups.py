"""Connects one Kubernetes Lease to the groups of virtual IPs that share it.

kubevip's core passes a `Candidacy` for each group. It has a callback for the election's result, the node's fitness for
the group, and the placement (the list of preferred nodes). This module reports the Lease's holder to each group, and
combines the groups' fitness and placement, because a Lease has only one holder.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, MutableMapping
from datetime import UTC, datetime

from anyio import current_time, sleep
from attrs import define

from kubevip import Candidacy, Cause, FitnessScale, Following, Leading, Placement
from kubevip_election_k8s._lease.candidate import Candidate
from kubevip_k8s.leases import micro_time
from kubevip_netfilter.clock import SLEEP_SECONDS, in_loop_time
from kubevip_netfilter.clock import Clock as BootClock


class Clock(BootClock):
    """The boot clock, which times Leases, plus the wall clock for the timestamps that people read."""

    def stamp(self) -> str:
        """Return the wall clock's time as a MicroTime."""
        return micro_time(datetime.now(UTC))


@define(eq=False)
class GroupReport:
    """What was last reported to one group, so that only changes are reported."""

    candidacy: Candidacy
    term: int | None = None  # a number that grows each time this node becomes the holder; None while it is not
    until: float = -math.inf  # the reported end of this node's lease
    leader: str | None = None  # the other node that was reported as the holder


class Candidacies:
    """The candidacies for one Lease on `node`.

    :param last_terms: by group, the last term that this process has reported.
    """

    def __init__(self, candidate: Candidate, node: str, clock: Clock, last_terms: MutableMapping[str, int]) -> None:
        self._candidate = candidate
        self._node = node
        self._clock = clock
        self._last_terms = last_terms
        self._candidacies: list[GroupReport] = []
        self.follows_foreign = False
        """Whether another program held the Lease last. kube-vip releases first, and removes its address afterwards."""

    def __len__(self) -> int:
        return len(self._candidacies)

    def add(self, report: GroupReport, cause: Cause | None) -> None:
        """Add a group's candidacy, and report the current holder to it."""
        self._candidacies.append(report)
        self._report_one(report, self._clock.now(), cause)

    def remove(self, report: GroupReport) -> None:
        """Remove a group's candidacy."""
        self._candidacies.remove(report)

    @property
    def fitness(self) -> int:
        """The node's fitness for all groups: the mean, or the maximum if the node can fully serve every group."""
        each = [report.candidacy.fitness.value for report in self._candidacies] or [0]
        if min(each) >= FitnessScale.SERVES_ALL or not max(each):
            return max(each)
        return max(sum(min(it, FitnessScale.SERVES_ALL) for it in each) // len(each), FitnessScale.SERVES_NONE)

    @property
    def is_drained(self) -> bool:
        """Whether the node is drained, or the last choice, for all groups."""
        candidacies = (report.candidacy for report in self._candidacies)
        return all(candidacy.is_drained.value or candidacy.is_last_choice.value for candidacy in candidacies)

    @property
    def term(self) -> int | None:
        """The newest term that is reported now; None while nothing is held."""
        return max((report.term for report in self._candidacies if report.term is not None), default=None)

    @property
    def preferred_nodes(self) -> int:
        """How many nodes are preferred over this node, in the group that ranks this node best."""
        return min((_preference(self._node, placement) for placement in self._placements()), default=0)

    def fail_back_seconds(self, holder: str | None) -> float | None:
        """Return how long this node waits before it takes the Lease from `holder`. None means never.

        Groups that share a Lease have one holder. The Lease fails back if some group prefers this node and no group
        prefers `holder`.
        """
        delays: list[float] = []
        for placement in self._placements():
            mine = _preference(self._node, placement)
            theirs = _preference(holder or "", placement)
            if mine > theirs:
                return None
            if mine < theirs and placement.fail_back_seconds is not None:
                delays.append(placement.fail_back_seconds)
        return max(delays, default=None)

    def report_all(self, now: float, cause: Cause | None) -> None:
        """Report the holder to every group for which it has changed."""
        for report in tuple(self._candidacies):
            self._report_one(report, now, cause)

    async def withdraw(self, until: float) -> None:
        """Report that this node no longer holds the Lease, and wait until all addresses are withdrawn.

        :param until: no other node can hold the Lease before this time, which is on the clock of
            `anyio.current_time()`.
        """
        for report in tuple(self._candidacies):
            report.term = None
            report.leader = None
            report.candidacy.report(Following(valid_until=until))
        for report in tuple(self._candidacies):
            if report.candidacy.withdrawn is None:
                await sleep(max(until - current_time(), 0.0))
            else:
                await report.candidacy.withdrawn()

    def _placements(self) -> Iterator[Placement]:
        return (report.candidacy.placement for report in self._candidacies)

    def _report_one(self, report: GroupReport, now: float, cause: Cause | None) -> None:
        if self._candidate.holds(now):
            until = in_loop_time(self._candidate.valid_until, self._clock.now)
            if report.term is None:
                group = report.candidacy.group
                report.term = max(self._last_terms.get(group, 0), self._candidate.transitions) + 1
                self._last_terms[group] = report.term
            elif abs(until - report.until) < SLEEP_SECONDS:  # a larger change means a renewal or a suspend
                return
            report.until = until
            rank = self._candidate.transitions + 1
            report.candidacy.report(
                Leading(term=report.term, valid_until=until, cause=cause, rank=rank, needs_probes=self.follows_foreign)
            )
            return
        leader = None if self._candidate.is_ours else self._candidate.shown_holder
        if report.term is not None or leader != report.leader:
            report.term = None
            report.leader = leader
            report.candidacy.report(Following(leader=leader, cause=cause))


def _preference(node: str, placement: Placement) -> int:
    """Return the position of `node` in the list of preferred nodes. Unlisted nodes come last."""
    return placement.prefer.index(node) if node in placement.prefer else len(placement.prefer)
