"""Decides this node's next step in the etcd election of one group of virtual IPs. It uses no I/O and no clock.

The candidates' keys in etcd form a queue, oldest first. The caller keeps `Participant.queue` up to date, calls `decide`
after each change, and executes the result. Each node publishes its fitness. The coverage of a candidate is the part of
the fitness that says how much of the group the node can serve.

Rules
1. The first candidate in the queue holds the group while its lease is valid. It needs no request to confirm that,
   because a newer key can never overtake its key.
2. A waiting node that is ahead of a better candidate moves to the end of the queue. The best candidate is therefore
   next when the holder fails, and a failover needs no further coordination.
3. A holder hands the group only to the next candidate, and only for one of three reasons: an operator requested the
   move, that node can serve more of the group, or that node is preferred and has waited for the failback delay.
4. After a node has requested the deletion of its key, it never holds the group with that key again, because etcd may
   apply the deletion at any time.
5. While etcd is full, a node can neither publish its fitness nor return to the queue. So only a holder that stops, is
   unfit or is drained leaves the queue. Each node decides by its real fitness. A successor that has become unfit
   therefore hands the group on, and the last candidate keeps it.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import FitnessScale
from kubevip_election_etcd._election.keys import write_goodbye
from kubevip_election_etcd._election.queue import Candidate, CandidateQueue

if TYPE_CHECKING:
    from kubevip import Placement

#: Rate limits: the minimum time between two handovers for lack of fitness, and between two requeues of a node. They are
#: needed because nodes with different configurations may never agree on the better candidate.
UNFIT_MOVE_SECONDS = 10.0
REQUEUE_SECONDS = 0.5

#: While etcd is full, a node that is listed as unfit may have recovered, like a promoted database replica. An unfit
#: holder tries such a node after this time. A holder whose service only restarts keeps the group.
UNFIT_SUCCESSOR_SECONDS = 15.0

#: A node delays joining an empty queue by PREFERENCE_SECONDS for each node that is preferred over it, counting up to
#: MAX_PREFERRED_NODES nodes.
MAX_PREFERRED_NODES = 4
PREFERENCE_SECONDS = 0.05


@frozen(kw_only=True)
class Stay:
    """Do nothing. Decide again on the next change, or at the latest at `until` on the caller's clock."""

    until: float = math.inf


@frozen(kw_only=True)
class Join:
    """Write this node's key, with its fitness."""


@frozen(kw_only=True)
class Leave:
    """Delete this node's key, but only if its create revision is still `created`."""

    created: int


@frozen(kw_only=True)
class HandOver:
    """Withdraw the group's addresses, then call `let_go`."""

    why: str


@frozen(kw_only=True)
class CheckSpace:
    """Find out whether etcd is full, then decide again."""


Decision = Stay | Join | Leave | HandOver | CheckSpace


@frozen(kw_only=True)
class Space:
    """Whether etcd is full. If it is not, `checked_at` is the last time at which that was known to be true."""

    is_full: bool = False
    checked_at: float = -math.inf


#: For a caller whose store cannot become full.
_UNLIMITED = Space(checked_at=math.inf)


class Participant:
    """This node's election state machine for one group. The caller passes in all times, from one clock.

    `key` is this node's candidate key, which changes with its lease. `move_to` is the target node of a requested move.
    """

    def __init__(self, node: str) -> None:
        self.queue = CandidateQueue()
        self.move_to = ""
        self.key = b""
        self.fitness = FitnessScale.MAX
        self.is_drained = False
        self.node = node
        self._placement: Placement | None = None  # the group's preferred nodes; None while this node is no candidate
        self._candidate_since = -math.inf
        self._unfit_since = math.inf  # since when this node has held the group without being fit
        self._requeued_at = -math.inf  # when this node last moved to the end of the queue
        self._handed_over_at = -math.inf  # when this node last handed the group to a fitter node
        self._next: tuple[bytes, int] | None = None  # key and coverage of the next candidate, since `_next_since`
        self._next_since = math.inf
        self._held_revision: int = 0  # the create revision of the key with which this node holds the group
        self._released_revision: int = 0  # the create revision of the key that must be deleted
        self._last_held_revision: int = 0  # the create revision of the key with which this node last held the group
        self._handing_over: HandOver | None = None

    @property
    def is_idle(self) -> bool:
        """Whether this node has stopped being a candidate, and its key has left the queue."""
        return self._placement is None and self.mine is None

    @property
    def mine(self) -> Candidate | None:
        """This node's entry in the queue, if it has one."""
        return self.queue.by_key.get(self.key)

    @property
    def created(self) -> int:
        """The create revision of this node's key while the node holds the group, else 0."""
        mine = self.mine
        return self._held_revision if mine is not None and mine.created == self._held_revision else 0

    @property
    def goodbye(self) -> str:
        """The value for the move key while this node leaves the queue as the holder, else ""."""
        mine = self.mine
        if mine is None or mine.created != self._last_held_revision:
            return ""
        return write_goodbye("stopped" if self._placement is None else "yielded", mine.created)

    def become_candidate(self, placement: Placement, fitness: int, now: float) -> None:
        """Be a candidate for the group from now on."""
        self._placement = placement
        self.fitness = fitness
        self._candidate_since = now

    def withdraw(self) -> None:
        """Stop being a candidate. The caller must have withdrawn the group's addresses."""
        self._placement = None
        self.let_go()

    def let_go(self) -> None:
        """Release the group after its addresses were withdrawn. This node moves to the end of the queue."""
        mine = self.mine
        if mine is not None:
            self._released_revision = mine.created
        self._last_held_revision = self._held_revision or self._last_held_revision
        self._held_revision = 0
        self._handing_over = None

    def decide(self, now: float, space: Space = _UNLIMITED) -> Decision:
        """Return the next step at time `now`. The same step is returned until the queue reflects its result."""
        mine = self.mine
        if mine is None:
            self._held_revision = 0
            self._handing_over = None
            return self._join(now) if self._placement is not None else Stay()
        if self._placement is None or mine.created == self._released_revision:
            return Leave(created=mine.created)
        if mine.fitness != self.fitness and not space.is_full:
            return Join()
        if mine.created == self._held_revision:
            return self._hold(mine, now, space)

        blocks_better_node = any(self._sort_key(other) < self._sort_key(mine) for other in self.queue.behind(mine))
        if blocks_better_node and not space.is_full:  # rule 2
            due = self._requeued_at + REQUEUE_SECONDS
            if now >= due:
                self._requeued_at = now
                self._released_revision = mine.created
                return Leave(created=mine.created)
            if self.queue.first != mine:
                return Stay(until=due)
        if self.queue.first == mine:
            self._held_revision = mine.created
            self._unfit_since = math.inf
            return self._hold(mine, now, space)
        return Stay()

    def refusal(self, to: str) -> str:
        """Say why the group cannot be moved to node `to`; "" if it can."""
        found = next((one for one in self.queue if one.node == to), None)
        if found is None:
            return f"{to} is not a candidate for it"
        if found.coverage < max(one.coverage for one in self.queue):
            what = "cannot hold all its addresses" if found.coverage else "is unfit for it, or drained"
            return f"{to} {what}, and would give it away again"
        return ""

    def _join(self, now: float) -> Decision:
        """Join the queue. If the queue is empty, first give preferred nodes time to join."""
        due = self._candidate_since + min(self._preference(self.node), MAX_PREFERRED_NODES) * PREFERENCE_SECONDS
        return Stay(until=due) if now < due and not self.queue else Join()

    def _hold(self, mine: Candidate, now: float, space: Space) -> Decision:
        """Keep the group, or decide to hand it to the next candidate. A handover is final until `let_go`."""
        if self._handing_over is not None:
            return self._handing_over
        self._unfit_since = math.inf if self.fitness else min(self._unfit_since, now)
        if space.is_full:
            decision = self._find_reason_to_leave_full_store(mine, now)
        else:
            decision = self._find_reason_to_move(mine, now, space)
        if isinstance(decision, HandOver):
            self._handing_over = decision
        return decision

    def _find_reason_to_leave_full_store(self, mine: Candidate, now: float) -> Decision:
        """Decide whether this node, which holds the group, hands it over although etcd is full (rule 5)."""
        # A lesser fault, such as a dead backend, probably affects the other nodes too, but they cannot publish that.
        if self.fitness and not self.is_drained:
            return Stay()
        waiting = [other for other in self.queue.behind(mine) if other.node != self.node]
        if any(other.coverage > self.fitness for other in waiting):
            return HandOver(why="is unfit")
        if self.is_drained or all(other.is_drained for other in waiting):
            return Stay()
        due = self._unfit_since + UNFIT_SUCCESSOR_SECONDS
        return HandOver(why="is unfit") if now >= due else Stay(until=due)

    def _find_reason_to_move(self, mine: Candidate, now: float, space: Space) -> Decision:
        """Decide whether this node, which holds the group, hands it to the next candidate (rule 3)."""
        successor = next(iter(self.queue.behind(mine)), None)
        state = (successor.key, successor.coverage) if successor is not None else None
        if state != self._next:
            self._next = state
            self._next_since = now
        if successor is None or successor.node == self.node:
            return Stay()
        if self.move_to == successor.node and successor.coverage:
            return HandOver(why="moved")
        if successor.coverage > mine.coverage:
            due = self._handed_over_at + UNFIT_MOVE_SECONDS
            if now < due:
                return Stay(until=due)
            self._handed_over_at = now
            return HandOver(why="cannot hold all its addresses" if mine.coverage else "is unfit")
        fail_back_seconds = self._placement.fail_back_seconds if self._placement is not None else None
        if fail_back_seconds is None or not self._sort_key(successor) < self._sort_key(mine):
            return Stay()
        due = self._next_since + fail_back_seconds
        if now < due:
            return Stay(until=due)
        # Nothing else may have been written for a long time, so this node would not know that etcd is full.
        return HandOver(why="preferred") if space.checked_at >= due else CheckSpace()

    def _sort_key(self, candidate: Candidate) -> tuple[bool, int, int]:
        """Return a candidate's sort key. The best candidate has the smallest key."""
        is_move_target = candidate.node == self.move_to and candidate.coverage > 0
        return not is_move_target, -candidate.coverage, self._preference(candidate.node)

    def _preference(self, node: str) -> int:
        """Return the position of `node` in the list of preferred nodes. Unlisted nodes come last."""
        prefer = self._placement.prefer if self._placement is not None else ()
        return prefer.index(node) if node in prefer else len(prefer)
