"""The election as the core sees it: any number of groups, each held by the member that the cluster has chosen."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from ipaddress import ip_address
from random import Random

from anyio import (
    Event,
    create_task_group,
    current_time,
    get_cancelled_exc_class,
    move_on_after,
    sleep,
    sleep_forever,
)
from anyio.abc import TaskGroup

from kubevip import Candidacy, Handover, IPAddress, Latencies, Latest
from kubevip.errors import ElectionError
from kubevip_election_raft._candidates import Candidates, follow_contact
from kubevip_election_raft._config import DEFAULT_PORT
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.messages import Introduction, Message, Offer, OffersResponse, Process
from kubevip_election_raft._consensus.values.ready import Ready, Role, SoftState
from kubevip_election_raft._consensus.values.sizes import (
    FAILOVER_SECONDS,
    FEW_STARTING_GROUPS,
    GATHER_SECONDS,
    MANY_GROUPS,
    MAX_GROUPS,
    OFFER_SECONDS_PER_GROUP,
)
from kubevip_election_raft._consensus.values.subgroups import parent_of
from kubevip_election_raft._handover import PreviousHoldings, PreviousMember, handing_over, refuse_if_needed
from kubevip_election_raft._leader_requests import LeaderRequests, LeaderResponse
from kubevip_election_raft._machine.driver import Driver
from kubevip_election_raft._releases import Releases
from kubevip_netfilter.clock import Clock

logger = logging.getLogger("kubevip.raft")

LONGEST_NAME = 253


#: How long `relieve` waits for the leader's answer, and for others to take over.
MOVE_AWAY_ANSWER_SECONDS = 0.3
MOVE_AWAY_SECONDS = 0.8
#: The extra time per group, because the leader moves many groups in batches.
MOVE_AWAY_SECONDS_PER_GROUP = 0.0009
#: How long `relieve` waits to transfer the vote: two changes of the voters and one of the leader, a promise apart.
VOTE_SECONDS = 3.2

#: A stopping leader stays and votes until its successor leads, for at most this many promises.
SUCCESSOR_PROMISES = 2


class RaftElection:
    """Runs the candidacies of all groups on one raft node. `run` runs as long as the election is open."""

    def __init__(
        self,
        driver: Driver,
        *,
        clock: Clock,
        rng: Random,
        last_terms: dict[str, int],
        is_witness: bool = False,
        describe: Callable[[], Mapping[str, object]],
        explain: Callable[[], str] = lambda: "",
        advise: Callable[[], str] = str,
        secret: Callable[[], bytes] = bytes,
        silent: Callable[[], Sequence[str]] = tuple,
        locate: Callable[[IPAddress], Awaitable[str]] | None = None,
        before: PreviousMember | None = None,
        probe_seconds: float = 0.0,
    ) -> None:
        """Put the parts together; nothing happens before `run`.

        :param last_terms: by group, the last terms of this process; kept up to date.
        :param is_witness: vote only: this member offers to hold no group. The committed role overrides this.
        :param describe: returns further fields for `status`.
        :param explain: says why no holder is known.
        :param advise: names the remedy if the cluster has no quorum, or returns "".
        :param secret: the secret by which the keeper knows this member.
        :param silent: returns the voters that do not answer.
        :param locate: asks at an address for a member, and returns its name; None where a file lists the members.
        :param before: the handover from the previous version of kubevip.
        :param probe_seconds: for this long after the start, announcers probe every address before they claim it.
        """
        self._silent = silent
        self._locate = locate
        self._handover_seconds = 0.0
        self._secret = secret
        self._previous = PreviousHoldings(None if before is None else before.member, clock)
        self._driver = driver
        self._process = driver.node.process
        self._clock = clock
        self._describe = describe
        self._is_witness = is_witness
        self._explain = explain
        self._tasks: TaskGroup | None = None
        self._explained = -math.inf, ""  # until when an answer of `explain` is used again, and the answer
        self._marked: object = None
        self._marks: Sequence[str] = ()
        self._is_leaving = False
        self._may_split = True
        self._offers_changed = Event()
        self._state = Latest(driver.node.state)
        self._renewals = Latencies()
        self._candidates = Candidates(self._process.name, self._state.value, last_terms, clock, self._previous.claim)
        self._candidates.probe_until = clock.now() + probe_seconds
        self._releases = Releases(driver, self._wait_until_withdrawn)
        self._leader_requests = LeaderRequests(driver, self._state, clock=clock, rng=rng, advise=advise)

    @property
    def follows_fitness(self) -> bool:
        """Always true: the leader knows every member's fitness, and places groups on fit ones."""
        return True

    def marks(self, group: str) -> Sequence[str]:
        """Return the random disk ids of all members, this member's first."""
        state = self._state.value
        if (state.members, state.non_voters) != self._marked:  # asked for each announcement that is sent or heard
            self._marked = state.members, state.non_voters
            records = (*state.members, *state.non_voters.values())
            others = (record.disk_id for record in records if record.name != self._process.name and record.disk_id)
            self._marks = tuple(f"{disk_id:x}" for disk_id in (self._process.disk_id, *others))
        return self._marks

    def why_nobody_leads(self, group: str) -> str:
        """Return why `group` has no holder: too few members respond, or no member requests the group."""
        is_candidate = group in self._candidates.by_group
        is_one_of_many = len(self._candidates.by_group) > MANY_GROUPS or not is_candidate
        if not is_one_of_many or current_time() >= self._explained[0]:
            self._explained = current_time() + GATHER_SECONDS, self._explain()
        node = self._driver.node
        if self._explained[1] or is_candidate or not node.roster.is_member:
            return self._explained[1]
        return (
            ""
            if node.voter.promises.is_promised(group, self._clock.now())
            else "no running member is a candidate for it"
        )

    async def run(self) -> None:
        """Drive the node until cancelled.

        :raises ElectionError: when the state on its disk is damaged. Nothing is released then.
        """
        node = self._driver.node
        async with create_task_group() as tg:
            self._tasks = tg
            tg.start_soon(self._driver.run)
            tg.start_soon(self._send_offers)
            tg.start_soon(self._candidates.run)
            tg.start_soon(self._releases.run)
            tg.start_soon(
                follow_contact, self._state, lambda: node.timing.promise_seconds, self._candidates.set_contact
            )
            await self._previous.run()
            self._offers_changed.set()

    def hand_over(self, seconds: float) -> AbstractAsyncContextManager[Callable[[], Handover]]:
        """Get promises of `seconds` for the groups that are held here; see `kubevip.abc.SupportsHandover`."""
        refuse_if_needed(self._driver.node, self._silent())

        def ask_for(promise_seconds: float) -> float:
            self._handover_seconds = promise_seconds
            return self._promise_seconds

        return handing_over(self._driver, self._state, self._clock, self._secret(), seconds, ask_for)

    async def campaign(self, candidacy: Candidacy) -> None:
        """Offer to hold a group until cancelled. Then release it, and resign as leader if it was the last group.

        :raises ElectionError: when this member already has the maximum number of groups.
        """
        if len(self._candidates.by_group) >= MAX_GROUPS and candidacy.group not in self._candidates.by_group:
            raise ElectionError(
                f"group {candidacy.group!r} is refused: a member takes part in {MAX_GROUPS} groups at most. "
                "Let virtual IPs share a group"
            )
        try:
            with self._candidates.registered(candidacy):
                await self._follow_fitness(candidacy)
        except get_cancelled_exc_class():
            with move_on_after(candidacy.grace_seconds, shield=True):
                await self._release(candidacy.group)
            raise

    async def relieve(self) -> None:
        """Ask the leader to place all groups of this member elsewhere; return when nothing is held here any more.

        Returns early when no other member can take the groups, else within 1.1 s (3 s with 3,000 groups). From now on
        this member keeps only the groups that no other can take. A voter that the quorum needs also passes its vote
        on, within `VOTE_SECONDS` more.
        """
        self._is_leaving = True
        answer: Latest[OffersResponse | None] = Latest(None)
        held = self._count(self._driver.node.state)
        offers = self._offers()
        promise_seconds = self._promise_seconds

        def note_answer(received: LeaderResponse | None) -> None:
            if isinstance(received, OffersResponse):
                answer.set(received)

        def leave(node: Node, now: float) -> Ready:
            ready = node.offer(offers, now, is_leaving=True, request=request, promise_seconds=promise_seconds)
            note_answer(node.answer_leaving(self._process.name, request, now))  # if this member leads
            return ready

        with self._leader_requests.asked(note_answer) as request:
            self._driver.do(leave)
            with move_on_after(MOVE_AWAY_ANSWER_SECONDS):
                await answer.wait_until(lambda received: received is not None)
            if answer.value is not None:
                left = answer.value.kept
                is_in_parts = held - left > MANY_GROUPS  # a leader of an earlier release counts only the first
                await self._wait_until_left(0 if is_in_parts else left, held)
        if answer.value is not None and answer.value.passes_vote:
            with move_on_after(VOTE_SECONDS):
                await self._state.wait_until(
                    lambda it: all(record.name != self._process.name for record in it.agreed.members)
                )
        elif len(self._candidates.by_group) > MANY_GROUPS and self._tasks is not None:
            self._tasks.start_soon(self._resign_soon)

    async def _wait_until_left(self, left: int, held: int) -> None:
        """Wait until only `left` of the `held` groups remain here, or until the time for moving them is up."""
        with move_on_after(max(MOVE_AWAY_SECONDS, MOVE_AWAY_SECONDS_PER_GROUP * held)):
            await self._state.wait_until(lambda it: len(it.holdings) <= left and self._count(it) <= left)

    async def _resign_soon(self) -> None:
        await sleep(FAILOVER_SECONDS)
        self._driver.do(lambda node, now: node.resign(now) if node.has_successor(now) else Ready())

    async def move(self, group: str, to: str) -> None:
        """Move `group` to the member `to`; return when that holds it.

        :raises ElectionError: when `to` is no member, cannot be reached, or does not hold it in time.
        """
        members = (*self._driver.node.members, *self._driver.node.non_voters)
        if to not in members:
            raise ElectionError(f"{to!r} is not a member (members: {', '.join(members)})")
        await self._leader_requests.move(group, to)

    def status(self) -> Mapping[str, object]:
        """Return the election's fields for `kubevip status`."""
        return {**self._describe(), "renewals": self._renewals.status()}

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        """Show or change the members: `list`, `add`, `remove`, `replace`, with `name`, and for `add` `address`, `port`.

        `locate` asks at `address` for a member that has moved there.

        :raises ElectionError: when it is refused, or nobody leads who could do it in time.
        """
        if verb == "list":
            return {"members": self._describe()["members"]}
        name = str(args.get("name", ""))
        members = self._driver.node.members
        try:
            match verb:
                case "add":
                    await self._leader_requests.change(_record_of(name, args), is_removal=False)
                    return f"{name} is a member"
                case "remove":
                    await self._leader_requests.change(MemberRecord(name=name), is_removal=True)
                    return f"{name} is no member any more{_alone([it for it in members if it != name])}"
                case "replace" if name == self._process.name or self._has_rejoined(name):
                    self._leader_requests.check_heard()
                    return f"{name} is a member with the disk that it has: there is nothing to replace"
                case "replace":
                    await self._leader_requests.replace(name)
                    return f"{name} can join again under its name"
                case "locate" if self._locate is None:
                    raise ElectionError("the file lists the members: write the new addresses there")
                case "locate" if self._locate is not None:
                    address = ip_address(str(args.get("address", "")))
                    return f"{await self._locate(address)} is at {address}; the members find each other now"
                case _:
                    raise ElectionError(f"unknown request {verb!r}")
        except ValueError as error:
            raise ElectionError(str(error)) from None

    def _has_rejoined(self, name: str) -> bool:
        """Return whether a voter with a certificate runs with the disk that the cluster knows."""
        lost_disks = self._driver.node.lost_disks
        now = self._clock.now()
        is_present = name in lost_disks.list_present(now) and name not in lost_disks.list_duplicates(now)
        return lost_disks.has_certificates and is_present

    # Reports from the node

    def changed(self, state: SoftState) -> None:
        """Pass on the node's new state to candidacies and releases."""
        before = self._state.value
        if self._driver.node.roster.may_split != self._may_split:
            self._may_split = not self._may_split
            self._offers_changed.set()
        if state.until > before.until:
            asked_at = self._driver.node.leases.holder.find_request_time(state.until)
            if asked_at is not None:
                self._renewals.add(self._clock.now() - asked_at)
        if (state.role, state.term, state.leader) != (before.role, before.term, before.leader):
            self._log(state)
        elif state.holdings is before.holdings and state.leaving is before.leaving and state.agreed is before.agreed:
            if state.until != before.until:
                self._state.set(state)
                self._candidates.report_renewal(state)
            return
        if state.agreed.members is not before.agreed.members:
            self._offers_changed.set()  # it may be a witness now, or none any more
        self._state.set(state)
        self._candidates.report_change(state)
        self._releases.withdraw(state.leaving)

    def receive(self, sender: Process, messages: Sequence[Message]) -> None:
        """Handle a batch of messages from a peer."""
        for message in messages:
            if isinstance(message, LeaderResponse):
                self._leader_requests.handle_answer(message)
        self._driver.receive_messages(sender, messages)

    def met(self, sender: Process, introduction: Introduction, source: str) -> None:
        """Pass the introduction of a member, or of a machine that wants to join, to the node."""
        self._driver.do(lambda node, now: node.meet(sender, introduction, now, source))

    def lost(self, peer: str) -> None:
        """Tell the node that a connection from or to a peer has ended."""
        self._driver.do(lambda node, now: node.disconnected(peer, now))

    def _log(self, state: SoftState) -> None:
        match state.role:
            case Role.LEADER:
                logger.info("leading term=%d members=%s", state.term, ",".join(it.name for it in state.members))
            case Role.FOLLOWER if state.leader is not None:
                logger.info("following leader=%s term=%d", state.leader, state.term)
            case _:
                logger.debug("%s term=%d", state.role.value, state.term)

    # Offering and releasing groups

    def _offers(self) -> tuple[Offer, ...]:
        known = next((record for record in self._driver.node.records if record.name == self._process.name), None)
        is_witness = self._is_witness if known is None else known.is_witness
        if is_witness:
            return ()
        return self._previous.complete(candidate.offer() for candidate in self._candidates.by_group.values())

    @property
    def _promise_seconds(self) -> float:
        """The shortest promise that is safe for the addresses held here."""
        return max(self._previous.promise_seconds, self._handover_seconds, self.unfenced_seconds)

    @property
    def unfenced_seconds(self) -> float:
        """How long addresses without a fence need until another node may take them."""
        return max(
            (candidate.candidacy.soonest_takeover() for candidate in self._candidates.by_group.values()), default=0.0
        )

    async def _follow_fitness(self, candidacy: Candidacy) -> None:
        self._offers_changed.set()
        stop_following = candidacy.fitness.follow(lambda _: self._offers_changed.set())
        try:
            await sleep_forever()
        finally:
            stop_following()

    async def _send_offers(self) -> None:
        """Give the node this member's offers; once for all changes of the same moment, or soon after."""
        known = 0
        while True:
            await self._offers_changed.wait()
            while len(self._candidates.by_group) > known + FEW_STARTING_GROUPS:
                known = len(self._candidates.by_group)
                await sleep(GATHER_SECONDS)
            known = len(self._candidates.by_group)
            self._offers_changed = Event()
            self._offer()
            await sleep(OFFER_SECONDS_PER_GROUP * len(self._candidates.by_group))

    def _offer(self) -> None:
        offers = self._offers()
        is_leaving = self._is_leaving
        seconds = self._promise_seconds
        self._driver.do(lambda node, now: node.offer(offers, now, is_leaving=is_leaving, promise_seconds=seconds))

    async def _wait_until_withdrawn(self, group: str) -> None:
        """Return when the addresses of `group` are withdrawn; its candidacy has the report that the tenure ended."""
        if self._previous.may_be_up(group):
            await self._previous.wait_until_down(group)
            return
        for candidate in tuple(self._candidates.leading_by(group)):
            await candidate.withdrawn(self._driver.node.leases.holder.promise_seconds)  # a lease is shorter

    async def _release(self, group: str) -> None:
        """Release the group of a candidacy that has ended; after the last one, resign as leader."""
        if self._previous.may_be_up(group):  # the promises must expire instead
            return
        await self._releases.release(group)
        parent = parent_of(group)
        if parent and not self._candidates.leading_by(parent) and not self._previous.may_be_up(parent):
            await self._releases.release(parent)
        if self._candidates.by_group:
            self._offers_changed.set()
            return
        self._offer()
        node = self._driver.node
        has_successor = node.has_successor(self._clock.now())
        self._driver.do(Node.resign)
        until = current_time() + SUCCESSOR_PROMISES * node.timing.promise_seconds
        while has_successor and node.roster.has_candidate_peer and current_time() < until:  # all may stop together
            with move_on_after(GATHER_SECONDS):
                await self._state.wait_until(lambda it: it.leader not in (None, self._process.name))
                return

    def _count(self, state: SoftState) -> int:
        """Return how many groups are placed here or are still leaving."""
        placed = sum(placement.process == self._process for placement in state.agreed.placements.values())
        return placed + len(state.leaving)


def _alone(left: Sequence[str]) -> str:
    """Return a warning if exactly two members are `left`, and "" otherwise."""
    if len(left) != 2:
        return ""
    return f". {' and '.join(left)} are left, and two cannot fail over: add a third member, or a witness"


def _record_of(name: str, args: Mapping[str, object]) -> MemberRecord:
    """Return the member that a request describes.

    :raises ValueError: when it describes none.
    """
    address = ip_address(str(args.get("address", "")))
    port = args.get("port", DEFAULT_PORT)
    if not name or not name.isprintable() or len(name) > LONGEST_NAME or " " in name:
        raise ValueError(f"expected a name without spaces, got {name[:80]!r}")
    if isinstance(port, bool) or not isinstance(port, int):
        raise ValueError(f"expected a port, got {port!r}")
    return MemberRecord(name=name, address=str(address), port=port, is_witness=args.get("witness") is True)
