"""Holds the facts about the members that come from a Kubernetes API server, through the group file."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen


@frozen(kw_only=True)
class RecordedVoters:
    """The voters in the record on the API server, and the index of the log entry that set them."""

    index: int
    names: frozenset[str]


@frozen(kw_only=True)
class ApiLease:
    """The condition under which this member may give promises, if other nodes may replace it without a quorum.

    It may do so for `contact_seconds` after each contact with `partner`, and until `until` on the member's clock.
    """

    partner: str
    contact_seconds: float
    until: float


@frozen(kw_only=True)
class ClusterView:
    """The facts by which the leader chooses the voters. All are empty outside Kubernetes.

    `deleted` nodes are deleted or out of service. `draining` nodes are cordoned, or about to be deleted. `created` has
    the time at which each Node was created, as text that sorts by time. `recorded` is None if nobody keeps a record.
    `presumed_off` are missing voters of which the API server has no sign of life either; it is empty while that server
    is unreachable. For `departure_revision`, see `Offers`. `expects_return` means that an earlier voter may come back.
    """

    deleted: frozenset[str] = frozenset()
    draining: frozenset[str] = frozenset()
    created: Mapping[str, str] = field(factory=dict[str, str])
    recorded: RecordedVoters | None = None
    lease: ApiLease | None = None
    expects_return: bool = False
    presumed_off: frozenset[str] = frozenset()
    departure_revision: int = 0
