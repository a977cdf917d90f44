"""Asks the voters of the raft cluster for permission to use virtual IPs, and computes how long that permission lasts.

`Leases` owns one `Holder`, sends its requests, and passes it the responses. The terms in this module are:

- A *group* is a set of virtual IPs that fail over together.
- A *grant* identifies the raft log entry that *placed* a group here, which means assigned it to this process.
- A *claim* is one item of a request: a group and its grant.
- A *promise* is one voter's commitment to give the group to no other process for a short time.
- The *lease* lasts while a majority of the voters has promised the group. The process *holds* the group that long.
- A *round* is one numbered request to all voters, with its responses. There is one round for each heartbeat.

For example, the holder sends round 7 at time 0, and asks for 180 ms. Each voter counts 180 ms from the receipt of the
request. Once a majority has responded, the holder has a lease until 150 ms (180 / 1.2), no matter when the responses
arrived. So the lease ends before the promises do, even if each clock runs 8.3 % off.

One request names all groups, and a response promises all of them except those that it refuses. All groups without a
refusal therefore share one lease, and renewing thousands of groups costs as much as renewing one. Groups in the same
state form a `ClaimSet`. A set that is new, or that a voter refuses, is *separate*: its lease is computed individually
until it can share the common lease. `ClaimState` has the table of states.

A promise also covers the group's addresses, except those that the voter withholds. The lease of a group is a lease of
all its usable addresses (`own_addresses`), because a response that withholds one of them counts as a refusal.

The list of voters can change, and two holders must never count majorities that have no voter in common. So the holder
counts only the voters of the newest list that it knows to be *committed*. If a voter's log has a newer list, that
voter's promise does not count until the holder knows that the newer list is committed. Any two holders therefore use
the same list, or lists that differ by one voter, and the majorities of such lists share a voter. A holder that is one
list behind loses all its promises before a further list is appended, because a majority already has the next list in
its log. An uncommitted list gives no such guarantee, because the other members may commit a different list.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Generator, Iterable, Mapping
from contextlib import contextmanager
from itertools import groupby

from attrs import evolve

from kubevip_election_raft._consensus.promise.claimed import ClaimSet, ClaimSets, ClaimState, describe_holdings
from kubevip_election_raft._consensus.promise.own_addresses import OwnAddresses
from kubevip_election_raft._consensus.promise.replies import Replies, VoterReply
from kubevip_election_raft._consensus.values.addresses import NO_ADDRESSES, AddressMap, Line
from kubevip_election_raft._consensus.values.entries import Grant, Process
from kubevip_election_raft._consensus.values.messages import Claim, PromiseRequest, PromiseResponse
from kubevip_election_raft._consensus.values.ready import Failover, Holding, Lease
from kubevip_election_raft._consensus.values.sizes import FEW_REFUSALS
from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO, LONGEST_PROMISE_SECONDS, Timing

#: A request reports the groups that have had no lease for this long.
UNHELD_SECONDS = 1.0


class Holder:
    """Tracks the groups that one process holds or requests, and the promises that it has received for them."""

    def __init__(self, process: Process, timing: Timing) -> None:
        self._process = process
        self._timing = timing
        self.min_promise_seconds = 0.0
        self._claim_sets = ClaimSets()
        self._claims: tuple[Claim, ...] | None = None  # cache of `claims`; None: must be recomputed
        self._replies = Replies()
        self.addresses = OwnAddresses()
        self.round = 0  # of the newest request
        self._tenures = 0  # how many periods of holding have begun; it numbers them
        self.released: dict[str, Grant] = {}
        """By group, the newest grant under which it was given back."""
        # shared by all held groups that are not in `ClaimSets.separate`
        self._lease = Lease(until=-math.inf, is_shared=True)
        # The earliest and the latest end of a lease among the separate claim sets.
        self._first_end = math.inf
        self._last_end = -math.inf
        self._is_lease_used = False  # whether any held group shares `_lease`
        self._dropped: list[str] = []  # the groups that were given up since the last update
        self._is_batch = False
        self.beat_at = math.inf  # when the next request is due
        self.holdings: Mapping[str, Holding] = {}  # the result: the groups that this process holds now
        self.leaving: Mapping[str, Holding] = {}  # placed elsewhere, but their addresses may still be up here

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
        """Count the promises of `voters` from now on. `members_index` is the committed entry that set them.

        A held group stays held until its lease ends. That is safe because a majority of the previous voters promised
        the group, and that majority overlaps every majority of the new voters (Raft thesis 4.1). The voters do not
        change again before the lease has ended.
        """
        for claim_set in self._claim_sets.list_all():
            claim_set.kept_until = self._replies.find_lease_end(claim_set)
        self._claim_sets.separate_all()
        ahead = self._replies.set_voters(voters, members_index)
        with self.batch(now):
            for voter, response in ahead.items():
                self.answer(voter, response, now)

    def forget_voter(self, voter: str) -> None:
        """Forget the promises of a voter whose name belongs to another disk now. Call `set_voters` right afterwards."""
        for claim_set in self._claim_sets.list_all():
            claim_set.kept_until = self._replies.find_lease_end(claim_set)
            claim_set.promised.pop(voter, None)
        self._replies.forget_voter(voter)

    def place(
        self, groups: Collection[str], grant: Grant, failover: Failover, *, is_committed: bool, now: float
    ) -> None:
        """Start to request promises for `groups`, which the log entry `grant` assigns to this process.

        The groups are held only after that entry is committed. A group that this process has already released under the
        same or a newer grant is skipped.

        :param failover: why and when the groups moved here; used only in reports.
        """
        runs = groupby(groups, self.released.get)
        groups = [group for released, run in runs if released is None or released < grant for group in run]
        # An existing holding changes only when the placement is committed.
        existing = self._claim_sets.select(groups) if is_committed else []
        for claim_set in existing:
            if claim_set.state is ClaimState.PROPOSED:
                claim_set.state = ClaimState.WAITING
            # `Leases.release` applies the placement of a leaving set again later.
            if claim_set.grant != grant and claim_set.state is not ClaimState.LEAVING:
                self._continue_under(claim_set, grant, failover, now)
        new = _claim_all([group for group in groups if group not in self._claim_sets.by_group], grant)
        if new:
            state = ClaimState.WAITING if is_committed else ClaimState.PROPOSED
            self._claim_sets.add(
                ClaimSet(claims=new, grant=grant, failover=failover, state=state, first_round=self.round + 1)
            )
            self._claims = None
            self.beat_at = now
        self._update_holdings(now)

    def _continue_under(self, claim_set: ClaimSet, grant: Grant, failover: Failover, now: float) -> None:
        """Request a set under a new grant, because it was placed on this process again. Its tenure goes on."""
        # The promises under the old grant bridge the time until the voters have answered for the new one.
        claim_set.promised = self._replies.list_promise_ends(claim_set)
        claim_set.first_round = self.round + 1
        claim_set.claims = _claim_all(claim_set.claims, grant)
        claim_set.grant = grant
        claim_set.failover = failover
        self._claim_sets.separate[claim_set] = None
        self._claims = None
        self.beat_at = now

    def withdraw(self, groups: Iterable[str], now: float) -> tuple[Claim, ...]:
        """Stop requesting `groups`, because a committed entry has placed them elsewhere.

        Return the claims that were never held, which the caller can release at once. An uncommitted claim is kept,
        because this member, as leader, has placed that group here again.
        """
        unused: list[str] = []
        for claim_set in self._claim_sets.select(groups):
            if claim_set.state is ClaimState.WAITING:
                unused += claim_set.claims
            elif claim_set.state in (ClaimState.HELD, ClaimState.EXPIRED):
                # No later response counts, but the addresses may answer until the present promises end.
                claim_set.promised = self._replies.list_promise_ends(claim_set)
                claim_set.state = ClaimState.LEAVING
                self._claim_sets.separate[claim_set] = None
                self._claims = None
        return self.release(unused, now)

    def release(self, groups: Iterable[str], now: float) -> tuple[Claim, ...]:
        """Give up `groups`, whose addresses are withdrawn, and return the claims to release at the voters."""
        claims: list[Claim] = []
        for claim_set in self._claim_sets.select(groups):
            self._remove(claim_set)
            self.released |= dict.fromkeys(claim_set.claims, claim_set.grant)
            claims += claim_set.claims.values()
        self._update_holdings(now)
        return tuple(claims)

    def forget_uncommitted(self, now: float) -> None:
        """Stop requesting uncommitted placements. Do not release them, because they may still be committed."""
        for claim_set in tuple(self._claim_sets.separate):
            if claim_set.state is ClaimState.PROPOSED:
                self._remove(claim_set)
        self._update_holdings(now)

    def ask_for_at_least(self, seconds: float, now: float) -> None:
        """Request promises of at least `seconds`. If that is longer than before, end the current holdings."""
        is_longer = seconds > self.promise_seconds
        self.min_promise_seconds = min(seconds, LONGEST_PROMISE_SECONDS)
        if is_longer and self._claim_sets.by_group:
            self.end_all(now)
            self.beat_at = now
        self._shorten()

    def lengthen(self, seconds: float, now: float) -> None:
        """Request promises of at least `seconds`, and keep the current holdings."""
        self.min_promise_seconds = min(seconds, LONGEST_PROMISE_SECONDS)
        self.beat_at = min(self.beat_at, now) if self._claim_sets.by_group else self.beat_at
        self._shorten()

    def resume(self, round_: int, released: Mapping[str, Grant], seconds: float) -> None:
        """Continue after an upgrade: take over the round number and the released grants of the previous version.

        :param seconds: the minimum length of promises for now. The leader considers this member dead only after that
            much silence.
        """
        self.round = round_
        self.released = dict(released)
        self.min_promise_seconds = seconds

    def note_all_held(self) -> None:
        """Mark every claim as held, because the previous version may have assigned its addresses."""
        for claim_set in self._claim_sets.list_all():
            claim_set.failover = evolve(claim_set.failover, why="upgraded")
            if claim_set.state is ClaimState.WAITING:
                claim_set.state = ClaimState.EXPIRED

    def set_timing(self, timing: Timing) -> None:
        """Request promises of another length from now on. Earlier promises stay valid."""
        self._timing = timing
        self._shorten()

    def _shorten(self) -> None:
        """Limit all received promises to the length that is requested now.

        For example, a process that was the only member had promises of 6 s, and now asks for 180 ms. Without this
        limit, the promises of a later round could end before those of an earlier round. `_update_separate_sets` relies
        on that never happening.
        """
        self._replies.shorten(self._lease_seconds)

    def end_all(self, now: float) -> None:
        """End all holdings now, and discard all promises, because the addresses may have been up unsupervised."""
        for claim_set in self._claim_sets.list_all():
            claim_set.forget_earlier_promises()
            self._advance_state(claim_set, until=now, now=now)
        self._replies.forget_rounds()
        self._claim_sets.separate_all()
        self._update_holdings(now)

    def has_released(self, group: str, grant: Grant) -> bool:
        """Return whether this process has released `group` under `grant` or a newer grant."""
        return group in self.released and grant <= self.released[group]

    def note_previous_release(self, groups: Iterable[str], now: float) -> None:
        """Record that the previous holder released `groups` now. The time is used only in reports."""
        for claim_set in self._claim_sets.select(groups):
            if claim_set.state.lacks_lease:
                claim_set.failover = evolve(claim_set.failover, silent_since=now)

    # Addresses

    def update_addresses(self, now: float) -> None:
        """Apply a change of the listed addresses, or of the leader's decisions about them."""
        losing = self.addresses.update_requested(self._claim_sets.by_group, self.round + 1)
        # A lease can only end for a whole group. The leader places the group again once it is released.
        self.withdraw([group for group in losing if self._may_be_up(group)], now)
        if self.claims:
            self.beat_at = now

    def _may_be_up(self, group: str) -> bool:
        claim_set = self._claim_sets.by_group.get(group)
        return claim_set is not None and claim_set.state.may_be_up

    def _apply_withheld(self, lines: tuple[Line, ...], round_: int) -> tuple[frozenset[str], frozenset[str]]:
        """Return the addresses that a response withholds, and the groups for which that counts as a refusal."""
        withheld = AddressMap(lines).by_group
        refused = set[str]()
        for group, addresses in withheld.items():
            usable = addresses & self.addresses.usable.of(group)
            if usable and self._may_be_up(group):
                refused.add(group)
            elif usable and group in self._claim_sets.by_group:  # the group can start without them
                self.addresses.postpone(group, usable, round_)
        return NO_ADDRESSES.union(*withheld.values()), frozenset(refused)

    def _accept_waiting_addresses(self, now: float) -> None:
        """Make the waiting addresses usable that a quorum has promised, and that no voter withholds."""
        replies = self._replies
        common_round = replies.find_common_round()
        withheld = replies.find_withheld(now)
        accepted = dict[str, list[str]]()
        for group, waiting in self.addresses.waiting.items():
            ready = [address for address, first in waiting.items() if first <= common_round and address not in withheld]
            if not ready:
                continue
            [claim_set] = self._claim_sets.select([group])
            # Older promises do not cover the new addresses, so the lease must rest on the newest round alone. It must
            # not get shorter by that, because the kernel already enforces its end.
            renewed = evolve(claim_set, first_round=max(claim_set.first_round, common_round))
            renewed.forget_earlier_promises()
            if replies.find_lease_end(renewed) >= replies.find_lease_end(claim_set):
                claim_set.first_round = renewed.first_round
                claim_set.forget_earlier_promises()
                accepted[group] = ready
        if accepted:
            self.addresses.accept(accepted)

    # Asking

    @property
    def claims(self) -> tuple[Claim, ...]:
        """The claims to ask for; the same object as long as they are the same."""
        if self._claims is None:
            claim_sets = self._claim_sets.by_group
            self._claims = tuple(
                [
                    claim_set.claims[group]
                    for group, claim_set in claim_sets.items()
                    if claim_set.state is not ClaimState.LEAVING
                ]
            )
        return self._claims

    def ask(self, now: float) -> PromiseRequest | None:
        """Start a round, and return its request; None if there is no group to ask for.

        The lease counts from `now`, so the caller must not send the request before that time.
        """
        claims = self.claims
        if not claims:
            self.beat_at = math.inf
            return None
        due = max(min(self.beat_at, now), now - self._timing.heartbeat_seconds / 2)
        self.beat_at = due + self._timing.heartbeat_seconds
        self.round += 1
        self._replies.start_round(self.round, self._lease_seconds, now)
        return PromiseRequest(
            round=self.round,
            seconds=self.promise_seconds,
            claims=claims,
            unheld=self.list_unheld(now),
            addresses=self.addresses.listed.lines,
            omitted=self.addresses.omitted,
        )

    def make_probe_request(self) -> PromiseRequest:
        """Return a request that only tests the voters. Its answers count for no lease, and shorten no promise."""
        self.round += 1
        return PromiseRequest(round=self.round, seconds=0.0, claims=(), addresses=self.addresses.listed.lines)

    def list_unheld(self, now: float) -> tuple[str, ...]:
        """Return the groups that have waited for a lease for longer than a failover takes."""
        waiting = [
            claim_set
            for claim_set in self._claim_sets.separate
            if claim_set.state.lacks_lease and now > claim_set.failover.stood_at + UNHELD_SECONDS
        ]
        return tuple([group for claim_set in waiting for group in claim_set.claims])

    def answer(self, voter: str, response: PromiseResponse, now: float) -> None:
        """Count a voter's response, if it belongs to a recent round of this process.

        A refusal does not cancel earlier promises. If the voter knows a newer list of members, the response is kept
        until that list is committed here, because the response often arrives before the commit.
        """
        replies = self._replies
        if not response.is_for(self._process) or response.round not in replies.asked:
            return
        if response.members_index > replies.members_index:
            replies.ahead[voter] = response
            return
        _, until = replies.asked[response.round]
        newest = replies.newest.get(voter)
        refuses_many = len(response.refused) > FEW_REFUSALS
        if refuses_many and voter != self._process.name and replies.has_quorum_without(voter, response.round):
            return  # ignore it, or each refused group would need its own lease at every heartbeat
        refused = frozenset([refusal.group for refusal in response.refused]) if response.refused else frozenset[str]()
        withheld = NO_ADDRESSES
        if response.withheld:
            withheld, uncovered = self._apply_withheld(response.withheld, response.round)
            refused |= uncovered
        # A response that arrives after a newer one matters only for the groups that the newer response refused.
        if newest is not None and response.round < newest.round:
            self._count_late(voter, response.round, until, newest.refused - refused)
        else:
            if refused or (newest is not None and newest.refused):
                self._keep_promises(voter, refused)
                self._keep_promises(voter, newest.refused if newest is not None else ())
            replies.newest[voter] = VoterReply(response.round, until, refused, withheld)
        if self.addresses.waiting:
            self._accept_waiting_addresses(now)
        self._update_holdings(now)

    def _keep_promises(self, voter: str, groups: Iterable[str]) -> None:
        """Separate the refused groups from the shared lease, and keep the promises that `voter` gave for them."""
        for claim_set in self._claim_sets.select(sorted(groups)):
            until = self._replies.find_promise_end(claim_set, voter)
            if until > -math.inf:
                claim_set.promised[voter] = until
            self._claim_sets.separate[claim_set] = None

    def _count_late(self, voter: str, round_: int, until: float, groups: Collection[str]) -> None:
        """Count the promises for `groups` in a response that a newer response has overtaken."""
        for claim_set in self._claim_sets.select(sorted(groups)):
            if claim_set.was_requested_in(round_):
                claim_set.promised[voter] = max(until, claim_set.promised.get(voter, -math.inf))

    def notice(self, now: float) -> None:
        """End the holdings that have expired.

        Call this first in every step, because the process may have been paused.
        """
        if self._first_end <= now or (self._is_lease_used and self._lease.until <= now):
            self._update_holdings(now)

    @property
    def promise_seconds(self) -> float:
        """The length of the promises that this process asks for."""
        return max(self._timing.promise_seconds, self.min_promise_seconds)

    # Held groups

    @property
    def until(self) -> float:
        """The end of the lease that `holdings` share. If they share none, the end of the last individual lease."""
        return self._lease.until if self._is_lease_used else self._last_end

    def find_request_time(self, until: float) -> float | None:
        """Return when this process asked for the lease that ends at `until`; None if that round is forgotten."""
        return self._replies.find_request_time(until)

    @property
    def _lease_seconds(self) -> float:
        """For how long this process relies on a promise, which allows for clock drift."""
        return self.promise_seconds / CLOCK_RATIO

    def _update_holdings(self, now: float) -> None:
        """Recompute which groups are held."""
        if self._is_batch:
            return
        until = self._replies.find_shared_end()
        lease = self._lease
        if min(until, lease.until) <= now:
            # An expired lease is never extended: another process may have held its groups in between.
            self._lease = Lease(until=until, is_shared=True)
            if self._is_lease_used:
                self._claim_sets.separate_all()
        elif until != lease.until:
            lease.until = until
        if self._claim_sets.separate or self._dropped:
            self._update_separate_sets(now)

    def _update_separate_sets(self, now: float) -> None:
        """Recompute which separate claim sets are held, and let them share the common lease if possible.

        A claim set can share the lease once a majority has promised it since its first round, and no voter refuses it.
        """
        common_round = self._replies.find_common_round()
        refused = self._replies.find_refused(now)
        holdings = dict(self.holdings)
        leaving = dict(self.leaving)
        lease = self._lease
        separate = dict[ClaimSet, None]()
        ends = list[float]()
        _discard(holdings, self._dropped)
        _discard(leaving, self._dropped)
        self._dropped.clear()
        for claim_set in self._claim_sets.separate:
            has_quorum_answered = claim_set.was_requested_in(common_round)
            # The kernel already enforces the end of a lease, so the shared lease must not be shorter.
            shares = (
                has_quorum_answered and refused.isdisjoint(claim_set.claims) and claim_set.kept_until <= lease.until
            )
            if shares:
                until = lease.until
            elif has_quorum_answered or claim_set.has_earlier_promises:
                until = self._replies.find_lease_end(claim_set)
            else:
                until = -math.inf
            self._advance_state(claim_set, until, now)

            if claim_set.state is ClaimState.LEAVING:
                _discard(holdings, claim_set.claims)
                leaving |= describe_holdings(claim_set, until, leaving)
            elif claim_set.state.lacks_lease:
                _discard(holdings, claim_set.claims)
                separate[claim_set] = None
            elif shares:
                claim_set.forget_earlier_promises()
                holdings |= describe_holdings(claim_set, until, holdings, lease)
            else:
                separate[claim_set] = None
                ends.append(until)
                holdings |= describe_holdings(claim_set, until, holdings)
        self._claim_sets.separate = separate
        self._first_end = min(ends, default=math.inf)
        self._last_end = max(ends, default=-math.inf)
        self._is_lease_used = any(holding.lease is lease for holding in holdings.values())
        if holdings != self.holdings:
            self.holdings = holdings
        if leaving != self.leaving:
            self.leaving = leaving

    def _advance_state(self, claim_set: ClaimSet, until: float, now: float) -> None:
        """Begin or end the tenure of a claim set whose lease ends at `until`."""
        if claim_set.state is ClaimState.HELD and until <= now:
            ended = until if math.isfinite(until) else now
            claim_set.failover = Failover(why="its lease had run out", silent_since=ended, stood_at=ended)
            claim_set.state = ClaimState.EXPIRED
        elif claim_set.state in (ClaimState.WAITING, ClaimState.EXPIRED) and until > now:
            self._tenures += 1
            claim_set.tenure = self._tenures
            claim_set.state = ClaimState.HELD

    def _remove(self, claim_set: ClaimSet) -> None:
        """Stop requesting a claim set. Earlier rounds do not count for a later claim: see `first_round`."""
        self._claim_sets.remove(claim_set)
        self._claims = None
        self._dropped += claim_set.claims
        waiting = self.addresses.waiting
        if waiting:  # no earlier round counts for a later claim, so its lease covers all addresses
            self.addresses.accept({group: waiting[group] for group in waiting.keys() & claim_set.claims.keys()})


def _claim_all(groups: Iterable[str], grant: Grant) -> dict[str, Claim]:
    return {group: Claim(group=group, grant=grant) for group in groups}


def _discard(holdings: dict[str, Holding], groups: Iterable[str]) -> None:
    for group in groups:
        holdings.pop(group, None)
