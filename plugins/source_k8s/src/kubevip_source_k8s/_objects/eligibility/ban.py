"""Describes why this node may hold no address, and detects when that leaves a Service without a holder. No I/O.

A Kubernetes Node that is cordoned, excluded from load balancers or deleted is drained: its virtual IPs move to other
nodes. A `Ban` goes further, and keeps the node from holding an address even if no other node can hold it.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_source_k8s._objects.node import EXCLUDED

if TYPE_CHECKING:
    from collections.abc import Collection


class DrainReason(enum.Enum):
    """Why a node is drained. The values appear in the status and in the log."""

    NONE = ""
    CORDONED = "cordoned"
    WITHOUT_NETWORK = "without network"
    NOT_READY = "not ready"
    EXCLUDED = "excluded"
    DELETED = "deleted"

    @property
    def is_mild(self) -> bool:
        """Whether the node only becomes the last choice, because its Pods may still be the only Pods of a Service."""
        return self in (DrainReason.CORDONED, DrainReason.WITHOUT_NETWORK, DrainReason.NOT_READY)

    @property
    def is_severe(self) -> bool:
        """Whether the node has to give up its addresses, even if no other node can hold them."""
        return self in (DrainReason.EXCLUDED, DrainReason.DELETED)


@frozen(kw_only=True)
class Ban:
    """`node` may hold no address because of `reason`. The nodes in `others` may. None means they are not known yet."""

    node: str
    reason: DrainReason
    others: frozenset[str] | None

    def explain(self, candidates: Collection[str] | None) -> str:
        """Return a problem and its remedy if the ban leaves a Service without any possible holder, or else "".

        :param candidates: with externalTrafficPolicy Local, the nodes that have an endpoint of the Service. None if any
            node could hold the address.
        """
        if self.others is None or self.reason is not DrainReason.EXCLUDED:
            return ""
        if candidates is None:
            has_no_holder = not self.others
            which = "all nodes"
        else:
            has_no_holder = self.node in candidates and self.others.isdisjoint(candidates)
            which = "all nodes with its endpoints"
        if not has_no_holder:
            return ""
        return (
            f"no node may hold its address: {which} are excluded from load balancers. "
            f"Run `kubectl label node {self.node} {EXCLUDED}-`, or apply the manifest with --last-resort "
            "(in a file: lastResort: true)"
        )
