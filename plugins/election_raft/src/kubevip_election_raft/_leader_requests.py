"""Sends an operator's requests to the raft leader: to move a group of virtual IPs, or to add or remove a member.

`RaftElection` calls this module on whichever member received the command, which may be the leader itself. Each request
is repeated until it succeeds, is refused for good, or runs out of time. A move has succeeded when this member has given
the new holder its promise.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from random import Random

from anyio import move_on_after, sleep
from attrs import evolve

from kubevip import Latest
from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.introductions import Membership
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.messages import (
    MembersRequest,
    MembersResponse,
    MoveRequest,
    MoveResponse,
    OffersResponse,
)
from kubevip_election_raft._consensus.values.ready import Ready, SoftState
from kubevip_election_raft._machine.driver import Driver
from kubevip_netfilter.clock import Clock

#: How long a leader may take to answer.
ANSWER_SECONDS = 1.0

#: How long a request waits for a leader before it checks again whether this node is still a member.
LEADERLESS_SECONDS = 0.1

#: How long `move` may take.
MOVE_SECONDS = 5.0

#: How long a change of the members may take, including the wait for the previous change and for groups to move.
CHANGE_SECONDS = 10.0

#: The interval for polling this member's promises, which show whether the target of a move holds the group.
POLL_SECONDS = 0.002

#: In these states a node knows that a cluster exists, and that the node is not a member.
_LEFT_OUT = (Membership.STRANGER, Membership.REMOVED)

NOBODY_LEADS = "the cluster has no leader at the moment"

LeaderResponse = MoveResponse | OffersResponse | MembersResponse


class LeaderRequests:
    """The requests of one member that wait for an answer."""

    def __init__(
        self, driver: Driver, state: Latest[SoftState], *, clock: Clock, rng: Random, advise: Callable[[], str] = str
    ) -> None:
        """Begin without requests.

        :param state: the node's state, kept up to date.
        :param rng: numbers the requests, so that an answer to an earlier process matches no request.
        :param advise: names the remedy if the cluster has no quorum, or returns "".
        """
        self._advise = advise
        self._driver = driver
        self._state = state
        self._clock = clock
        self._rng = rng
        self._node = driver.node
        self._own = driver.node.process.name
        self._outstanding: dict[int, Callable[[LeaderResponse], None]] = {}

    @contextmanager
    def asked(self, on_answer: Callable[[LeaderResponse], None]) -> Generator[int]:
        """Yield a number for a request, and call `on_answer` with its answer while the body runs."""
        number = self._rng.getrandbits(32) or 1
        self._outstanding[number] = on_answer
        try:
            yield number
        finally:
            self._outstanding.pop(number, None)

    def handle_answer(self, answer: LeaderResponse) -> None:
        """Pass an answer to the request that waits for it; one that nobody waits for is dropped."""
        on_answer = self._outstanding.pop(answer.request, None)
        if on_answer is not None:
            on_answer(answer)

    # Moving

    async def move(self, group: str, to: str) -> None:
        """Move `group` to the member `to`; return when that holds it.

        Asks again when the leader has changed, does not answer, or is lost with its decision.

        :raises ElectionError: when the leader refuses or does not answer, or the target does not hold it in time.
        """
        refusal = NOBODY_LEADS
        with move_on_after(MOVE_SECONDS):
            while True:
                leader = await self._leader()
                if leader is None:
                    refusal = NOBODY_LEADS
                    continue
                answer = await self._ask(leader, MoveRequest(request=0, group=group, to=to))
                if not isinstance(answer, MoveResponse):
                    refusal = f"the leader {leader} does not answer"
                    continue
                if not answer.refusal:
                    if await self._is_held(group, to):
                        return
                    refusal = f"{to} did not take over"
                    continue
                refusal = answer.refusal
                if not answer.wait_seconds:
                    break
                await sleep(answer.wait_seconds)
        raise ElectionError(f"group {group!r} cannot move to {to}: {self._with_remedy(refusal)}")

    async def _is_held(self, group: str, by: str) -> bool:
        """Wait until the member `by` has `group`; return whether it was in time."""
        with move_on_after(ANSWER_SECONDS):
            while self._node.find_holder(group, self._clock.now()) != by:
                await sleep(POLL_SECONDS)
            return True
        return False

    # Members

    async def change(self, member: MemberRecord, *, is_removal: bool, may_be_so: bool = False) -> None:
        """Ask the leader to add or remove a member, and return when the change is committed.

        Retry while the change has to wait, when no response arrives, and when a leader fails before the commit.

        :param may_be_so: succeed if the change has already been made.
        :raises ElectionError: when the leader refuses, or no leader makes the change in time.
        """
        refusal = NOBODY_LEADS
        with move_on_after(CHANGE_SECONDS):
            while True:
                if is_removal and member.name == self._own and self._node.roster.membership in _LEFT_OUT:
                    return  # the member that was asked said so, or the answer was lost
                self.check_heard()
                leader = await self._leader()
                if leader is None:
                    refusal = NOBODY_LEADS
                    continue
                answer = await self._ask(leader, MembersRequest(request=0, member=member, is_removal=is_removal))
                if not isinstance(answer, MembersResponse):  # it may have done it, or not
                    refusal = f"the leader {leader} does not answer"
                    may_be_so = True
                    continue
                if not answer.refusal or (answer.is_so and may_be_so):
                    if await self._is_agreed(member.name, is_removal=is_removal):
                        return
                    refusal = "the leader knows of it, but no quorum answers"
                    may_be_so = True
                    continue
                refusal = answer.refusal
                if not answer.wait_seconds:
                    break
                await sleep(answer.wait_seconds)
        raise ElectionError(self._with_remedy(refusal))

    async def replace(self, name: str) -> None:
        """Let a new machine take over the name of a member, by removing the member and adding it again.

        If this is interrupted, a second call on any member continues where it stopped.

        :raises ElectionError: as `change`. The message says if only the removal was done.
        """
        node = self._node
        record = next(
            (record for record in (*node.records, *node.roster.introductions.listed) if record.name == name), None
        )
        if record is None:
            members = ", ".join(node.members)
            refusal = f"{name!r} is not a member (members: {members})"
            if node.roster.max_voters:  # the leader admits the machines that ask
                raise ElectionError(f"{refusal}: let it join as a new machine")
            raise ElectionError(f"{refusal}: kubevip raft add {name} --address ADDRESS")
        received = node.roster.introductions.find(name)
        if received is not None and node.roster.has_joined_other_cluster(received.process):
            # Once its disk is recorded, it would follow the leader with the log of the other cluster.
            raise ElectionError(f"{name} has the state of another cluster; `kubevip status` says what to do")
        await self.change(record, is_removal=True, may_be_so=True)
        try:
            await self.change(evolve(record, disk_id=0), is_removal=False)
        except ElectionError as error:
            raise ElectionError(
                f"{name} is removed, but not added again yet: {error}; run the same command again"
            ) from None

    async def _is_agreed(self, name: str, *, is_removal: bool) -> bool:
        """Wait until the addition or removal of `name` is committed here; return whether it was in time."""

        def is_so(state: SoftState) -> bool:
            if name == self._own and self._node.roster.membership in _LEFT_OUT:
                return is_removal
            return is_removal == all(record.name != name for record in state.agreed.members)

        with move_on_after(ANSWER_SECONDS):
            await self._state.wait_until(is_so)
            return True
        return False

    def check_heard(self) -> None:
        """Check that the other members accept this member.

        :raises ElectionError: when they do not, so that a request would be pointless.
        """
        if self._node.roster.membership in (*_LEFT_OUT, Membership.REPLACED):
            remedy = self._advise() or "run this on another member"
            raise ElectionError(f"{self._own} is not accepted as a member by the others: {remedy}")

    def _with_remedy(self, refusal: str) -> str:
        remedy = self._advise()
        return f"{refusal}: {remedy}" if remedy else refusal

    # Asking

    async def _leader(self) -> str | None:
        """Return the leader, as soon as there is one; None when there was none for a moment."""
        with move_on_after(LEADERLESS_SECONDS):
            await self._state.wait_until(lambda state: state.leader is not None)
        return self._state.value.leader

    async def _ask(self, leader: str, request: MoveRequest | MembersRequest) -> LeaderResponse | None:
        """Put a request to `leader`, here or elsewhere; return its answer, or None when none came in time."""
        found: Latest[LeaderResponse | None] = Latest(None)

        def decide(node: Node, now: float) -> Ready:
            found.set(node.decide(request, now))
            return node.tick(now)

        with self.asked(found.set) as number:
            if leader == self._own:
                self._driver.do(decide)
            else:
                numbered = evolve(request, request=number)
                self._driver.do(lambda node, now: node.request(leader, numbered, now))
            with move_on_after(ANSWER_SECONDS):
                await found.wait_until(lambda answer: answer is not None)
        return found.value
