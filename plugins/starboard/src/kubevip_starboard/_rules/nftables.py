"""Builds the nftables table that makes address ranges bypass kube-proxy, and the updates to that table.

The table is called `kubevip_pools_INSTANCE`, and belongs to the inet family. It contains:

    set pools4, pools6          the ranges
    chain prerouting, output    NAT chains that run before kube-proxy's. They DNAT a packet for one of the ranges
                                to the destination that it already has.

The kernel applies DNAT only once per connection. It runs all NAT chains in priority order, including those of
iptables, until a chain has set the destination (nf_nat_inet_fn). This no-op DNAT therefore stops kube-proxy from
choosing another destination, in both its iptables mode and its nftables mode. Accepting the packet would not be
enough, because that ends only one chain, and the kernel continues with the next chain.

A saved and restored copy of the table has no effect; see `kubevip_netfilter.nftables_writer`.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import batched
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter.nftables import INET, Change
from kubevip_netfilter.nftables_sets import ACCEPT_IN_A_COPY, add_set
from kubevip_starboard._rules.ranges import intervals_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip_starboard._rules.ranges import Network

#: Just before kube-proxy and `iptables -t nat`, which use the priority "dstnat".
PRIORITY = -105
CHAINS = {"prerouting": 0, "output": 3}
#: For each IP version: the set's name, key size, nft key type, the offset of the destination address in the packet, and
#: the netfilter protocol family.
SETS = {4: ("pools4", 4, nft.TYPE_IPV4, 16, b"\x02"), 6: ("pools6", 16, nft.TYPE_IPV6, 24, b"\x0a")}
#: Set elements per message, because a netlink attribute is limited to 64 KB.
_CHUNK = 500

#: Intervals (first address, last address), by IP version.
Intervals = Mapping[int, frozenset[tuple[int, int]]]
#: An interval boundary in the kernel's format: (first address, False), or (last address + 1, True).
End = tuple[bytes, bool]


def table_name(instance: str) -> str:
    """Return the table name of a kubevip instance."""
    return "kubevip_pools_" + instance.replace("-", "_")


def intervals(networks: Iterable[Network]) -> Intervals:
    """Return the elements of the sets for these networks."""
    listed = list(networks)
    return {version: frozenset(intervals_of(it for it in listed if it.version == version)) for version in SETS}


def install(table: str, wanted: Intervals) -> list[Change]:
    """Return the changes that fill a new table with its sets, its chains and the `wanted` ranges."""
    changes = [add_set(INET, table, pools, kind, size, nft.SET_INTERVAL) for pools, size, kind, _, _ in SETS.values()]
    changes += change(table, {version: frozenset() for version in SETS}, wanted)
    rules = [ACCEPT_IN_A_COPY]
    for pools, size, _, offset, protocol in SETS.values():
        is_kept = nft.meta_is(nft.META_NFPROTO, protocol) + nft.load(nft.NETWORK, offset, size) + nft.is_in(pools)
        rules.append(is_kept + nft.load(nft.NETWORK, offset, size) + nft.destination(protocol[0]))
    for chain, hook in CHAINS.items():
        changes += nft.add_chain(INET, table, chain, rules, nft.hook("nat", hook, PRIORITY))
    return changes


def change(table: str, before: Intervals, after: Intervals) -> list[Change]:
    """Return the changes that update a table's ranges from `before` to `after`, as a minimal diff."""
    changes: list[Change] = []
    for version, (pools, *_) in SETS.items():
        where = nft.text(1, table) + nft.text(2, pools)
        gone = before[version] - after[version]
        new = after[version] - before[version]
        for kind, flags, found in ((nft.DELSETELEM, 0, gone), (nft.NEWSETELEM, nft.CREATE, new)):
            elements = [nft.element(key, is_end=is_end) for key, is_end in ends_of(found, version)]
            for chunk in batched(elements, _CHUNK, strict=False):
                body = where + nft.nested(3, *chunk)
                changes.append(Change(INET, kind, flags, body))
    return changes


def ends_of(found: Iterable[tuple[int, int]], version: int) -> Iterator[End]:
    """Yield the boundaries of intervals, in the format in which the kernel stores them in a set."""
    size = SETS[version][1]
    for first, last in sorted(found):
        yield first.to_bytes(size, "big"), False
        if last + 1 < 1 << 8 * size:  # an interval that includes the highest address has no end element
            yield (last + 1).to_bytes(size, "big"), True


def read_ends(listed: Iterable[bytes]) -> Iterator[End]:
    """Yield the interval boundaries in a result of `NftablesSocket.elements`."""
    return (end for elements in listed for end in nft.ends_of(elements))
