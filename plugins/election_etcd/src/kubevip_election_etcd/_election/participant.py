"""Decides this node's next election step for one group. The logic is deterministic, and uses no I/O and no clock.

Rules
1. The first candidate in the queue holds the group while its lease is valid. It needs no request to confirm that,
   because a newer key can never overtake its key.
2. A waiting node that is ahead of a better candidate moves to the end of the queue. The best candidate is therefore
   next when the holder fails, and a failover needs no further coordination.
3. A holder hands the group only to the next candidate, and only for one of three reasons: an operator requested the
   move, that node can serve more of the group, or that node is preferred and has waited for the failback delay.
4. After a node has requested the deletion of its key, it never holds the group with that key again, because etcd may
   apply the deletion at any time.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_election_etcd._election.keys import WHOLE
from kubevip_election_etcd._election.line import Candidate, Line

if TYPE_CHECKING:
    from kubevip import Placement

#: Rate limits: the minimum time between two handovers for lack of fitness, and between two requeues of a node. They are
#: needed because nodes with different configurations may never agree on the better candidate.
UNFIT_MOVE_SECONDS = 10.0
GO_BACK_SECONDS = 0.5

#: A node delays joining an empty queue by PREFERENCE_SECONDS for each node that is preferred over it, counting up to
#: FURTHEST_RANK nodes.
FURTHEST_RANK = 4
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


Decision = Stay | Join | Leave | HandOver


class Participant:
    """This node's election state machine for one group. The caller passes in all times, from one clock.

    `key` is this node's candidate key, which changes with its lease. `move_to` is the target node of a requested move.
    """

    def __init__(self, node: str) -> None:
        self.line = Line()
        self.move_to = ""
        self.key = b""
        self.fitness = WHOLE
        self.is_drained = False
        self.node = node
        self._placement: Placement | None = None
        self._stands_since = self._went_back_at = self._gave_away_at = -math.inf
        self._next: tuple[bytes, int] | None = None  # key and grade of the next candidate, since `_next_since`
        self._next_since = math.inf
        self._held: int = 0  # the create revision of the key with which this node holds the group
        self._spent: int = 0  # the create revision of the key that must be deleted
        self._handing_over: HandOver | None = None

    @property
    def is_idle(self) -> bool:
        """Whether this node has stopped being a candidate, and its key has left the queue."""
        return self._placement is None and self.mine is None

    @property
    def mine(self) -> Candidate | None:
        """This node's entry in the queue, if it has one."""
        return self.line.by_key.get(self.key)

    @property
    def created(self) -> int:
        """The create revision of this node's key while the node holds the group, else 0."""
        mine = self.mine
        return self._held if mine is not None and mine.created == self._held else 0

    def stand(self, placement: Placement, fitness: int, now: float) -> None:
        """Be a candidate for the group from now on."""
        self._placement = placement
        self.fitness = fitness
        self._stands_since = now

    def withdraw(self) -> None:
        """Stop being a candidate. The caller must have withdrawn the group's addresses."""
        self._placement = None
        self.let_go()

    def let_go(self) -> None:
        """Release the group after its addresses were withdrawn. This node moves to the end of the queue."""
        if (mine := self.mine) is not None:
            self._spent = mine.created
        self._held = 0
        self._handing_over = None

    def decide(self, now: float) -> Decision:
        """Return the next step at time `now`. The same step is returned until the queue reflects its result."""
        mine = self.mine
        if mine is None:
            self._held = 0
            self._handing_over = None
            return self._join(now) if self._placement is not None else Stay()
        if self._placement is None or mine.created == self._spent:
            return Leave(created=mine.created)
        if mine.fitness != self.fitness:
            return Join()
        if mine.created == self._held:
            return self._hold(mine, now)
        if any(self._rank(other) < self._rank(mine) for other in self.line.behind(mine)):
            if now >= (due := self._went_back_at + GO_BACK_SECONDS):
                self._went_back_at = now
                self._spent = mine.created
                return Leave(created=mine.created)
            if self.line.first != mine:
                return Stay(until=due)
        if self.line.first == mine:
            self._held = mine.created
            return self._hold(mine, now)
        return Stay()

    def refusal(self, to: str) -> str:
        """Say why the group cannot be moved to node `to`; "" if it can."""
        found = next((one for one in self.line if one.node == to), None)
        if found is None:
            return f"{to} does not stand for it"
        if found.grade < max(one.grade for one in self.line):
            what = "cannot hold all of it" if found.grade else "is unfit for it, or drained"
            return f"{to} {what}, and would give it away again"
        return ""

    def _join(self, now: float) -> Decision:
        """Join the queue. If the queue is empty, first give preferred nodes time to join."""
        due = self._stands_since + min(self._preference(self.node), FURTHEST_RANK) * PREFERENCE_SECONDS
        return Stay(until=due) if now < due and not self.line else Join()

    def _hold(self, mine: Candidate, now: float) -> Decision:
        """Keep the group, or decide to hand it to the next candidate. A handover is final until `let_go`."""
        if self._handing_over is not None:
            return self._handing_over
        decision = self._find_reason_to_move(mine, now)
        if isinstance(decision, HandOver):
            self._handing_over = decision
        return decision

    def _find_reason_to_move(self, mine: Candidate, now: float) -> Decision:
        following = next(iter(self.line.behind(mine)), None)
        state = (following.key, following.grade) if following is not None else None
        if state != self._next:
            self._next = state
            self._next_since = now
        if following is None or following.node == self.node:
            return Stay()
        if self.move_to == following.node and following.grade:
            return HandOver(why="moved")
        if following.grade > mine.grade:
            if now < (due := self._gave_away_at + UNFIT_MOVE_SECONDS):
                return Stay(until=due)
            self._gave_away_at = now
            return HandOver(why="cannot hold all of it" if mine.grade else "is unfit")
        fail_back_seconds = self._placement.fail_back_seconds if self._placement is not None else None
        if fail_back_seconds is None or not self._rank(following) < self._rank(mine):
            return Stay()
        due = self._next_since + fail_back_seconds
        return HandOver(why="preferred") if now >= due else Stay(until=due)

    def _rank(self, candidate: Candidate) -> tuple[bool, int, int]:
        """Return a candidate's sort key. The best candidate has the smallest key."""
        is_move_target = candidate.node == self.move_to and candidate.grade > 0
        return not is_move_target, -candidate.grade, self._preference(candidate.node)

    def _preference(self, node: str) -> int:
        prefer = self._placement.prefer if self._placement is not None else ()
        return prefer.index(node) if node in prefer else len(prefer)
