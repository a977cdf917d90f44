"""Names the part of a file that has to be the same on all machines of a cluster, so that they can compare it.

Files may well differ: in kube-vip's own format each says which machine it is on, and keys, devices and health checks
may be elsewhere on every one. The order in which things are listed means nothing either.
"""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING

from kubevip import Kind

if TYPE_CHECKING:
    from kubevip import Desired, Group, LoadBalancer, VirtualIP

#: Hexadecimal digits; the digest is shown in a table and sent to peers every second.
LENGTH = 8


def digest_of_agreement(desired: Desired) -> str:
    """Return eight hexadecimal digits that name the members, groups, virtual IPs and load balancers of a file."""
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
