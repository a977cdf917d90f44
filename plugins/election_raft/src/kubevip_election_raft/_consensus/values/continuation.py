"""The member's unsaved state that others count on: with it the next version of kubevip goes on as that member.

It is made in the last moment of the previous version, and both run in the same process, one after the other. So to all
others nothing happened but a pause. Times are readings of the clock that the node is given.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen

from kubevip_election_raft._consensus.values.entries import COUNT, Grant, Process
from kubevip_election_raft._consensus.values.messages import Offers


@frozen(kw_only=True)
class Promised:
    """A promise that this member gave as a voter; `until` None: it was released, and is not given again."""

    group: str
    to: Process
    grant: Grant
    until: float | None


@frozen(kw_only=True)
class Continuation:
    """One member between two versions.

    `commit`: up to where its log is agreed on. `round`: the last one in which it asked for promises. `silent_until`:
    before that it gives no vote and no promise. `held_until`: until when it holds its groups, if it asks no more.
    `promise_seconds`: for how long it asks others to promise, so that nobody takes it for dead.
    `released`: by group, the newest grant under which it gave the group back.
    """

    process: Process
    commit: int = field(validator=COUNT)
    round: int = field(validator=COUNT)
    silent_until: float
    held_until: float
    promise_seconds: float
    offers: Offers
    released: Mapping[str, Grant]
    promised: tuple[Promised, ...]
