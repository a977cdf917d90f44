"""Reads the chains and rules that other programs have in nf_tables, such as a firewall's. Standard library only.

`kubevip doctor` and `kubevip plan` use this module to find rules that block kubevip's traffic. Each request names a
table, a chain or a set element, so tens of thousands of kube-proxy rules elsewhere do not slow it down. The rules of
iptables-legacy are not in nf_tables, and cannot be read here.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import uapi
from kubevip_netfilter.netlink import attribute, attributes_of, each_attribute

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip_netfilter.netlink_socket import NetlinkSocket

#: The families whose tables see IP packets, with the names that `nft` gives them.
FAMILIES = {nft.INET: "inet", nft.IP: "ip", nft.IP6: "ip6"}


class Chain(NamedTuple):
    """Identifies an nf_tables chain. `family` is a key of FAMILIES."""

    family: int
    table: str
    name: str

    def __str__(self) -> str:
        """Format the chain as nft does, such as "inet filter input"."""
        return f"{FAMILIES[self.family]} {self.table} {self.name}"


class Hook(NamedTuple):
    """Where the kernel calls a filter chain (NF_INET_*), and the verdict for packets that no rule decides on."""

    number: int
    policy: int


class Expression(NamedTuple):
    """One expression of a rule, such as "cmp". `fields` has its netlink attributes, by attribute number."""

    name: str
    fields: Mapping[int, bytes]

    def number(self, field: int) -> int:
        """Return a field as a number; 0 if it is missing."""
        return _number(self.fields.get(field, b""))

    def value(self, field: int) -> bytes:
        """Return the bytes in a field of the type nft_data."""
        return attributes_of(self.fields.get(field, b""), 0).get(uapi.NFTA_DATA_VALUE, b"")

    def text(self, field: int) -> str:
        """Return a field as a string."""
        return read_name(self.fields.get(field, b""))


def read_name(data: bytes) -> str:
    """Decode a null-terminated string."""
    return data.partition(b"\0")[0].decode(errors="surrogateescape")


class RulesetReader:
    """Asks the kernel for parts of the ruleset. The methods block, and raise OSError if the kernel rejects a request.

    :param netlink: a socket of the protocol NETLINK_NETFILTER.
    """

    def __init__(self, netlink: NetlinkSocket) -> None:
        self._netlink = netlink

    def read_chains(self, family: int) -> dict[Chain, Hook | None]:
        """Return the chains of all enabled tables. Only a base chain of the type "filter" has a `Hook`."""
        disabled = {
            read_name(table[uapi.NFTA_TABLE_NAME])
            for table in self._list(nft.GETTABLE, family)
            if _number(table[uapi.NFTA_TABLE_FLAGS]) & uapi.NFT_TABLE_F_DORMANT
        }
        chains: dict[Chain, Hook | None] = {}
        for fields in self._list(nft.GETCHAIN, family):
            chain = Chain(family, read_name(fields[uapi.NFTA_CHAIN_TABLE]), read_name(fields[uapi.NFTA_CHAIN_NAME]))
            if chain.table not in disabled:
                chains[chain] = _read_hook(fields)
        return chains

    def read_rules(self, family: int, table: str, chain: str = "") -> list[list[Expression]]:
        """Return the expressions of each rule of a chain, or of the whole table if `chain` is empty."""
        which = _named(uapi.NFTA_RULE_TABLE, table)
        if chain:
            which += _named(uapi.NFTA_RULE_CHAIN, chain)
        rules = self._list(nft.GETRULE, family, which)
        return [[*_read_expressions(rule.get(uapi.NFTA_RULE_EXPRESSIONS, b""))] for rule in rules]

    def read_key_length(self, family: int, table: str, name: str) -> int:
        """Return how many bytes the keys of a set or map have."""
        which = _named(uapi.NFTA_SET_TABLE, table) + _named(uapi.NFTA_SET_NAME, name)
        return _number(self._get(nft.GETSET, family, which)[uapi.NFTA_SET_KEY_LEN])

    def look_up(self, family: int, table: str, name: str, key: bytes) -> bytes | None:
        """Return the data of a map's element, b"" for a set's element, or None if there is no element for `key`."""
        which = _named(uapi.NFTA_SET_ELEM_LIST_TABLE, table) + _named(uapi.NFTA_SET_ELEM_LIST_SET, name)
        which += nft.nested(uapi.NFTA_SET_ELEM_LIST_ELEMENTS, nft.element(key))
        try:
            found = self._get(nft.GETSETELEM, family, which)
        except FileNotFoundError:
            return None

        elements = attributes_of(found.get(uapi.NFTA_SET_ELEM_LIST_ELEMENTS, b""), 0)
        element = attributes_of(elements.get(uapi.NFTA_LIST_ELEM, b""), 0)
        return element.get(uapi.NFTA_SET_ELEM_DATA, b"")

    def _list(self, kind: int, family: int, which: bytes = b"") -> list[dict[int, bytes]]:
        return [attributes_of(it.body, 4) for it in self._netlink.ask(nft.query(kind, family, 0, which, is_list=True))]

    def _get(self, kind: int, family: int, which: bytes) -> dict[int, bytes]:
        return attributes_of(next(self._netlink.ask(nft.query(kind, family, 0, which))).body, 4)


def _read_hook(chain: Mapping[int, bytes]) -> Hook | None:
    if uapi.NFTA_CHAIN_HOOK not in chain or read_name(chain[uapi.NFTA_CHAIN_TYPE]) != "filter":
        return None
    hook = attributes_of(chain[uapi.NFTA_CHAIN_HOOK], 0)
    return Hook(_number(hook[uapi.NFTA_HOOK_HOOKNUM]), _number(chain[uapi.NFTA_CHAIN_POLICY]))


def _read_expressions(data: bytes) -> Iterator[Expression]:
    for _, item in each_attribute(data, 0):
        fields = attributes_of(item, 0)
        name = read_name(fields[uapi.NFTA_EXPR_NAME])
        yield Expression(name, attributes_of(fields.get(uapi.NFTA_EXPR_DATA, b""), 0))


def _named(kind: int, name: str) -> bytes:
    """Encode a name that `read_name` has decoded. Other programs' names need not be UTF-8."""
    return attribute(kind, name.encode(errors="surrogateescape") + b"\0")


def _number(data: bytes) -> int:
    return int.from_bytes(data, "big")
