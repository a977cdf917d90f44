"""Finds forward chains of other programs, such as Docker and ufw, that drop balanced connections.

An accept in one table does not overrule a drop in another, so kubevip's own table cannot help. Rules of iptables-legacy
cannot be read here; the daemon notices their effect (`Tally.stuck`).
"""

# pyright: basic

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any

from kubevip_netfilter.nftables import DROP, INET
from kubevip_proxy_nft._rules.chains import FAMILIES

if TYPE_CHECKING:
    from collections.abc import Collection

_FORWARD = 2  # NF_INET_FORWARD
#: `state_mask` in struct xt_conntrack_mtinfo3, and its bit for DNAT (linux/netfilter/xt_conntrack.h).
_STATE_MASK, _STATE_DNAT = struct.Struct("=150xH"), 0x80

_FAMILY_NAMES = {INET: "inet", FAMILIES[4].protocol: "ip", FAMILIES[6].protocol: "ip6"}


def find_dropping_chains(versions: Collection[int]) -> list[tuple[str, str, str]]:
    """Return family, table and name of each forward chain that drops by default and spares no translated connection.

    pyroute2 runs an event loop of its own, so call this in a thread.

    :param versions: of IP.
    :raises OSError: when the kernel refuses, as without CAP_NET_ADMIN.
    """
    from pyroute2 import NetlinkError
    from pyroute2.nftables.main import NFTables

    found: list[tuple[str, str, str]] = []
    for family in (INET, *(FAMILIES[version].protocol for version in versions)):
        try:
            with NFTables(nfgen_family=family) as tables:
                dropping = [chain for chain in tables.get_chains() if _drops_forwarded(chain)]
                rules = tables.get_rules() if dropping else ()
                sparing = {rule.get_attr("NFTA_RULE_TABLE") for rule in rules if _matches_translated(rule)}
        except NetlinkError as error:
            raise OSError(*error.args) from error
        names = ((chain.get_attr("NFTA_CHAIN_TABLE"), chain.get_attr("NFTA_CHAIN_NAME")) for chain in dropping)
        found += [(_FAMILY_NAMES[family], table, name) for table, name in names if table not in sparing]
    return found


def _drops_forwarded(chain: Any) -> bool:
    hook = chain.get_nested("NFTA_CHAIN_HOOK", "NFTA_HOOK_HOOKNUM")
    return bool(hook == _FORWARD and chain.get_attr("NFTA_CHAIN_POLICY") == DROP)


def _matches_translated(rule: Any) -> bool:
    """Whether a rule has `ct status`, or iptables' `--ctstate DNAT`."""
    for expression in rule.get_attr("NFTA_RULE_EXPRESSIONS") or ():
        kind, data = expression.get_attr("NFTA_EXPR_NAME"), expression.get_attr("NFTA_EXPR_DATA")
        if kind == "ct" and data.get_attr("NFTA_CT_KEY") == "NFT_CT_STATUS":
            return True
        if kind == "match" and data.get_attr("NFTA_MATCH_NAME") == "conntrack":
            info = bytes.fromhex(data.get_attr("NFTA_MATCH_INFO").replace(":", ""))
            if len(info) >= _STATE_MASK.size and _STATE_MASK.unpack_from(info)[0] & _STATE_DNAT:
                return True
    return False
