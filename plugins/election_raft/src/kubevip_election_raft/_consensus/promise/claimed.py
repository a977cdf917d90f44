"""The records that `holder_side` keeps about the groups of virtual IPs that this process holds or requests.

A *claim* asks the raft voters to promise one group to this process. A *round* is one numbered request to all voters.

Groups in the same state share one record. For example, a log entry that assigns 200 groups here creates one `ClaimSet`.
If a voter then refuses three of them, `ClaimSets.select` splits these three off into a set of their own.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable, Mapping
from itertools import groupby

from attrs import define, evolve, field

from kubevip_election_raft._consensus.values.messages import Claim, Grant
from kubevip_election_raft._consensus.values.ready import Failover, Holding, Lease


class ClaimState(enum.Enum):
    """The state of a claim set. A set ends in any state when the holder releases it.

    | state    | requested | addresses | next state                                                   |
    |----------|-----------|-----------|--------------------------------------------------------------|
    | PROPOSED | yes       | down      | WAITING when its log entry is committed                      |
    | WAITING  | yes       | down      | HELD when a quorum has promised it                           |
    | HELD     | yes       | up        | EXPIRED when its lease ends; LEAVING when placed elsewhere   |
    | EXPIRED  | yes       | may be up | HELD, in a new tenure; LEAVING when placed elsewhere         |
    | LEAVING  | no        | may be up | none: it is released once the addresses are withdrawn        |

    A WAITING set that is placed elsewhere has nothing to withdraw, and is released at once.
    """

    PROPOSED = enum.auto()
    WAITING = enum.auto()
    HELD = enum.auto()
    EXPIRED = enum.auto()
    LEAVING = enum.auto()

    @property
    def may_be_up(self) -> bool:
        """Whether this process may have assigned the addresses."""
        return self not in (ClaimState.PROPOSED, ClaimState.WAITING)

    @property
    def lacks_lease(self) -> bool:
        """Whether this process requests the set, but does not hold it."""
        return self not in (ClaimState.HELD, ClaimState.LEAVING)


@define(kw_only=True, eq=False)
class ClaimSet:
    """Groups that one log entry placed on this process, and that have been in the same state ever since.

    - `first_round`: the first round that requested the set.
    - `promised`: for each voter, the end of a promise that the voter's newest response does not cover.
    - `kept_until`: the end of the lease that the set had when the list of voters last changed.
    - `tenure`: the number of the set's newest tenure.
    """

    claims: dict[str, Claim]  # by group
    grant: Grant
    failover: Failover
    state: ClaimState
    first_round: int
    promised: dict[str, float] = field(factory=dict[str, float])
    kept_until: float = -math.inf
    tenure: int = 0

    def was_requested_in(self, round_: int) -> bool:
        """Return whether a response to that round counts for the set.

        A response names only the groups that it refuses, so it would seem to promise a group that was never requested.
        """
        return self.state is not ClaimState.LEAVING and round_ >= self.first_round

    @property
    def has_earlier_promises(self) -> bool:
        """Whether the set's lease may rest on more than the newest responses."""
        return bool(self.promised) or self.kept_until > -math.inf

    def forget_earlier_promises(self) -> None:
        """Let the set's lease rest on the newest responses alone."""
        self.promised = {}
        self.kept_until = -math.inf


class ClaimSets:
    """All claim sets of a holder.

    The sets in `separate` are evaluated individually. All other sets share one lease, or are leaving.
    """

    def __init__(self) -> None:
        self.by_group: dict[str, ClaimSet] = {}
        self.separate: dict[ClaimSet, None] = {}

    def list_all(self) -> list[ClaimSet]:
        """Return each claim set once."""
        return [*dict.fromkeys(self.by_group.values())]

    def add(self, claim_set: ClaimSet) -> None:
        """Add a claim set. Its groups must not be in any other set."""
        self.by_group |= dict.fromkeys(claim_set.claims, claim_set)
        self.separate[claim_set] = None

    def remove(self, claim_set: ClaimSet) -> None:
        """Forget a claim set with all its groups."""
        for group in claim_set.claims:
            del self.by_group[group]
        self.separate.pop(claim_set, None)

    def select(self, groups: Iterable[str]) -> list[ClaimSet]:
        """Return claim sets that contain exactly those `groups` that are claimed. Split sets where necessary."""
        parts: dict[ClaimSet, dict[str, None]] = {}
        for claim_set, run in groupby(groups, self.by_group.get):
            if claim_set is not None:
                parts.setdefault(claim_set, {}).update(dict.fromkeys(run))
        return [
            claim_set if len(part) == len(claim_set.claims) else self._split(claim_set, part)
            for claim_set, part in parts.items()
        ]

    def separate_all(self) -> None:
        """Mark every claim set for individual evaluation."""
        self.separate |= dict.fromkeys(self.by_group.values())

    def _split(self, claim_set: ClaimSet, groups: Iterable[str]) -> ClaimSet:
        new = evolve(
            claim_set,
            claims={group: claim_set.claims.pop(group) for group in groups},
            promised=dict(claim_set.promised),
        )
        self.add(new)
        return new


def describe_holdings(
    claim_set: ClaimSet, until: float, shown: Mapping[str, Holding], lease: Lease | None = None
) -> dict[str, Holding]:
    """Return the holding for each group of a claim set, or nothing if `shown` is already up to date.

    :param lease: the shared lease, or None if the set has its own lease, which ends at `until`.
    """
    before = shown.get(next(iter(claim_set.claims)))
    if before is not None and (claim_set.grant, claim_set.tenure, claim_set.failover) == (
        before.grant,
        before.tenure,
        before.failover,
    ):
        is_same = before.until == until and not before.lease.is_shared if lease is None else before.lease is lease
        if is_same:
            return {}
    holding = Holding(
        grant=claim_set.grant, lease=lease or Lease(until=until), tenure=claim_set.tenure, failover=claim_set.failover
    )
    return dict.fromkeys(claim_set.claims, holding)
