"""The state of a member, and its changes of role; `elector`, `replicator` and `node` say when it changes.

FOLLOWER -> PRE_CANDIDATE (asks whether it would be elected; Raft thesis 9.6) -> CANDIDATE -> LEADER. A leader that a
majority does not answer is one no more (CheckQuorum, 6.2). Holding is independent of these roles: a member keeps its
groups under any leader, for as long as a majority promises.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import groupby
from random import Random

from attrs import evolve

from kubevip_election_raft._consensus.choices.placement import Placer
from kubevip_election_raft._consensus.promise.holder_side import Holder
from kubevip_election_raft._consensus.promise.voter_side import Answer
from kubevip_election_raft._consensus.state.ballot import Ballot
from kubevip_election_raft._consensus.state.cadence import Cadence
from kubevip_election_raft._consensus.state.election_timer import ElectionTimer
from kubevip_election_raft._consensus.state.introductions import Introductions, Membership
from kubevip_election_raft._consensus.state.leader import Leader
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.outbox import Outbox
from kubevip_election_raft._consensus.state.overload import Overload
from kubevip_election_raft._consensus.state.peers import Peers, fitness_of
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values.continuation import Continuation
from kubevip_election_raft._consensus.values.entries import (
    GroupState,
    MemberRecord,
    Placement,
    Process,
    Saved,
    groups_of,
)
from kubevip_election_raft._consensus.values.messages import (
    NOT_STANDING,
    Claim,
    Introduction,
    Message,
    Offers,
    PromiseResponse,
    Release,
)
from kubevip_election_raft._consensus.values.ready import Outgoing, Rise, Role, SoftState
from kubevip_election_raft._consensus.values.timing import Timing


class Member:
    """One member's state. Not thread-safe."""

    def __init__(
        self,
        *,
        process: Process,
        members: Sequence[str],
        timing: Timing,
        saved: Saved,
        rng: Random,
        now: float,
        stands_first: bool = False,
        seeds: Sequence[MemberRecord] = (),
        asks: bool = False,
        own: MemberRecord | None = None,
        most_voters: int = 0,
    ) -> None:
        """Start as a follower that keeps silent for one longest promise.

        :param members: names of all voters in the order that all of them share, while the log names none.
        :param saved: the state that the last run of this member left on its disk.
        :param stands_first: stand before the others when the group forms; nothing more.
        :param seeds: the details of `members` beyond their names.
        :param asks: without state, vote only when it is known that no group exists (see `introductions`).
        :param own: this member's own record, if it is not to be found in `seeds`: it asks to be a guest.
        :param most_voters: so many vote at most in a group that organizes itself; 0: people say who votes.
        """
        self.process, self.members, self.timing = process, tuple(members), timing
        self.overload, self._awake_since = Overload(timing), now
        self.records = tuple(seeds) or tuple(MemberRecord(name=name) for name in self.members)
        self._seeds, self._asks = self.records, asks
        self.introductions = Introductions(process, self.records, own)
        self._is_founder = any(
            record.name == process.name and record.birth == process.birth for record in saved.snapshot.state.members
        )
        self._is_named = False  # as one that votes, with this very disk, by the log of a member that may know more
        self.removed_by: str | None = None
        self._told: Introduction | None = None  # that names newer members than the log of this one
        self._told_index = 0
        self.guests: Mapping[str, MemberRecord] = {}
        self.is_alone = False
        """Whether the newest list of members and the agreed one name this member and nobody else."""
        self.most_voters = most_voters
        self.other_voters = tuple(name for name in self.members if name != process.name)
        self.peers = Peers(self.other_voters)
        self.offers = Offers(version=0)
        self._quorum = len(self.members) // 2 + 1
        hard_state = evolve(saved.hard_state, birth=process.birth)
        self._log = Log(saved.snapshot, saved.entries)
        self._outbox = Outbox(saved.hard_state, self._log)  # a new birth is saved with the first step
        self._own_answer: PromiseResponse | None = None  # of this voter to this holder, while it waits for the disk
        self._agreed = saved.snapshot.state
        self._voter = Voter(hard_state=hard_state, log=self._log, promise_seconds=timing.promise_seconds, now=now)
        self._holder, self._cadence = Holder(process, timing), Cadence()
        self._election_timer = ElectionTimer(process.name, position_of(process.name, self.members), timing, rng)
        self._election_timer.form(self._voter.silent_until, stands_first=stands_first)

        self._role = Role.FOLLOWER
        self._leader_name: str | None = None
        self._resigned_term = -1  # the leader of this term said that it leads no more
        self._is_succession = False  # whether this candidate stands because the leader is known to be gone
        self._ballot = Ballot((), now)
        self._stood_at = self._give_up_at = now
        self._leader: Leader | None = None  # of leaders
        self._placer: Placer | None = None  # of leaders
        self._shown: SoftState | None = None
        self._configure()
        self._count_on_members(now)

    def continuation(self, now: float) -> Continuation:
        """Return what the next version needs to go on as this member."""
        return Continuation(
            process=self.process,
            commit=self._log.commit,
            round=self._holder.round,
            silent_until=self._voter.silent_until,
            held_until=max(self._holder.until, 0.0),
            promise_seconds=self._holder.promise_seconds,
            offers=self.offers,
            released=self._holder.released,
            promised=self._voter.promises.describe(now),
        )

    def resume(self, before: Continuation, now: float) -> None:
        """Go on as the member that the version before was. To be called first."""
        self._voter.resume(before.promised, before.silent_until)
        self._holder.resume(before.round, before.released, before.promise_seconds)
        self._election_timer.form(max(before.silent_until, now) + self.timing.promise_seconds, stands_first=False)
        self.offers = before.offers
        self._election_timer.fitness = self._own_fitness
        self._commit(before.commit, now)
        self._holder.note_all_held()

    @property
    def state(self) -> SoftState:
        """The state for the caller; the same object as long as nothing changes."""
        shown, holder = self._shown, self._holder
        is_same = (
            shown is not None
            and shown.holdings is holder.holdings
            and shown.leaving is holder.leaving
            and shown.until == holder.until
            and shown.agreed is self._agreed
            and (shown.members is self.records and shown.guests is self.guests)
            and (shown.role, shown.leader, shown.met) == (self._role, self._leader_name, self.introductions.count)
            and shown.term == self._voter.hard_state.term
        )
        if shown is None or not is_same:
            shown = self._shown = SoftState(
                role=self._role,
                term=self.term,
                leader=self._leader_name,
                holdings=holder.holdings,
                leaving=holder.leaving,
                until=holder.until,
                agreed=self._agreed,
                members=self.records,
                guests=self.guests,
                met=self.introductions.count,
            )
        return shown

    @property
    def term(self) -> int:
        """The current term."""
        return self._voter.hard_state.term

    # Changes of role

    def _enter_term(self, term: int, leader: str | None, now: float) -> None:
        """Enter a newer term as follower."""
        self._follow(leader, now)
        self._voter.adopt(term)

    def _follow(self, leader: str | None, now: float) -> None:
        """Become a follower. Keep the held groups; stop asking for placements that are not committed."""
        if self._leader is not None:
            self._holder.forget_uncommitted(now)
        self._role, self._leader_name, self._leader, self._placer = Role.FOLLOWER, leader, None, None
        self._is_succession = False
        self._election_timer.wait(now + self.timing.promise_seconds)

    # Members

    @property
    def is_member(self) -> bool:
        """Whether this member is one that votes, as far as it knows."""
        return self.process.name in self.members

    @property
    def is_guest(self) -> bool:
        """Whether this member is one that does not vote, as far as it knows."""
        return self.process.name in self.guests

    @property
    def membership(self) -> Membership:
        """Whether this node is a member of its group, and if not, why."""
        own = self._own_record
        if self.removed_by is not None:
            return Membership.REMOVED
        if self.is_guest:
            return Membership.GUEST
        if self._is_new and self.introductions.group is None:
            return Membership.ASKS
        if own is None:
            return Membership.STRANGER
        if own.birth == self.process.birth or (own.birth == 0 and self._is_founder):
            return Membership.MEMBER
        return Membership.REPLACED if own.birth else Membership.DISK_UNKNOWN

    @property
    def _leads_for_others(self) -> bool:
        """Whether voters lead although they hold nothing: those that hold are guests, or may have to become some."""
        return bool(self.guests or self.most_voters)

    @property
    def _own_fitness(self) -> int:
        """The fitness of this member to lead and to hold. A witness has none, whatever its own file says."""
        is_able = self.is_member and self.process.name not in self._witnesses
        return fitness_of(self.offers, for_others=self._leads_for_others) if is_able else NOT_STANDING

    @property
    def _own_record(self) -> MemberRecord | None:
        return next((record for record in self.records if record.name == self.process.name), None)

    @property
    def _is_new(self) -> bool:
        """Whether it has no state, and nothing of a leader's log."""
        return self._asks and not self._log.members()[1]

    def _configure(self) -> None:
        """Let the members be those that the log names last, committed or not (4.1)."""
        index, records = self._log.members()
        if index >= self._told_index:
            self._told = None
        self.records = self._told.members if self._told is not None else records or self._seeds
        before = {*self.members, *self.guests}
        self.members = tuple(record.name for record in self.records)
        self._set_guests()
        if not self._is_new:
            self.introductions.forget(before - {*self.members, *self.guests})  # they were those of members
        self.introductions.known = {*self.members, *self.guests}
        self._disk_ids = {record.name: record.birth for record in self.records}
        if self.guests:  # one that lost its disk lost no vote; and whoever knows of none would lose them from the log
            outdated = [name for name in self.members if self.introductions.knows_guests(name) is False]
            self._disk_ids |= dict.fromkeys(self.guests, 0) | dict.fromkeys(outdated, -1)
        self._quorum = len(self.members) // 2 + 1
        self.other_voters = tuple([name for name in self.members if name != self.process.name])
        # Guests have nothing to say to one another.
        self.peers.set_names((*self.other_voters, *self.guests) if self.is_member else self.other_voters)
        self._voter.promises.members_index = index
        # A member that begins anew in a later epoch votes for those that were kept: it has given no vote in that one.
        begins_anew = self.membership is Membership.STRANGER and not self._is_new and index == 0
        if not self._told:  # which says whom to hear, and not who has a vote
            self._voter.is_entitled = self.membership is Membership.MEMBER or begins_anew or self._is_named
        # A member that was told of newer members lacks what is agreed on, and can win no election (3.6.1).
        self._election_timer.is_voter = self._voter.is_entitled and self.is_member and not self._told
        if self.is_member:
            self._election_timer.position = self.members.index(self.process.name)
        self._witnesses = frozenset(record.name for record in self.records if record.is_witness)
        self._possible_heirs = [name for name in self.other_voters if name not in self._witnesses]
        self._election_timer.fitness = self._own_fitness
        if self._leader is not None:
            self._leader.set_followers(self.other_voters, self.guests)
        if self._placer is not None:
            self._placer.order = (*self.members, *self.guests)
        self._note_being_alone()

    def _note_being_alone(self) -> None:
        """Hold by a long lease while nobody could take over, and by the usual one as soon as somebody joins."""
        has_company = self.members != (self.process.name,) or bool(self.guests)
        if has_company:
            self._voter.end_being_alone()
        is_alone = not has_company and len(self._agreed.members) == 1 and not self._agreed.guests
        if is_alone != self.is_alone:
            self.is_alone = is_alone
            self._holder.set_timing(self.holding_timing)

    @property
    def holding_timing(self) -> Timing:
        """The time spans by which this member holds."""
        if self.is_alone:
            return self.timing.for_only_member()
        return self.timing.for_guests(len(self.guests)) if self.is_guest else self.timing

    def _set_guests(self) -> None:
        """Let the guests be those that the log names last, and this member itself where others say that it is one."""
        said = self._told.guests or () if self._told is not None else ()
        records = (*self._log.guests(), *[record for record in said if record.name == self.process.name])
        guests = {record.name: record for record in records if record.name not in self.members}
        if guests != self.guests or tuple(guests) != tuple(self.guests):
            self.guests = guests
            self._holder.set_timing(self.holding_timing)

    def _count_on_members(self, now: float) -> None:
        """Count the promises of the agreed members only: a newer list may never be agreed (see `holder_side`)."""
        records = self._agreed.members or self._seeds
        self._holder.set_voters([record.name for record in records], self._agreed.members_index, now)

    def _is_known(self, sender: Process) -> bool:
        """Return whether `sender` is the member of its name, and not one that lost its disk (or another machine)."""
        return self._disk_ids.get(sender.name) in (0, sender.birth)

    def _has_known_disk(self, sender: Process) -> bool:
        """Return whether the log names this very `sender`, so that what is on its disk counts."""
        return self._disk_ids.get(sender.name) == sender.birth

    # Agreed state

    def _commit(self, index: int, now: float) -> bool:
        """Take everything up to `index` as agreed; return whether anything is new."""
        newly = self._log.commit_to(index)
        if newly:
            self._apply_agreed(self._agreed.after(newly), groups_of(newly), now)
        return bool(newly)

    def _apply_agreed(self, agreed: GroupState, groups: Collection[str], now: float) -> None:
        """Do what follows from a new state in which `groups` may be placed differently."""
        before, self._agreed = self._agreed, agreed
        self._voter.promises.judge_again(groups)
        if agreed.members_index != before.members_index:
            self._count_on_members(now)
        self._note_being_alone()
        self._apply_placements(groups, before.placements, now)

    def _apply_placements(self, groups: Iterable[str], before: Mapping[str, Placement], now: float) -> None:
        """Hold these groups, or hold them no more, as is agreed; `before` has their placements until now."""
        elsewhere: list[str] = []
        with self._holder.batch(now):
            for placement, run in groupby(groups, self._agreed.placements.get):
                if placement is not None and placement.process == self.process:
                    self._claim(run, placement, before, now, is_committed=True)
                else:
                    elsewhere += run
            unused = self._holder.withdraw(elsewhere, now)
        if unused:
            self._release_claims(unused, now)

    def _claim(
        self, groups: Iterable[str], by: Placement, before: Mapping[str, Placement], now: float, *, is_committed: bool
    ) -> None:
        """Ask for `groups`, which are placed here by the agreed state or by this leader's newest decision."""
        for previous, run in groupby(groups, before.get):
            rise = self._explain_rise(by, previous, now)
            self._holder.place([*run], by.grant, rise, is_committed=is_committed, now=now)

    def _explain_rise(self, placement: Placement, before: Placement | None, now: float) -> Rise:
        peer = self.peers.get(before.process.name) if before is not None else None
        silent_since = peer.find_last_contact(before.process) if peer is not None and before is not None else None
        stood_at = self._stood_at if self._leader is not None and silent_since is not None else now
        if silent_since is not None and stood_at < silent_since:
            stood_at = now
        return Rise(why=placement.why, silent_since=silent_since, stood_at=stood_at)

    def _release_claims(self, claims: tuple[Claim, ...], now: float) -> None:
        """Tell every voter that nothing is up under `claims`."""
        self._send_early(self.other_voters, Release(claims=claims))
        self._answer(self._voter.release(self.process, claims, self._agreed.placements, now), now)

    def _answer(self, answers: Iterable[Answer], now: float) -> None:
        """Tell those whose requests waited."""
        for process, response in answers:
            self._give_promise(process, response, self._voter.hard_state.promise_seconds, now)

    def _give_promise(self, to: Process, response: PromiseResponse, seconds: float, now: float) -> None:
        """Pass on a promise of at most `seconds`; one that is longer than the disk knows of waits for the disk."""
        is_safe, is_own = seconds <= self._outbox.safe_promise_seconds, to.name == self.process.name
        if is_own and is_safe:
            self._holder.answer(to.name, response, now)
        elif is_own:
            self._own_answer = response
        elif is_safe:
            self._send_early((to.name,), response)
        else:
            self._send_after_save(to.name, response)

    # Small things

    def _send_after_save(self, to: str, message: Message) -> None:
        """Send when everything that this member decided is on its disk."""
        self._outbox.after_save.append(Outgoing(to, message))

    def _send_early(self, names: Iterable[str], message: Message) -> None:
        """Send what does not depend on this member's disk."""
        for name in names:
            self._outbox.early.append(Outgoing(name, message))


def position_of(name: str, members: Sequence[str]) -> int:
    """Return the place of `name` among `members`; one that is none of them comes last."""
    return members.index(name) if name in members else len(members)
