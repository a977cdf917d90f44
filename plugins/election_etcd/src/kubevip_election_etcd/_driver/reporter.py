"""Tells kubevip's core whether this node holds a group of virtual IPs, according to the etcd election.

The candidates of a group form a queue in etcd. This node reports `Leading` while it is first in the queue and its lease
is valid, and `Following` otherwise. The core then assigns or withdraws the addresses. The `Candidacy` is the core's
request to compete for the group, and takes the reports. The `Participant` is this node's view of the queue.

To hand the group over, the reporter first reports `Following`, and gives up the first position only after the core has
withdrawn the addresses.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, MutableMapping

from anyio import current_time, sleep

from kubevip import Candidacy, Cause, Following, Latest, Leading, Lease
from kubevip_election_etcd._election.addresses import Rival
from kubevip_election_etcd._election.keys import write_goodbye
from kubevip_election_etcd._election.participant import Participant
from kubevip_election_etcd._election.queue import Candidate


class Reporter:
    """Tells the core which node holds a group, based on the candidate queue and this node's lease."""

    def __init__(
        self,
        candidacy: Candidacy,
        participant: Participant,
        last_terms: MutableMapping[str, int],
        find_first: Callable[[str], Candidate | None],
    ) -> None:
        """Start as a follower with no known leader.

        :param last_terms: by group, the last term that this process has reported.
        :param find_first: returns the first candidate in the queue of any group.
        """
        #: Whether the core reads renewals from the `Lease` object, and needs no report of each.
        self.shares_lease = candidacy.shares_lease
        self._candidacy = candidacy
        self._participant = participant
        self._last_terms = last_terms
        self._find_first = find_first
        self._handover_reason = Latest("")  # the reason for a handover in progress, else ""
        self._lease: Lease | None = None  # the lease under which this node currently reports itself as holder
        self._term = 0  # a number that grows each time this node becomes the holder
        self._cause = Cause(why="")  # why this node last became the holder
        self._leader: str | None = None  # the other node that was last reported as the holder
        self._previous_holder: Candidate | None = None  # the group's last holder, if that was another node
        self._previous_group = candidacy.group  # the group in which that node had the addresses
        self._permitted: frozenset[str] | None = None
        self._rival: Rival | None = None

    @property
    def addresses(self) -> Collection[str]:
        """The group's addresses on this node."""
        return self._candidacy.addresses.value

    @property
    def last_holder(self) -> str | None:
        """The other node that holds the group's addresses, or held them last."""
        return None if self._previous_holder is None else self._previous_holder.node

    def permit(self, addresses: frozenset[str], rival: Rival | None) -> None:
        """Let the core assign these addresses. `rival` is a node that holds all of them in another group."""
        self._rival = rival
        if addresses != self._permitted:
            self._permitted = addresses
            self._candidacy.permit_addresses(addresses)

    def report_leadership(self, lease: Lease, *, is_waiting_for_store: bool = False) -> None:
        """Report the group's leadership, if it has changed.

        :param lease: this node's lease. It is a new object if the previous lease has expired.
        :param is_waiting_for_store: if true, do not become the holder. etcd has lost its keys, so another node may
            still hold the group.
        """
        if self._handover_reason.value:
            return
        if self._lease is not None and (self._lease is not lease or lease.remaining_seconds <= 0):
            self._follow(None)
        created = self._participant.created
        # A group does not start without any of its addresses, or its hooks would run beside those of their holder.
        lacks_addresses = self._permitted == frozenset() and bool(self.addresses)
        may_hold = self._lease is not None or not (is_waiting_for_store or lacks_addresses)
        if created and lease.remaining_seconds > 0 and may_hold:
            if self._lease is None:
                self._become_holder(lease, created)
            elif self.shares_lease:
                return  # the core reads renewals from the shared lease
            shared = lease if self.shares_lease else None
            leading = Leading(
                term=self._term, valid_until=lease.valid_until, cause=self._cause, lease=shared, rank=created
            )
            self._candidacy.report(leading)
            return
        group = self._candidacy.group if self._rival is None else self._rival.group
        first = self._find_first(group)
        leader = first.node if first is not None and first != self._participant.mine else None
        plan = None if first is None or leader is None else self._find_plan(first)
        if leader is not None:
            self._previous_holder = first
            self._previous_group = group
        if self._lease is not None or leader != self._leader:
            self._follow(leader, cause=plan)

    def hand_over(self, why: str) -> None:
        """Start handing the group over to the next candidate."""
        self._handover_reason.set(why)

    async def run_handovers(self, let_go: Callable[[], None]) -> None:
        """For each handover, wait until the addresses are withdrawn, then call `let_go`. Runs until cancelled."""
        while True:
            await self._handover_reason.wait_until(bool)
            until = self._lease.valid_until if self._lease is not None else current_time()
            self._follow(None, until)
            if self._candidacy.withdrawn is None:
                await sleep(max(until - current_time(), 0.0))
            else:
                await self._candidacy.withdrawn()
            self._handover_reason.set("")
            let_go()

    def _become_holder(self, lease: Lease, created: int) -> None:
        """Become the holder. The term comes from the key's create revision, which grows with each new holder."""
        group = self._candidacy.group
        self._lease = lease
        self._term = self._last_terms[group] = max(self._last_terms.get(group, 0) + 1, created)
        kind, why = self._find_cause()
        self._cause = Cause(why=why, kind=kind, stood_at=current_time())
        self._previous_holder = None

    def _find_plan(self, holder: Candidate) -> Cause | None:
        """Return why `holder` has the group, if it got the group because of an operator or the configuration."""
        previous = self._previous_holder
        move_to = self._participant.move_to
        if move_to == holder.node:
            return Cause(why="moved", kind="moved")
        if previous is None or previous.node == holder.node:
            return None
        if previous.is_drained:
            return Cause(why=f"{previous.node} was drained", kind="drained")
        if previous == self._find_first(self._previous_group):  # it still leads, but no longer has the addresses there
            return Cause(why=f"an edit on {previous.node} changed the group", kind="moved")
        if previous.coverage < holder.coverage:
            return None
        if move_to == write_goodbye("stopped", previous.created):
            return Cause(why=f"{previous.node} stopped", kind="stopped")
        if move_to == write_goodbye("yielded", previous.created):
            return Cause(why="preferred", kind="preferred")
        return None

    def _find_cause(self) -> tuple[str, str]:
        """Return why this node became the holder, as a `Cause` kind and a message."""
        participant = self._participant
        previous = self._previous_holder
        if participant.mine is not None and (plan := self._find_plan(participant.mine)):
            return plan.kind, plan.why
        if previous is None:
            return ("returned", "its lease had expired") if self._cause.why else ("first", "first")
        if participant.mine is not None and previous.coverage < participant.mine.coverage:
            return "unfit", f"{previous.node} is unfit"
        return "lost", f"{previous.node} is gone"

    def _follow(self, leader: str | None, valid_until: float = -math.inf, cause: Cause | None = None) -> None:
        """Report that this node does not hold the group. `leader` is the node that does, if it is known."""
        self._lease = None
        self._leader = leader
        self._candidacy.report(Following(leader=leader, valid_until=valid_until, cause=cause))
