"""Reports the state of a group to one candidacy of the core."""

from __future__ import annotations

import math
from functools import lru_cache, partial

from anyio import sleep
from attrs import define

from kubevip import Candidacy, Cause, Following, Leading, Lease
from kubevip_election_raft._consensus.values.messages import Offer
from kubevip_election_raft._consensus.values.ready import Holding, SoftState, Takeover

#: By `Cause.kind`, how its reasons end. The log and the wire carry only the phrase, often after a member's name.
_PHRASES = {
    "first": ("first",),
    "moved": ("moved",),
    "upgraded": ("upgraded",),
    "preferred": ("preferred",),
    "balanced": ("held less than others",),
    "stopped": ("stopped",),
    "restarted": ("was restarted", "reopened its election"),
    "lost": ("was removed", "died", "is silent"),
    "unfit": ("is unfit", "cannot hold all of it", "cannot write to its disk"),
    "returned": ("its lease had run out",),
}


@define(kw_only=True, eq=False)
class Candidate:
    """A candidacy, and the last report to it.

    `own` is the name of this member. The terms of the candidacy lie above `term`, the last one that the group had
    before, in this process. They are the indices of the decisions in the log, but for a group that is held anew under
    the same decision: then they are ahead of these.
    """

    candidacy: Candidacy
    term: int
    own: str
    _tenure: int = 0
    _until: float = -math.inf
    _cause: Cause | None = None
    _following: Following | None = None
    _offer: Offer | None = None

    @property
    def is_leading(self) -> bool:
        """Whether the last report said that this node leads, by a lease that may still run."""
        return self._tenure != 0

    def report_leadership(
        self,
        state: SoftState,
        holding: Holding | None,
        offset: float,
        lease: Lease,
        *,
        is_in_touch: bool,
    ) -> None:
        """Report the state of the group: each change of the holder, and each renewal that `lease` does not say.

        :param holding: this node's holding of the group, if that has not run out.
        :param offset: by how much the event loop's time is ahead of the node's.
        :param lease: the lease shared by all groups held here, as far as their candidacies know of it.
        :param is_in_touch: with the group; without it, the last known holder may no longer hold.
        """
        if holding is not None:
            self._report_leading(holding, offset, lease if self.candidacy.shares_lease else None)
            return
        leaving = state.leaving.get(self.candidacy.group)
        placement = state.agreed.placements.get(self.candidacy.group)
        is_elsewhere = placement is not None and placement.process.name != self.own
        following = Following(
            leader=placement.process.name if placement is not None and is_elsewhere and is_in_touch else None,
            valid_until=leaving.until + offset if leaving is not None else -math.inf,
        )
        if following != self._following:
            self._tenure, self._following = 0, following
            self.candidacy.report(following)

    def _report_leading(self, holding: Holding, offset: float, lease: Lease | None) -> None:
        is_new, valid_until = holding.tenure != self._tenure, holding.until + offset
        if is_new:
            self._tenure, self._following = holding.tenure, None
            self.term = max(self.term + 1, holding.grant.index)
            self._cause = _cause_of(holding.takeover, offset)
        follows_lease = lease is not None and holding.lease.is_shared
        told = math.inf if follows_lease else holding.until
        leading = partial(Leading, term=self.term, cause=self._cause, rank=holding.grant.index)
        if lease is not None and is_new:
            self._until = math.inf
            self.candidacy.report(leading(valid_until=valid_until, lease=lease))
        if told != self._until or (is_new and lease is None):
            self._until = told  # without an end of its own it lasts as long as the lease
            end = math.inf if follows_lease else valid_until
            self.candidacy.report(leading(valid_until=end))

    def renew_term(self) -> None:
        """Let the next report begin a new term, if the last one named a lease: that is over."""
        if self.candidacy.shares_lease:
            self._tenure = 0

    def offer(self) -> Offer:
        """Return this member's offer for the group; the same object as long as it is the same."""
        placement, fitness = self.candidacy.placement, min(max(self.candidacy.fitness.value, 0), 100)
        if self._offer is None or self._offer.fitness != fitness:
            self._offer = Offer(
                group=self.candidacy.group,
                fitness=fitness,
                weight=placement.weight,
                prefer=placement.prefer,
                fail_back_seconds=placement.fail_back_seconds,
            )
        return self._offer

    async def withdrawn(self, seconds_left: float) -> None:
        """Return when nothing is up any more that an earlier report allowed; at the latest in `seconds_left`."""
        if self.candidacy.withdrawn is not None:
            await self.candidacy.withdrawn()
        else:
            await sleep(max(0.0, seconds_left))


@lru_cache(maxsize=1)  # groups that rise together have the same
def _cause_of(takeover: Takeover, offset: float) -> Cause:
    """Return the cause of a takeover in the time of the event loop, which is `offset` ahead of the node's clock."""
    silent_since = None if takeover.silent_since is None else takeover.silent_since + offset
    kind = next((kind for kind, phrases in _PHRASES.items() if takeover.why.endswith(phrases)), "other")
    return Cause(why=takeover.why, kind=kind, silent_since=silent_since, stood_at=takeover.stood_at + offset)
