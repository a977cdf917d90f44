"""Reads the firewall rules from nf_tables, and traces a simulated packet through the chains.

This module reads only the rules of chains that the packet reaches, and looks up single set elements instead of listing
a set. Tens of thousands of kube-proxy rules, or a long blocklist, therefore do not slow it down.
"""

from __future__ import annotations

import struct
from functools import cache, partial
from typing import TYPE_CHECKING, NamedTuple

from kubevip_commands._firewall.expressions import (
    ACCEPT,
    CONTINUE,
    DROP,
    GOTO,
    JUMP,
    QUEUE,
    Expression,
    Rule,
    read_name,
)
from kubevip_netfilter import nftables as nft
from kubevip_netfilter.netlink import attribute, attributes_of, each_attribute

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_commands._firewall.expressions import Bytes, Match, Packet
    from kubevip_netfilter.netlink_socket import NetlinkSocket

FAMILIES = {1: "inet", 2: "ip", 10: "ip6"}  # NFPROTO_*
_GETRULE = 7
_GETSET = 10
_PREROUTING = 0
_INPUT = 1
_DORMANT = 1  # NFT_TABLE_F_DORMANT: the table is disabled


class Chain(NamedTuple):
    """Identifies an nf_tables chain. `family` is a key of FAMILIES."""

    family: int
    table: str
    name: str

    def __str__(self) -> str:
        """Format the chain as nft does, such as "inet filter input"."""
        return f"{FAMILIES[self.family]} {self.table} {self.name}"


class Way(NamedTuple):
    """The possible outcomes for a packet in a chain.

    `accepted_by` has the chain name and position of each rule that may accept the packet. `may_return` says whether the
    packet may leave the chain without a verdict. `passed` has the names of the chains that the packet may visit, in
    order.
    """

    accepted_by: frozenset[tuple[str, int]]
    may_return: bool
    passed: tuple[str, ...]


class Ruleset:
    """The machine's firewall rules, without kubevip's own tables.

    The methods block, and raise OSError if the kernel rejects a request.

    :param netlink: a socket of the protocol NETLINK_NETFILTER.
    """

    def __init__(self, netlink: NetlinkSocket) -> None:
        self._netlink = netlink
        self._rules = cache(self._read_rules)
        self._key_length = cache(self._read_key_length)
        self.chains: set[Chain] = set()
        self._entries: dict[Chain, tuple[int, int]] = {}  # the base chains, each with its hook and policy
        for family in FAMILIES:
            self._read_chains(family)

    def entries_for(self, packet: Packet) -> list[Chain]:
        """Return the base chains that an incoming packet traverses. The packet is dropped if any of them drops it."""
        other = "ip6" if packet.destination.version == 4 else "ip"
        # Skip prerouting for a packet after DNAT, because the packet had another destination there.
        hooks = (_INPUT,) if packet.is_translated else (_PREROUTING, _INPUT)
        return [it for it, (hook, _) in self._entries.items() if FAMILIES[it.family] != other and hook in hooks]

    def follow(self, packet: Packet, entry: Chain) -> Way:
        """Trace `packet` through the base chain `entry`. The chain's policy is reported as a rule at position -1."""
        way = self._follow(packet, entry, {})
        if way.may_return and self._entries[entry][1] == ACCEPT:
            return way._replace(accepted_by=way.accepted_by | {(entry.name, -1)})
        return way

    def _follow(self, packet: Packet, chain: Chain, known: dict[str, Way]) -> Way:
        """Trace `packet` through `chain`, and follow both branches of each rule whose match is uncertain.

        The recursion ends, because the kernel does not allow loops between chains. `known` caches the results by chain.
        """
        accepted_by = set[tuple[str, int]]()
        passed = {chain.name: None}
        may_return = False
        for position, expressions in enumerate(self._rules(chain)):
            (code, target), is_certain = Rule(packet, partial(self._look_up, chain)).run(expressions)
            comes_back = code == CONTINUE
            if code in (JUMP, GOTO):
                if target not in known:
                    known[target] = self._follow(packet, chain._replace(name=target), known)
                accepted_by |= known[target].accepted_by
                passed |= dict.fromkeys(known[target].passed)
                comes_back = code == JUMP and known[target].may_return
                may_return |= code == GOTO and known[target].may_return
            elif code in (ACCEPT, QUEUE):
                accepted_by.add((chain.name, position))
            elif code not in (DROP, CONTINUE):
                may_return = True
            if is_certain and not comes_back:
                break
        else:
            may_return = True
        return Way(frozenset(accepted_by), may_return, tuple(passed))

    def _look_up(self, chain: Chain, name: str, registers: Bytes) -> tuple[Match, bytes]:
        length = self._key_length(chain.family, chain.table, name)
        key = bytes(byte for byte in registers[:length] if byte is not None)
        if len(key) < length:
            return None, b""
        element = nft.nested(3, nft.nested(1, nft.nested(1, attribute(1, key))))
        try:
            found = self._get(nft.GETSETELEM, chain.family, _named(1, chain.table) + _named(2, name) + element)
        except FileNotFoundError:
            return False, b""
        return True, attributes_of(attributes_of(found.get(3, b""), 0).get(1, b""), 0).get(2, b"")

    def _read_chains(self, family: int) -> None:
        tables = {read_name(it[1]): it[2] for it in self._list(nft.GETTABLE, family)}
        for fields in self._list(nft.GETCHAIN, family):
            chain = Chain(family, read_name(fields[1]), read_name(fields[3]))
            if chain.table.startswith("kubevip") or _number(tables.get(chain.table, bytes(4))) & _DORMANT:
                continue
            self.chains.add(chain)
            if 4 in fields and read_name(fields[7]) == "filter":
                self._entries[chain] = _number(attributes_of(fields[4], 0)[1]), _number(fields[5])

    def _read_rules(self, chain: Chain) -> list[list[Expression]]:
        rules = self._list(_GETRULE, chain.family, _named(1, chain.table) + _named(2, chain.name))
        return [[*_read_expressions(rule.get(4, b""))] for rule in rules]

    def _read_key_length(self, family: int, table: str, name: str) -> int:
        return _number(self._get(_GETSET, family, _named(1, table) + _named(2, name))[5])

    def _list(self, kind: int, family: int, which: bytes = b"") -> list[dict[int, bytes]]:
        return [attributes_of(it.body, 4) for it in self._netlink.ask(nft.query(kind, family, 0, which, is_list=True))]

    def _get(self, kind: int, family: int, which: bytes) -> dict[int, bytes]:
        return attributes_of(next(self._netlink.ask(nft.query(kind, family, 0, which))).body, 4)


def _read_expressions(data: bytes) -> Iterator[Expression]:
    for _, item in each_attribute(data, 0):
        fields = attributes_of(item, 0)
        yield Expression(read_name(fields[1]), attributes_of(fields.get(2, b""), 0))


def _named(kind: int, name: str) -> bytes:
    return attribute(kind, name.encode(errors="surrogateescape") + b"\0")


def _number(data: bytes) -> int:
    return int(struct.unpack("!I", data)[0])
