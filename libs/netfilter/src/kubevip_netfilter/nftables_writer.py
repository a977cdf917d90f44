"""Writes tables that coexist with an administrator's firewall, which may be saved, flushed and loaded at any time.

`nft list ruleset > FILE` saves every table, and `nft -f FILE` brings back a copy of it: at a reload, or at a boot
without kubevip. So each table gets the chain `original`, which does two things.

**It tells the rules whether they are a copy.** A rule jumps there before it drops or translates a packet. The chain
returns in the table that kubevip wrote, and accepts the packet in a copy:

    set original_STAMP { size 1 }
    chain original { add @original_STAMP { jhash (a constant) } return; accept }

The hash has no explicit seed, so the kernel picks a random seed whenever the rule is loaded, and does not list it. The
first packet stores the hash, which fills the set. A copy contains that element, but computes a different hash, which no
longer fits into the set.

**It tells the writer whether the table is still its own.** The kernel numbers tables and rules as they are made, and
STAMP is new with each table. A load that replaces the table, or adds to it, changes the listing of this chain.

No table has the flag `owner`, although that would keep others out: a saved file with it cannot be loaded while its
owner runs. Standard library only.
"""

from __future__ import annotations

import os
import socket
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import nftables_sets as sets
from kubevip_netfilter import uapi
from kubevip_netfilter.netlink import attributes_of
from kubevip_netfilter.nftables_sets import ORIGINAL, Sizes
from kubevip_netfilter.nftables_socket import NftablesSocket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from typing import Any

#: The maximum number of rules and elements that a check counts, which takes about 5 ms. In larger tables a check only
#: detects that a ruleset was loaded.
MAX_COUNTED = 5000


class WriterSocket(NftablesSocket):
    """The socket of the one process that writes the tables called `table`. It detects changes by other programs."""

    def __init__(self, table: str) -> None:
        super().__init__()
        self.table = table
        self._written: dict[int, str] = {}  # the `_identity` of each family's table
        self._rules: Counter[tuple[int, str]] = Counter()  # by family and chain
        self._intact_generation = 0  # the ruleset's generation at the last successful check

    def install(
        self, families: Sequence[int], changes: Iterable[nft.Change], clearing: Iterable[nft.Change] | None = None
    ) -> None:
        """Replace the tables of these families by new ones, and make `changes` in them, all in one transaction.

        :param clearing: if given, the existing tables are kept, and these changes clear them first.
        :raises OSError: when the kernel refuses.
        """
        stamp = f"{ORIGINAL}_{os.urandom(4).hex()}"
        first = [it for family in families for it in self._replace(family)] if clearing is None else [*clearing]
        for family in families:
            first += self._add_original_chain(family, stamp)
        rules = self._rules
        self._rules = Counter()
        try:
            self.commit([*first, *changes])
        except OSError:
            self._rules = rules
            raise
        _pass_the_output_hook()
        self._written = {family: self._identity(family) for family in families}
        self._intact_generation = 0
        if not all(stamp.encode().hex() in identity for identity in self._written.values()):
            self._written = {}  # another program has replaced them already

    def commit(self, changes: Iterable[nft.Change]) -> None:
        """See `NftablesSocket.commit`."""
        listed = list(changes)
        super().commit(listed)
        for family, kind, _, attributes in listed:
            if kind == nft.NEWRULE:
                self._rules[family, _name(attributes, uapi.NFTA_RULE_CHAIN)] += 1
            elif kind == nft.DELCHAIN:
                del self._rules[family, _name(attributes, uapi.NFTA_CHAIN_NAME)]

    def is_intact(self, sizes: Callable[[], Sizes] = dict) -> bool:
        """Return whether the tables are still as written. This costs one request if the ruleset is unchanged.

        Never waits for another program's transaction.

        :param sizes: returns how many elements the sets should have; sets that it leaves out are not counted.
        :raises OSError: when the kernel refuses.
        """
        generation = self.generation()
        if generation == self._intact_generation:
            return True
        if not self._written or any(self._identity(family) != it for family, it in self._written.items()):
            return False
        wanted = sizes()
        is_small = self._rules.total() + sum(wanted.values()) <= MAX_COUNTED
        # The kernel may list an element twice, or skip one, while it resizes a set.
        if is_small and not any(self._has_expected_counts(wanted) for _ in range(3)):
            return False
        self._intact_generation = generation
        return True

    def describe(self) -> dict[str, object]:
        """Return what the next version needs to `adopt` the tables, JSON-compatible."""
        return {"written": [*self._written.items()], "rules": [(*place, n) for place, n in self._rules.items()]}

    def adopt(self, described: Mapping[str, Any]) -> None:
        """Take over the tables that another process wrote, from the output of its `describe`."""
        self._written = dict(described["written"])
        self._intact_generation = 0
        self._rules = Counter({(family, chain): count for family, chain, count in described["rules"]})

    def _replace(self, family: int) -> list[nft.Change]:
        """Return the changes that replace the table of a family by an empty one."""
        made = nft.Change(family, nft.NEWTABLE, nft.CREATE, nft.text(uapi.NFTA_TABLE_NAME, self.table))
        return [*nft.remove_table(family, self.table), made]

    def _add_original_chain(self, family: int, stamp: str) -> list[nft.Change]:
        """Return the changes that add the chain `original` and its set; see the module's docstring."""
        hashed = nft.expression(
            "hash",
            nft.number(uapi.NFTA_HASH_SREG, uapi.NFT_REG_1),
            nft.number(uapi.NFTA_HASH_DREG, uapi.NFT_REG_1),
            nft.number(uapi.NFTA_HASH_LEN, 4),
            nft.number(uapi.NFTA_HASH_MODULUS, (1 << 31) - 1),
        )
        returns = nft.constant(0) + hashed + sets.change_set(sets.ADD, stamp) + nft.verdict(nft.RETURN)
        return [
            sets.add_set(family, self.table, stamp, nft.TYPE_MARK, 4, sets.DYNAMIC, sets.holding(1)),
            *nft.add_chain(family, self.table, ORIGINAL, (returns, nft.verdict(nft.ACCEPT))),
        ]

    def _identity(self, family: int) -> str:
        """Return a fingerprint of a table: its flags and handle, and the rules of `original`; "" if it is missing."""
        table = self._get(nft.GETTABLE, family, nft.text(uapi.NFTA_TABLE_NAME, self.table))
        if table is None:
            return ""
        rules = self.rules(family, self.table, ORIGINAL)
        return b"".join(
            [
                table[uapi.NFTA_TABLE_FLAGS],
                table.get(uapi.NFTA_TABLE_HANDLE, b""),
                *(rule[uapi.NFTA_RULE_HANDLE] + rule[uapi.NFTA_RULE_EXPRESSIONS] for rule in rules),
            ]
        ).hex()

    def _has_expected_counts(self, sizes: Sizes) -> bool:
        """Return whether the kernel has as many rules as were written, and sets of these sizes."""
        if sum(len(self.rules(family, self.table)) for family in self._written) != self._rules.total():
            return False
        try:
            return all(self.size_of(family, self.table, name) == size for (family, name), size in sizes.items())
        except FileNotFoundError:
            return False


def _name(attributes: bytes, kind: int) -> str:
    return attributes_of(attributes, 0)[kind][:-1].decode()


def _pass_the_output_hook() -> None:
    """Send a first packet through the chain `original`. Otherwise a copy of an unused table would take effect."""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.bind(("127.0.0.1", 0))
        sender.sendto(b"", socket.MSG_DONTWAIT, sender.getsockname())
