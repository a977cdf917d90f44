"""Tracks which addresses of its groups a holder requests, and which of them it may use.

An address of this member's configuration is in one of three states:

| state   | meaning                                                         | leaves the state when                    |
|---------|-----------------------------------------------------------------|------------------------------------------|
| omitted | The leader has given it to another group. It is not requested.  | the leader decides otherwise             |
| waiting | It is requested, but the lease of its group does not cover it.  | a quorum has promised it                 |
| usable  | Any lease of its group covers it.                               | it leaves the configuration              |

An address waits if it is added to a group that is already requested, or if a voter withholds it before the group is
held. Every other address is usable from the start, so an ordinary failover needs no work here. If a voter withholds a
usable address of a held group, `holder_side` counts that as a refusal of the whole group.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping

from kubevip_election_raft._consensus.values.addresses import (
    NO_ADDRESSES,
    AddressMap,
    Line,
    write_lines,
    write_sorted_lines,
)
from kubevip_election_raft._consensus.values.ready import UsableAddresses


class OwnAddresses:
    """The addresses of one process. `usable` is the result, and is replaced when it changes."""

    def __init__(self) -> None:
        self.listed = AddressMap()  # as this member's configuration groups them
        self.decided = AddressMap()  # the leader's choice of a group for each disputed address
        self.omitted: tuple[Line, ...] = ()
        self.usable = UsableAddresses()
        self.waiting: dict[str, dict[str, int]] = {}  # by group and address, the first round that can promise it
        self._requested: Mapping[str, frozenset[str]] = {}

    def set_listed(self, by_group: Mapping[str, Collection[str]]) -> bool:
        """Record this member's addresses, and return whether they have changed. Call `update_requested` then."""
        before = self.listed
        self.listed = before.update(write_lines(_in_one_group_each(by_group, before)))
        return self.listed is not before

    def set_decided(self, lines: tuple[Line, ...]) -> bool:
        """Record the leader's decisions, and return whether they have changed. Call `update_requested` then."""
        before = self.decided
        self.decided = before.update(lines)
        return self.decided is not before

    def update_requested(self, claimed: Container[str], next_round: int) -> list[str]:
        """Recompute the requested addresses. Return the groups that lose a usable address to another group.

        :param claimed: the groups that earlier rounds have requested. The responses to those rounds do not cover a new
            address.
        """
        omitted = self._find_omitted()
        losing = [group for group in omitted if not omitted[group].isdisjoint(self.usable.of(group))]
        requested = {**self.listed.by_group, **{group: self.listed[group] - omitted[group] for group in omitted}}
        for group, addresses in requested.items():
            before = self._requested.get(group, NO_ADDRESSES)
            if group in claimed and addresses is not before and not addresses <= before:
                self.waiting.setdefault(group, {}).update(dict.fromkeys(addresses - before, next_round))
        for group, waiting in tuple(self.waiting.items()):
            self._stop_waiting(group, waiting.keys() - requested.get(group, NO_ADDRESSES))
        self._requested = requested
        self.omitted = write_sorted_lines(omitted)
        self._update_usable()
        return losing

    def _find_omitted(self) -> dict[str, frozenset[str]]:
        disputed = NO_ADDRESSES.union(*self.decided.by_group.values())
        if not disputed:
            return {}
        omitted = {group: (own & disputed) - self.decided[group] for group, own in self.listed.by_group.items()}
        return {group: addresses for group, addresses in omitted.items() if addresses}

    def postpone(self, group: str, addresses: Iterable[str], round_: int) -> None:
        """Let usable addresses of a group wait, because a voter has withheld them in `round_`."""
        self.waiting.setdefault(group, {}).update(dict.fromkeys(addresses, round_))
        self._update_usable()

    def accept(self, by_group: Mapping[str, Iterable[str]]) -> None:
        """Make waiting addresses usable."""
        for group, addresses in by_group.items():
            self._stop_waiting(group, addresses)
        self._update_usable()

    def _stop_waiting(self, group: str, addresses: Iterable[str]) -> None:
        for address in tuple(addresses):
            del self.waiting[group][address]
        if not self.waiting[group]:
            del self.waiting[group]

    def _update_usable(self) -> None:
        by_group = dict(self._requested)
        for group, waiting in self.waiting.items():
            by_group[group] = by_group[group].difference(waiting)
        served_as = {
            group: self.decided.find_group(min(self.listed[group])) or group
            for group, requested in self._requested.items()
            if not requested
        }
        self.usable = UsableAddresses(by_group=by_group, served_as=served_as)


def _in_one_group_each(by_group: Mapping[str, Collection[str]], before: AddressMap) -> Mapping[str, Collection[str]]:
    """Leave an address that is in two groups only in the group that had it before, where it may still be up.

    That happens for a moment when one edit exchanges the addresses of two virtual IPs.
    """
    if len(NO_ADDRESSES.union(*by_group.values())) == sum(map(len, by_group.values())):
        return by_group
    group_of = {address: group for group, addresses in by_group.items() for address in addresses}
    group_of |= {address: group for group, addresses in by_group.items() for address in before[group] & {*addresses}}
    return {
        group: [address for address in addresses if group_of[address] == group] for group, addresses in by_group.items()
    }
