"""Lets a raft member keep its virtual IPs while its process switches to the next version of kubevip.

A member holds a group of virtual IPs while the voters renew their promises to it, and it cannot ask for renewals during
the switch. So the old version calls `handing_over`, which transfers the leadership, gets promises that last several
seconds, and describes the member's state.

The new version reads that state as `PreviousMember`, and continues as the same member. Until its groups have started,
`PreviousHoldings` repeats the old *offers*, which tell the leader how well this member can serve each group. The
cluster therefore does not notice the pause.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any

from anyio import move_on_after, sleep
from attrs import evolve, frozen

from kubevip import Handover, Latest
from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.addresses import AddressMap
from kubevip_election_raft._consensus.values.continuation import Continuation
from kubevip_election_raft._consensus.values.messages import Offer
from kubevip_election_raft._consensus.values.ready import SoftState
from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO
from kubevip_election_raft._machine.driver import Driver
from kubevip_election_raft._serialization import parse, to_plain
from kubevip_netfilter.clock import Clock

#: How long to wait for a new leader, and for the long promises.
LEADER_SECONDS = 1.0
PROMISE_SECONDS = 3.0
#: The core gets this long to assign the addresses of a new tenure, including their conflict probes.
ASSIGN_SECONDS = 1.0

#: After an upgrade a node needs a few seconds to report itself fit again. Until then its previous fitness applies.
READY_SECONDS = 5.0
POLL_SECONDS = 0.1


@frozen(kw_only=True)
class PreviousMember:
    """The member as the previous version left it. With `secret`, the keeper can report the member's death."""

    member: Continuation
    secret: bytes

    @classmethod
    def read(cls, left: Handover | None) -> PreviousMember | None:
        """Return the member that `handing_over` described in the previous version; None where there was none."""
        if left is None:
            return None
        state: Mapping[str, Any] = left.state
        return cls(member=parse(Continuation, state["member"]), secret=bytes.fromhex(state["secret"]))


def refuse_if_needed(node: Node, silent: Collection[str]) -> None:
    """Refuse an upgrade if other members would lose their leases without this member's promises.

    :param silent: the voters that do not answer.
    :raises ElectionError: naming a remedy.
    """
    own = node.process.name
    voters = len(node.members)
    if not node.roster.is_member or voters - len(silent) > voters // 2 + 1:
        return
    for group, placement in node.state.agreed.placements.items():
        holder = placement.process.name
        if holder != own:  # even if that holder does not answer, because it may only be late
            bring_back = f"bring back {', '.join(silent)}, or " if silent else ""
            raise ElectionError(
                f"{holder} would lose group {group}, as there is no quorum without {own}: "
                f"first {bring_back}run `kubevip move {group} {own}`"
            )


@asynccontextmanager
async def handing_over(
    driver: Driver,
    state: Latest[SoftState],
    clock: Clock,
    secret: bytes,
    seconds: float,
    ask_for: Callable[[float], float],
) -> AsyncGenerator[Callable[[], Handover]]:
    """While the body runs, keep leases that let this process pause for `seconds` without losing its groups.

    A voter saves the length of a long promise before it answers, so a slow disk lets the current lease expire. The body
    then starts only when the groups are back. Otherwise their addresses would stay down for the whole pause.

    :param ask_for: records the promise length for the handover, and returns the length to request overall.
    :raises ElectionError: when the voters do not give such promises in time.
    """
    tenures = {group: holding.tenure for group, holding in state.value.holdings.items()}

    def lasts(state: SoftState) -> bool:
        """Return whether no group is on its way to another member, and nobody else can hold the groups of this one."""
        needed = clock.now() + seconds
        unheld = map(state.agreed.placements.get, tenures.keys() - state.holdings.keys())
        if state.leaving or any(it is not None and it.process == driver.node.process for it in unheld):
            return False
        return all(holding.until >= needed for holding in state.holdings.values())

    def describe() -> Handover:
        if driver.is_busy:  # the next version would count entries on its disk as committed that are being replaced
            raise BlockingIOError("the election waits for its disk")
        if driver.node.state.leaving:
            raise ElectionError("a group is on its way to another member; try again")
        return Handover(state={"member": to_plain(driver.node.continuation(clock.now())), "secret": secret.hex()})

    if driver.node.has_successor(clock.now()):
        driver.do(Node.resign)
        with move_on_after(LEADER_SECONDS):
            await state.wait_until(lambda it: it.leader not in (None, driver.node.process.name))
    driver.do(lambda node, now: node.lengthen(ask_for(CLOCK_RATIO * seconds + 1.0), now))
    try:
        with move_on_after(PROMISE_SECONDS) as limit:
            await state.wait_until(lasts)
        if limit.cancelled_caught:
            raise ElectionError(
                f"too few members have promised to leave this node its groups for {seconds:.0f} s; try again"
            )
        if any(holding.tenure != tenures.get(group) for group, holding in state.value.holdings.items()):
            await sleep(ASSIGN_SECONDS)
        yield describe
    finally:
        driver.do(lambda node, now: node.lengthen(ask_for(0.0), now))


class PreviousHoldings:
    """The groups that the previous version held. Their addresses may be up, although nothing supervises them yet.

    Until the core has taken a group over or its promises have ended, the group is not released. Meanwhile this node
    keeps its previous fitness, because it is about to become ready.
    """

    def __init__(self, before: Continuation | None, clock: Clock) -> None:
        self._clock = clock
        self._until = 0.0 if before is None else before.held_until
        self._offers: Mapping[str, Offer] = {} if before is None else before.offers.by_group
        self._addresses = AddressMap(() if before is None else before.usable)
        self._unclaimed = {*self._offers}
        self._promise_seconds = 0.0 if before is None else before.promise_seconds

    @property
    def promise_seconds(self) -> float:
        """The minimum length of the promises to request: that of the previous version, until the handover is over."""
        return self._promise_seconds if self._is_valid else 0.0

    def complete(self, offers: Iterable[Offer]) -> tuple[Offer, ...]:
        """Return `offers` with at least their previous fitness, plus the previous offers for groups not yet started."""
        offers = tuple(offers)
        if not self._is_valid:
            return offers
        known = {offer.group: offer for offer in offers}
        fitness = {group: offer.fitness for group, offer in self._offers.items()}
        ready = (evolve(it, fitness=max(it.fitness, fitness.get(it.group, 0))) for it in offers)
        return (*ready, *(offer for group, offer in self._offers.items() if group not in known))

    def complete_addresses(self, by_group: Mapping[str, Collection[str]]) -> Mapping[str, Collection[str]]:
        """Return `by_group`, plus the previous addresses of the groups that have not started yet."""
        return {**self._addresses.by_group, **by_group} if self._is_valid else by_group

    def claim(self, group: str) -> None:
        """Record that the core supervises `group` from now on, and will report when it is withdrawn."""
        self._unclaimed.discard(group)

    def may_be_up(self, group: str) -> bool:
        """Return whether addresses of `group` may be up without supervision."""
        return self._is_valid and group in self._unclaimed

    async def wait_until_down(self, group: str) -> None:
        """Return when `may_be_up` is false for `group`."""
        while self.may_be_up(group):
            await sleep(POLL_SECONDS)

    async def run(self) -> None:
        """Return when the handover is over: soon after the core holds all groups, or when the promises end."""
        while self._is_valid and self._unclaimed:
            await sleep(POLL_SECONDS)
        if self._is_valid:
            await sleep(READY_SECONDS)
        self._until = 0.0

    @property
    def _is_valid(self) -> bool:
        return bool(self._offers) and self._clock.now() < self._until
