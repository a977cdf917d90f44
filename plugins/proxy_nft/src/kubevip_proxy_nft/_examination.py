"""Checks, for `kubevip doctor`, the settings of this machine that load balancing in the kernel needs.

An `Outlook` has what the proxy would serve on this node: its load balancers and virtual IPs. A `Finding` is one line of
the doctor's report. Load balancers with direct server return (DSR) need none of these settings.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import to_thread
from attrs import evolve

from kubevip import Finding
from kubevip_dataplane.examination import examine as examine_ports
from kubevip_netfilter import nftables_reader, uapi
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables import DROP, INET, NETLINK_NETFILTER
from kubevip_netfilter.nftables_reader import Expression, Hook, RulesetReader
from kubevip_netfilter.reverse_path import strict_filter
from kubevip_netfilter.translation import FAMILIES
from kubevip_proxy_nft import _conditions
from kubevip_proxy_nft._config import is_direct
from kubevip_proxy_nft._kernel.settings import read_conditions
from kubevip_proxy_nft._paths import examine_paths

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from kubevip import Outlook


_DROPS_FORWARDED = Hook(uapi.NF_INET_FORWARD, DROP)
#: `state_mask` in struct xt_conntrack_mtinfo3, and its bit for DNAT (linux/netfilter/xt_conntrack.h).
_STATE_MASK = struct.Struct("=150xH")
_STATE_DNAT = 0x80


async def examine(outlook: Outlook) -> Sequence[Finding]:
    """Return findings about forwarding, firewalls, bridges, routing, the table of connections, and ports of TCP."""
    outlook = evolve(outlook, load_balancers=tuple(it for it in outlook.load_balancers if not is_direct(it)))
    if not outlook.load_balancers:  # DSR needs none of these
        return ()
    versions = set(_versions(outlook))
    conditions = read_conditions()
    findings = [*_conditions.examine(conditions, versions), *_strict_filters(outlook)]
    with suppress(OSError):  # a kernel without policy routing
        findings += await to_thread.run_sync(examine_paths, outlook, conditions)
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
        strict = strict_filter(interface, outlook.machine.default_device4)
        if strict is not None:
            yield Finding(**strict._asdict())


def find_dropping_chains(versions: Collection[int]) -> list[tuple[str, str, str]]:
    """Return family, table and name of each forward chain that drops by default and has no exception for DNAT.

    Docker and ufw have such chains. An accept in one table does not overrule a drop in another, so kubevip's own table
    cannot help. Rules of iptables-legacy cannot be read here; the daemon notices their effect (`TrafficCounter.stuck`).

    :param versions: the IP versions whose chains matter.
    :raises OSError: when the kernel refuses, as without CAP_NET_ADMIN.
    """
    found: list[tuple[str, str, str]] = []
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        reader = RulesetReader(netlink)
        for family in (INET, *(FAMILIES[version].protocol for version in versions)):
            for chain, hook in reader.read_chains(family).items():
                if hook == _DROPS_FORWARDED and not _has_dnat_exception(reader, family, chain.table):
                    found.append((nftables_reader.FAMILIES[family], chain.table, chain.name))
    return found


def _has_dnat_exception(reader: RulesetReader, family: int, table: str) -> bool:
    return any(_tests_for_dnat(expression) for rule in reader.read_rules(family, table) for expression in rule)


def _tests_for_dnat(expression: Expression) -> bool:
    """Return whether an expression is nft's `ct status`, or iptables' `--ctstate DNAT`."""
    if expression.name == "ct":
        return expression.number(uapi.NFTA_CT_KEY) == uapi.NFT_CT_STATUS
    if expression.name != "match" or expression.text(uapi.NFTA_MATCH_NAME) != "conntrack":
        return False

    info = expression.fields.get(uapi.NFTA_MATCH_INFO, b"")
    if len(info) < _STATE_MASK.size:
        return False
    (states,) = _STATE_MASK.unpack_from(info)
    return bool(states & _STATE_DNAT)
