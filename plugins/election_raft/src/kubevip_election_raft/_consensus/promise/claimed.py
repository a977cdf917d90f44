"""The records that `holder_side` keeps about the groups of virtual IPs that this process holds or requests.

A *claim* asks the raft voters to promise one group to this process. A *round* is one numbered request to all voters.

Groups in the same state share one record. For example, a log entry that assigns 200 groups here creates one `ClaimSet`.
If a voter then refuses three of them, `ClaimSets.select` splits these three off into a set of their own.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from itertools import groupby

from attrs import define, evolve, field

from kubevip_election_raft._consensus.values.messages import Claim, Grant
from kubevip_election_raft._consensus.values.ready import Failover, Holding, Lease


@define(kw_only=True, eq=False)
class ClaimSet:
    """Groups that one log entry placed on this process, and that have been in the same state ever since.

    - `first_round`: the first round that requested the set. Responses to earlier rounds do not count for it.
    - `promised`: for each voter, the end of a promise that the voter's newest response does not cover.
    - `tenure`: 0 while the set is not held.
    - `was_held`: the addresses may be up, until the caller releases the set.
    - `is_leaving`: the set was placed elsewhere. This process stops requesting it, and withdraws the addresses.
    - `kept_until`: the end of the lease that the set had when the list of voters changed.
    """

    claims: dict[str, Claim]  # by group
    grant: Grant
    failover: Failover
    is_committed: bool
    first_round: float
    promised: dict[str, float] = field(factory=dict[str, float])
    tenure: int = 0
    was_held: bool = False
    is_leaving: bool = False
    kept_until: float = -math.inf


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
