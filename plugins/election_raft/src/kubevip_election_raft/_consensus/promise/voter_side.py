"""The voter's side of the promise rule: at most one process holds a group at any instant, under any leader.

A voter promises a group to one process at a time. While a promise runs, every other process, every other incarnation,
and every older grant is refused, the voter itself included. It ends when it has run out on the voter's own clock, or
when the process itself, or its keeper, reported that the addresses are withdrawn. Promises are not on disk; a voter
that starts gives none for as long as the longest it may have given before.

A promise of a parent binds the voter for all its subgroups, and a promise of a subgroup binds it for the parent.

The holder's side is in `holder_side`. Two majorities share a voter, and it is bound to one process at a time.
Nothing else is needed for safety: terms, votes, and the log are about who should hold.

A process repeats all its claims with each heartbeat. One `Period` is prolonged for all claims that were promised to it
before, and only its other claims are judged: that costs the same for one group and for thousands.

A partly refused request is deferred, the newest of each process. When the promise in its way ends, the voter answers it
again unasked: its promise counts from then, and the process counts from when it asked.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import groupby

from attrs import define, evolve, field, frozen

from kubevip_election_raft._consensus.values.continuation import Promised
from kubevip_election_raft._consensus.values.entries import Grant, Member, Placement, Process
from kubevip_election_raft._consensus.values.messages import Claim, PromiseRequest, PromiseResponse, Refusal
from kubevip_election_raft._consensus.values.sizes import ANSWER_SECONDS_PER_CLAIM, FEW_RECORDS
from kubevip_election_raft._consensus.values.subgroups import SEPARATOR, parent_of
from kubevip_election_raft._consensus.values.timing import LONGEST_PROMISE_SECONDS


@define(eq=False)
class Period:
    """The end of some promises, on the voter's clock. Minus infinity: they were released."""

    until: float


@frozen(kw_only=True, eq=False)
class Promise:
    """A promise that was given, for one group or many; promises that were given together share the period."""

    to: Process
    grant: Grant
    period: Period

    @property
    def until(self) -> float:
        """The end of the promise."""
        return self.period.until


@define(kw_only=True, eq=False)
class _Granted:
    """The promises to one process that share a period. `claims`: those of its last request, while all are `covered`."""

    process: Process
    period: Period
    covered: dict[str, Claim] = field(factory=dict[str, Claim])  # by group
    claims: tuple[Claim, ...] | None = None


@frozen(kw_only=True)
class _Deferred:
    """A partly refused request, when one of its groups may be free, and when to answer it next."""

    process: Process
    request: PromiseRequest
    free_at: float
    answer_at: float


Answer = tuple[Process, PromiseResponse]


class Promises:
    """The promises of one voter."""

    def __init__(self, *, silent_until: float) -> None:
        self.silent_until = silent_until
        self._reserved_for, self._reserved_until = "", -math.inf
        self.members_index = 0  # of the entry that set the members, as this voter knows them
        self._given: dict[str, Promise] = {}
        self._most_records = FEW_RECORDS
        self._granted: dict[str, _Granted] = {}  # by name
        self._newest: dict[Member, tuple[int, int]] = {}  # incarnation and round of the newest request
        self._waiting: dict[str, _Deferred] = {}
        self._dead: dict[Member, int] = {}  # the incarnation that the keeper said goodbye for

    @property
    def free_at(self) -> float:
        """When `answer_due_requests` may have a request to answer; infinity when nothing is deferred."""
        if not self._waiting:
            return math.inf
        return min(deferred.free_at for deferred in self._waiting.values())

    @property
    def longest_deferred_seconds(self) -> float:
        """For how long a promise may be that is given without being asked for again."""
        return max((deferred.request.seconds for deferred in self._waiting.values()), default=0.0)

    def longest_left(self, now: float) -> float:
        """Return for how long the last of all promises runs on; 0 where none does."""
        return max([promise.until - now for promise in self._given.values()], default=0.0)

    def describe(self, now: float) -> tuple[Promised, ...]:
        """Return the promises that still bind this voter."""
        return tuple(
            Promised(group=group, to=it.to, grant=it.grant, until=it.until if it.until > -math.inf else None)
            for group, it in self._given.items()
            if it.until > now or it.until == -math.inf
        )

    def resume(self, promised: Iterable[Promised], silent_until: float) -> None:
        """Adopt the promises of the previous version, and keep silent no longer than it."""
        self.silent_until = silent_until
        for it in promised:
            period = Period(-math.inf if it.until is None else it.until)
            self._given[it.group] = Promise(to=it.to, grant=it.grant, period=period)

    def reserve(self, name: str, until: float) -> None:
        """Promise nothing to any member but `name` before `until`: an earlier run of that member may still hold."""
        self._reserved_for, self._reserved_until = name, until

    def is_silent(self, now: float) -> bool:
        """Return whether this voter refuses claims because of promises that an earlier run may have given."""
        return now < max(self.silent_until, self._reserved_until)

    def holder(self, group: str, now: float) -> Process | None:
        """Return the process to which `group` is promised."""
        promise = self._given.get(group)
        return promise.to if promise is not None and promise.until > now else None

    def is_promised(self, group: str, now: float) -> bool:
        """Return whether any process has a promise for `group`, for its parent, or for one of its subgroups."""
        if self.holder(group, now) or self.holder(parent_of(group), now):
            return True
        return not parent_of(group) and any(self.holder(it, now) for it in self._given if parent_of(it) == group)

    def is_dead(self, process: Process) -> bool:
        """Return whether its keeper, or that of a later run of the member, said goodbye for it."""
        return process.incarnation <= self._dead.get(process.member, -1)

    def ask(
        self, process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> PromiseResponse | None:
        """Give or refuse the promises that `process` asks for.

        `now` is the time of receipt, `agreed` the committed placements.

        Returns None for a request that is older than one that was seen, or whose many claims are all refused: an answer
        to it would be of no use.
        """
        place = (process.incarnation, request.round)
        if place < self._newest.get(process.member, (0, 0)) or self.is_dead(process):
            return None
        self._newest[process.member] = place
        if self._renew(process, request, now):
            return self._answer_to(process, request, ())
        if len(self._given) > self._most_records:
            self._forget_old(now)
        refused = self._promise_anew(process, request, agreed, now)
        self._waiting.pop(process.name, None)
        waits = {*refused.values()} - {0.0}
        if waits:
            many = len(refused) if len(refused) > FEW_RECORDS else 0
            answer_at = now + many * ANSWER_SECONDS_PER_CLAIM
            free_at = max(now + min(waits), answer_at)
            self._waiting[process.name] = _Deferred(
                process=process, request=request, free_at=free_at, answer_at=answer_at
            )
        if len(refused) == len(request.claims) > FEW_RECORDS:
            return None
        refusals = [Refusal(group=group, wait_seconds=seconds) for group, seconds in refused.items()]
        return self._answer_to(process, request, tuple(refusals))

    def _renew(self, process: Process, request: PromiseRequest, now: float) -> bool:
        """Promise the same as before, if all of it is still covered and runs; return whether it was."""
        granted = self._granted.get(process.name)
        if granted is None or granted.claims is not request.claims or granted.period.until <= now:
            return False
        if granted.process is not process and granted.process != process:
            return False
        granted.period.until = max(granted.period.until, now + request.seconds)
        return True

    def _promise_anew(
        self, process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> dict[str, float]:
        """Prolong the claims that are covered, and judge the others; return the refused groups, as `_judge` does."""
        granted, claims, until = self._granted.get(process.name), request.claims, now + request.seconds
        if granted is None or granted.process != process or not now < granted.period.until <= until:
            granted = self._granted[process.name] = _Granted(process=process, period=Period(until))
        covered = granted.covered
        new = [claim for claim in claims if covered.get(claim.group) is not claim]
        if len(covered) + len(new) > len(claims):  # it asks for some no more
            same = {claim.group for claim in claims if covered.get(claim.group) is claim}
            self._stop_prolonging(granted, [group for group in covered if group not in same])
        granted.period.until = until
        refused = self._judge(granted, new, agreed, now)
        granted.claims = claims if not refused and len(covered) == len(claims) else None
        return refused

    def judge_again(self, groups: Collection[str]) -> None:
        """Judge the next claims to `groups`, and do not just prolong them: they were placed anew, or released."""
        for granted in self._granted.values():
            self._stop_prolonging(granted, [*filter(granted.covered.__contains__, groups)])

    def _stop_prolonging(self, granted: _Granted, groups: Iterable[str]) -> None:
        """Let the promises of these covered groups run out, while the period of the others is prolonged."""
        for promise, run in groupby(groups, self._given.get):
            ending = promise and evolve(promise, period=Period(promise.until))
            for group in run:
                granted.covered.pop(group, None)
                if ending is not None:  # else it is over, and forgotten
                    self._given[group] = ending
            granted.claims = None

    def _answer_to(self, process: Process, request: PromiseRequest, refused: tuple[Refusal, ...]) -> PromiseResponse:
        return PromiseResponse(
            round=request.round,
            incarnation=process.incarnation,
            refused=refused,
            members_index=self.members_index,
            disk_id=process.disk_id,
        )

    def release(
        self, process: Process, claims: Collection[Claim], agreed: Mapping[str, Placement], now: float
    ) -> list[Answer]:
        """Forget the promises to `process` under these grants or older ones, for good; other promises stay.

        Returns answers to deferred requests that can be promised now.
        """
        is_any, released = False, Period(-math.inf)
        self._forget_waiting(process, claims)
        self.judge_again([claim.group for claim in claims])
        for (grant, promise), run in groupby(claims, lambda claim: (claim.grant, self._given.get(claim.group))):
            if promise is not None:
                is_running = promise.until > now
                if promise.to != process or (is_running and grant < promise.grant):
                    continue
                is_any |= is_running
            ended = Promise(to=process, grant=grant, period=released)
            self._given |= {claim.group: ended for claim in run}
        return self._answer_deferred(agreed, now) if is_any else []

    def end_promises_to(self, process: Process, agreed: Mapping[str, Placement], now: float) -> list[Answer]:
        """Forget the promises to `process`, which is dead, and ignore its requests from now on.

        Returns answers to deferred requests that can be promised now.
        """
        self._dead[process.member] = max(process.incarnation, self._dead.get(process.member, -1))
        deferred = self._waiting.get(process.name)
        if deferred is not None and self.is_dead(deferred.process):
            del self._waiting[process.name]
        self._granted.pop(process.name, None)
        released = Period(-math.inf)
        ended = {it: evolve(it, period=released) for it in {*self._given.values()} if it.to == process}
        self._given |= {group: ended[promise] for group, promise in self._given.items() if promise in ended}
        return self._answer_deferred(agreed, now)

    def answer_due_requests(self, agreed: Mapping[str, Placement], now: float) -> list[Answer]:
        """Return answers to deferred requests whose time has come."""
        return self._answer_deferred(agreed, now) if self.free_at <= now else []

    def _judge(
        self, granted: _Granted, claims: Sequence[Claim], agreed: Mapping[str, Placement], now: float
    ) -> dict[str, float]:
        """Promise the claims that are free; return the other groups, each with its `Refusal.wait_seconds`.

        Neighbours with the same grant, placement and earlier promise are judged once, and share the new promise.
        """
        process, given, refused = granted.process, self._given, dict[str, float]()
        overlaps = self._find_overlaps(process, claims, now)

        def facts_of(claim: Claim) -> tuple[Grant, Placement | None, Promise | None, float | None]:
            return claim.grant, agreed.get(claim.group), given.get(claim.group), overlaps.get(claim.group)

        for (grant, placement, before, overlap), run in groupby(claims, facts_of):
            alike = {claim.group: claim for claim in run}
            if (wait := overlap or self._find_refusal_seconds(process, grant, placement, before, now)) is not None:
                refused |= dict.fromkeys(alike, min(wait, LONGEST_PROMISE_SECONDS))
            elif (
                before is not None and before.until > granted.period.until
            ):  # the process still counts on the longer one
                given |= dict.fromkeys(alike, Promise(to=process, grant=grant, period=Period(before.until)))
            else:
                given |= dict.fromkeys(alike, Promise(to=process, grant=grant, period=granted.period))
                granted.covered |= alike
        return refused

    def _find_overlaps(self, process: Process, claims: Sequence[Claim], now: float) -> dict[str, float]:
        """Return the groups whose parent or subgroup is promised to another process, each with the seconds left."""
        if not claims:
            return {}
        pairs = [(parent_of(group), group) for group in self._given if SEPARATOR in group]
        pairs += [(claim.group, parent_of(claim.group)) for claim in claims if SEPARATOR in claim.group]
        overlaps: dict[str, float] = {}
        for group, relative in pairs:
            promise = self._given.get(relative)
            if promise is not None and promise.until > now and promise.to != process:
                overlaps[group] = max(overlaps.get(group, 0.0), promise.until - now)
        return overlaps

    def _find_refusal_seconds(
        self, process: Process, grant: Grant, agreed: Placement | None, before: Promise | None, now: float
    ) -> float | None:
        """Return for how long a claim is refused; 0 if its grant is out of date, None if it can be promised."""
        if now < self.silent_until:
            return self.silent_until - now
        if now < self._reserved_until and process.name != self._reserved_for:
            return self._reserved_until - now
        if agreed is not None and grant < agreed.grant:
            return 0.0
        if before is None:
            return None
        if before.to != process:
            return before.until - now if before.until > now else None
        is_older = before.until > now and grant < before.grant
        is_released = before.until == -math.inf and grant <= before.grant
        return 0.0 if is_older or is_released else None

    def _answer_deferred(self, agreed: Mapping[str, Placement], now: float) -> list[Answer]:
        answers: list[Answer] = []
        for deferred in tuple(self._waiting.values()):
            if now < deferred.answer_at:
                self._waiting[deferred.process.name] = evolve(deferred, free_at=deferred.answer_at)
                continue
            response = self.ask(deferred.process, deferred.request, agreed, now)
            if response is not None and len(response.refused) < len(deferred.request.claims):
                answers.append((deferred.process, response))
        return answers

    def _forget_waiting(self, process: Process, claims: Collection[Claim]) -> None:
        """Forget that `process` waits for `claims`."""
        deferred = self._waiting.get(process.name)
        if deferred is not None and deferred.process == process:
            released = {claim.group: claim for claim in claims}
            left = tuple([it for it in deferred.request.claims if it.group not in released or it != released[it.group]])
            self._waiting[process.name] = evolve(deferred, request=evolve(deferred.request, claims=left))

    def _forget_old(self, now: float) -> None:
        if over := {promise for promise in {*self._given.values()} if promise.until <= now}:
            self._given = {group: promise for group, promise in self._given.items() if promise not in over}
        self._most_records = len(self._given) + FEW_RECORDS
