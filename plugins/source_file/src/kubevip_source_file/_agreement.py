"""Computes a hash of the settings that must be equal on all nodes, so that the nodes can detect a mismatch.

A hash of the whole file would not work, because the files may legitimately differ. In kube-vip's original format, each
file names its own machine. Certificate paths and interfaces can also vary between nodes. The hash also ignores the
order of members, groups, virtual IPs, load balancers and backends.

All releases have to compute the same digits for a file. The daemon appends further digits for the other settings.
"""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING

from kubevip import Kind

if TYPE_CHECKING:
    from kubevip import Desired, Group, LoadBalancer, VirtualIP

#: The number of hexadecimal digits. The hash is short, because a table shows it and peers receive it every second.
LENGTH = 8


def digest_of_agreement(desired: Desired) -> str:
    """Return a hash of the members, groups, virtual IPs and load balancers, as eight hexadecimal digits."""
    providers = {it.name: it.section.provider for it in desired.instances if it.kind is Kind.ELECTION}
    agreed = {
        "cluster": desired.cluster,
        "members": sorted([member.name, str(member.address)] for member in desired.members),
        "groups": sorted(_group(group, providers.get(group.election, "")) for group in desired.groups),
        "vips": sorted(_virtual_ip(vip) for vip in desired.vips),
        "load_balancers": sorted(_load_balancer(balancer) for balancer in desired.load_balancers),
    }
    return hashlib.sha256(json.dumps(agreed).encode()).hexdigest()[:LENGTH]


def _group(group: Group, provider: str) -> list[str]:
    placement = group.placement
    preference = [",".join(placement.prefer), str(placement.fail_back_seconds), str(placement.weight)]
    return [group.name, group.election, provider, *preference]


def _virtual_ip(vip: VirtualIP) -> list[str]:
    return [vip.name, str(vip.address), vip.group]


def _load_balancer(balancer: LoadBalancer) -> list[str]:
    backends = sorted(f"{backend} {backend.weight}" for backend in balancer.backends)
    return [balancer.name, balancer.protocol, str(balancer.port), ",".join(sorted(balancer.bind_to)), *backends]
