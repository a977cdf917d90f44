"""Tells the raft node which groups this member would hold, whenever its candidacies or their fitness change.

An offer names one group of virtual IPs and this member's fitness. The leader places groups by these offers. With the
offers goes the minimum length of promises, and the addresses of each group. `RaftElection` owns one `Offering`.
"""

from __future__ import annotations

from anyio import Event, sleep, sleep_forever

from kubevip import Candidacy
from kubevip_election_raft._candidates import Candidates
from kubevip_election_raft._consensus.values.messages import Offer
from kubevip_election_raft._consensus.values.sizes import (
    FEW_STARTING_GROUPS,
    GATHER_SECONDS,
    OFFER_SECONDS_PER_ADDRESS,
    OFFER_SECONDS_PER_GROUP,
)
from kubevip_election_raft._handover import PreviousHoldings
from kubevip_election_raft._machine.driver import Driver


class Offering:
    """Keeps the node's offers up to date while `run` runs.

    :param previous: the groups that the previous version held before an upgrade. They are offered, too.
    """

    def __init__(self, driver: Driver, candidates: Candidates, previous: PreviousHoldings) -> None:
        self._driver = driver
        self._candidates = candidates
        self._previous = previous
        self._changed = Event()
        self._has_other_addresses = True  # than the node knows
        self._address_count = 0
        self.is_leaving = False  # this member keeps only the groups that no other member takes
        self.handover_seconds = 0.0  # the length of promises that an upgrade in progress needs

    async def run(self) -> None:
        """Send the offers once for all changes of the same moment, or soon after, until cancelled."""
        known = 0
        while True:
            await self._changed.wait()
            while len(self._candidates.by_group) > known + FEW_STARTING_GROUPS:  # more groups are probably starting
                known = len(self._candidates.by_group)
                await sleep(GATHER_SECONDS)
            known = len(self._candidates.by_group)
            self._changed = Event()
            self.send()
            await sleep(OFFER_SECONDS_PER_GROUP * known + OFFER_SECONDS_PER_ADDRESS * self._address_count)

    def send(self) -> None:
        """Give the node this member's addresses and offers now."""
        self._address_count = 0
        if self._has_other_addresses:
            self._send_addresses()
        offers = self.list_offers()
        is_leaving = self.is_leaving
        seconds = self.promise_seconds
        self._driver.do(lambda node, now: node.offer(offers, now, is_leaving=is_leaving, promise_seconds=seconds))

    def send_soon(self) -> None:
        """Let `run` send the offers."""
        self._changed.set()

    def send_addresses_soon(self) -> None:
        """Let `run` send the offers, and the addresses too."""
        self._has_other_addresses = True
        self._changed.set()

    def _send_addresses(self) -> None:
        self._has_other_addresses = False
        own = {group: candidate.candidacy.addresses.value for group, candidate in self._candidates.by_group.items()}
        by_group = self._previous.complete_addresses(own)
        self._address_count = sum(map(len, by_group.values()))
        self._driver.do(lambda node, now: node.list_addresses(by_group, now))

    async def follow_candidacy(self, candidacy: Candidacy) -> None:
        """Send the offers now, and whenever the fitness or the addresses of a candidacy change, until cancelled."""
        self.send_addresses_soon()
        stop_following_fitness = candidacy.fitness.follow(lambda _: self.send_soon())
        stop_following_addresses = candidacy.addresses.follow(lambda _: self.send_addresses_soon())
        try:
            await sleep_forever()
        finally:
            stop_following_fitness()
            stop_following_addresses()
            self._has_other_addresses = True  # sent after the group's release

    def list_offers(self) -> tuple[Offer, ...]:
        """Return this member's offers. A witness has none."""
        roster = self._driver.node.roster
        configured = roster.introductions.own_record
        own = next((record for record in roster.records if record.name == roster.process.name), configured)
        if own is not None and own.is_witness:
            return ()
        return self._previous.complete(candidate.offer() for candidate in self._candidates.by_group.values())

    @property
    def promise_seconds(self) -> float:
        """The shortest promise that is safe for the addresses held here."""
        return max(self._previous.promise_seconds, self.handover_seconds, self.find_unfenced_seconds())

    def find_unfenced_seconds(self) -> float:
        """Return how long this node needs to withdraw the addresses whose lease the kernel does not enforce."""
        candidates = self._candidates.by_group.values()
        return max((candidate.candidacy.soonest_takeover() for candidate in candidates), default=0.0)
