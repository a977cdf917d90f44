"""The promise rule, the holder's side: the groups that this process holds or is to hold, and the promises to it.

A majority of the voters must have promised. A voter counts the length of a promise from receipt; the holder counts
length / 1.2 from *before* it sent, so it is over here before it is over there although clocks may run at rates 8.3 %
off on each side. An answer names its round; the time of its receipt is never used.

One request a heartbeat goes to every voter, for all groups together. It does not matter who leads. An answer counts for
everything that was asked for, but for what it refuses, so what is held without trouble shares one lease: its renewal
costs the same for one group and for thousands. Only the groups of which something has changed are looked at one by one.

The voters are the members that are *agreed* on, as this process knows them, and a voter whose log names newer ones does
not count before these are agreed on here as well. So of two holders that go by different lists these are neighbours,
whose majorities share a voter: before the list after the next one is appended, whatever was promised to a holder that
does not know of the next one is over, and a majority has that in its log and promises nothing more that counts for it.
A list that a leader appended and nobody agreed to may be no neighbour of what the others agree on meanwhile.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Generator, Mapping
from contextlib import contextmanager

from attrs import evolve

from kubevip_election_raft._consensus.promise.claimed import Answer, ClaimedGroup, describe_holding
from kubevip_election_raft._consensus.values.entries import Grant, Process
from kubevip_election_raft._consensus.values.messages import Claim, PromiseRequest, PromiseResponse
from kubevip_election_raft._consensus.values.ready import Holding, Lease, Rise
from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO, LONGEST_PROMISE_SECONDS, Timing

#: An answer that refuses more groups is used only if it is needed.
FEW_REFUSALS = 64


class Holder:
    """The groups that one process holds or asks for."""

    def __init__(self, process: Process, timing: Timing) -> None:
        self._process, self._timing, self.least_seconds = process, timing, 0.0
        self._claimed: dict[str, ClaimedGroup] = {}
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
        self._lease = Lease(until=-math.inf, is_shared=True)  # of all groups that are held and not `_apart`
        self._apart: dict[str, None] = {}  # the groups that are looked at one by one
        self._first_end, self._last_end = math.inf, -math.inf  # of what is held and is `_apart`
        self._is_lease_used = False
        self._dropped: dict[str, None] = {}  # the groups that are asked for no more, since it was looked last
        self._is_batch = False
        self.beat_at = math.inf
        self.holdings: Mapping[str, Holding] = {}
        self.leaving: Mapping[str, Holding] = {}

    # Groups to hold

    @contextmanager
    def batch(self, now: float) -> Generator[None]:
        """Look at what is held once, after everything that the body does."""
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
        """Count the promises of these from now on; `members_index` is that of the agreed entry that set them.

        A held group stays held to the end of its lease. It was promised by a majority of the voters of before, and that
        shares one with every majority of now (Raft thesis 4.1); the voters do not change again before it is over.
        """
        for claimed in self._claimed.values():
            claimed.kept_until = self._until(claimed)
        self._set_all_apart()
        self._voters, self._members_index = frozenset(voters), members_index
        self._quorum = len(self._voters) // 2 + 1
        ahead, self._ahead = self._ahead, {}
        with self.batch(now):
            for voter, response in ahead.items():
                self.answer(voter, response, now)

    def place(self, group: str, grant: Grant, rise: Rise, *, is_committed: bool, now: float) -> None:
        """Ask for `group` from now on. It is held only when the decision is committed, which may come later."""
        claimed = self._claimed.get(group)
        if self.is_spent(group, grant):
            return
        if claimed is not None and claimed.claim.grant == grant:
            if is_committed and not claimed.is_committed:
                claimed.is_committed = True
                self._update_holdings(now)
            return
        if claimed is not None and not is_committed:
            return  # the holding goes on until the new decision is certain
        claim = Claim(group=group, grant=grant)
        new = ClaimedGroup(claim=claim, rise=rise, is_committed=is_committed, first_round=self.round + 1)
        if claimed is not None and not claimed.is_leaving:  # to the same process again: it goes on
            new.promised, new.tenure, new.was_held = self._promised(claimed), claimed.tenure, claimed.was_held
            new.kept_until = claimed.kept_until
        elif claimed is not None:
            return  # the addresses have to go first; the decision is looked at again then
        self._claimed[group], self._apart[group], self._claims = new, None, None
        self.beat_at = now
        self._update_holdings(now)

    def withdraw(self, group: str, now: float) -> Claim | None:
        """Stop asking for `group`, as is agreed; return the claim if it is to be released at once: nothing is up.

        It goes on asking for a placement that this leader has decided since, and that is not agreed yet.
        """
        claimed = self._claimed.get(group)
        if claimed is None or not claimed.is_committed:
            return None
        if not claimed.was_held:
            return self._drop(group, now)
        if not claimed.is_leaving:
            claimed.promised, claimed.first_round = self._promised(claimed), math.inf
            claimed.is_leaving = True
            self._apart[group], self._claims = None, None
            self._update_holdings(now)
        return None

    def release(self, group: str, now: float) -> Claim | None:
        """Return the claim to release, now that nothing is up under it."""
        return self._drop(group, now)

    def forget_uncommitted(self, now: float) -> None:
        """Ask no more for what was decided and may never be committed. It is not released: it may yet be committed."""
        for group in [group for group in self._apart if not self._claimed[group].is_committed]:
            self._remove(group)
        self._update_holdings(now)

    def ask_for_at_least(self, seconds: float, now: float) -> None:
        """Ask for promises of at least so many seconds; shorter promises count no more."""
        is_longer = seconds > self.promise_seconds
        self.least_seconds = min(seconds, LONGEST_PROMISE_SECONDS)
        if is_longer and self._claimed:
            self.end_all(now)
            self.beat_at = now
        self._shorten()

    def lengthen(self, seconds: float, now: float) -> None:
        """Ask for promises of at least so many seconds; earlier promises run on."""
        self.least_seconds = min(seconds, LONGEST_PROMISE_SECONDS)
        self.beat_at = min(self.beat_at, now) if self._claimed else self.beat_at
        self._shorten()

    def resume(self, round_: int, released: Mapping[str, Grant], seconds: float) -> None:
        """Go on after the rounds of the version before, and ask for nothing that it gave back.

        :param seconds: how long promises are to be at least, for now: a leader that has not heard this member for so
            long would take it for dead.
        """
        self.round, self.released, self.least_seconds = round_, dict(released), seconds

    def note_all_held(self) -> None:
        """Note that something may be up under every claim: the version before may have held it."""
        for claimed in self._claimed.values():
            claimed.was_held, claimed.rise = True, evolve(claimed.rise, why="upgraded")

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
        for claimed in self._claimed.values():
            claimed.promised.clear()
            claimed.tenure, claimed.kept_until = 0, -math.inf
        self._asked.clear()
        self._answers.clear()
        self._set_all_apart()
        self._update_holdings(now)

    def is_spent(self, group: str, grant: Grant) -> bool:
        """Return whether `group` was given back under `grant`, or a newer one."""
        return group in self.released and grant <= self.released[group]

    def note_let_go(self, group: str, now: float) -> None:
        """Note that the holder before let go of `group` now; for people."""
        claimed = self._claimed.get(group)
        if claimed is not None and claimed.tenure == 0:
            claimed.rise = Rise(why=claimed.rise.why, silent_since=now, stood_at=claimed.rise.stood_at)

    # Asking

    @property
    def claims(self) -> tuple[Claim, ...]:
        """The claims to ask for; the same object as long as they are the same."""
        if self._claims is None:
            self._claims = tuple([claimed.claim for claimed in self._claimed.values() if not claimed.is_leaving])
        return self._claims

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
        return PromiseRequest(round=self.round, seconds=self.promise_seconds, claims=claims)

    def answer(self, voter: str, response: PromiseResponse, now: float) -> float | None:
        """Take an answer into account; return when its round was asked, or None if it is not an answer to this process.

        A refusal takes nothing back: earlier promises still run. An answer of a voter that knows newer members than are
        agreed on here waits until these are: the answer often comes first.
        """
        if response.incarnation != self._process.incarnation or response.round not in self._asked:
            return None
        if response.members_index > self._members_index:
            self._ahead[voter] = response
            return None
        (asked_at, until), newest = self._asked[response.round], self._answers.get(voter)
        if len(response.refused) > FEW_REFUSALS and self._can_do_without(voter, response.round):
            return asked_at  # as if it were lost: each refused group would be looked at by itself, at each heartbeat
        refused = frozenset([refusal.group for refusal in response.refused]) if response.refused else frozenset[str]()
        if newest is not None and response.round < newest.round:  # late: it says more of what was refused since only
            self._count_late(voter, response.round, until, newest.refused - refused)
        else:
            for group in sorted(refused if newest is None else refused | newest.refused):
                if (claimed := self._claimed.get(group)) is not None:
                    if (promised_until := self._promised_until(claimed, voter)) > -math.inf:
                        claimed.promised[voter] = promised_until
                    self._apart[group] = None
            self._answers[voter] = Answer(response.round, until, refused)
        self._update_holdings(now)
        return asked_at

    def _can_do_without(self, voter: str, round_: int) -> bool:
        """Return whether a majority without that peer promised everything, in this round or the one before."""
        others = (answer for name, answer in self._answers.items() if name != voter and name in self._voters)
        willing = sum(not answer.refused and answer.round >= round_ - 1 for answer in others)
        return voter != self._process.name and willing >= self._quorum

    def _count_late(self, voter: str, round_: int, until: float, groups: Collection[str]) -> None:
        for group in groups:
            claimed = self._claimed.get(group)
            if claimed is not None and claimed.first_round <= round_:
                claimed.promised[voter] = max(until, claimed.promised.get(voter, -math.inf))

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

    def _promised_until(self, claimed: ClaimedGroup, voter: str) -> float:
        """Return until when `voter` has promised the group."""
        before, newest = claimed.promised.get(voter, -math.inf), self._answers.get(voter)
        if newest is None or newest.round < claimed.first_round or claimed.claim.group in newest.refused:
            return before
        return max(before, newest.until)

    def _promised(self, claimed: ClaimedGroup) -> dict[str, float]:
        """Return the same by voter."""
        return {voter: self._promised_until(claimed, voter) for voter in (*claimed.promised, *self._answers)}

    def _until(self, claimed: ClaimedGroup) -> float:
        """Return when nobody else can hold before; minus infinity before a majority promised."""
        return max(self._end([self._promised_until(claimed, voter) for voter in self._voters]), claimed.kept_until)

    def _end(self, ends: list[float]) -> float:
        """Return when a lease ends that voters have promised until these times."""
        if len(ends) < self._quorum:
            return -math.inf
        ends.sort(reverse=True)
        return ends[self._quorum - 1]

    def _set_all_apart(self) -> None:
        """Have every group looked at by itself."""
        self._apart.update(dict.fromkeys(self._claimed))

    def _update_holdings(self, now: float) -> None:
        """See anew what is held."""
        if self._is_batch:
            return
        ends = [answer.until for voter, answer in self._answers.items() if voter in self._voters]
        until, lease = self._end(ends), self._lease
        if min(until, lease.until) <= now:  # it ran out, or there was none: the next lease is a new one
            self._lease = Lease(until=until, is_shared=True)
            if self._is_lease_used:
                self._set_all_apart()
        elif until != lease.until:
            lease.until = until
        if self._apart or self._dropped:
            self._update_groups_apart(now)

    def _update_groups_apart(self, now: float) -> None:
        """See anew what is held of the groups that are apart; those that can share the lease are so no more.

        Those can that a majority has promised since they were asked for first, if nobody refuses them.
        """
        answers = [answer for voter, answer in self._answers.items() if voter in self._voters]
        rounds = sorted([answer.round for answer in answers], reverse=True)
        common_round = rounds[self._quorum - 1] if len(rounds) >= self._quorum else -1
        refused = frozenset[str]().union(*[answer.refused for answer in answers if answer.until > now])
        holdings, leaving, lease = dict(self.holdings), dict(self.leaving), self._lease
        apart, ends = dict[str, None](), list[float]()
        for group in self._dropped:
            holdings.pop(group, None)
            leaving.pop(group, None)
        self._dropped.clear()
        for group in self._apart:
            claimed = self._claimed[group]
            shares = claimed.first_round <= common_round and group not in refused and claimed.kept_until <= lease.until
            if shares:
                until = lease.until
            elif claimed.promised or claimed.kept_until > -math.inf or claimed.first_round <= common_round:
                until = self._until(claimed)
            else:
                until = -math.inf  # nobody knows of it yet, or too few
            if claimed.is_leaving:
                holdings.pop(group, None)
                leaving[group] = describe_holding(claimed, until, leaving.get(group))
            elif until <= now or not claimed.is_committed:
                claimed.tenure = 0  # if it was held, it ran out, and what comes next is another tenure
                holdings.pop(group, None)
                apart[group] = None
            else:
                if claimed.tenure == 0:
                    self._tenures += 1
                    claimed.tenure, claimed.was_held = self._tenures, True
                if shares:
                    claimed.promised, claimed.kept_until = {}, -math.inf
                else:
                    apart[group] = None
                    ends.append(until)
                holdings[group] = describe_holding(claimed, until, holdings.get(group), lease if shares else None)
        self._apart, self._first_end, self._last_end = apart, min(ends, default=math.inf), max(ends, default=-math.inf)
        self._is_lease_used = any(holding.lease is lease for holding in holdings.values())
        if holdings != self.holdings:
            self.holdings = holdings
        if leaving != self.leaving:
            self.leaving = leaving

    def _drop(self, group: str, now: float) -> Claim | None:
        claimed = self._remove(group)
        if claimed is None:
            return None
        self.released[group] = claimed.claim.grant
        self._update_holdings(now)
        return claimed.claim

    def _remove(self, group: str) -> ClaimedGroup | None:
        """Ask no more for a group. Earlier rounds say nothing of a later claim to it: see `first_round`."""
        claimed = self._claimed.pop(group, None)
        if claimed is not None:
            self._apart.pop(group, None)
            self._claims = None
            self._dropped[group] = None
        return claimed
