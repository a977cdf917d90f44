"""Reports one group's leadership to the core, and hands the group over to the next candidate."""

from __future__ import annotations

import math
from collections.abc import Callable, MutableMapping

from anyio import current_time, sleep

from kubevip import Candidacy, Cause, Following, Latest, Leading, Lease
from kubevip_election_etcd._election.line import Candidate
from kubevip_election_etcd._election.participant import Participant


class Reporter:
    """Tells the core which node holds a group, based on the candidate queue and this node's lease."""

    def __init__(self, candidacy: Candidacy, participant: Participant, last_terms: MutableMapping[str, int]) -> None:
        """Start as a follower with no known leader.

        :param last_terms: by group, the last term that this process has reported.
        """
        self.shares_lease = candidacy.shares_lease
        self._candidacy = candidacy
        self._participant = participant
        self._last_terms = last_terms
        self._why = Latest("")  # the reason for a handover in progress, else ""
        self._lease: Lease | None = None  # the lease under which this node currently reports itself as holder
        self._term = 0
        self._cause = Cause(why="")
        self._leader: str | None = None
        self._before: Candidate | None = None  # the group's last holder, if that was another node

    def report_leadership(self, lease: Lease, *, is_waiting_for_store: bool = False) -> None:
        """Report the group's leadership, if it has changed.

        :param lease: this node's lease. It is a new object if the previous lease has expired.
        :param is_waiting_for_store: if true, do not become the holder. etcd has lost its keys, so another node may
            still hold the group.
        """
        if self._why.value:
            return
        if self._lease is not None and (self._lease is not lease or lease.remaining_seconds <= 0):
            self._follow(None)
        created = self._participant.created
        first = self._participant.line.first
        if created and lease.remaining_seconds > 0 and (self._lease is not None or not is_waiting_for_store):
            if self._lease is None:
                self._begin(lease, created)
            elif self.shares_lease:
                return  # the core reads renewals from the shared lease
            shared = lease if self.shares_lease else None
            now = Leading(term=self._term, valid_until=lease.valid_until, cause=self._cause, lease=shared, rank=created)
            self._candidacy.report(now)
            return
        leader = first.node if first is not None and first != self._participant.mine else None
        if leader is not None:
            self._before = first
        if self._lease is not None or leader != self._leader:
            self._follow(leader)

    def hand_over(self, why: str) -> None:
        """Start handing the group over to the next candidate."""
        self._why.set(why)

    async def give_away(self, let_go: Callable[[], None]) -> None:
        """For each handover, wait until the addresses are withdrawn, then call `let_go`. Runs until cancelled."""
        while True:
            await self._why.wait_until(bool)
            until = self._lease.valid_until if self._lease is not None else current_time()
            self._follow(None, until)
            if self._candidacy.withdrawn is None:
                await sleep(max(until - current_time(), 0.0))
            else:
                await self._candidacy.withdrawn()
            self._why.set("")
            let_go()

    def _begin(self, lease: Lease, created: int) -> None:
        """Become the holder. The term comes from the key's create revision, which grows with each new holder."""
        group = self._candidacy.group
        self._lease = lease
        self._term = self._last_terms[group] = max(self._last_terms.get(group, 0) + 1, created)
        kind, why = self._find_cause()
        self._cause = Cause(why=why, kind=kind, stood_at=current_time())
        self._before = None

    def _find_cause(self) -> tuple[str, str]:
        """Return why this node became the holder, as a `Cause` kind and a message."""
        participant = self._participant
        before = self._before
        if participant.move_to == participant.node:
            return "moved", "moved"
        if before is None:
            return ("returned", "its lease had run out") if self._cause.why else ("first", "first")
        if before.is_drained:
            return "drained", f"{before.node} was drained"
        if participant.mine is not None and before.grade < participant.mine.grade:
            return "unfit", f"{before.node} is unfit"
        return "lost", f"{before.node} is gone"

    def _follow(self, leader: str | None, valid_until: float = -math.inf) -> None:
        self._lease = None
        self._leader = leader
        self._candidacy.report(Following(leader=leader, valid_until=valid_until))
