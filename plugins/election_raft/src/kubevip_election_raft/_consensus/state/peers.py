"""Remembers of each peer when it was heard, and how fit it is."""

from __future__ import annotations

import math
from collections.abc import Iterable

from attrs import define

from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.messages import NO_CANDIDATE, Offers


@define(kw_only=True)
class Peer:
    """One other member; times in seconds, minus infinity for never.

    `alive_at`: when it last answered the leader, which shows that it hears as well as speaks. `here_since`: when it
    began to answer without a break.

    `process` is the newest run of it that was heard. `offers` are the last ones that this run sent; `offers_version` is
    the version that it has by now. `fitness` is its lowest fitness among them, or NO_CANDIDATE; `fitness_among_guests`
    how fit it is to lead where there are guests. `promise_seconds`: how long the promises are that it asks for; 0 if it
    never did. `placed_at`: when a leader decided last that it is to hold something; since then it is to be heard asking
    for promises. `unheld` are the groups for which it waits in vain, by its last request.
    """

    heard_at: float = -math.inf
    alive_at: float = -math.inf
    here_since: float = math.inf
    promise_seconds: float = 0.0
    placed_at: float = -math.inf
    unheld: tuple[str, ...] = ()
    process: Process | None = None
    offers: Offers | None = None
    offers_version: int = 0
    fitness: int = NO_CANDIDATE
    fitness_among_guests: int = NO_CANDIDATE
    _earlier_run: tuple[Process | None, float] = None, -math.inf  # the one before `process`, and when it was heard last

    def record_contact(self, process: Process, now: float) -> bool:
        """Note that a message of `process` was received now; return whether it is a new run."""
        heard_before, self.heard_at = self.heard_at, now
        if process is self.process or process == self.process:  # nearly always the same object
            return False
        self._earlier_run = self.process, heard_before
        self.process, self.alive_at = process, now
        self.offers, self.offers_version = None, 0
        self.fitness = self.fitness_among_guests = NO_CANDIDATE
        return True

    def find_last_contact(self, process: Process) -> float | None:
        """Return when that run of this member was heard last; None if that is not known."""
        run, heard_at = (self.process, self.heard_at) if process == self.process else self._earlier_run
        return heard_at if run == process else None

    def learn(self, offers: Offers) -> bool:
        """Record the peer's offers, unless newer ones are known; return whether it is new."""
        if self.offers is not None and offers.version <= self.offers.version:
            return False
        self.offers, self.offers_version = offers, max(offers.version, self.offers_version)
        self.fitness, self.fitness_among_guests = fitness_of(offers), fitness_of(offers, for_others=True)
        return True


def fitness_of(offers: Offers | None, *, for_others: bool = False) -> int:
    """Return a member's lowest fitness among its offers; NO_CANDIDATE if it is to lead nothing.

    :param for_others: some members may hold and cannot lead. So every voter leads, also without anything to
        hold, and is unfit only when it is unfit for all its offers.
    """
    if offers is None or offers.is_leaving:
        return NO_CANDIDATE
    fitness = [offer.fitness for offer in offers.offers]
    return max(fitness, default=100) if for_others else min(fitness, default=NO_CANDIDATE)


class Peers(dict[str, Peer]):
    """The other members, in configured order. A dict as it is: every heartbeat goes through it several times."""

    def set_names(self, names: Iterable[str]) -> None:
        """Keep the peers `names` from now on; peers that stay keep their state."""
        kept = {name: self.get(name) or Peer() for name in names}
        self.clear()
        self.update(kept)

    def order_successors(self, names: Iterable[str], heard_since: float, *, for_others: bool) -> tuple[str, ...]:
        """Return the members of `names` that can succeed, best first.

        The unfit come last, and the overloaded just before them. Otherwise the fitter come first, then the order of
        `names` decides.

        Skip members that have not answered since then, and non-candidates unless they lead `for_others`.
        """
        successors = list[tuple[bool, bool, int, int, str]]()
        for place, name in enumerate(names):
            peer = self[name]
            fitness = peer.fitness_among_guests if for_others else peer.fitness
            if fitness >= 0 and min(peer.heard_at, peer.alive_at) >= heard_since:
                is_overloaded = peer.offers is not None and peer.offers.is_overloaded
                successors.append((fitness == 0, is_overloaded, -fitness, place, name))
        return tuple([successor[-1] for successor in sorted(successors)])
