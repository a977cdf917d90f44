"""The values that `holder_side` keeps of the groups that it holds or asks for, and of each voter."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from itertools import groupby

from attrs import define, evolve, field, frozen

from kubevip_election_raft._consensus.values.messages import Claim, Grant
from kubevip_election_raft._consensus.values.ready import Holding, Lease, Takeover


@define(kw_only=True, eq=False)
class Lot:
    """Groups that this process holds or asks for, and that have fared alike since one decision placed them here.

    `first_round`: the first round that asked for the lot; answers to earlier rounds do not count for it. `promised`: by
    voter, until when it has promised the lot, as far as its newest answer does not say it. `tenure` is 0 while not
    held. `was_held`: its addresses may be up, until the owner releases it. `is_leaving`: another process is to hold it;
    this one asks for it no more, and withdraws its addresses. `kept_until`: the end of the lease that was held when the
    list of voters changed.
    """

    claims: dict[str, Claim]  # by group
    grant: Grant
    takeover: Takeover
    is_committed: bool
    first_round: float
    promised: dict[str, float] = field(factory=dict[str, float])
    tenure: int = 0
    was_held: bool = False
    is_leaving: bool = False
    kept_until: float = -math.inf


class Lots:
    """All lots of a holder. The lots in `apart` are judged one by one; the others share one lease, or leave."""

    def __init__(self) -> None:
        self.by_group: dict[str, Lot] = {}
        self.apart: dict[Lot, None] = {}

    def list_all(self) -> list[Lot]:
        """Return each lot once."""
        return [*dict.fromkeys(self.by_group.values())]

    def add(self, lot: Lot) -> None:
        """Add a lot of groups that are in no other one."""
        self.by_group |= dict.fromkeys(lot.claims, lot)
        self.apart[lot] = None

    def remove(self, lot: Lot) -> None:
        """Forget a lot with all its groups."""
        for group in lot.claims:
            del self.by_group[group]
        self.apart.pop(lot, None)

    def select(self, groups: Iterable[str]) -> list[Lot]:
        """Return lots that consist of exactly the claimed ones of `groups`; a lot with others, too, is split."""
        parts: dict[Lot, dict[str, None]] = {}
        for lot, run in groupby(groups, self.by_group.get):
            if lot is not None:
                parts.setdefault(lot, {}).update(dict.fromkeys(run))
        return [lot if len(part) == len(lot.claims) else self._split(lot, part) for lot, part in parts.items()]

    def set_all_apart(self) -> None:
        """Set every lot apart, so that each is judged by itself."""
        self.apart |= dict.fromkeys(self.by_group.values())

    def _split(self, lot: Lot, groups: Iterable[str]) -> Lot:
        new = evolve(lot, claims={group: lot.claims.pop(group) for group in groups}, promised=dict(lot.promised))
        self.add(new)
        return new


@frozen
class Answer:
    """The newest answer of a voter: to which round, until when it has promised, and which groups it refused."""

    round: int
    until: float
    refused: frozenset[str]


def describe_holdings(
    lot: Lot, until: float, shown: Mapping[str, Holding], lease: Lease | None = None
) -> dict[str, Holding]:
    """Return one holding for all groups of a lot; nothing if `shown` has the same already.

    :param lease: the lease that the lot shares with others; None: it has its own, until `until`.
    """
    before = shown.get(next(iter(lot.claims)))
    if before is not None and (lot.grant, lot.tenure, lot.takeover) == (before.grant, before.tenure, before.takeover):
        is_same = before.until == until and not before.lease.is_shared if lease is None else before.lease is lease
        if is_same:
            return {}
    holding = Holding(grant=lot.grant, lease=lease or Lease(until=until), tenure=lot.tenure, takeover=lot.takeover)
    return dict.fromkeys(lot.claims, holding)
