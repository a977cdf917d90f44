"""Tracks which addresses one voter's promises cover, so that no address is promised to two processes.

The rule: the promise of a group covers the addresses that its holder lists for that group, except those that a running
promise to another process covers. The voter *withholds* those, and says so in its response.

For example, n1 holds `web` with 10.0.0.5, and n2 has a configuration in which that group is called `www`. The voter
promises `www` to n2, and withholds 10.0.0.5 until its promise of `web` ends, or until n1 stops listing the address.

An address stays with its group, and so ends with the group's promise. A failover between members with the same
configuration therefore changes nothing here.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Set

from attrs import frozen

from kubevip_election_raft._consensus.values.addresses import NO_ADDRESSES, AddressMap
from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.messages import PromiseRequest


@frozen(eq=False)
class Listing:
    """The addresses in the newest request of a process; see `PromiseRequest`."""

    process: Process
    addresses: AddressMap
    omitted: AddressMap


class Coverage:
    """The addresses of the newest promise for each group, and the addresses that each member lists."""

    def __init__(self) -> None:
        self.listings: dict[str, Listing] = {}  # by member name
        self.by_group: dict[str, set[str]] = {}  # has only the groups for which their last holder listed addresses
        self._group_of: dict[str, str] = {}  # the inverse of `by_group`

    def read_listing(self, process: Process, request: PromiseRequest) -> Listing:
        """Return the addresses in a request; the same object as for the previous request if they are unchanged."""
        before = self.listings.get(process.name) or Listing(process, AddressMap(), AddressMap())
        addresses = before.addresses.update(request.addresses)
        omitted = before.omitted.update(request.omitted)
        is_same_process = before.process is process or before.process == process
        is_same = is_same_process and addresses is before.addresses and omitted is before.omitted
        listing = before if is_same else Listing(process, addresses, omitted)
        self.listings[process.name] = listing
        return listing

    def keep_listings(self, names: Collection[str]) -> None:
        """Forget the addresses of all members but `names`."""
        self.listings = {name: listing for name, listing in self.listings.items() if name in names}

    def cover(self, groups: Iterable[str], listing: Listing, is_taken: Callable[[str], bool]) -> dict[str, set[str]]:
        """Let the promises for `groups` cover exactly the requested addresses that are free. Return the withheld ones.

        :param is_taken: returns whether a group is promised to another process.
        """
        withheld = dict[str, set[str]]()
        omitted = listing.omitted.by_group
        for group in groups:
            requested: Set[str] = listing.addresses[group]
            if not requested:
                self.forget_group(group)
                continue
            if group in omitted:
                requested -= omitted[group]
            if self.by_group.get(group) != requested:
                withheld[group] = self._cover_group(group, requested, is_taken)
        return withheld

    def find_groups(self, addresses: Iterable[str]) -> set[str]:
        """Return the groups whose promises cover these addresses."""
        return {self._group_of[address] for address in addresses}

    def _cover_group(self, group: str, requested: Set[str], is_taken: Callable[[str], bool]) -> set[str]:
        covered = self.by_group.setdefault(group, set())
        for address in covered - requested:  # a holder stops requesting an address only after it has withdrawn it
            covered.remove(address)
            del self._group_of[address]
        withheld = set[str]()
        for address in requested - covered:
            other = self._group_of.get(address)
            if other is not None and is_taken(other):
                withheld.add(address)
                continue
            if other is not None:
                self.by_group[other].remove(address)
            covered.add(address)
            self._group_of[address] = group
        return withheld

    def forget_group(self, group: str) -> None:
        """Let the promise for `group` cover no address."""
        for address in self.by_group.pop(group, NO_ADDRESSES):
            del self._group_of[address]

    def resume(self, covered: Mapping[str, frozenset[str]]) -> None:
        """Take over the covered addresses of the previous version."""
        for group, addresses in covered.items():
            self._cover_group(group, addresses, is_taken=lambda _: False)
