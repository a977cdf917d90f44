"""Moves a Lease to a node that is ready for it, by means of annotations on the Lease. No I/O.

Kubernetes has the field `preferredHolder` for this, but API servers drop it unless a feature gate is on. Other programs
that compete for the Lease leave the annotations alone. Such a program may still win, because any candidate can take a
released Lease.

A move has four steps:

1. A node that was asked to move the Lease, or a preferred node that wants it back, writes the name of the next holder.
   An unfit holder instead writes the minimum fitness that the next holder needs.
2. A fit candidate that matches the request writes its identity, to show that it is running and ready. So the holder
   never releases the Lease for a node that is down.
3. The holder withdraws its addresses and releases the Lease. The other candidates wait until the successor has had time
   to see the release.
4. The next holder removes both annotations. The current holder removes them if no successor responds, or if the holder
   is fit again.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping

from attrs import evolve, frozen

from kubevip import FitnessScale
from kubevip_election_k8s._lease.candidate import Candidate, Decision, Wait, Write
from kubevip_election_k8s._lease.record import Observation, annotations_of, node_of
from kubevip_k8s.fields import text

#: The annotations: the node that should get the Lease, and the identity of the candidate that is ready to take it.
TO = "kubevip.io/move-to"
SUCCESSOR = "kubevip.io/heir"

#: The holder removes a request after this time if the named node has not responded.
MOVE_SECONDS = 5.0

REMOVE_REQUEST: Mapping[str, str | None] = {TO: None, SUCCESSOR: None}

#: A Lease leaves an unfit holder at most this often.
UNFIT_MOVE_SECONDS = 10.0

#: The minimum pause before a vanished annotation is written again, because another program may be removing it. No usual
#: retry period is a multiple of this value, so a write does not collide with one renewal after another.
REWRITE_SECONDS = 0.3

#: A request that is open to any node has "*" and the minimum fitness instead of a node's name.
_ANYBODY = re.compile(r"\*([0-9]{1,3})", re.ASCII)

#: The request of a drained holder has a leading zero. Earlier releases read it as the request of an unfit holder.
_DRAINED_PREFIX = "*0"


@frozen(kw_only=True)
class MoveRequest:
    """A request to move the Lease to the node `to`, and the `successor` that has responded. "" means none.

    If `fitness` is set, the request is open to any node with at least that fitness.
    """

    to: str = ""
    successor: str = ""
    fitness: int | None = None

    @property
    def is_of_drain(self) -> bool:
        """Whether the holder asks because it was drained."""
        return self.to.startswith(_DRAINED_PREFIX)

    @property
    def is_ready(self) -> bool:
        """Whether a node that matches the request has responded."""
        if self.fitness is not None:
            return bool(self.successor)
        return bool(self.to) and node_of(self.successor) == self.to


def read_move_request(seen: Observation | None) -> MoveRequest:
    """Return the request to move that the annotations of a Lease hold."""
    annotations = annotations_of(seen.lease if seen is not None else None)
    to = text(annotations, TO)
    successor = text(annotations, SUCCESSOR)
    anybody = _ANYBODY.fullmatch(to)
    return MoveRequest(to=to, successor=successor, fitness=int(anybody[1]) if anybody is not None else None)


class Transfer:
    """Decides one candidate's steps in moving a Lease, as its holder or as a possible successor.

    `to` is the node to which an operator has asked this node to move the Lease, or "".
    """

    def __init__(self, identity: str, node: str) -> None:
        self.to = ""
        self.is_drained = False
        self._identity = identity
        self._node = node
        self._request_seen = MoveRequest()
        self._request_seen_at = -math.inf
        self._wanted_since = math.inf  # since when this node, being preferred, could take the Lease back
        #: When the Lease last named this candidate as the successor.
        self._was_successor_at = self._written_at = -math.inf
        self._retry_at = math.inf  # when a postponed write of the annotations is due

    def is_due(self, seen: Observation | None) -> bool:
        """Return whether this candidate, which holds the Lease, is to withdraw and release it."""
        request = read_move_request(seen)
        return request.is_ready and self._node not in (request.to, node_of(request.successor))

    def is_successor(self, seen: Observation | None) -> bool | None:
        """Return whether the Lease is being moved to this candidate, or None if it is not being moved."""
        request = read_move_request(seen)
        return request.successor == self._identity if request.is_ready else None

    def decide(
        self,
        candidate: Candidate,
        now: float,
        stamp: str,
        *,
        fitness: int,
        fail_back_seconds: float | None,
        first_seconds: float,
        delay_seconds: float,
    ) -> Decision:
        """Return the next step of `candidate` at `now`, annotations included.

        :param fitness: how fit this node is, 0 to 100.
        :param fail_back_seconds: how long this node must be ready before it takes the Lease from a less preferred
            holder. None if failback is off, or if the holder is not less preferred.
        :param first_seconds: the head start of other nodes when the request is open to all.
        :param delay_seconds: as in `Candidate.decide`.
        """
        changes = self._find_changes(candidate.seen, now, fitness, fail_back_seconds, first_seconds)
        if changes and (annotating := candidate.decide_annotating(now, stamp, changes)) is not None:
            return annotating
        decision = candidate.decide(now, delay_seconds, stamp)
        if isinstance(decision, Write) and decision.acquires and read_move_request(candidate.seen) != MoveRequest():
            return evolve(decision, annotations=REMOVE_REQUEST)
        if isinstance(decision, Wait) and (due := self.due(fail_back_seconds)) > now:
            return Wait(until=min(decision.until, due))
        return decision

    def _find_changes(
        self, seen: Observation | None, now: float, fitness: int, fail_back_seconds: float | None, first_seconds: float
    ) -> Mapping[str, str | None]:
        """Return the annotations to write now, if any. The value None removes an annotation."""
        self._retry_at = math.inf
        if seen is None or not seen.holder:
            return {}
        request = read_move_request(seen)
        if request != self._request_seen:
            self._request_seen = request
            self._request_seen_at = now
        if seen.holder == self._identity:
            self._wanted_since = math.inf
            change = self._changes_as_holder(request, now, fitness)
        else:
            change = self._changes_as_follower(
                request, node_of(seen.holder), now, fitness, fail_back_seconds, first_seconds
            )
        if not change and self.to and request.to != self.to and self.to != node_of(seen.holder):
            return {TO: self.to, SUCCESSOR: None}
        return change

    def due(self, fail_back_seconds: float | None) -> float:
        """Return when to decide again even if the Lease does not change."""
        names_a_node = self._request_seen.to and self._request_seen.fitness is None
        given_up_at = self._request_seen_at + MOVE_SECONDS if names_a_node else math.inf
        wanted = self._wanted_since + (fail_back_seconds if fail_back_seconds is not None else math.inf)
        return min(given_up_at, wanted, self._retry_at)

    def _changes_as_holder(self, request: MoveRequest, now: float, fitness: int) -> Mapping[str, str | None]:
        """Ask for a fitter successor while this node is unfit, and remove requests that are obsolete."""
        needed = max(fitness + 1, FitnessScale.SERVES_NONE) if fitness < FitnessScale.SERVES_ALL else None
        if request.fitness is None and request.to:
            is_over = request.to == self._node or (not request.is_ready and now - self._request_seen_at >= MOVE_SECONDS)
            return REMOVE_REQUEST if is_over and request.to != self.to else {}
        if request.fitness == needed or (needed is None and not request.to):
            return {}
        if needed is None:
            return REMOVE_REQUEST
        due = max(self._was_successor_at + UNFIT_MOVE_SECONDS, self._written_at + REWRITE_SECONDS)
        if now < due:
            self._retry_at = due
            return {}
        self._written_at = now  # when this node last made or answered a request that is open to any node
        prefix = _DRAINED_PREFIX if self.is_drained else "*"
        return {TO: f"{prefix}{needed}", SUCCESSOR: None}

    def _changes_as_follower(
        self,
        request: MoveRequest,
        holder: str,
        now: float,
        fitness: int,
        fail_back_seconds: float | None,
        first_seconds: float,
    ) -> Mapping[str, str | None]:
        """Ask for the Lease if a failback is due, or respond to a request that this node matches."""
        if request.successor == self._identity:
            self._was_successor_at = now
        is_fit = fitness > 0
        # A holder that asks for no fitter node can serve everything. A less fit node would have to give the Lease back.
        is_as_fit = fitness >= (
            FitnessScale.SERVES_ALL if request.fitness is None else max(request.fitness - 1, FitnessScale.SERVES_NONE)
        )
        if fail_back_seconds is None or not is_as_fit:
            self._wanted_since = math.inf
        else:
            self._wanted_since = min(self._wanted_since, now)
            is_unanswered = request.fitness is not None and not request.successor
            is_free = (request.to in ("", self._node) or is_unanswered) and request.successor != self._identity
            if is_free and now - self._wanted_since >= fail_back_seconds:
                return {TO: self._node, SUCCESSOR: self._identity}
        if request.to == self._node != holder and is_fit and request.successor != self._identity:
            return {SUCCESSOR: self._identity}
        if (
            request.fitness is None
            or request.successor
            or fitness < max(request.fitness, FitnessScale.SERVES_NONE)
            or holder == self._node
        ):
            return {}
        due = max(self._request_seen_at + first_seconds, self._written_at + REWRITE_SECONDS)
        if now < due:
            self._retry_at = due
            return {}
        self._written_at = now
        return {SUCCESSOR: self._identity}
