"""Checks, for `kubevip doctor`, the settings that balancing in the kernel needs."""

# pyright: basic

from __future__ import annotations

import struct
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from anyio import to_thread
from attrs import evolve

from kubevip import Finding
from kubevip_dataplane.examination import examine as examine_ports
from kubevip_netfilter.nftables import DROP, INET
from kubevip_netfilter.reverse_path import strict_filter
from kubevip_netfilter.translation import FAMILIES
from kubevip_proxy_nft import _conditions
from kubevip_proxy_nft._config import is_direct
from kubevip_proxy_nft._kernel.settings import read_conditions

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from kubevip import Outlook


_FORWARD = 2  # NF_INET_FORWARD
#: `state_mask` in struct xt_conntrack_mtinfo3, and its bit for DNAT (linux/netfilter/xt_conntrack.h).
_STATE_MASK = struct.Struct("=150xH")
_STATE_DNAT = 0x80

_FAMILY_NAMES = {INET: "inet", FAMILIES[4].protocol: "ip", FAMILIES[6].protocol: "ip6"}


async def examine(outlook: Outlook) -> Sequence[Finding]:
    """Return findings about forwarding, firewalls, `rp_filter`, the table of connections, and ports of TCP."""
    outlook = evolve(outlook, load_balancers=tuple(it for it in outlook.load_balancers if not is_direct(it)))
    if not outlook.load_balancers:  # DSR needs none of these
        return ()
    versions = set(_versions(outlook))
    findings = [*_conditions.examine(read_conditions(), versions), *_strict_filters(outlook)]
    if versions:
        with suppress(OSError):  # without CAP_NET_ADMIN, which doctor names by itself
            chains = await to_thread.run_sync(find_dropping_chains, versions)
            findings += [_conditions.dropping_chain(*chain) for chain in chains]
    everywhere = tuple(it for it in outlook.load_balancers if it.protocol != "udp" and not it.bind_to)
    return [*findings, *await examine_ports(evolve(outlook, load_balancers=everywhere))]


def _versions(outlook: Outlook) -> Iterator[int]:
    """Yield the versions of IP of backends on other machines; a name counts as IPv4."""
    for balancer in outlook.load_balancers:
        for backend in balancer.backends:
            try:
                address = ip_address(backend.address)
            except ValueError:
                yield 4
                continue
            if not outlook.machine.device_of(address):
                yield address.version


def _strict_filters(outlook: Outlook) -> Iterator[Finding]:
    devices = [outlook.devices.get(vip.name, "") for vip in outlook.vips if vip.address.version == 4]
    for interface in dict.fromkeys(devices):
        if (strict := strict_filter(interface, outlook.machine.default_device4)) is not None:
            yield Finding(**strict._asdict())


def find_dropping_chains(versions: Collection[int]) -> list[tuple[str, str, str]]:
    """Return family, table and name of each forward chain that drops by default and has no exception for DNAT.

    Docker and ufw have such chains. An accept in one table does not overrule a drop in another, so kubevip's own table
    cannot help. Rules of iptables-legacy cannot be read here; the daemon notices their effect (`TrafficCounter.stuck`).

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
        kind = expression.get_attr("NFTA_EXPR_NAME")
        data = expression.get_attr("NFTA_EXPR_DATA")
        if kind == "ct" and data.get_attr("NFTA_CT_KEY") == "NFT_CT_STATUS":
            return True
        if kind == "match" and data.get_attr("NFTA_MATCH_NAME") == "conntrack":
            info = bytes.fromhex(data.get_attr("NFTA_MATCH_INFO").replace(":", ""))
            if len(info) >= _STATE_MASK.size and _STATE_MASK.unpack_from(info)[0] & _STATE_DNAT:
                return True
    return False
