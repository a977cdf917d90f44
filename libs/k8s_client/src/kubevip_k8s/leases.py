"""The names of Kubernetes Leases, on which the Lease election and the Kubernetes source have to agree.

The node that holds a Lease holds a group. A Lease is named in the configuration, or after a group, or after a Service.
The source can also list Leases in the name of a group.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from datetime import UTC, datetime

from kubevip_k8s.options import LEASE_NAME, LONGEST_NAME
from kubevip_k8s.options import LeaseName as LeaseName
from kubevip_k8s.options import parse_lease_name as parse_lease_name

_DIGEST_DIGITS = 10

#: The label of the Leases that belong to a single group. Its value is the base name of those Leases.
SCOPE_LABEL = "kubevip.io/election"

#: The holder of a Lease that is no longer used for elections, since the nodes elect among themselves by raft.
RAFT_HOLDER = "kubevip-raft"
#: Such a Lease is shortened to this duration when its nodes may be gone. Nodes that still run lengthen it again.
LEFT_SECONDS = 15


def lease_of_group(base: LeaseName, group: str) -> LeaseName:
    """Return the Lease of a single group, which is named BASE-GROUP if that is a valid name.

    Two groups never get the same Lease, because a name that had to be shortened or changed ends in a digest of the
    group's name.
    """
    derived = f"{base.name}-{group}"
    if len(derived) <= LONGEST_NAME and re.fullmatch(LEASE_NAME, derived):
        return LeaseName(base.namespace, derived)
    digest = hashlib.sha256(group.encode()).hexdigest()[:_DIGEST_DIGITS]
    kept = re.sub(r"[^a-z0-9]+", "-", derived.lower())[: LONGEST_NAME - 1 - _DIGEST_DIGITS]
    return LeaseName(base.namespace, f"{kept.rstrip('-')}-{digest}")


def group_with_leases(name: str, leases: Iterable[LeaseName]) -> str:
    """Return the name of a group that needs these Leases, in an election with `scope: named`: "NAME@shop/a,shop/b"."""
    return f"{name}@{','.join(sorted(set(map(str, leases))))}"


def leases_of_group(group: str) -> tuple[LeaseName, ...]:
    """Return the Leases in the name of a group, in the order in which all nodes take them; none if it has none.

    :raises ValueError: one of them is no name of a Lease.
    """
    return tuple(map(parse_lease_name, filter(None, group.partition("@")[2].split(","))))


def lease_of_service(namespace: str, name: str, annotated: str) -> LeaseName:
    """Return the Lease of a Service as kube-vip names it; `annotated` is its annotation kube-vip.io/leaseName, or "".

    :raises ValueError: the annotation is no name of a Lease.
    """
    return parse_lease_name(annotated if "/" in annotated else f"{namespace}/{annotated or f'kubevip-{name}'}")


def lease_in_use(namespace: str, name: str, annotated: str) -> LeaseName:
    """Return the Lease of a Service like `lease_of_service`, but ignore an invalid annotation."""
    try:
        return lease_of_service(namespace, name, annotated)
    except ValueError:
        return lease_of_service(namespace, name, "")


def scope_label(base: LeaseName) -> str:
    """Return the value of `SCOPE_LABEL` of the Leases that are derived from `base`."""
    return base.name[:63].rstrip("-.")


def micro_time(moment: datetime) -> str:
    """Return `moment` with exactly six digits of a second: the API server accepts nothing else as a MicroTime."""
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
