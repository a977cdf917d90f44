"""The in-memory state of a member that the next version of kubevip needs in order to continue as the same member.

The previous version creates it at the last moment of an upgrade. Both versions run in the same process, one after the
other, so the peers see only a pause. Times are readings of the node's clock.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen

from kubevip_election_raft._consensus.values.addresses import Line
from kubevip_election_raft._consensus.values.entries import COUNT, Grant, Process
from kubevip_election_raft._consensus.values.messages import Offers


@frozen(kw_only=True)
class Promised:
    """A promise that this member gave as a voter. If `until` is None, it was released, and is not given again."""

    group: str
    to: Process
    grant: Grant
    until: float | None


@frozen(kw_only=True)
class Continuation:
    """The state of one member between two versions.

    - `commit`: its commit index.
    - `round`: the last round in which it requested promises.
    - `silent_until`: it gives no vote and no promise before this time.
    - `held_until`: when its leases end, unless they are renewed.
    - `promise_seconds`: the length of the promises that it requests, so that it does not count as dead meanwhile.
    - `released`: for each group, the newest grant that it has released.
    - `usable`: the addresses that it may have up, with their groups.
    - `covered`: the addresses that its promises cover.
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
    usable: tuple[Line, ...] = ()
    covered: tuple[Line, ...] = ()
