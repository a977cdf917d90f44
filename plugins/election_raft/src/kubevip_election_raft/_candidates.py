"""Tells kubevip's core which member holds each group of virtual IPs, and until when.

A *candidacy* is the core's request that this node try to hold one group. `RaftElection` passes each new state of the
raft node to `Candidates`, which sends every affected candidacy a report. `Leading` means that this node holds the
group, and `Following` means that it does not. Neither says anything about who the raft leader is.

Most groups share one `Lease` object, so a renewal updates that object and needs no report for each group.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Generator, Iterable, Sequence
from contextlib import contextmanager
from functools import lru_cache, partial
from itertools import islice

from anyio import Event, current_time, move_on_after, sleep
from anyio.lowlevel import checkpoint
from attrs import define, evolve

from kubevip import Candidacy, Cause, Following, Latest, Leading, Lease
from kubevip_election_raft._consensus.values.messages import Offer
from kubevip_election_raft._consensus.values.ready import Failover, Holding, SoftState
from kubevip_election_raft._consensus.values.sizes import REPORTS_PER_ITERATION
from kubevip_netfilter.clock import Clock

#: Without a raft leader, a member still reports the last known holders for the longer of these two times, because an
#: election may take that long. The second time is in promise lengths.
LEADERLESS_SECONDS = 1.0
LEADERLESS_PROMISES = 3.0

#: Maps the text in a log entry to a `Cause.kind`: "n1 is silent" ends with "is silent", so it is "lost". A log entry
#: has no field for the kind: the leader of every release, this one included, sends and stores only the text. So these
#: phrases must not change. Only `_decode_cause` compares them, and its result is used only in reports.
_PHRASES = {
    "first": ("first",),
    "moved": ("moved", "the configurations differ"),
    "upgraded": ("upgraded",),
    "preferred": ("preferred",),
    "balanced": ("held less than others",),
    "stopped": ("stopped", "was being removed"),
    "drained": ("was drained",),
    "restarted": ("was restarted", "reopened its election"),
    "lost": ("was removed", "was reinstalled", "died", "is silent"),
    "unfit": ("is unfit", "cannot hold all of it", "cannot write to its disk", "does not reach the API server"),
    "unserved": ("did not get the lease",),
    "returned": ("its lease had run out",),
}
#: How reports word some of these phrases.
_SHOWN_AS = {
    "is silent": "stopped responding",
    "held less than others": "held fewer groups than the others",
    "cannot hold all of it": "cannot hold all its addresses",
    "its lease had run out": "its lease had expired",
}

#: `explain_regrouping` of `_report/disputes.py`, without its first argument.
ExplainRegrouping = Callable[[str, str, str, float], Cause]


@define(kw_only=True, eq=False)
class Candidate:
    """A candidacy, and the last report that it received. `own` is the name of this member.

    `term` is the last term that this process reported for the group, and each new term is higher. A term is normally
    the index of the log entry that placed the group. If the group is held again under the same entry, the term is
    increased by one.
    """

    candidacy: Candidacy
    term: int
    own: str
    explain_regrouping: ExplainRegrouping
    _served_by: tuple[str, str] | None = None  # the last reported holder, and the group in which it had the addresses
    _tenure: int = 0  # the number of the tenure that was last reported; 0 while this node does not hold the group
    _permitted: frozenset[str] | None = None  # the addresses that were last permitted
    _until: float = -math.inf  # the end that was last reported; infinity while the shared lease decides the end
    _cause: Cause | None = None
    _cause_tenure: int = 0  # the tenure that `_cause` belongs to
    _following: Following | None = None
    _offer: Offer | None = None
    _needs_probes: bool = False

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
        contact_lost_at: float | None,
        needs_probes: bool,
    ) -> None:
        """Report the state of the group: each change of the holder, and each renewal that `lease` does not cover.

        :param holding: this node's holding of the group, if that has not run out.
        :param offset: by how much the event loop's time is ahead of the node's.
        :param lease: the lease shared by all groups held here, as their candidacies know it.
        :param contact_lost_at: since when no leader is heard, so that the holder is unknown; None while one is heard.
        :param needs_probes: whether a tenure that begins now has to probe its addresses.
        """
        group = self.candidacy.group
        usable = state.addresses.of(group)
        if usable is not self._permitted:
            self._permitted = usable
            self.candidacy.permit_addresses(usable)
        # A group does not start without any of its addresses, or its hooks would run beside those of their holder.
        if holding is not None and (holding.tenure == self._tenure or not state.addresses.lacks_all(group)):
            self._needs_probes = needs_probes
            self._report_leading(holding, offset, lease if self.candidacy.shares_lease else None)
            return
        leaving = state.leaving.get(group)
        served_as = state.addresses.served_as.get(group, group)
        placement = state.agreed.placements.get(served_as)
        leader = None
        cause = None if placement is None else _decode_cause(placement.why)
        if contact_lost_at is not None:  # a holder may have kept its lease until now without a leader
            cause = Cause(why="", silent_since=None if self.is_leading else contact_lost_at)
        elif placement is not None and placement.process.name != self.own:
            leader = placement.process.name
            cause = self._note_holder(leader, served_as, offset) or cause
        valid_until = leaving.until + offset if leaving is not None else -math.inf
        following = Following(leader=leader, valid_until=valid_until, cause=cause)
        if following != self._following:
            self._tenure = 0
            self._following = following
            self.candidacy.report(following)

    def _note_holder(self, holder: str, group: str, offset: float) -> Cause | None:
        """Note who serves the addresses, and in which group. Return the cause if that group has changed."""
        previous, previous_group = self._served_by or (holder, group)
        self._served_by = holder, group
        if previous_group == group:
            return None
        address = min(self.candidacy.addresses.value, default="")
        return self.explain_regrouping(previous, previous_group, address, offset)

    def _report_leading(self, holding: Holding, offset: float, lease: Lease | None) -> None:
        """Report `Leading` when a tenure begins, and when it gets an end that differs from the shared lease."""
        is_new = holding.tenure != self._tenure
        valid_until = holding.until + offset
        if is_new:
            self._tenure = holding.tenure
            self._following = None
            self.term = max(self.term + 1, holding.grant.index)
        if holding.tenure != self._cause_tenure:
            self._cause_tenure = holding.tenure
            regrouping = self._note_holder(self.own, self.candidacy.group, offset)
            self._cause = regrouping or _cause_of(holding.failover, offset)
        follows_lease = lease is not None and holding.lease.is_shared
        reported_until = math.inf if follows_lease else holding.until
        leading = partial(
            Leading, term=self.term, cause=self._cause, rank=holding.grant.index, needs_probes=self._needs_probes
        )
        if lease is not None and is_new:
            self._until = math.inf
            self.candidacy.report(leading(valid_until=valid_until, lease=lease))
        if reported_until != self._until or (is_new and lease is None):
            self._until = reported_until  # without an end of its own it lasts as long as the lease
            end = math.inf if follows_lease else valid_until
            self.candidacy.report(leading(valid_until=end))

    def renew_term(self, ended: float) -> None:
        """Let the next report begin a new term, if the last report named the shared lease, which has run out."""
        if self.candidacy.shares_lease:
            self._tenure = 0
            self._cause = Cause(why="its lease had expired", kind="returned", silent_since=ended, stood_at=ended)

    def offer(self) -> Offer:
        """Return the message that tells the leader how well this member could serve the group.

        The result is the same object for as long as its content is unchanged.
        """
        placement = self.candidacy.placement
        fitness = min(max(self.candidacy.fitness.value, 0), 100)
        is_drained = self.candidacy.is_drained.value or self.candidacy.is_last_choice.value
        if self._offer is None or self._offer.fitness != fitness or self._offer.is_drained != is_drained:
            self._offer = Offer(
                group=self.candidacy.group,
                fitness=fitness,
                weight=placement.weight,
                prefer=placement.prefer,
                fail_back_seconds=placement.fail_back_seconds,
                is_drained=is_drained,
            )
        return self._offer

    async def withdrawn(self, seconds_left: float) -> None:
        """Return when the group's addresses are withdrawn; after `seconds_left` if the candidacy cannot report that."""
        if self.candidacy.withdrawn is not None:
            await self.candidacy.withdrawn()
        else:
            await sleep(max(0.0, seconds_left))


@lru_cache(maxsize=1)  # groups of one failover share their cause
def _cause_of(failover: Failover, offset: float) -> Cause:
    """Return the cause of a failover in the time of the event loop, which is `offset` ahead of the node's clock."""
    cause = _decode_cause(failover.why)
    was_silent = cause.kind == "lost" or (cause.kind == "unfit" and failover.has_returned)
    began = failover.failed_at if was_silent else failover.silent_since
    silent_since = None if began is None else began + offset
    return evolve(cause, silent_since=silent_since, stood_at=failover.stood_at + offset)


@lru_cache(maxsize=16)
def _decode_cause(why: str) -> Cause:
    """Return the cause for the reason in a log entry. Only whole words match: "removed" is not "moved"."""
    for kind, phrases in _PHRASES.items():
        for phrase in phrases:
            if why == phrase or why.endswith(f" {phrase}"):
                return Cause(why=why.removesuffix(phrase) + _SHOWN_AS.get(phrase, phrase), kind=kind)
    return Cause(why=why, kind="other")


class Candidates:
    """Reports the holders of groups to the candidacies of the member `own`, and renews their shared lease.

    :param last_terms: by group, the last terms of this process; kept up to date.
    :param claim: called with each group before the report that this node leads it.
    """

    def __init__(
        self,
        own: str,
        state: SoftState,
        last_terms: dict[str, int],
        clock: Clock,
        claim: Callable[[str], None],
        explain_regrouping: ExplainRegrouping,
    ) -> None:
        self._own = own
        self._last_terms = last_terms
        self._clock = clock
        self._claim = claim
        self._explain_regrouping = explain_regrouping
        self.by_group: dict[str, Candidate] = {}
        self._renewed_by_report: dict[str, Candidate] = {}  # the candidacies that do not share the lease
        self._lease = Lease(-math.inf)  # of all groups that are held here
        self._promised_until = -math.inf  # the end that `_renew` last got, on the node's clock
        self._queue: dict[Candidate, None] = {}  # candidacies whose reports wait for a later loop iteration
        self._has_queue = Event()
        self._state = state
        self._contact_lost_at: float | None = current_time()
        self.probe_until = -math.inf
        """Until this time of the node's clock, a node of an earlier epoch might still answer for an address."""

    async def run(self) -> None:
        """Send the reports that had to wait, until cancelled."""
        while True:
            await self._has_queue.wait()
            self._has_queue = Event()
            while some := [*islice(self._queue, REPORTS_PER_ITERATION)]:
                for candidate in some:
                    del self._queue[candidate]
                self._report_now(some)
                await checkpoint()

    @contextmanager
    def registered(self, candidacy: Candidacy) -> Generator[None]:
        """Report to a candidacy while the body runs."""
        group = candidacy.group
        candidate = self.by_group[group] = Candidate(
            candidacy=candidacy,
            term=self._last_terms.get(group, 0),
            own=self._own,
            explain_regrouping=self._explain_regrouping,
        )
        candidate.offer()  # create it now, to avoid creating thousands in one loop iteration
        if not candidacy.shares_lease:
            self._renewed_by_report[group] = candidate
        try:
            # Otherwise the report follows when the node knows the addresses, which may have a holder in another group.
            if not candidacy.addresses.value or group in self._state.addresses.by_group:
                self._report_now((candidate,))
            yield
        finally:
            if self.by_group.get(group) is candidate:
                del self.by_group[group]
                self._renewed_by_report.pop(group, None)
                self._last_terms[group] = candidate.term

    def report_renewal(self, state: SoftState) -> None:
        """Pass on a state in which only the end of the lease has changed."""
        self._state = state
        self._renew(state)
        if self._renewed_by_report:
            self._report(self._renewed_by_report.values(), state)

    def report_change(self, state: SoftState) -> None:
        """Pass on a state in which any group may have changed."""
        before = self._state
        self._state = state
        self._renew(state)
        self._report(self._affected(before, state), state)

    def set_contact(self, lost_at: float | None) -> None:
        """Report to all candidacies since when this member has heard no leader; None if it hears one."""
        self._contact_lost_at = lost_at
        self._report(tuple(self.by_group.values()), self._state)

    def _affected(self, before: SoftState, state: SoftState) -> Sequence[Candidate]:
        """Return the candidacies whose groups have changed in more than the end of the lease."""
        pairs = (
            (before.holdings, state.holdings),
            (before.leaving, state.leaving),
            (before.agreed.placements, state.agreed.placements),
            (before.addresses.by_group, state.addresses.by_group),
        )
        changed: set[str] = set()
        for old, new in pairs:
            if old is not new:
                changed.update(old.keys() - new.keys(), [group for group in new if old.get(group) is not new[group]])
        changed.update([group for group, other in state.addresses.served_as.items() if other in changed])
        return [candidate for group, candidate in self.by_group.items() if group in changed]

    def _renew(self, state: SoftState) -> None:
        """Move the end of the shared lease to that of `state`; replace a lease that has run out."""
        now = current_time()  # before the other clock is read: a stall between them makes it end earlier, never later
        until = state.until + now - self._clock.now()
        is_renewal = state.until > self._promised_until
        self._promised_until = state.until
        # The converted end varies by microseconds. That must not look like a renewal: after a machine's pause,
        # announcers take renewals as proof that no other node has taken over.
        if not is_renewal and now < self._lease.valid_until < until:
            return
        if until <= now or self._lease.renew(until):
            return
        ended = self._lease.valid_until
        self._lease = Lease(until)
        for candidate in self._candidates_of(state.holdings):
            candidate.renew_term(ended if math.isfinite(ended) else now)
        self._report(self._candidates_of(state.holdings), state)

    def _candidates_of(self, groups: Iterable[str]) -> Sequence[Candidate]:
        return [self.by_group[group] for group in groups if group in self.by_group]

    def _report(self, candidates: Collection[Candidate], state: SoftState) -> None:
        """Report to candidacies. Many reports are spread over several loop iterations, locally held groups first.

        It is safe to report a new tenure or another holder late. A candidacy that leads gets every report at once.
        """
        if len(candidates) <= REPORTS_PER_ITERATION:
            self._report_now(candidates)
            return
        later = dict.fromkeys(candidate for candidate in candidates if not candidate.is_leading)
        held = dict.fromkeys(candidate for candidate in later if candidate.candidacy.group in state.holdings)
        self._queue = held | self._queue | later
        self._has_queue.set()
        self._report_now([candidate for candidate in candidates if candidate.is_leading])

    def _report_now(self, candidates: Iterable[Candidate]) -> None:
        state = self._state
        # The order of the two readings matters: a stall between them makes the tenure end earlier, never later.
        anyio_now = current_time()
        now = self._clock.now()
        for candidate in candidates:
            group = candidate.candidacy.group
            if self.by_group.get(group) is not candidate:  # it ended while it waited
                continue
            holding = state.holdings.get(group)
            if holding is not None and holding.until <= now:
                holding = None
            if holding is not None:
                self._claim(group)
            candidate.report_leadership(
                state,
                holding,
                anyio_now - now,
                self._lease,
                contact_lost_at=self._contact_lost_at,
                needs_probes=now < self.probe_until,
            )


async def follow_contact(
    state: Latest[SoftState], promise_seconds: Callable[[], float], changed: Callable[[float | None], None]
) -> None:
    """Call `changed` with None as soon as a leader is known, and with the time of the loss if none was for a while.

    Only a member that is in touch with a leader knows the holders of groups. Runs until cancelled.
    """
    while True:
        await state.wait_until(lambda it: it.leader is not None)
        changed(None)
        lost_at = current_time()
        while state.value.leader is not None:
            await state.wait_until(lambda it: it.leader is None)
            lost_at = current_time()
            with move_on_after(max(LEADERLESS_SECONDS, LEADERLESS_PROMISES * promise_seconds())):
                await state.wait_until(lambda it: it.leader is not None)
        changed(lost_at)
