"""The queue of the nodes that are candidates for a group of virtual IPs. The first candidate holds the group.

Each candidate has one key in etcd, and the queue is the local copy of those keys, oldest first. A key's value gives the
node's name and its fitness.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import frozen

from kubevip import FitnessScale
from kubevip_election_etcd._client.values import KeyValue
from kubevip_election_etcd._election.keys import DRAINED_SUFFIXES, read_value


@frozen(kw_only=True)
class Candidate:
    """A node's entry in the queue. `created` is its key's create revision, which sets its position."""

    key: bytes
    node: str
    fitness: int
    created: int
    is_drained: bool = False

    @classmethod
    def of(cls, found: KeyValue) -> Candidate:
        """Read a candidate from its key."""
        node, fitness = read_value(found.value)
        is_drained = found.value.endswith(DRAINED_SUFFIXES)
        return cls(key=found.key, node=node, fitness=fitness, created=found.created, is_drained=is_drained)

    @property
    def coverage(self) -> int:
        """How much of the group the candidate can serve, from 0 (nothing) to 50 (everything)."""
        return min(self.fitness, FitnessScale.SERVES_ALL)


class CandidateQueue:
    """The queue of a group's candidates, ordered by create revision.

    A new key has a higher revision than all existing keys, so candidates never overtake each other. The first candidate
    stays first until its key is deleted, even if it misses later watch events.
    """

    def __init__(self) -> None:
        self.by_key: dict[bytes, Candidate] = {}

    def __iter__(self) -> Iterator[Candidate]:
        return iter(sorted(self.by_key.values(), key=lambda one: (one.created, one.key)))

    def __len__(self) -> int:
        return len(self.by_key)

    @property
    def first(self) -> Candidate | None:
        """The candidate that holds the group, or will hold it once it sees that it is first."""
        return next(iter(self), None)

    @property
    def has_spare(self) -> bool:
        """Whether another fit node is in the queue, so that a failover is possible."""
        first = self.first
        return first is not None and any(it.fitness > 0 and it.node != first.node for it in self.by_key.values())

    def behind(self, candidate: Candidate) -> tuple[Candidate, ...]:
        """Return the candidates that are queued behind `candidate`, in order."""
        candidates = tuple(self)
        return candidates[candidates.index(candidate) + 1 :]
