"""Judges the kernel settings that load balancing with NAT needs, for `kubevip status` and `kubevip doctor`. No I/O.

A `Finding` is a fact about this machine. A bad finding also has a consequence and a remedy. A *listener* is one
balanced port.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip import Finding

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from kubevip import IPAddress

#: The setting that switches forwarding on, by the version of IP.
FORWARDING = {4: "net.ipv4.ip_forward", 6: "net.ipv6.conf.all.forwarding"}

#: The setting that passes bridged packets through the packet filter, by the version of IP.
BRIDGE_FILTER = {4: "net.bridge.bridge-nf-call-iptables", 6: "net.bridge.bridge-nf-call-ip6tables"}
#: The setting that lets packets from other machines reach 127.0.0.0/8. kubevip does not turn it on, because it opens
#: every server on loopback to the neighbours unless a firewall rule protects them.
ROUTE_LOOPBACK = "net.ipv4.conf.all.route_localnet"
#: The conntrack table is reported as nearly full from NEARLY_FULL on, until its usage drops below EMPTIER.
NEARLY_FULL = 0.9
EMPTIER = 0.8

_ACCEPT_TRANSLATED = "-I FORWARD -m conntrack --ctstate DNAT -j ACCEPT"


@frozen(kw_only=True)
class Conditions:
    """The settings read from the kernel.

    `forwards`, by the version of IP; a version that the kernel lacks is left out.
    """

    forwards: Mapping[int, bool] = field(factory=dict[int, bool])
    filters_bridges: frozenset[int] = frozenset()
    """The versions of IP for which br_netfilter is on."""
    routes_loopback: bool = False
    tracked: int = 0
    """Connections that the kernel tracks, of all programs."""
    max_tracked: int = 0
    """The most connections that the kernel can track; 0: not known."""

    def fills(self, share: float) -> bool:
        """Return whether at least `share` of the conntrack table is in use."""
        return 0 < self.max_tracked * share <= self.tracked


def forwarding(conditions: Conditions, versions: Collection[int]) -> Finding | None:
    """Return the finding if forwarding is off for backends on other machines, whose addresses are of `versions`."""
    off = [FORWARDING[version] for version in sorted(versions) if not conditions.forwards.get(version, True)]
    if not off:
        return None
    return Finding(
        fact=f"{' and '.join(off)} {'are' if len(off) > 1 else 'is'} 0",
        consequence="the kernel does not forward packets to backends on other machines",
        remedy=f"sysctl -w {' '.join(f'{name}=1' for name in off)}",
    )


def why_no_loopback(address: IPAddress, *, is_routed: bool) -> str:
    """Return why clients cannot reach a backend on loopback; "" if they can, or if `address` is another address."""
    if not address.is_loopback or (is_routed and address.version == 4):
        return ""
    remedy = "let the server also listen on an address of the node, and name that"
    if address.version == 6:
        return f"the kernel cannot forward clients to ::1: {remedy}"
    return (
        f"the kernel cannot forward clients to a loopback address: {remedy}; or set {ROUTE_LOOPBACK}=1 behind a "
        "firewall"
    )


def full_table(conditions: Conditions) -> Finding:
    """Return the finding for a nearly full conntrack table. The text omits the current count, so that it is stable."""
    maximum = conditions.max_tracked
    return Finding(
        fact=f"the kernel tracks nearly as many connections as it can ({maximum:,})",
        consequence="it drops new ones when the table is full",
        remedy=f"sysctl -w net.netfilter.nf_conntrack_max={2 * maximum}",
    )


def dropping_chain(family: str, table: str, chain: str) -> Finding:
    """Return the finding for a forward chain whose policy is to drop."""
    remedy = f"nft insert rule {family} {table} {chain} ct status dnat accept"
    if (table, chain) == ("filter", "FORWARD") and family != "inet":  # iptables cannot read rules that nft made
        remedy = f"{family}tables {_ACCEPT_TRANSLATED}"
    return Finding(
        fact=f"chain {chain} of table {family} {table} drops forwarded packets by default",
        consequence="clients do not reach backends on other machines, unless one of its rules accepts them",
        remedy=remedy,
    )


def blocked(version: int, *, filters_bridges: bool = False) -> Finding:
    """Return the finding for new connections that got a backend, and never left this machine."""
    accept = f"ip{'6' if version == 6 else ''}tables {_ACCEPT_TRANSLATED}"
    if filters_bridges:
        return Finding(
            fact="a firewall drops forwarded packets, a bridge with br_netfilter drops them, or there is no route",
            consequence="new connections do not get from this node to their backends",
            remedy=f"`kubevip doctor` tells which; for a firewall: {accept}",
        )
    return Finding(
        fact="a firewall drops forwarded packets (as those of Docker and ufw do), or there is no route",
        consequence="new connections do not get from this node to their backends",
        remedy=accept,
    )


def examine(conditions: Conditions, versions: Collection[int]) -> Iterator[Finding]:
    """Yield the findings of `kubevip doctor`, good or bad."""
    if (bad := forwarding(conditions, versions)) is not None:
        yield bad
    elif versions:
        yield Finding(fact="the kernel forwards packets to other machines")
    if conditions.fills(NEARLY_FULL):
        yield full_table(conditions)
    elif conditions.max_tracked:
        yield Finding(
            fact=f"the kernel tracks {conditions.tracked:,} of at most {conditions.max_tracked:,} connections"
        )


def show(finding: Finding) -> str:
    """Return a finding as the problem of a listener."""
    return f"{finding.consequence}, because {finding.fact}: {finding.remedy}"
