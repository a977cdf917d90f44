"""One node's candidacy for a group, as the conformance checks of election plugins run it.

`Candidate` plays the core: it calls `Election.campaign`, validates each report of leadership, and can freeze the
election's coroutine. `elections.py` and `handover.py` build their scenarios from it. The constants below name the
duties of `kubevip.abc.Election`, and a failed check quotes the duty that was broken.
"""

from __future__ import annotations

import threading  # noqa: TID251 -- only to name the thread that a report came from
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, current_time, move_on_after, sleep
from anyio.lowlevel import checkpoint
from attrs import frozen

from kubevip._contract.desired import Placement
from kubevip._contract.election import Candidacy, Leading
from kubevip._contract.toolbox.latest import Latest
from kubevip_testing._duty import SLACK_SECONDS, require
from kubevip_testing._halting import Freezer

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip._contract.election import Leadership
    from kubevip.abc import Election

REPORTS = "Election duty 1 (reports each change and each renewal, from the event-loop thread)"
TERMS = "Election duty 2 (a term never repeats for a group within a process)"
VALIDITY = "Election duty 3 (valid_until is anyio time, before anybody else may take over)"
RETRIES = "Election duty 4 (retries transient faults itself)"
RELEASE = "Election duty 5 (releases when cancelled, within the grace)"
SILENCE = "Election duty 6 (never reports after returning)"
RESTART = "Election duty 7 (promises nothing for one longest lease after a start)"


@frozen(kw_only=True)
class Limits:
    """The times that the author of a test allows the election."""

    lead_within_seconds: float
    longest_lease_seconds: float
    grace_seconds: float
    renewals: int


class Candidate:
    """One candidacy, observed. `terms` lists the group's terms on this node so far; new ones are added."""

    def __init__(
        self,
        name: str,
        group: str,
        terms: list[int],
        limits: Limits,
        changed: Callable[[Candidate], None] = lambda candidate: None,
    ) -> None:
        self.name = name
        self.group = group
        self.last: Latest[Leadership | None] = Latest(None)
        self._terms = terms
        self._limits = limits
        self._changed = changed
        self._problems: list[tuple[str, str]] = []  # each broken duty, with what was observed
        self._thread = threading.get_ident()
        self._scope = CancelScope()
        self._returned = Event()
        self._term: int | None = None
        self._reported_at: float | None = None
        self._longest_interval = 0.0
        self.freezer = Freezer()
        self.is_disturbed = False
        """Whether the check has frozen it or cut it off; a reported lease may then have expired already."""

    @property
    def is_holding(self) -> bool:
        """Whether the election's last report lets this node hold the group now, and the core has not let go."""
        now = self.last.value
        return isinstance(now, Leading) and now.valid_until > current_time() and not self._scope.cancel_called

    @property
    def seconds_left(self) -> float:
        """How long the last report lets this node hold the group."""
        now = self.last.value
        return max(now.valid_until - current_time(), 0.0) if isinstance(now, Leading) else 0.0

    async def run(self, election: Election) -> None:
        """Be a candidate until stopped; the election's exceptions pass through."""
        candidacy = Candidacy(
            group=self.group,
            report=self._report,
            fitness=Latest(100),
            placement=Placement(),
            grace_seconds=self._limits.grace_seconds,
            withdrawn=checkpoint,  # nothing is guarded here, so nothing has to be withdrawn
        )
        try:
            with self._scope:
                await self.freezer.run(election.campaign(candidacy))
        except Exception as error:
            require(not self.is_disturbed, RETRIES, f"{self.name} raised {error!r}")
            raise
        finally:
            self._returned.set()
        require(self._scope.cancel_called, RELEASE, f"campaign({self.group!r}) returned without being cancelled")

    def _report(self, now: Leadership) -> None:
        """Validate one report of the election, and record the duties that it breaks."""
        # never raise into the election: the check raises these problems where it waits
        if threading.get_ident() != self._thread:
            self._problems.append((REPORTS, f"{now} was reported from another thread"))
            return
        at = current_time()
        if self._returned.is_set():
            self._problems.append((SILENCE, f"{now} was reported after campaign({self.group!r}) had returned"))
        if isinstance(now, Leading) and not self._scope.cancel_called:
            left = now.valid_until - at
            if left > self._limits.longest_lease_seconds or (left <= 0 and not self.is_disturbed):
                seen = f"{now} was reported at {at:.3f}, {left:.3f} s before its end"
                self._problems.append((VALIDITY, seen))
            if now.term != self._term:
                if now.term in self._terms:
                    self._problems.append((TERMS, f"term {now.term} of {self.group!r} came back"))
                self._terms.append(now.term)
                self._term = now.term
        if self._reported_at is not None and not self.is_disturbed:
            self._longest_interval = max(self._longest_interval, at - self._reported_at)
        self._reported_at = at
        self.freezer.note_report()
        self.last.set(now)
        self._changed(self)

    def check(self) -> None:
        """Raise the first broken duty that was found so far."""
        for duty, seen in self._problems:
            require(False, duty, seen)

    async def leads(self) -> Leading:
        """Wait until the candidate leads."""
        with move_on_after(self._limits.lead_within_seconds):
            await self.last.wait_until(lambda now: isinstance(now, Leading))
        self.check()
        now = self.last.value
        seen = f"{self.name} did not lead {self.group!r} within {self._limits.lead_within_seconds:g} s"
        require(isinstance(now, Leading), REPORTS, f"{seen}; its last report was {now}")
        assert isinstance(now, Leading)  # for the type checker
        return now

    async def keeps_leading(self) -> None:
        """Wait for some renewals, each before the end of the one before it."""
        held = await self.leads()
        for _ in range(self._limits.renewals):
            now = await self._after(held)
            self.check()
            require(now is not None, REPORTS, f"{held} was not renewed before its end")
            kept = isinstance(now, Leading) and now.term == held.term
            require(kept, REPORTS, f"{held} of {self.group!r} was followed by {now}, although nothing had happened")
            assert isinstance(now, Leading)  # for the type checker
            held = now

    async def _after(self, held: Leading) -> Leadership | None:
        """Return the report that follows `held` before its end, if there is one."""

        def is_newer(now: Leadership | None) -> bool:
            return not isinstance(now, Leading) or now.term != held.term or now.valid_until > held.valid_until

        with CancelScope(deadline=held.valid_until):
            return await self.last.wait_until(is_newer)
        return None

    async def stop(self) -> None:
        """Cancel the candidacy, as the core does after the withdrawal; check that it releases and reports no more."""
        cancelled_at = current_time()
        self._scope.cancel()
        await self._returned.wait()
        took = current_time() - cancelled_at
        grace = self._limits.grace_seconds
        require(took <= grace + SLACK_SECONDS, RELEASE, f"it took {took:.2f} s, the grace was {grace:g} s")
        await sleep(max(self._longest_interval * 2, SLACK_SECONDS / 5))
        self.check()
