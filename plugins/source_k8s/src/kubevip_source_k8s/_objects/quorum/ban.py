"""The reason why this node may hold no address, and whether that leaves a Service without a holder. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Collection

#: kubeadm gives it to every node of the control plane.
EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"

#: These values exclude nothing, as in Kubernetes' service controller (strconv.ParseBool); any other does, also none.
NOT_EXCLUDED = ("0", "f", "F", "false", "False", "FALSE")


@frozen(kw_only=True)
class Ban:
    """`node` may hold no address, because it is `reason`. The nodes `others` may; None: they are not known yet."""

    node: str
    reason: str
    others: frozenset[str] | None

    def explain(self, candidates: Collection[str] | None) -> str:
        """Return the problem and remedy if no node may hold a Service that this one could; else "".

        :param candidates: the nodes with its endpoints, for the policy Local; None: any node would do.
        """
        if self.others is None or self.reason != "excluded":
            return ""
        if candidates is None:
            is_dark, which = not self.others, "all nodes"
        else:
            is_dark = self.node in candidates and self.others.isdisjoint(candidates)
            which = "all nodes with its endpoints"
        if not is_dark:
            return ""
        return (
            f"no node may hold its address: {which} are excluded from load balancers. "
            f"Run `kubectl label node {self.node} {EXCLUDED}-`, or apply the manifest with --last-resort "
            "(in a file: lastResort: true)"
        )
