"""The events that the runtime reports while groups of virtual IPs move between nodes.

The tasks of groups and addresses send these events to the core's own loggers (`_daemon/events`), which turn them into
log lines and into the events that plugins see. The events are tuples, because a large failover reports thousands of
them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip._contract.tenure import Cause


class HolderChanged(NamedTuple):
    """The holder of a group has changed; `holder` is None if this node knows of no holder."""

    group: str
    holder: str | None
    explain: Callable[[], str]
    """Returns why no holder is known."""
    cause: Cause | None = None
    withdraws_when_unfit: bool = False
    """Whether the group has `whenUnfit: withdraw`, so that a failed health check ends a candidacy."""
    is_lost: bool = False
    """Whether this node held the group until now, and did not mean to give it away."""
    why_not_candidate: str = ""
    """Why this node has ended its candidacy, if it has."""


class LeadershipEnded(NamedTuple):
    """This node no longer leads a group; `own_fault` is why it is less fit, if it is and is not drained."""

    group: str
    own_fault: str
    cause: Cause | None = None
    """Set if this node gave the group away on purpose."""


class CandidacyEnded(NamedTuple):
    """This node no longer takes part in the election of a group."""

    group: str


class AddressAnnounced(NamedTuple):
    """An address of a group is up on this node; `outage_ms` has the phases of its outage, if there was one."""

    group: str
    outage_ms: tuple[float, ...]
    was_frozen: bool = False
    """Whether the outage began while this node was frozen, so that its length is unknown."""


class GroupQueued(NamedTuple):
    """On a node with many groups, the addresses of one group are about to be assigned, or silenced."""

    group: str
    is_taking: bool
    """True if the addresses come to this node, False if they leave it."""


class BatchMoved(NamedTuple):
    """Some addresses were assigned, or silenced, between `began` and now."""

    addresses: int
    began: float
    is_taking: bool
    """True if the addresses came to this node, False if they left it."""


MoveEvent = HolderChanged | LeadershipEnded | CandidacyEnded | AddressAnnounced | GroupQueued | BatchMoved


class MoveObserver(Protocol):
    """Receives the events of this module."""

    def notify(self, event: MoveEvent) -> None:
        """Receive `event`. Must not block or raise."""
