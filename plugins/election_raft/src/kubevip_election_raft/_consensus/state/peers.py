"""Tracks, for each other member of the raft cluster, when it was last heard from and how suitable it is as the leader.

A member's *offers* list the groups of virtual IPs that it could hold. Each offer has a fitness. When the leader
*places* (assigns) a group on a member, that member starts to request promises from the voters.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from attrs import define, field

from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.messages import NO_CANDIDATE, Offers


@define(kw_only=True)
class NewestRun:
    """The newest process of a peer that this member has heard, or that another member reports (see `runs`).

    `round` is that of its newest request for promises. `saved` is the term and the log index that any process with the
    same disk has confirmed. `heard_at` counts pings, too.
    """

    process: Process | None = None
    round: int = 0
    saved: tuple[int, int] = (0, 0)
    heard_at: float = -math.inf
    is_connected: bool = False

    def is_later_than(self, process: Process) -> bool:
        """Return whether `process` is an earlier run of the same member."""
        return self.process is not None and process is not self.process and process.is_earlier_run_of(self.process)

    def advance_to(self, process: Process) -> None:
        """Make `process` the newest run, unless a later one is known."""
        if process == self.process or self.is_later_than(process):
            return
        if self.process is not None and self.process.member != process.member:
            self.saved = (0, 0)
        self.process = process
        self.round = 0
        self.is_connected = False

    def record_contact(self, process: Process, now: float) -> None:
        """Record a message or a ping of `process`, which is no earlier run."""
        if process is not self.process:
            self.advance_to(process)
            self.process = process  # its next messages come with the same object
        self.heard_at = now
        self.is_connected = True


@define(kw_only=True)
class Peer:
    """What this member knows about one other member. Times are in seconds; minus infinity means never.

    - `alive_at`: when the peer last responded to the leader, which shows that it can receive as well as send.
    - `here_since`: since when it has responded without a break.
    - `promise_seconds`: the length of the promises that it requests; 0 if it never did.
    - `placed_at`: when a group was last placed on it. From then on it is expected to request promises.
    - `claims_since`: since when it has requested promises for any group; infinity if it requests none.
    - `unheld`: the groups for which it gets no lease, according to its last request.
    - `process`: the newest run that has sent a raft message.
    - `offers`: the last offers of that run. `offers_version` is the newest version known to exist.
    - `fitness`: its lowest fitness among the offers, or NO_CANDIDATE.
    - `fitness_with_non_voters`: its fitness to lead a cluster that has non-voters.
    - `running_voters`: the voters that it hears, according to its last ping.
    """

    heard_at: float = -math.inf
    alive_at: float = -math.inf
    here_since: float = math.inf
    promise_seconds: float = 0.0
    placed_at: float = -math.inf
    claims_since: float = math.inf
    unheld: tuple[str, ...] = ()
    process: Process | None = None
    offers: Offers | None = None
    offers_version: int = 0
    fitness: int = NO_CANDIDATE
    fitness_with_non_voters: int = NO_CANDIDATE
    newest: NewestRun = field(factory=NewestRun)
    running_voters: tuple[Process, ...] = ()
    _earlier_run: tuple[Process | None, float] = None, -math.inf  # the one before `process`, and when it was heard last
    _last_silence: tuple[float, float] = -math.inf, -math.inf  # its start and its end; longer than a promise

    def record_contact(self, process: Process, now: float) -> bool:
        """Record that a message of `process` was received now; return whether it is a new run."""
        heard_before = self.heard_at
        self.heard_at = now
        if process is self.process or process == self.process:  # nearly always the same object
            if now - heard_before > self.promise_seconds:
                self._last_silence = heard_before, now
            return False
        self._earlier_run = self.process, heard_before
        self.process = process
        self.alive_at = now
        self.offers = None
        self.offers_version = 0
        self.fitness = self.fitness_with_non_voters = NO_CANDIDATE
        return True

    def find_last_contact(self, process: Process) -> float | None:
        """Return when that run of this member was heard last; None if that is not known."""
        run, heard_at = (self.process, self.heard_at) if process == self.process else self._earlier_run
        return heard_at if run == process else None

    def find_failure_time(self, process: Process, now: float) -> float | None:
        """Return when that run fell silent, even if it has just returned; None if that is not known."""
        began, _ = self._last_silence
        return began if process == self.process and self._has_just_returned(now) else self.find_last_contact(process)

    def has_returned_as_holder(self, now: float) -> bool:
        """Return whether the peer fell silent as a holder, and has just returned. An idle follower is often silent."""
        began, _ = self._last_silence
        return self.claims_since <= began and self._has_just_returned(now)

    def _has_just_returned(self, now: float) -> bool:
        _, ended = self._last_silence
        return now < ended + self.promise_seconds

    def learn(self, offers: Offers) -> bool:
        """Record the peer's offers, unless newer ones are known; return whether it is new."""
        if self.offers is not None and offers.version <= self.offers.version:
            return False
        self.offers = offers
        self.offers_version = max(offers.version, self.offers_version)
        self.fitness = fitness_of(offers)
        self.fitness_with_non_voters = fitness_of(offers, for_others=True)
        return True


def fitness_of(offers: Offers | None, *, for_others: bool = False) -> int:
    """Return a member's fitness to lead: the lowest fitness among its offers, or NO_CANDIDATE.

    :param for_others: the cluster has members that can hold but cannot lead. Then a voter can lead without offers, and
        is unfit only if it is unfit for all its offers.
    """
    if offers is None or offers.is_leaving:
        return NO_CANDIDATE
    fitness = [offer.fitness for offer in offers.offers]
    return max(fitness, default=100) if for_others else min(fitness, default=NO_CANDIDATE)


class Peers(dict[str, Peer]):
    """The other members, in configuration order. It is a plain dict, because each heartbeat reads it several times."""

    def set_names(self, names: Iterable[str]) -> None:
        """Keep the peers `names` from now on; peers that stay keep their state."""
        kept = {name: self.get(name) or Peer() for name in names}
        self.clear()
        self.update(kept)

    def order_successors(self, names: Iterable[str], heard_since: float, *, for_others: bool) -> tuple[str, ...]:
        """Return the members of `names` that could become the next leader, best first.

        Unfit members come last, and overloaded members just before them. Otherwise fitter members come first, and the
        order of `names` breaks ties.

        Members that have not answered since `heard_since` are left out. So are members without offers, unless
        `for_others` is true (see `fitness_of`).
        """
        successors = list[tuple[bool, bool, int, int, str]]()
        for position, name in enumerate(names):
            peer = self[name]
            fitness = peer.fitness_with_non_voters if for_others else peer.fitness
            if fitness >= 0 and min(peer.heard_at, peer.alive_at) >= heard_since:
                is_overloaded = peer.offers is not None and peer.offers.is_overloaded
                successors.append((fitness == 0, is_overloaded, -fitness, position, name))
        return tuple([successor[-1] for successor in sorted(successors)])
