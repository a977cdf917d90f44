"""Finds forward chains of other programs that drop balanced connections, as those of Docker and ufw do.

An accept in one table does not overrule a drop in another, so kubevip's own table cannot help. Rules of iptables-legacy
cannot be read here; the daemon notices their effect (`Tally.stuck`).
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

from kubevip_netfilter.netlink import attributes_of, each_attribute
from kubevip_netfilter.nftables import DROP, INET
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_proxy_nft._rules.chains import FAMILIES

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

# Attributes of linux/netfilter/nf_tables.h.
_CHAIN_TABLE, _CHAIN_NAME, _CHAIN_HOOK, _CHAIN_POLICY, _RULE_EXPRESSIONS = 1, 3, 4, 5, 4
_FORWARD, _DROP, _CT_STATUS = struct.pack("!I", 2), struct.pack("!I", DROP), struct.pack("!I", 2)

#: `state_mask` in struct xt_conntrack_mtinfo3, and its bit for DNAT (linux/netfilter/xt_conntrack.h).
_STATE_MASK, _STATE_DNAT = struct.Struct("=150xH"), 0x80

_FAMILY_NAMES = {INET: "inet", FAMILIES[4].protocol: "ip", FAMILIES[6].protocol: "ip6"}


def find_dropping_chains(versions: Collection[int]) -> Iterator[tuple[str, str, str]]:
    """Yield family, table and name of each forward chain that drops by default and spares no translated connection.

    :param versions: of IP.
    :raises OSError: when the kernel refuses, as without CAP_NET_ADMIN.
    """
    with NftablesSocket() as netlink:
        for family in (INET, *(FAMILIES[version].protocol for version in versions)):
            for chain in netlink.chains(family):
                is_forward = attributes_of(chain.get(_CHAIN_HOOK, b""), 0).get(1) == _FORWARD
                if is_forward and chain.get(_CHAIN_POLICY) == _DROP:
                    table, name = (chain[key].rstrip(b"\0").decode() for key in (_CHAIN_TABLE, _CHAIN_NAME))
                    if not any(map(_matches_translated, netlink.rules(family, table))):
                        yield _FAMILY_NAMES[family], table, name


def _matches_translated(rule: dict[int, bytes]) -> bool:
    """Whether a rule has `ct status`, or iptables' `--ctstate DNAT`."""
    for _, expression in each_attribute(rule.get(_RULE_EXPRESSIONS, b""), 0):
        parts = attributes_of(expression, 0)
        kind, data = parts.get(1), attributes_of(parts.get(2, b""), 0)
        if kind == b"ct\0" and data.get(2) == _CT_STATUS:
            return True
        info = data.get(3, b"") if kind == b"match\0" and data.get(1) == b"conntrack\0" else b""
        if len(info) >= _STATE_MASK.size and _STATE_MASK.unpack_from(info)[0] & _STATE_DNAT:
            return True
    return False
