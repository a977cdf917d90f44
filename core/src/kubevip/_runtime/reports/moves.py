"""The events that the runtime reports while groups of virtual IPs move between nodes.

`HolderState` gets `Elected`, and emits `Move` and `Vacancy`. The daemon turns those, and each `MoveEvent`, into log
lines and into the events that plugins see. All are tuples, because a large failover reports thousands of them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip._contract.tenure import Cause


class Loss(NamedTuple):
    """How this node's leadership of a group has ended. Most elections tell the cause only to the next holder."""

    is_planned: bool = False
    own_fault: str = ""
    """Why this node is less fit, if it is and is not drained."""
    cause: Cause | None = None
    """Set if this node gave the group away on purpose."""
    why_not_candidate: str = ""
    """Why this node has ended its candidacy, if it has."""


class Elected(NamedTuple):
    """The election names a holder for a group, or none."""

    holder: str | None
    explain: Callable[[], str]
    """Returns why no holder is known."""
    cause: Cause | None = None
    withdraws_when_unfit: bool = False
    """Whether the group has `whenUnfit: withdraw`, so that a failed health check ends a candidacy."""
    loss: Loss | None = None
    """Set if this node led the group until now."""


class Change(NamedTuple):
    """A change of holder, equal for all groups that move together. `previous` and `cause` are None if unknown."""

    previous: str | None
    holder: str
    cause: Cause | None

    @property
    def is_planned(self) -> bool:
        """Whether the cause is known to be no fault."""
        return self.cause is not None and self.cause.is_planned


class Move(NamedTuple):
    """A group got a holder at the time `at`."""

    group: str
    change: Change
    at: float
    own_fault: str = ""
    """Why this node was less fit, if it is the previous holder."""
    outage_ms: tuple[float, ...] = ()
    """The phases of the longest outage of the group's addresses, if this node is the new holder."""
    was_frozen: bool = False
    """Whether an outage began while this node was frozen, so that the longest is unknown."""


class Vacancy(NamedTuple):
    """A group has been without a holder. `holder` has it now, if any node is known to."""

    group: str
    holder: str | None
    is_lost: bool = False
    """Whether this node held the group, and did not mean to give it away."""
    reason: str = ""
    seconds: int | None = None
    """How long the group had no holder, if this record ends an earlier one."""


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


MoveEvent = GroupQueued | BatchMoved


class MoveObserver(Protocol):
    """Receives each `MoveEvent`."""

    def notify(self, event: MoveEvent) -> None:
        """Receive `event`. Must not block or raise."""
