"""Competes for one Kubernetes Lease, on behalf of the groups of virtual IPs that depend on the Lease.

The loop in `Elector._campaign` repeats three steps. It reports the current holder to the groups. It asks `Candidate`
(the election rules) and `Transfer` (the rules for moving a Lease to another node) what to do. Then it waits, or sends
the request and passes the outcome back to `Candidate`.

There is one elector for each Lease, however many groups use the Lease, so a thousand groups cost one renewal. A less
fit node waits longer before it takes a free Lease.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, MutableMapping
from random import Random

from anyio import CancelScope, fail_after, get_cancelled_exc_class, move_on_after
from attrs import evolve

from kubevip import Candidacy, Cause, Latest
from kubevip.errors import ElectionError
from kubevip_election_k8s._election.cause import CauseTracker
from kubevip_election_k8s._election.client import LeaseClient
from kubevip_election_k8s._election.groups import Candidacies, Clock, GroupReport
from kubevip_election_k8s._election.rate_limit import RateLimiter
from kubevip_election_k8s._lease.candidate import Candidate, Decision, Read, Wait, Write
from kubevip_election_k8s._lease.transfer import Transfer
from kubevip_k8s import (
    AlreadyExists,
    ApiError,
    Conflict,
    JsonObject,
    NotFound,
    Refused,
    TooManyRequests,
)
from kubevip_k8s.leases import LeaseName
from kubevip_netfilter.clock import in_loop_time

logger = logging.getLogger("kubevip.lease")

#: Candidates for a free Lease spread their requests over this time, so that most of them see that it is taken before
#: they ask.
SPREAD_SECONDS = 0.02

#: A node that can serve none of the Lease's groups waits `UNFIT_SECONDS`, so that other nodes go first. It still takes
#: the Lease if no node is fit. A partly fit node waits for a fraction of `LESS_FIT_SECONDS`.
UNFIT_SECONDS = 2.0
LESS_FIT_SECONDS = 0.2

#: A node waits this long for each node that is preferred over it, counting up to MAX_PREFERRED_NODES nodes.
PREFERENCE_SECONDS = 0.05
MAX_PREFERRED_NODES = 4


class Elector:
    """Competes for one Lease while a group needs it."""

    def __init__(
        self,
        client: LeaseClient,
        candidate: Candidate,
        *,
        node: str,
        clock: Clock,
        rng: Random,
        last_terms: MutableMapping[str, int],
        update_cleanup: Callable[[LeaseName, int | None], None],
        limiter: RateLimiter,
        is_alone: Callable[[Elector], bool],
    ) -> None:
        """Store the arguments. Nothing happens before `run`.

        :param last_terms: the last term that this process has reported for each group.
        :param update_cleanup: tells the cleanup action the `leaseTransitions` of the Lease while it is ours, else None.
        :param limiter: shared by the electors of a process.
        :param is_alone: returns whether no other elector has a problem, so that a common problem is logged only once.
        """
        self.lease = client.lease
        self.candidate = candidate
        self.problem = ""  # why the last request failed, or ""
        self._client = client
        self._clock = clock
        self._rng = rng
        self._update_cleanup = update_cleanup
        self._limiter = limiter
        self._is_alone = is_alone
        self._candidacies = Candidacies(candidate, node, clock, last_terms)
        self._transfer = Transfer(candidate.identity, node)
        self._group_count = Latest(0)
        self._changes: Latest[object] = Latest(None)  # set to a new object to wake the loop
        self._is_inactive = Latest(True)  # true while this node neither competes for the Lease nor releases it
        self._campaign_scope: CancelScope | None = None
        self._cause = CauseTracker(candidate, node, clock)
        self._refused_until = -math.inf  # after the rate limiter refused the Lease, do not try before this time
        self._spread_drawn_for = -math.inf  # the random delay is drawn once for each change of the Lease
        self._spread_seconds = 0.0  # the random delay; see SPREAD_SECONDS

    @property
    def is_idle(self) -> bool:
        """Whether no group needs the Lease, and it is not held."""
        return not self._candidacies and self._is_inactive.value

    @property
    def term(self) -> int:
        """The term that this node reports, or else the term that a new holder would report. 0 if there is no Lease."""
        seen = self.candidate.seen
        return self._candidacies.term or (self.candidate.transitions + 1 if seen is not None and seen.record else 0)

    async def campaign_for(self, candidacy: Candidacy) -> None:
        """Compete on behalf of a group until cancelled.

        When the last group leaves, this method waits until the Lease is released, for at most the candidacy's grace
        time.
        """
        report = GroupReport(candidacy)
        # A group that is added to a held Lease had no part in the failover that brought the Lease here.
        self._candidacies.add(report, Cause(why="first", kind="first"))
        self._is_inactive.set(False)
        self._group_count.set(len(self._candidacies))
        fitness = candidacy.fitness.value
        try:
            while True:
                fitness = await candidacy.fitness.wait_for_change(fitness)
                self._changes.set(object())
        finally:
            self._candidacies.remove(report)
            self._group_count.set(len(self._candidacies))
            if not self._candidacies:
                if self._campaign_scope is None:
                    self._is_inactive.set(True)
                else:
                    self._campaign_scope.cancel()
                with move_on_after(candidacy.grace_seconds, shield=True):
                    await self._is_inactive.wait_until(lambda is_inactive: is_inactive or bool(self._candidacies))

    def apply_lease(self, lease: JsonObject | None, version: str, absent_since: float) -> None:
        """Record the Lease from a watch or a list. `absent_since` says since when it was missing before that."""
        now = self._clock.now()
        self.candidate.apply_lease(lease, version, now, absent_since)
        if self.candidate.holder_node is not None and not self.candidate.is_ours:
            self._log_problem("")  # the API answers, and a follower sends no request that would show it
        self._report(now)
        self._changes.set(object())

    async def run(self) -> None:
        """Compete whenever a group needs the Lease, until cancelled. Releases it when the last group has left."""
        while True:
            await self._group_count.wait_until(bool)
            self._campaign_scope = CancelScope()
            with self._campaign_scope:
                await self._campaign()
            self.candidate.let_go()
            await self._release()  # a group that is added meanwhile waits until the release is complete
            self._campaign_scope = None
            if not self._candidacies:
                self._is_inactive.set(True)

    async def move(self, to: str) -> None:
        """Move the Lease to node `to`; return when that node holds it.

        :raises ElectionError: `to` did not ask for the Lease in time, or another node was faster.
        """
        self._transfer.to = to
        self._changes.set(object())
        try:
            with fail_after(self.candidate.timing.lease_seconds):
                while self.candidate.holder_node != to:
                    await self._changes.wait_for_change(self._changes.value)
        except TimeoutError:
            holder = self.candidate.holder_node
            raise ElectionError(
                f"Lease {self.lease} stays with {holder or 'nobody'}: {to} did not ask for it in time. Does kubevip "
                "run there with this Lease, and is the node fit?"
            ) from None
        finally:
            self._transfer.to = ""
            self._changes.set(object())

    async def _campaign(self) -> None:
        while True:
            known = self._changes.value
            now = self._clock.now()
            self._report(now)
            if not (self.candidate.may_be_ours or self.candidate.holds(now)):
                self._limiter.dismiss(self.lease)
            if self.candidate.holds(now) and self._transfer.is_due(self.candidate.seen):
                until = in_loop_time(self.candidate.valid_until, self._clock.now)
                self.candidate.let_go()  # first, so that no watch event makes this node hold again
                await self._candidacies.withdraw(until)
                await self._release()
            else:
                decision = self._decide(now)
                if isinstance(decision, Write) and decision.acquires and now < self._refused_until:
                    decision = Wait(until=self._refused_until)
                due = self.candidate.valid_until if self.candidate.holds(now) else math.inf
                await self._execute(decision, now, known, due)

    def _decide(self, now: float) -> Decision:
        self._transfer.is_drained = self._candidacies.is_drained
        return self._transfer.decide(
            self.candidate,
            now,
            self._clock.stamp(),
            fitness=self._candidacies.fitness,
            fail_back_seconds=self._candidacies.fail_back_seconds(self.candidate.holder_node),
            first_seconds=self._head_start_seconds,
            delay_seconds=self._delay_seconds(),
        )

    async def _release(self) -> None:
        """Release the Lease; give up after the renew deadline, when it is about to expire anyway."""
        began = self._clock.now()
        while True:
            known = self._changes.value
            now = self._clock.now()
            decision = self.candidate.decide_release(now, self._clock.stamp())
            if decision is None or now - began > self.candidate.timing.renew_seconds:
                self._update_cleanup(self.lease, None)
                self._limiter.dismiss(self.lease)
                return
            await self._execute(decision, now, known, -math.inf)

    async def _execute(self, decision: Decision, now: float, known: object, due: float) -> None:
        """Wait, or send a request once the rate limiter allows it. Drop the request if it has become out of date.

        :param known: the value of `_changes` when the decision was made.
        :param due: when the response is needed. Infinity means no deadline, and minus infinity means first of all.
        """
        if isinstance(decision, Wait):
            with move_on_after(decision.until - now):
                await self._changes.wait_for_change(known)
            return
        async with self._limiter.slot(due) as slot:
            if slot.has_waited:
                now = self._clock.now()
                if self._changes.value is not known or now >= due > -math.inf:
                    return  # the decision is out of date
                if math.isfinite(due):
                    decision = evolve(decision, timeout_seconds=min(decision.timeout_seconds, due - now))
            if isinstance(decision, Write):
                if decision.acquires and not self._limiter.admit(self.lease):
                    self._refused_until = now + self.candidate.timing.retry_seconds
                    return
                self._prepare_write(decision, now)
            slot.is_write = isinstance(decision, Write)
            problem = await self._request(decision)
            slot.has_failed = bool(problem)
        self._log_problem(problem)

    def _prepare_write(self, decision: Write, now: float) -> None:
        """Record why the Lease is written, and update the cleanup action. Call this before sending the request."""
        if decision.acquires:
            self._cause.note_acquisition(now)
        elif decision.holds and not self.candidate.holds(now):
            self._cause.note_return(now)
        if decision.holds:
            self._update_cleanup(self.lease, decision.record.transitions)

    def _log_problem(self, problem: str) -> None:
        """Log a new problem, or its end. If many Leases have problems, only the first and the last Lease are logged."""
        if problem != self.problem:
            level = logging.WARNING if problem else logging.INFO
            level = level if self._is_alone(self) else logging.DEBUG
            logger.log(level, "lease=%s %s", self.lease, problem or "works again")
            self.problem = problem

    async def _request(self, decision: Read | Write) -> str:
        """Send a request, and pass its outcome to the candidate; return the problem, or ""."""
        candidate = self.candidate
        sent_at = self._clock.now()
        problem = ""
        try:
            lease = await self._client.send(decision)
        except get_cancelled_exc_class():
            candidate.apply_cancelled()
            raise
        except Conflict, AlreadyExists:
            candidate.apply_conflict(self._clock.now(), self._draw_jitter())
        except NotFound as error:
            if isinstance(decision, Write) and decision.lease is None:
                problem = self._client.explain(error)  # the namespace is missing, not the Lease
                candidate.apply_failure(self._clock.now(), self._draw_jitter(), is_uncertain=False)
            else:
                candidate.apply_read(None, self._clock.now())
        except ApiError as error:
            problem = self._client.explain(error)
            retry_after = error.retry_after_seconds if isinstance(error, TooManyRequests) else None
            is_certain = isinstance(error, Refused) and error.status < 500
            candidate.apply_failure(
                self._clock.now(), self._draw_jitter(), is_uncertain=not is_certain, at_least_seconds=retry_after or 0.0
            )
        else:
            if isinstance(decision, Read):
                candidate.apply_read(lease, self._clock.now())
            else:
                candidate.apply_written(lease, sent_at, self._clock.now())
        return problem

    def _delay_seconds(self) -> float:
        """Return how long this node waits before it takes a free Lease, so that better candidates go first."""
        seen = self.candidate.seen
        if seen is None or not self._candidacies:
            return 0.0
        is_successor = self._transfer.is_successor(seen)
        if is_successor:
            return 0.0
        if seen.since != self._spread_drawn_for:
            self._spread_drawn_for = seen.since
            self._spread_seconds = self._rng.uniform(0, SPREAD_SECONDS)
        # False means that the Lease is being moved to another node, which needs time to take it. None means no move.
        successor_seconds = self.candidate.timing.retry_seconds if is_successor is False else 0.0
        return self._spread_seconds + self._head_start_seconds + successor_seconds

    @property
    def _head_start_seconds(self) -> float:
        """The head start of nodes that are fitter, or preferred."""
        fitness = self._candidacies.fitness
        preferred_nodes = min(self._candidacies.preferred_nodes, MAX_PREFERRED_NODES)
        unfit = UNFIT_SECONDS if fitness <= 0 else LESS_FIT_SECONDS * (100 - fitness) / 100
        return unfit + preferred_nodes * PREFERENCE_SECONDS

    def _draw_jitter(self) -> float:
        return self._rng.uniform(0.5, 1.0)

    def _report(self, now: float) -> None:
        self._cause.note_holder()
        seen = self.candidate.seen
        if seen is not None and seen.record is not None and seen.holder and not self.candidate.is_ours:
            self._candidacies.follows_foreign = seen.record.is_foreign
        self._candidacies.report_all(now, self._cause.latest if self.candidate.is_ours else self._cause.of_other)
