"""All candidacies of a member: which of them hears of a change, and when."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Generator, Iterable, Sequence
from contextlib import contextmanager
from itertools import islice

from anyio import Event, current_time
from anyio.lowlevel import checkpoint

from kubevip import Candidacy, Lease
from kubevip_election_raft._candidate import Candidate
from kubevip_election_raft._consensus.values.ready import SoftState
from kubevip_election_raft._consensus.values.sizes import REPORTS_PER_TURN
from kubevip_election_raft._machine.driver import Clock


class Candidates:
    """Reports to the candidacies of the member `own` who holds their groups, and renews the lease that they share.

    :param last_terms: by group, the last terms of this process; kept up to date.
    :param claim: called with each group before its candidacy is told that it leads.
    """

    def __init__(self, own: str, last_terms: dict[str, int], clock: Clock, claim: Callable[[str], None]) -> None:
        self._own, self._last_terms, self._clock, self._claim = own, last_terms, clock, claim
        self.by_group: dict[str, Candidate] = {}
        self._renewed_by_report: dict[str, Candidate] = {}  # those that do not share the lease
        self._lease = Lease(-math.inf)  # of all groups that are held here
        self._queue: dict[Candidate, None] = {}  # those whose reports wait for a later turn
        self._has_queue = Event()
        self._state: SoftState | None = None
        self._is_in_touch = False

    async def run(self) -> None:
        """Send the reports that had to wait, until cancelled."""
        while True:
            await self._has_queue.wait()
            self._has_queue = Event()
            while some := [*islice(self._queue, REPORTS_PER_TURN)]:
                for candidate in some:
                    del self._queue[candidate]
                self._report_now(some)
                await checkpoint()

    @contextmanager
    def registered(self, candidacy: Candidacy) -> Generator[None]:
        """Keep a candidacy informed while the body runs."""
        group = candidacy.group
        candidate = self.by_group[group] = Candidate(
            candidacy=candidacy, term=self._last_terms.get(group, 0), own=self._own
        )
        candidate.offer()  # made now, not for thousands in one turn
        if not candidacy.shares_lease:
            self._renewed_by_report[group] = candidate
        try:
            if self._state is not None:
                self._report_now((candidate,))
            yield
        finally:
            if self.by_group.get(group) is candidate:
                del self.by_group[group]
                self._renewed_by_report.pop(group, None)
                self._last_terms[group] = candidate.term

    def report_renewal(self, state: SoftState) -> None:
        """Pass on a state in which only the end of the lease has changed."""
        self._state = state
        self._renew(state)
        if self._renewed_by_report:
            self._report(self._renewed_by_report.values(), state)

    def report_change(self, state: SoftState) -> None:
        """Pass on a state in which any group may have changed."""
        before, self._state = self._state, state
        self._renew(state)
        self._report(self._affected(before, state), state)

    def set_contact(self, *, is_there: bool) -> None:
        """Report to all candidacies whether this member is in touch with its group, and so knows their holders."""
        self._is_in_touch = is_there
        if self._state is not None:
            self._report(tuple(self.by_group.values()), self._state)

    def _affected(self, before: SoftState | None, state: SoftState) -> Sequence[Candidate]:
        """Return the candidacies whose groups have changed, but for the end of their leases."""
        if before is None:
            return tuple(self.by_group.values())
        pairs = (
            (before.holdings, state.holdings),
            (before.leaving, state.leaving),
            (before.agreed.placements, state.agreed.placements),
        )
        changed: set[str] = set()
        for old, new in pairs:
            if old is not new:
                changed.update(old.keys() - new.keys(), [group for group in new if old.get(group) is not new[group]])
        return [candidate for group, candidate in self.by_group.items() if group in changed]

    def _renew(self, state: SoftState) -> None:
        """Make the lease of all groups last as long as it does now."""
        now = current_time()  # before the other clock is read: a stall between them makes it end earlier, never later
        until = state.until + now - self._clock.now()
        if until <= now or self._lease.renew(until):
            return
        self._lease = Lease(until)
        for candidate in self._candidates_of(state.holdings):
            candidate.renew_term()
        self._report(self._candidates_of(state.holdings), state)

    def _candidates_of(self, groups: Iterable[str]) -> Sequence[Candidate]:
        return [candidate for group in groups if (candidate := self.by_group.get(group)) is not None]

    def _report(self, candidates: Collection[Candidate], state: SoftState) -> None:
        """Report to candidacies; to many of them over several turns, first to those whose groups are held here.

        It is safe to hear late that one leads, or who else does. A candidacy that leads hears everything at once.
        """
        if len(candidates) <= REPORTS_PER_TURN:
            self._report_now(candidates)
            return
        later = dict.fromkeys(candidate for candidate in candidates if not candidate.is_leading)
        held = dict.fromkeys(candidate for candidate in later if candidate.candidacy.group in state.holdings)
        self._queue = held | self._queue | later
        self._has_queue.set()
        self._report_now([candidate for candidate in candidates if candidate.is_leading])

    def _report_now(self, candidates: Iterable[Candidate]) -> None:
        state = self._state
        assert state is not None  # nobody is told before there is one
        # The order of the two readings matters: a stall between them makes the tenure end earlier, never later.
        anyio_now = current_time()
        now = self._clock.now()
        for candidate in candidates:
            if self.by_group.get(candidate.candidacy.group) is not candidate:  # it ended while it waited
                continue
            holding = state.holdings.get(candidate.candidacy.group)
            if holding is not None and holding.until <= now:
                holding = None
            if holding is not None:
                self._claim(candidate.candidacy.group)
            candidate.report_leadership(state, holding, anyio_now - now, self._lease, is_in_touch=self._is_in_touch)
