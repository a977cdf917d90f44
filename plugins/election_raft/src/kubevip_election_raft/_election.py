"""The raft election as kubevip's core uses it: the core names groups of virtual IPs, and learns which this node holds.

The core calls `campaign` with a *candidacy* for each group that this node could hold. `RaftElection` sends the raft
leader an *offer* for each candidacy, and the leader *places* (assigns) each group on one member. That member holds the
group while a quorum of voters renews its promises. `RaftElection` reports each change of the holder to the candidacy.

`RaftElection` also serves the operator's requests: to move a group, to change the members, and to upgrade. When kubevip
stops, `relieve` first moves this member's groups to other members.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from ipaddress import ip_address
from pathlib import Path
from random import Random
from typing import Protocol

from anyio import create_task_group, current_time, get_cancelled_exc_class, move_on_after, sleep
from anyio.abc import TaskGroup

from kubevip import Candidacy, Cause, Handover, IPAddress, Latencies, Latest
from kubevip.errors import ElectionError
from kubevip_election_raft._candidates import Candidates, follow_contact
from kubevip_election_raft._config import DEFAULT_PORT
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.recording import list_names_to_record
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.messages import Introduction, Message, OffersResponse, Process
from kubevip_election_raft._consensus.values.ready import Ready, Role, SoftState
from kubevip_election_raft._consensus.values.sizes import FAILOVER_SECONDS, GATHER_SECONDS, MANY_GROUPS, MAX_GROUPS
from kubevip_election_raft._consensus.values.timing import STEADY
from kubevip_election_raft._handover import PreviousHoldings, PreviousMember, handing_over, refuse_if_needed
from kubevip_election_raft._leader_requests import LeaderRequests, LeaderResponse
from kubevip_election_raft._machine.driver import Driver
from kubevip_election_raft._machine.static_pod import StaticPod
from kubevip_election_raft._offering import Offering
from kubevip_election_raft._releases import Releases
from kubevip_netfilter.clock import Clock

logger = logging.getLogger("kubevip.raft")

MAX_NAME_LENGTH = 253

#: How long `relieve` waits for the leader's answer, and for others to take over.
MOVE_AWAY_ANSWER_SECONDS = 0.3
MOVE_AWAY_SECONDS = 0.8
#: The extra time per group, because the leader moves many groups in batches.
MOVE_AWAY_SECONDS_PER_GROUP = 0.0009
#: How long `relieve` waits to transfer the vote: two changes of the voters, a promise apart, and an election.
VOTE_SECONDS = 3.2
#: With `steady`, that usually takes 3.5 s. But the first change may have to wait for a promise too, as after a `leave`,
#: and a voter that stopped between the two changes would leave its partner without a quorum.
STEADY_VOTE_SECONDS = 6.8
#: How long `relieve` waits until a node of a pair has noted its departure on disk, and its partner knows that.
DEPARTURE_SECONDS = 1.5

#: A stopping leader stays and votes until its successor leads, for at most this many promises.
SUCCESSOR_PROMISES = 2

#: After a recovery from a lost quorum (a new epoch), a new member probes each address for conflicts before using it.
#: It does so for this long, because a node that was declared to be off may in fact still answer for the address.
PROBE_SECONDS = 30.0


class Reporter(Protocol):
    """Describes the cluster to the operator. It knows the connections, which the election does not."""

    def describe(self, find_unfenced_seconds: Callable[[], float]) -> Mapping[str, object]:
        """Return the cluster's fields for `kubevip status`. The argument is `Offering.find_unfenced_seconds`."""
        ...

    def explain_missing_holder(self) -> str:
        """Return why this member knows no holder, or "" if nothing prevents one."""
        ...

    def advise(self) -> str:
        """Name the remedy if the cluster has no quorum; "" if it has one."""
        ...

    def list_silent(self) -> Sequence[str]:
        """Return the other voters that do not respond."""
        ...

    def explain_regrouping(self, holder: str, group: str, address: str, offset: float) -> Cause:
        """Return why another group serves an address now, which `holder` has served as part of `group`."""
        ...


class RaftElection:
    """Runs the candidacies of all groups on one raft node. `run` runs as long as the election is open."""

    def __init__(
        self,
        driver: Driver,
        reporter: Reporter,
        *,
        clock: Clock,
        rng: Random,
        last_terms: dict[str, int],
        secret: bytes = b"",
        locate: Callable[[IPAddress], Awaitable[str]] | None = None,
        before: PreviousMember | None = None,
        view: Latest[Mapping[str, object]] | None = None,
        manifest: Path | None = None,
    ) -> None:
        """Put the parts together; nothing happens before `run`.

        :param last_terms: by group, the last terms of this process; kept up to date.
        :param secret: the secret with which the keeper reports that this process has died.
        :param locate: asks at an address for a member, and returns its name; None if the configuration lists them.
        :param before: the handover from the previous version of kubevip.
        :param view: says in its field `is_stale` whether this node cannot follow the Kubernetes API server.
        :param manifest: see `RaftConfig.manifest`.
        """
        node = driver.node
        self._driver = driver
        self._reporter = reporter
        self._process = node.process
        self._clock = clock
        self._secret = secret
        self._locate = locate
        self._view = view or Latest[Mapping[str, object]]({})
        self._static_pod = StaticPod(manifest) if manifest is not None else None
        self._tasks: TaskGroup | None = None
        self._explanation = ""  # why no holder is known; cached, because thousands of groups may ask at once
        self._explanation_until = -math.inf
        self._marked: object = None  # the members for which `_marks` was computed
        self._marks: Sequence[str] = ()
        self._state = Latest(node.state)
        self._renewals = Latencies()

        self._previous = PreviousHoldings(None if before is None else before.member, clock)
        self._candidates = Candidates(
            self._process.name, self._state.value, last_terms, clock, self._previous.claim, reporter.explain_regrouping
        )
        joins_later_epoch = node.epoch > 0 and node.roster.is_new
        self._candidates.probe_until = clock.now() + (PROBE_SECONDS if joins_later_epoch else 0.0)
        self._offering = Offering(driver, self._candidates, self._previous)
        self._releases = Releases(driver, self._wait_until_withdrawn)
        self._leader_requests = LeaderRequests(driver, self._state, clock=clock, rng=rng, advise=reporter.advise)

    @property
    def follows_fitness(self) -> bool:
        """Always true: the leader knows every member's fitness, and places groups on fit ones."""
        return True

    def marks(self, group: str) -> Sequence[str]:
        """Return the ids by which announcements from this cluster are recognized, this member's id first.

        Each announcement of a virtual IP carries its sender's id, which is the random number in the sender's state
        file.
        """
        state = self._state.value
        if (state.members, state.non_voters) != self._marked:  # asked for each announcement that is sent or heard
            self._marked = state.members, state.non_voters
            records = (*state.members, *state.non_voters.values())
            others = (record.disk_id for record in records if record.name != self._process.name and record.disk_id)
            self._marks = tuple(f"{disk_id:x}" for disk_id in (self._process.disk_id, *others))
        return self._marks

    def is_alone(self, group: str) -> bool:
        """Return whether the cluster has no other member; see `kubevip.abc.SupportsMembers`."""
        state = self._state.value
        return [record.name for record in state.members] == [self._process.name] and not state.non_voters

    def why_nobody_leads(self, group: str) -> str:
        """Return why `group` has no holder: too few members respond, or no member requests the group."""
        is_candidate = group in self._candidates.by_group
        is_one_of_many = len(self._candidates.by_group) > MANY_GROUPS or not is_candidate
        if not is_one_of_many or current_time() >= self._explanation_until:
            self._explanation_until = current_time() + GATHER_SECONDS
            self._explanation = self._reporter.explain_missing_holder()
        node = self._driver.node
        if self._explanation or is_candidate or not node.roster.is_member:
            return self._explanation
        if node.promised_to(group, self._clock.now()) is not None:
            return ""
        return "no running member is a candidate for it"

    async def run(self) -> None:
        """Drive the node until cancelled.

        :raises ElectionError: when the state on its disk is damaged. Nothing is released then.
        """
        node = self._driver.node
        async with create_task_group() as tg:
            self._tasks = tg
            tg.start_soon(self._driver.run)
            tg.start_soon(self._offering.run)
            tg.start_soon(self._candidates.run)
            tg.start_soon(self._releases.run)
            tg.start_soon(self._follow_view)
            if self._static_pod is not None:
                tg.start_soon(self._static_pod.run)
            tg.start_soon(
                follow_contact, self._state, lambda: node.timing.promise_seconds, self._candidates.set_contact
            )
            await self._previous.run()
            self._offering.send_addresses_soon()

    async def _follow_view(self) -> None:
        view: object = None
        while True:
            view = await self._view.wait_for_change(view)
            self._mark_offers()

    def _mark_offers(self) -> None:
        is_stale = self._view.value.get("is_stale") is True
        is_removed = self._offering.is_leaving and self._static_pod is not None and self._static_pod.is_removed()
        self._driver.do(lambda node, now: node.mark_offers(now, is_stale=is_stale, is_removed=is_removed))

    def hand_over(self, seconds: float) -> AbstractAsyncContextManager[Callable[[], Handover]]:
        """Get promises of `seconds` for the groups that are held here; see `kubevip.abc.SupportsHandover`."""
        refuse_if_needed(self._driver.node, self._reporter.list_silent())

        def ask_for(promise_seconds: float) -> float:
            self._offering.handover_seconds = promise_seconds
            return self._offering.promise_seconds

        return handing_over(self._driver, self._state, self._clock, self._secret, seconds, ask_for)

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
                await self._offering.follow_candidacy(candidacy)
        except get_cancelled_exc_class():
            with move_on_after(candidacy.grace_seconds, shield=True):
                await self._release(candidacy.group)
            raise

    @property
    def relief_seconds(self) -> float:
        """How long this member may need to pass its vote on; see `kubevip.abc.SupportsRelief`."""
        has_long_promise = self._driver.node.timing.promise_seconds >= STEADY.promise_seconds
        return STEADY_VOTE_SECONDS if has_long_promise else VOTE_SECONDS

    async def relieve(self) -> None:
        """Ask the leader to place all groups of this member elsewhere; return when nothing is held here any more.

        Returns early when no other member can take the groups, else within 1.1 s (3 s with 3,000 groups). From now on
        this member keeps only the groups that no other can take. The only voter, or one that leaves for good, also
        passes its vote on, within `relief_seconds` more. A node of a pair then waits until its partner knows of its
        departure. The core may cut that wait short; the responses to heartbeats announce the departure too.
        """
        self._offering.is_leaving = True
        self._mark_offers()
        held = self._count(self._driver.node.state)
        answer = await self._send_leaving_offers()
        if answer is not None:
            is_in_parts = held - answer.kept > MANY_GROUPS  # an older leader counts only the first batch
            await self._wait_until_left(0 if is_in_parts else answer.kept, held)
        if answer is not None and answer.passes_vote:
            with move_on_after(self.relief_seconds):
                await self._state.wait_until(
                    lambda it: all(record.name != self._process.name for record in it.agreed.members)
                )
        elif len(self._candidates.by_group) > MANY_GROUPS and self._tasks is not None:
            self._tasks.start_soon(self._resign_soon)
        await self._announce_departure()

    async def _announce_departure(self) -> None:
        """In a pair in Kubernetes, wait until the partner has the offers that let it serve without the API server."""
        node = self._driver.node
        is_pair = node.roster.cluster.recorded is not None and len(list_names_to_record(node.state.agreed)) == 2
        with move_on_after(DEPARTURE_SECONDS):
            while is_pair and node.hears_peer(self._clock.now()):
                if node.roster.offers.departure_revision and await self._send_leaving_offers() is not None:
                    return
                await sleep(node.timing.heartbeat_seconds)

    async def _send_leaving_offers(self) -> OffersResponse | None:
        """Tell the leader that this member stops. Return the response, or None if none comes in time."""
        answer: Latest[OffersResponse | None] = Latest(None)
        offers = self._offering.list_offers()
        promise_seconds = self._offering.promise_seconds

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
        return answer.value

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
        return {**self._reporter.describe(self._offering.find_unfenced_seconds), "renewals": self._renewals.status()}

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        """Show or change the members: `list`, `add`, `remove`, `replace`, with `name`, and for `add` `address`, `port`.

        `locate` asks at `address` for a member that has moved there.

        :raises ElectionError: when it is refused, or nobody leads who could do it in time.
        """
        if verb == "list":
            return {"members": self.status()["members"]}
        name = str(args.get("name", ""))
        members = self._driver.node.members
        try:
            match verb:
                case "add":
                    await self._leader_requests.change(_record_of(name, args), is_removal=False)
                    return f"{name} is a member"
                case "remove":
                    await self._leader_requests.change(MemberRecord(name=name), is_removal=True)
                    return f"{name} is no longer a member{_warn_of_two([it for it in members if it != name])}"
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
        if state.until > before.until:
            asked_at = self._driver.node.leases.holder.find_request_time(state.until)
            if asked_at is not None:
                self._renewals.add(self._clock.now() - asked_at)
        if (state.role, state.term, state.leader) != (before.role, before.term, before.leader):
            self._log(state)
        elif state.has_groups_of(before):
            if state.until != before.until:
                self._state.set(state)
                self._candidates.report_renewal(state)
            return
        if state.agreed.members is not before.agreed.members:
            self._offering.send_soon()  # this member may have become a witness, which only votes, or ceased to be one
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

    # Releasing groups

    async def _wait_until_withdrawn(self, group: str) -> None:
        """Return when the addresses of `group` are withdrawn. Its candidacy already knows that it lost the group."""
        if self._previous.may_be_up(group):
            await self._previous.wait_until_down(group)
            return
        candidate = self._candidates.by_group.get(group)
        if candidate is not None:
            await candidate.withdrawn(self._driver.node.leases.holder.promise_seconds)  # a lease is shorter

    async def _release(self, group: str) -> None:
        """Release the group of a candidacy that has ended; after the last one, resign as leader."""
        if self._previous.may_be_up(group):  # the promises must expire instead
            return
        await self._releases.release(group)
        if self._candidates.by_group:
            self._offering.send_soon()
            return
        self._offering.send()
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


def _warn_of_two(left: Sequence[str]) -> str:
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
    if not name or not name.isprintable() or len(name) > MAX_NAME_LENGTH or " " in name:
        raise ValueError(f"expected a name without spaces, got {name[:80]!r}")
    if isinstance(port, bool) or not isinstance(port, int):
        raise ValueError(f"expected a port, got {port!r}")
    return MemberRecord(name=name, address=str(address), port=port, is_witness=args.get("witness") is True)
