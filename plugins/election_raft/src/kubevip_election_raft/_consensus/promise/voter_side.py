"""Gives or refuses one voter's promises, which ensure that no two processes use the same virtual IP at once.

A process may hold a group only while a majority of the raft voters has promised it the group. Each item of its request
is a *claim*: the group, and its grant. `holder_side` sends these requests.

The rule: a voter promises a group to one process at a time. While the promise lasts, the voter refuses every other
process, including its own and a restarted process of the same member. It also refuses every older grant. Any two
majorities share a voter, so two processes never hold the group at once. Safety needs nothing else: terms, votes and the
log only decide who *should* hold.

For example, the group `web` is promised to n1 for another 100 ms when n2 asks for it. The voter refuses, and keeps n2's
request as *deferred*. When the promise to n1 ends, the voter promises `web` to n2 without being asked again. The voter
counts the new promise from that moment, and n2 counts it from the time of its request.

A promise ends when it expires on the voter's clock, or when the process reports that its addresses are withdrawn. After
a crash, the keeper sends that report as a goodbye. Promises are not saved to disk. Instead, a voter that starts gives
no promise until the longest promise that it may have given has expired.

The same rule applies to each address, because two members may have it in different groups; see `coverage`.

A process repeats all its claims with each heartbeat. The voter extends one `Period` for all claims that it has already
promised, and evaluates only the other claims. So thousands of groups cost as much as one.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Container, Iterable, Mapping, Sequence, Set
from itertools import groupby

from attrs import define, evolve, field, frozen

from kubevip_election_raft._consensus.promise.coverage import Coverage, Listing
from kubevip_election_raft._consensus.values.addresses import NO_ADDRESSES, Line, write_sorted_lines
from kubevip_election_raft._consensus.values.continuation import Promised
from kubevip_election_raft._consensus.values.entries import Grant, Member, Placement, Process
from kubevip_election_raft._consensus.values.messages import Claim, PromiseRequest, PromiseResponse, Refusal
from kubevip_election_raft._consensus.values.sizes import ANSWER_SECONDS_PER_CLAIM, FEW_RECORDS
from kubevip_election_raft._consensus.values.subgroups import SEPARATOR, parent_of
from kubevip_election_raft._consensus.values.timing import LONGEST_PROMISE_SECONDS


@define(eq=False)
class Period:
    """The common end of several promises, on the voter's clock. Minus infinity means that they were released."""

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
    """The promises to one process that share a period.

    `claims` are the claims of the last request if all of them are in `covered` with all addresses of `listing`, and
    None otherwise.
    """

    process: Process
    period: Period
    covered: dict[str, Claim] = field(factory=dict[str, Claim])  # by group
    claims: tuple[Claim, ...] | None = None
    listing: Listing | None = None


@frozen(kw_only=True)
class _Deferred:
    """A request that was not fully promised, with the earliest times to evaluate it again and to respond."""

    process: Process
    request: PromiseRequest
    free_at: float
    answer_at: float


AddressedResponse = tuple[Process, PromiseResponse]


class Promises:
    """The promises that one voter has given. `ask` handles a request, and `release` ends promises early.

    :param silent_until: the voter refuses every claim before this time, because promises from before its start may
        still be running.
    """

    def __init__(self, *, silent_until: float) -> None:
        self.silent_until = silent_until
        self._reserved_for = ""
        self._reserved_until = -math.inf
        self.members_index = 0  # of the entry that set the members, as this voter knows them
        self._given: dict[str, Promise] = {}  # by group, the newest promise, which may have ended
        self.coverage = Coverage()
        self._max_records = FEW_RECORDS  # ended promises are discarded when `_given` grows beyond this size
        self._granted: dict[str, _Granted] = {}  # by member name, the promises that its next request extends
        self._newest: dict[Member, tuple[int, int]] = {}  # the newest request: (run of the process, request number)
        self._waiting: dict[str, _Deferred] = {}  # by member name, its newest request if that has to wait
        self._dead: dict[Member, int] = {}  # the newest run (incarnation) that the member's keeper reported as dead

    @property
    def free_at(self) -> float:
        """When `answer_due_requests` may have a request to answer; infinity when nothing is deferred."""
        if not self._waiting:
            return math.inf
        return min(deferred.free_at for deferred in self._waiting.values())

    @property
    def longest_deferred_seconds(self) -> float:
        """The length of the longest promise that a deferred request may still get."""
        return max((deferred.request.seconds for deferred in self._waiting.values()), default=0.0)

    def longest_left(self, now: float) -> float:
        """Return the remaining time of the promise that ends last."""
        return max([promise.until - now for promise in self._given.values()], default=0.0)

    def describe(self, now: float) -> tuple[Promised, ...]:
        """Return the promises that still bind this voter."""
        return tuple(
            Promised(group=group, to=it.to, grant=it.grant, until=it.until if it.until > -math.inf else None)
            for group, it in self._given.items()
            if it.until > now or it.until == -math.inf
        )

    def resume(self, promised: Iterable[Promised], silent_until: float) -> None:
        """Take over the promises of the previous version, and the time until which it gives no new promises."""
        self.silent_until = silent_until
        for it in promised:
            period = Period(-math.inf if it.until is None else it.until)
            self._given[it.group] = Promise(to=it.to, grant=it.grant, period=period)

    def reserve(self, name: str, until: float) -> None:
        """Promise nothing to any member but `name` before `until`: an earlier run of that member may still hold."""
        self._reserved_for = name
        self._reserved_until = until

    def is_silent(self, now: float) -> bool:
        """Return whether this voter refuses claims because of promises that an earlier run may have given."""
        return now < max(self.silent_until, self._reserved_until)

    def holder(self, group: str, now: float) -> Process | None:
        """Return the process to which `group` is promised."""
        promise = self._given.get(group)
        return promise.to if promise is not None and promise.until > now else None

    def list_promised_addresses(self, group: str, process: Process) -> Set[str]:
        """Return the addresses of the last promise for `group` if `process` got it, even if it has ended."""
        promise = self._given.get(group)
        is_its = promise is not None and promise.to == process
        return self.coverage.by_group.get(group, NO_ADDRESSES) if is_its else NO_ADDRESSES

    def is_dead(self, process: Process) -> bool:
        """Return whether a keeper has sent a goodbye for `process`, or for a later run of the same member."""
        return process.incarnation <= self._dead.get(process.member, -1)

    def ask(
        self, process: Process, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> PromiseResponse | None:
        """Give or refuse the promises that `process` requests.

        `now` is the time of receipt, and `agreed` has the committed placements. Return None if a response would be
        useless: when the request is outdated, or when it has many claims and all are refused.
        """
        position = (process.incarnation, request.round)
        if position < self._newest.get(process.member, (0, 0)) or self.is_dead(process):
            return None
        self._newest[process.member] = position
        before = self.coverage.listings.get(process.name)
        listing = self.coverage.read_listing(process, request)
        if self._renew(listing, request, now):
            return self._answer_to(process, request)
        if len(self._given) > self._max_records:
            self._forget_old(now)
        refused = self._evaluate_request(listing, request, agreed, now)
        withheld = self._cover_addresses(listing, request, refused, now)
        self._waiting.pop(process.name, None)
        waits = {*refused.values()} - {0.0}  # 0 means an outdated grant, for which waiting does not help
        for addresses in withheld.values():
            waits |= {self._given[group].until - now for group in self.coverage.find_groups(addresses)}
        if listing is not before:  # the process may have released an address for which another process waits
            self._waiting = {name: evolve(other, free_at=other.answer_at) for name, other in self._waiting.items()}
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
        return self._answer_to(process, request, tuple(refusals), write_sorted_lines(withheld))

    def _renew(self, listing: Listing, request: PromiseRequest, now: float) -> bool:
        """Extend the promises if the request is unchanged and all of it is promised. Return whether that was so."""
        granted = self._granted.get(listing.process.name)
        if granted is None or granted.claims is not request.claims or granted.period.until <= now:
            return False
        if granted.listing is not listing:  # other addresses, or another process
            return False
        granted.period.until = max(granted.period.until, now + request.seconds)
        return True

    def _evaluate_request(
        self, listing: Listing, request: PromiseRequest, agreed: Mapping[str, Placement], now: float
    ) -> dict[str, float]:
        """Extend the claims that are already promised, and evaluate the rest. Return the refused groups."""
        process = listing.process
        granted = self._granted.get(process.name)
        claims = request.claims
        until = now + request.seconds
        if granted is None or granted.process != process or not now < granted.period.until <= until:
            granted = self._granted[process.name] = _Granted(process=process, period=Period(until))
        covered = granted.covered
        new = [claim for claim in claims if covered.get(claim.group) is not claim]
        if len(covered) + len(new) > len(claims):  # the request has dropped some claims
            same = {claim.group for claim in claims if covered.get(claim.group) is claim}
            self._stop_extending(granted, [group for group in covered if group not in same])
        granted.period.until = until
        granted.listing = listing
        refused = self._evaluate_claims(granted, new, agreed, now)
        granted.claims = claims if not refused and len(covered) == len(claims) else None
        return refused

    def _cover_addresses(
        self, listing: Listing, request: PromiseRequest, refused: Container[str], now: float
    ) -> dict[str, set[str]]:
        """Let the promises that were just given cover their addresses. Return the addresses that are withheld."""
        promised = [claim.group for claim in request.claims if claim.group not in refused]
        withheld = self.coverage.cover(
            promised, listing, is_taken=lambda group: self.holder(group, now) not in (None, listing.process)
        )
        if any(withheld.values()):  # evaluate the next request too, because the addresses may be free by then
            self._granted[listing.process.name].claims = None
        return withheld

    def require_evaluation(self, groups: Collection[str]) -> None:
        """Evaluate the next claims to `groups` instead of extending them, because they moved or were released."""
        for granted in self._granted.values():
            self._stop_extending(granted, [*filter(granted.covered.__contains__, groups)])

    def _stop_extending(self, granted: _Granted, groups: Iterable[str]) -> None:
        """Let the promises for `groups` expire, while the other promises of the period are extended."""
        for promise, run in groupby(groups, self._given.get):
            ending = promise and evolve(promise, period=Period(promise.until))
            for group in run:
                granted.covered.pop(group, None)
                if ending is not None:  # else it is over, and forgotten
                    self._given[group] = ending
            granted.claims = None

    def _answer_to(
        self,
        process: Process,
        request: PromiseRequest,
        refused: tuple[Refusal, ...] = (),
        withheld: tuple[Line, ...] = (),
    ) -> PromiseResponse:
        return PromiseResponse(
            round=request.round,
            incarnation=process.incarnation,
            refused=refused,
            members_index=self.members_index,
            disk_id=process.disk_id,
            withheld=withheld,
        )

    def release(
        self, process: Process, claims: Collection[Claim], agreed: Mapping[str, Placement], now: float
    ) -> list[AddressedResponse]:
        """End the promises to `process` under these grants or older grants, permanently. Other promises stay.

        Return the responses to deferred requests that can be promised now.
        """
        is_any = False
        released = Period(-math.inf)
        self._forget_waiting(process, claims)
        self.require_evaluation([claim.group for claim in claims])
        for (grant, promise), run in groupby(claims, lambda claim: (claim.grant, self._given.get(claim.group))):
            if promise is not None:
                is_running = promise.until > now
                if promise.to != process or (is_running and grant < promise.grant):
                    continue
                is_any |= is_running
            ended = Promise(to=process, grant=grant, period=released)
            self._given |= {claim.group: ended for claim in run}
        return self._answer_deferred(agreed, now) if is_any else []

    def end_promises_to(self, process: Process, agreed: Mapping[str, Placement], now: float) -> list[AddressedResponse]:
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

    def answer_due_requests(self, agreed: Mapping[str, Placement], now: float) -> list[AddressedResponse]:
        """Return answers to deferred requests whose time has come."""
        return self._answer_deferred(agreed, now) if self.free_at <= now else []

    def _evaluate_claims(
        self, granted: _Granted, claims: Sequence[Claim], agreed: Mapping[str, Placement], now: float
    ) -> dict[str, float]:
        """Promise the claims that are free. Return the refused groups, each with its `Refusal.wait_seconds`.

        Adjacent claims with the same grant, placement and earlier promise are evaluated once, and share the new
        promise.
        """
        process = granted.process
        given = self._given
        refused = dict[str, float]()
        overlaps = self._find_overlaps(process, claims, now)

        def facts_of(claim: Claim) -> tuple[Grant, Placement | None, Promise | None, float | None]:
            return claim.grant, agreed.get(claim.group), given.get(claim.group), overlaps.get(claim.group)

        for (grant, placement, before, overlap), run in groupby(claims, facts_of):
            alike = {claim.group: claim for claim in run}
            wait = overlap or self._find_refusal_seconds(process, grant, placement, before, now)
            if wait is not None:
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
        """Return the groups whose parent or subgroup is promised to another process, each with the seconds left.

        This rule is for members of 0.3.0, which list no addresses. It applies only if one of the two processes is such
        a member.
        """
        if not claims:
            return {}
        listed = self.coverage.listings[process.name].addresses.by_group
        pairs = [(parent_of(group), group) for group in self._given if SEPARATOR in group]
        pairs += [(claim.group, parent_of(claim.group)) for claim in claims if SEPARATOR in claim.group]
        overlaps: dict[str, float] = {}
        for group, relative in pairs:
            promise = self._given.get(relative)
            if group in listed and relative in self.coverage.by_group:
                continue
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
        if before is None:  # this voter has no record of an earlier promise for the group
            return None
        if before.to != process:
            return before.until - now if before.until > now else None
        is_older = before.until > now and grant < before.grant
        is_released = before.until == -math.inf and grant <= before.grant
        return 0.0 if is_older or is_released else None

    def _answer_deferred(self, agreed: Mapping[str, Placement], now: float) -> list[AddressedResponse]:
        """Evaluate the deferred requests again, and return the responses that promise at least one group."""
        answers: list[AddressedResponse] = []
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
        """Discard the records of promises that have ended."""
        over = {promise for promise in {*self._given.values()} if promise.until <= now}
        if over:
            self._given = {group: promise for group, promise in self._given.items() if promise not in over}
            for group in self.coverage.by_group.keys() - self._given.keys():
                self.coverage.forget_group(group)
        self._max_records = len(self._given) + FEW_RECORDS
