"""The promise rule, the holder's side: the groups that this process holds or is to hold, and the promises to it.

A majority of the voters must have promised. A voter counts the length of a promise from receipt; the holder counts
length / 1.2 from *before* it sent, so it is over here before it is over there although clocks may run at rates 8.3 %
off on each side. An answer names its round; the time of its receipt is never used.

One request a heartbeat goes to every voter, for all groups together. It does not matter who leads. An answer counts for
all claims but the refused ones, so all groups without a refusal share one lease: its renewal costs the same for one
group and for thousands. Groups that change together are a `Lot`, and are judged once.

The voters are the members that are *agreed* on, as this process knows them, and a voter whose log names newer ones does
not count before these are agreed on here as well. So the lists of any two holders are neighbours, whose majorities
share a voter. Before the list after the next one is appended, all promises to a holder that does not know the next one
are over; a majority has the next list in its log, and its promises no longer count for that holder. An appended list
that is not agreed on may be no neighbour of the list that the others agree on meanwhile.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Generator, Iterable, Mapping
from contextlib import contextmanager
from itertools import groupby

from attrs import evolve

from kubevip_election_raft._consensus.promise.claimed import Answer, Lot, Lots, describe_holdings
from kubevip_election_raft._consensus.values.entries import Grant, Process
from kubevip_election_raft._consensus.values.messages import Claim, PromiseRequest, PromiseResponse
from kubevip_election_raft._consensus.values.ready import Holding, Lease, Takeover
from kubevip_election_raft._consensus.values.sizes import FEW_REFUSALS
from kubevip_election_raft._consensus.values.subgroups import SEPARATOR
from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO, LONGEST_PROMISE_SECONDS, Timing

#: A request names the groups that have had no lease for so long.
UNHELD_SECONDS = 1.0


class Holder:
    """The groups that one process holds or asks for."""

    def __init__(self, process: Process, timing: Timing) -> None:
        self._process, self._timing, self.least_seconds = process, timing, 0.0
        self._lots = Lots()
        self._claims: tuple[Claim, ...] | None = None  # the claims to ask for; None: to be put together anew
        self._asked: dict[int, tuple[float, float]] = {}  # by round: time before it was sent, and the end of its lease
        self._answers: dict[str, Answer] = {}  # by voter
        self.round = self._tenures = 0
        self.released: dict[str, Grant] = {}
        """By group, the newest grant under which it was given back."""
        self._quorum = 1
        self._voters: frozenset[str] = frozenset()
        self._members_index = 0  # of the entry that set the voters
        self._ahead: dict[str, PromiseResponse] = {}  # by voter, its newest answer that names newer members
        self._lease = Lease(until=-math.inf, is_shared=True)  # of all groups that are held and not apart
        self._first_end, self._last_end = math.inf, -math.inf  # of the held lots that are apart
        self._is_lease_used = False
        self._dropped: list[str] = []  # the groups that were given up since the last update
        self._is_batch = False
        self.beat_at = math.inf
        self.holdings: Mapping[str, Holding] = {}
        self.leaving: Mapping[str, Holding] = {}

    # Groups to hold

    @contextmanager
    def batch(self, now: float) -> Generator[None]:
        """Update the holdings once, after all changes that the body makes."""
        if self._is_batch:
            yield
            return
        self._is_batch = True
        try:
            yield
        finally:
            self._is_batch = False
        self._update_holdings(now)

    def set_voters(self, voters: Collection[str], members_index: int, now: float) -> None:
        """Count the promises of `voters` from now on; `members_index` is that of the agreed entry that set them.

        A held group stays held to the end of its lease. It was promised by a majority of the voters of before, and that
        shares one with every majority of now (Raft thesis 4.1); the voters do not change again before it is over.
        """
        for lot in self._lots.list_all():
            lot.kept_until = self._until(lot)
        self._lots.set_all_apart()
        self._voters, self._members_index = frozenset(voters), members_index
        self._quorum = len(self._voters) // 2 + 1
        ahead, self._ahead = self._ahead, {}
        with self.batch(now):
            for voter, response in ahead.items():
                self.answer(voter, response, now)

    def forget_voter(self, voter: str) -> None:
        """Forget the promises of a voter whose name belongs to another disk now. Call `set_voters` right afterwards."""
        for lot in self._lots.list_all():
            lot.kept_until = self._until(lot)
            lot.promised.pop(voter, None)
        self._answers.pop(voter, None)
        self._ahead.pop(voter, None)

    def place(
        self, groups: Collection[str], grant: Grant, takeover: Takeover, *, is_committed: bool, now: float
    ) -> None:
        """Ask for `groups` from now on. They are held only when the decision is committed, which may come later."""
        runs = groupby(groups, self.released.get)
        groups = [group for released, run in runs if released is None or released < grant for group in run]
        for lot in self._lots.select(groups) if is_committed else ():  # a holding goes on until the decision is certain
            if lot.grant == grant:
                lot.is_committed = True
            elif not lot.is_leaving:  # else the addresses have to go first; the decision is applied again then
                lot.promised, lot.first_round = self._promised(lot), self.round + 1  # to the same process: it goes on
                lot.claims, lot.grant, lot.takeover, lot.is_committed = (
                    _claim_all(lot.claims, grant),
                    grant,
                    takeover,
                    True,
                )
                self._lots.apart[lot], self._claims, self.beat_at = None, None, now
        if new := _claim_all([group for group in groups if group not in self._lots.by_group], grant):
            self._lots.add(
                Lot(claims=new, grant=grant, takeover=takeover, is_committed=is_committed, first_round=self.round + 1)
            )
            self._claims, self.beat_at = None, now
        self._update_holdings(now)

    def withdraw(self, groups: Iterable[str], now: float) -> tuple[Claim, ...]:
        """Stop asking for `groups`, as is agreed; return the claims to release at once, which were never held.

        It goes on asking for a placement that this leader has decided since, and that is not agreed yet.
        """
        unused: list[str] = []
        for lot in self._lots.select(groups):
            if lot.is_committed and not lot.was_held:
                unused += lot.claims
            elif lot.is_committed and not lot.is_leaving:
                lot.promised, lot.first_round, lot.is_leaving = self._promised(lot), math.inf, True
                self._lots.apart[lot], self._claims = None, None
        return self.release(unused, now)

    def release(self, groups: Iterable[str], now: float) -> tuple[Claim, ...]:
        """Return the claims to release, now that their addresses are withdrawn."""
        claims: list[Claim] = []
        for lot in self._lots.select(groups):
            self._remove(lot)
            self.released |= dict.fromkeys(lot.claims, lot.grant)
            claims += lot.claims.values()
        self._update_holdings(now)
        return tuple(claims)

    def forget_uncommitted(self, now: float) -> None:
        """Ask no more for placements that may never be committed. They are not released: they may yet be committed."""
        for lot in [lot for lot in self._lots.apart if not lot.is_committed]:
            self._remove(lot)
        self._update_holdings(now)

    def ask_for_at_least(self, seconds: float, now: float) -> None:
        """Ask for promises of at least so many seconds; shorter promises count no more."""
        is_longer = seconds > self.promise_seconds
        self.least_seconds = min(seconds, LONGEST_PROMISE_SECONDS)
        if is_longer and self._lots.by_group:
            self.end_all(now)
            self.beat_at = now
        self._shorten()

    def lengthen(self, seconds: float, now: float) -> None:
        """Ask for promises of at least so many seconds; earlier promises run on."""
        self.least_seconds = min(seconds, LONGEST_PROMISE_SECONDS)
        self.beat_at = min(self.beat_at, now) if self._lots.by_group else self.beat_at
        self._shorten()

    def resume(self, round_: int, released: Mapping[str, Grant], seconds: float) -> None:
        """Go on after the rounds of the version before, and ask for nothing that it gave back.

        :param seconds: how long promises are to be at least, for now: a leader that has not heard this member for so
            long would take it for dead.
        """
        self.round, self.released, self.least_seconds = round_, dict(released), seconds

    def note_all_held(self) -> None:
        """Note that addresses may be up under every claim: the previous version may have held it."""
        for lot in self._lots.list_all():
            lot.was_held, lot.takeover = True, evolve(lot.takeover, why="upgraded")

    def set_timing(self, timing: Timing) -> None:
        """Ask for promises of another length from now on; earlier promises run on."""
        self._timing = timing
        self._shorten()

    def _shorten(self) -> None:
        """Count no promise for more than is asked for now.

        So the promises of a later round never end before those of an earlier one: `_update_groups_apart` relies on it.
        """
        self._asked = {round_: (at, min(until, at + self._span)) for round_, (at, until) in self._asked.items()}
        self._answers = {
            voter: evolve(answer, until=self._asked[answer.round][1] if answer.round in self._asked else -math.inf)
            for voter, answer in self._answers.items()
        }

    def end_all(self, now: float) -> None:
        """End all holdings now: their addresses may have answered without being watched."""
        for lot in self._lots.list_all():
            lot.promised.clear()
            lot.tenure, lot.kept_until = 0, -math.inf
        self._asked.clear()
        self._answers.clear()
        self._lots.set_all_apart()
        self._update_holdings(now)

    def is_spent(self, group: str, grant: Grant) -> bool:
        """Return whether `group` was given back under `grant`, or a newer one."""
        return group in self.released and grant <= self.released[group]

    def note_let_go(self, groups: Iterable[str], now: float) -> None:
        """Note that the holder before let go of `groups` now; for people."""
        for lot in self._lots.select(groups):
            if lot.tenure == 0:
                lot.takeover = evolve(lot.takeover, silent_since=now)

    # Asking

    @property
    def claims(self) -> tuple[Claim, ...]:
        """The claims to ask for; the same object as long as they are the same."""
        if self._claims is None:
            lots = self._lots.by_group
            self._claims = tuple([lot.claims[group] for group, lot in lots.items() if not lot.is_leaving])
        return self._claims

    @property
    def claims_subgroups(self) -> bool:
        """Whether any of `claims` is for a subgroup."""
        return any(SEPARATOR in claim.group for claim in self.claims)

    def ask(self, now: float) -> PromiseRequest | None:
        """Return the request of a new round; None without anything to ask for. Nothing of it was sent before `now`."""
        claims = self.claims
        if not claims:
            self.beat_at = math.inf
            return None
        due = max(min(self.beat_at, now), now - self._timing.heartbeat_seconds / 2)
        self.beat_at = due + self._timing.heartbeat_seconds
        since = now - self._span
        for round_ in [round_ for round_, (asked_at, _) in self._asked.items() if asked_at <= since]:
            del self._asked[round_]
        self.round += 1
        self._asked[self.round] = now, now + self._span
        unheld = self.list_unheld(now)
        return PromiseRequest(round=self.round, seconds=self.promise_seconds, claims=claims, unheld=unheld)

    def ask_for_nothing(self) -> PromiseRequest:
        """Return a request that only tests the voters. Its answers count for no lease, and shorten no promise."""
        self.round += 1
        return PromiseRequest(round=self.round, seconds=0.0, claims=())

    def list_unheld(self, now: float) -> tuple[str, ...]:
        """Return the groups that have waited for a lease for longer than a failover takes."""
        waiting = [lot for lot in self._lots.apart if not lot.tenure and now > lot.takeover.stood_at + UNHELD_SECONDS]
        return tuple([group for lot in waiting for group in lot.claims])

    def answer(self, voter: str, response: PromiseResponse, now: float) -> None:
        """Count a voter's answer, if it is for a recent round of this process.

        A refusal takes nothing back: earlier promises still run. An answer of a voter that knows newer members than are
        agreed on here waits until these are: the answer often comes first.
        """
        if not response.is_for(self._process) or response.round not in self._asked:
            return
        if response.members_index > self._members_index:
            self._ahead[voter] = response
            return
        (_, until), newest = self._asked[response.round], self._answers.get(voter)
        if len(response.refused) > FEW_REFUSALS and self._can_do_without(voter, response.round):
            return  # as if it were lost: the refused groups would get a lease of their own at each heartbeat
        refused = frozenset([refusal.group for refusal in response.refused]) if response.refused else frozenset[str]()
        if newest is not None and response.round < newest.round:  # late: it counts only for groups refused since
            self._count_late(voter, response.round, until, newest.refused - refused)
        else:
            if refused or (newest is not None and newest.refused):
                self._keep_promises(voter, refused)
                self._keep_promises(voter, newest.refused if newest is not None else ())
            self._answers[voter] = Answer(response.round, until, refused)
        self._update_holdings(now)

    def _keep_promises(self, voter: str, groups: Iterable[str]) -> None:
        """Set refused groups apart, with the promises that `voter` has given for them so far."""
        for lot in self._lots.select(sorted(groups)):
            if (until := self._promised_until(lot, voter)) > -math.inf:
                lot.promised[voter] = until
            self._lots.apart[lot] = None

    def _can_do_without(self, voter: str, round_: int) -> bool:
        """Return whether a majority without that peer promised all groups, in this round or the one before."""
        others = (answer for name, answer in self._answers.items() if name != voter and name in self._voters)
        willing = sum(not answer.refused and answer.round >= round_ - 1 for answer in others)
        return voter != self._process.name and willing >= self._quorum

    def _count_late(self, voter: str, round_: int, until: float, groups: Collection[str]) -> None:
        for lot in self._lots.select(sorted(groups)):
            if lot.first_round <= round_:
                lot.promised[voter] = max(until, lot.promised.get(voter, -math.inf))

    def notice(self, now: float) -> None:
        """End expired holdings before anything else, however long the process did not run."""
        if self._first_end <= now or (self._is_lease_used and self._lease.until <= now):
            self._update_holdings(now)

    @property
    def promise_seconds(self) -> float:
        """The length of the promises that this process asks for."""
        return max(self._timing.promise_seconds, self.least_seconds)

    # Held groups

    @property
    def until(self) -> float:
        """The end of the lease that `holdings` share; where they share none, that of the last one of them."""
        return self._lease.until if self._is_lease_used else self._last_end

    def find_request_time(self, until: float) -> float | None:
        """Return when this process asked for the lease that ends at `until`; None if that round is forgotten."""
        for asked_at, end in reversed(self._asked.values()):
            if end == until:
                return asked_at
        return None

    @property
    def _span(self) -> float:
        return self.promise_seconds / CLOCK_RATIO

    def _promised_until(self, lot: Lot, voter: str) -> float:
        """Return until when `voter` has promised all groups of a lot."""
        before, newest = lot.promised.get(voter, -math.inf), self._answers.get(voter)
        if newest is None or newest.round < lot.first_round or not newest.refused.isdisjoint(lot.claims):
            return before
        return max(before, newest.until)

    def _promised(self, lot: Lot) -> dict[str, float]:
        """Return, by voter, until when all groups of a lot are promised."""
        return {voter: self._promised_until(lot, voter) for voter in (*lot.promised, *self._answers)}

    def _until(self, lot: Lot) -> float:
        """Return the time before which no other process can hold a lot; minus infinity before a majority promised."""
        return max(self._end([self._promised_until(lot, voter) for voter in self._voters]), lot.kept_until)

    def _end(self, ends: list[float]) -> float:
        """Return when a lease ends that voters have promised until these times."""
        if len(ends) < self._quorum:
            return -math.inf
        ends.sort(reverse=True)
        return ends[self._quorum - 1]

    def _update_holdings(self, now: float) -> None:
        """Work out anew which groups are held."""
        if self._is_batch:
            return
        ends = [answer.until for voter, answer in self._answers.items() if voter in self._voters]
        until, lease = self._end(ends), self._lease
        if min(until, lease.until) <= now:  # it ran out, or there was none: the next lease is a new one
            self._lease = Lease(until=until, is_shared=True)
            if self._is_lease_used:
                self._lots.set_all_apart()
        elif until != lease.until:
            lease.until = until
        if self._lots.apart or self._dropped:
            self._update_groups_apart(now)

    def _update_groups_apart(self, now: float) -> None:
        """Work out anew which lots that are apart are held, and let them share the lease where they can.

        A lot can share it once a majority has promised the lot since its first round, if no voter refuses it.
        """
        answers = [answer for voter, answer in self._answers.items() if voter in self._voters]
        rounds = sorted([answer.round for answer in answers], reverse=True)
        common_round = rounds[self._quorum - 1] if len(rounds) >= self._quorum else -1
        refused = frozenset[str]().union(*[answer.refused for answer in answers if answer.until > now])
        holdings, leaving, lease = dict(self.holdings), dict(self.leaving), self._lease
        apart, ends = dict[Lot, None](), list[float]()
        _discard(holdings, self._dropped)
        _discard(leaving, self._dropped)
        self._dropped.clear()
        for lot in self._lots.apart:
            shares = (
                lot.first_round <= common_round and refused.isdisjoint(lot.claims) and lot.kept_until <= lease.until
            )
            if shares:
                until = lease.until
            elif lot.promised or lot.kept_until > -math.inf or lot.first_round <= common_round:
                until = self._until(lot)
            else:
                until = -math.inf  # too few voters know of it yet
            if lot.is_leaving:
                _discard(holdings, lot.claims)
                leaving |= describe_holdings(lot, until, leaving)
            elif until <= now or not lot.is_committed:
                if lot.tenure:  # it ran out, so the next tenure is a new one
                    ended = until if until > -math.inf else now
                    lot.tenure, lot.takeover = (
                        0,
                        Takeover(why="its lease had run out", silent_since=ended, stood_at=ended),
                    )
                _discard(holdings, lot.claims)
                apart[lot] = None
            else:
                if lot.tenure == 0:
                    self._tenures += 1
                    lot.tenure, lot.was_held = self._tenures, True
                if shares:
                    lot.promised, lot.kept_until = {}, -math.inf
                else:
                    apart[lot] = None
                    ends.append(until)
                holdings |= describe_holdings(lot, until, holdings, lease if shares else None)
        self._lots.apart = apart
        self._first_end, self._last_end = min(ends, default=math.inf), max(ends, default=-math.inf)
        self._is_lease_used = any(holding.lease is lease for holding in holdings.values())
        if holdings != self.holdings:
            self.holdings = holdings
        if leaving != self.leaving:
            self.leaving = leaving

    def _remove(self, lot: Lot) -> None:
        """Ask no more for a lot. Earlier rounds say nothing of a later claim to its groups: see `first_round`."""
        self._lots.remove(lot)
        self._claims = None
        self._dropped += lot.claims


def _claim_all(groups: Iterable[str], grant: Grant) -> dict[str, Claim]:
    return {group: Claim(group=group, grant=grant) for group in groups}


def _discard(holdings: dict[str, Holding], groups: Iterable[str]) -> None:
    for group in groups:
        holdings.pop(group, None)
