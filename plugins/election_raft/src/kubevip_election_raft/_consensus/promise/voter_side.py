"""The promise rule, the voter's side: it makes at most one process hold a group at any instant, whoever leads and
whatever clocks do.

A voter promises a group to one process at a time. While a promise runs, every other process, every other incarnation,
and every older grant is refused, the voter itself included. It ends when it has run out on the voter's own clock, or
when the process itself, or its keeper, said that nothing of it is up. Promises are not on disk; a voter that starts
gives none for as long as the longest it may have given before.

The holder's side is in `holder_side`. Two majorities share a voter, and it is bound to one process at a time.
Nothing else is needed for safety: terms, votes, and the log are about who should hold.

A process asks for everything again with each heartbeat. As long as it asks for the same, and all of that was promised,
one `Period` is prolonged for all of it: that costs the same for one group and for thousands.

A request of which something was refused is parked, the newest of each process. When what stood in its way is over, it
is answered again without being asked: its promise counts from then, and the process counts from when it asked.
"""  # noqa: D205 -- the first sentence needs two lines

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping

from attrs import define, evolve, frozen

from kubevip_election_raft._consensus.values.continuation import Promised
from kubevip_election_raft._consensus.values.entries import Grant, Placement, Process
from kubevip_election_raft._consensus.values.messages import Claim, PromiseRequest, PromiseResponse, Refusal
from kubevip_election_raft._consensus.values.timing import LONGEST_PROMISE_SECONDS

#: Promises that are over are forgotten when there are more records than this and twice what is asked for.
FEW_RECORDS = 64

#: A request for many groups that waits is answered again no sooner than after so long for each of them: they may be
#: released one by one, and each answer is about all.
ANSWER_SECONDS_PER_CLAIM = 1e-5


@define(eq=False)
class Period:
    """Until when promises last, on the voter's clock: nobody else before. Minus infinity: they were released."""

    until: float


@define(kw_only=True, eq=False)  # never changed; a frozen one takes three times as long to make, for each group
class Promise:
    """A promise that was given; the period is that of everything that was promised with it."""

    to: Process
    grant: Grant
    period: Period

    @property
    def until(self) -> float:
        """Until when it lasts."""
        return self.period.until


@frozen(kw_only=True)
class _Granted:
    """A promise of all `claims` of a process for one period, judged by the placements `agreed`."""

    process: Process
    claims: tuple[Claim, ...]
    agreed: Mapping[str, Placement]
    period: Period


@frozen(kw_only=True)
class _Parked:
    """A request of which something was refused, when something of it may be free, and when to answer it next."""

    process: Process
    request: PromiseRequest
    free_at: float
    answer_at: float


Answer = tuple[Process, PromiseResponse]


class Promises:
    """The promises of one voter."""

    def __init__(self, *, silent_until: float) -> None:
        self.silent_until = silent_until
        self.members_index = 0  # of the entry that set the members, as this voter knows them
        self._given: dict[str, Promise] = {}
        self._granted: dict[str, _Granted] = {}  # by member
        self._newest: dict[str, tuple[int, int]] = {}  # by member, incarnation and round of its newest request
        self._waiting: dict[str, _Parked] = {}
        self._dead: dict[str, int] = {}  # by member, the incarnation that its keeper said goodbye for

    @property
    def free_at(self) -> float:
        """When `answer_due_requests` may have something to answer; infinity when nothing is parked."""
        if not self._waiting:
            return math.inf
        return min(parked.free_at for parked in self._waiting.values())

    @property
    def longest_parked_seconds(self) -> float:
        """For how long a promise may be that is given without being asked for again."""
        return max((parked.request.seconds for parked in self._waiting.values()), default=0.0)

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
        """Be bound by what the version before has promised, and silent no longer than it."""
        self.silent_until = silent_until
        for it in promised:
            period = Period(-math.inf if it.until is None else it.until)
            self._given[it.group] = Promise(to=it.to, grant=it.grant, period=period)

    def holder(self, group: str, now: float) -> Process | None:
        """Return to whom `group` is promised."""
        promise = self._given.get(group)
        return promise.to if promise is not None and promise.until > now else None

    def is_dead(self, process: Process) -> bool:
        """Return whether its keeper, or that of a later run of the member, said goodbye for it."""
        return process.incarnation <= self._dead.get(process.name, -1)

    def ask(
        self, process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> PromiseResponse | None:
        """Give or refuse what `process` asks for; `now` is the time of receipt, `agreed` what is known of the log.

        Returns None for a request that is older than one that was seen, or whose many claims are all refused: an answer
        to it would be of no use.
        """
        place = (process.incarnation, request.round)
        if place < self._newest.get(process.name, (0, 0)) or self.is_dead(process):
            return None
        self._newest[process.name] = place
        if self._renew(process, request, agreed, now):
            return self._answer_to(process, request, ())
        if len(self._given) > max(FEW_RECORDS, 2 * len(request.claims)):
            self._forget_old(now)
        refused: list[Refusal] = []
        period, silence = Period(now + request.seconds), self.silent_until - now
        for claim in request.claims:
            refusal = self._judge(process, claim, agreed.get(claim.group), period, silence, now)
            if refusal is not None:
                refused.append(refusal)
        if not refused and all([self._given[claim.group].period is period for claim in request.claims]):
            self._granted[process.name] = _Granted(process=process, claims=request.claims, agreed=agreed, period=period)
        self._waiting.pop(process.name, None)
        waits = [refusal.wait_seconds for refusal in refused if refusal.wait_seconds > 0]
        if waits:
            many = len(request.claims) if len(request.claims) > FEW_RECORDS else 0
            answer_at = now + many * ANSWER_SECONDS_PER_CLAIM
            free_at = max(now + min(waits), answer_at)
            self._waiting[process.name] = _Parked(
                process=process, request=request, free_at=free_at, answer_at=answer_at
            )
        if len(refused) == len(request.claims) > FEW_RECORDS:
            return None
        return self._answer_to(process, request, tuple(refused))

    def _renew(self, process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float) -> bool:
        """Promise the same as before, if all of it still runs and nothing was decided since; return whether it was."""
        granted = self._granted.get(process.name)
        if granted is None:
            return False
        is_same = granted.claims is request.claims and granted.agreed is agreed and granted.process == process
        if is_same and granted.period.until > now:
            granted.period.until = max(granted.period.until, now + request.seconds)
            return True
        del self._granted[process.name]
        return False

    def _answer_to(self, process: Process, request: PromiseRequest, refused: tuple[Refusal, ...]) -> PromiseResponse:
        return PromiseResponse(
            round=request.round,
            incarnation=process.incarnation,
            refused=refused,
            members_index=self.members_index,
        )

    def release(
        self, process: Process, claims: Collection[Claim], agreed: Mapping[str, Placement], now: float
    ) -> list[Answer]:
        """Forget what was promised to `process` under these grants or older ones, for good; anybody else's stays.

        Returns answers to parked requests that can be promised now.
        """
        is_any, released = False, Period(-math.inf)
        self._forget_waiting(process, claims)
        self._granted.pop(process.name, None)
        for claim in claims:
            promise = self._given.get(claim.group)
            if promise is None or promise.until <= now:
                if promise is None or promise.to == process:
                    self._given[claim.group] = Promise(to=process, grant=claim.grant, period=released)
            elif promise.to == process and promise.grant <= claim.grant:
                self._given[claim.group] = Promise(to=process, grant=claim.grant, period=released)
                is_any = True
        return self._answer_parked(agreed, now) if is_any else []

    def end_promises_to(self, process: Process, agreed: Mapping[str, Placement], now: float) -> list[Answer]:
        """Forget what was promised to `process`, which is dead, and take nothing of it any more.

        Returns answers to parked requests that can be promised now.
        """
        self._dead[process.name] = max(process.incarnation, self._dead.get(process.name, -1))
        parked = self._waiting.get(process.name)
        if parked is not None and self.is_dead(parked.process):
            del self._waiting[process.name]
        self._granted.pop(process.name, None)
        released = Period(-math.inf)
        for group in [group for group, promise in self._given.items() if promise.to == process]:
            self._given[group] = Promise(to=process, grant=self._given[group].grant, period=released)
        return self._answer_parked(agreed, now)

    def answer_due_requests(self, agreed: Mapping[str, Placement], now: float) -> list[Answer]:
        """Return answers to parked requests whose time has come."""
        return self._answer_parked(agreed, now) if self.free_at <= now else []

    def _judge(
        self, process: Process, claim: Claim, agreed: Placement | None, period: Period, silence: float, now: float
    ) -> Refusal | None:
        """Promise one claim for `period`, or for what is left of a longer one; or say why not."""
        if silence > 0:
            return Refusal(group=claim.group, wait_seconds=min(silence, LONGEST_PROMISE_SECONDS))
        if agreed is not None and claim.grant < agreed.grant:
            return Refusal(group=claim.group)
        promise = self._given.get(claim.group)
        if promise is not None:
            if promise.until > now:
                if promise.to is not process and promise.to != process:
                    return Refusal(group=claim.group, wait_seconds=min(promise.until - now, LONGEST_PROMISE_SECONDS))
                if claim.grant < promise.grant:
                    return Refusal(group=claim.group)
                if promise.until > period.until:  # an earlier, longer one to the same process counts there still
                    period = Period(promise.until)
            elif promise.until == -math.inf and promise.to == process and claim.grant <= promise.grant:
                return Refusal(group=claim.group)
        self._given[claim.group] = Promise(to=process, grant=claim.grant, period=period)
        return None

    def _answer_parked(self, agreed: Mapping[str, Placement], now: float) -> list[Answer]:
        answers: list[Answer] = []
        for parked in tuple(self._waiting.values()):
            if now < parked.answer_at:
                self._waiting[parked.process.name] = evolve(parked, free_at=parked.answer_at)
                continue
            response = self.ask(parked.process, parked.request, agreed, now)
            if response is not None and len(response.refused) < len(parked.request.claims):
                answers.append((parked.process, response))
        return answers

    def _forget_waiting(self, process: Process, claims: Collection[Claim]) -> None:
        """Forget that `process` waits for `claims`."""
        parked = self._waiting.get(process.name)
        if parked is not None and parked.process == process:
            released = {claim.group: claim for claim in claims}
            left = tuple([it for it in parked.request.claims if it.group not in released or it != released[it.group]])
            self._waiting[process.name] = evolve(parked, request=evolve(parked.request, claims=left))

    def _forget_old(self, now: float) -> None:
        self._given = {group: promise for group, promise in self._given.items() if promise.until > now}
