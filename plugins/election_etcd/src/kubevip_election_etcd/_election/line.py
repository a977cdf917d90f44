"""The candidates of one group, in the order in which they came. The first one holds the group."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import frozen

from kubevip_election_etcd._client.values import KeyValue
from kubevip_election_etcd._election.keys import DRAINED_SUFFIX, read_value

#: A node that is less fit than this cannot hold all of a group; see `kubevip.abc.SupportsFitness`.
_HOLDS_ALL = 50


@frozen(kw_only=True)
class Candidate:
    """A key that stands for a node. `created` is the revision at which it was made, which is its place in line."""

    key: bytes
    node: str
    fitness: int
    created: int
    is_drained: bool = False

    @classmethod
    def of(cls, found: KeyValue) -> Candidate:
        """Read a candidate from its key."""
        node, fitness = read_value(found.value)
        is_drained = found.value.endswith(DRAINED_SUFFIX)
        return cls(key=found.key, node=node, fitness=fitness, created=found.created, is_drained=is_drained)

    @property
    def grade(self) -> int:
        """How much of the group the candidate would serve: from 0 for nothing to 50 for all."""
        return min(self.fitness, _HOLDS_ALL)


class Line:
    """The candidates for a group, in order.

    No candidate can get ahead: a new key has a higher revision than all before it. So the first one stays first, even
    if it misses later changes, until its key is deleted.
    """

    def __init__(self) -> None:
        self.by_key: dict[bytes, Candidate] = {}

    def __iter__(self) -> Iterator[Candidate]:
        return iter(sorted(self.by_key.values(), key=lambda one: (one.created, one.key)))

    def __len__(self) -> int:
        return len(self.by_key)

    @property
    def first(self) -> Candidate | None:
        """The candidate that holds the group, or will as soon as it knows."""
        return next(iter(self), None)

    @property
    def has_spare(self) -> bool:
        """Whether another node that is fit stands behind the first one."""
        first = self.first
        return first is not None and any(it.fitness > 0 and it.node != first.node for it in self.by_key.values())

    def behind(self, candidate: Candidate) -> tuple[Candidate, ...]:
        """Return the candidates that came after `candidate`, the next one first."""
        everybody = tuple(self)
        return everybody[everybody.index(candidate) + 1 :]
