"""Exports metrics under the names that kube-vip 1.2 uses, so that its dashboards and alert rules keep working.

The key `kubeVipNames` enables these metrics. Where kube-vip reports a Lease, kubevip reports a group.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

if TYPE_CHECKING:
    from collections.abc import Iterator

    from prometheus_client import Metric

    from kubevip import Event
    from kubevip.status import Status


class KubeVipNames:
    """Produces kube-vip's metrics from events and the status. The label `lease_name` is the group's name."""

    def __init__(self) -> None:
        self._transitions: Counter[str] = Counter()

    def notify(self, event: Event) -> None:
        """Count changes of leadership."""
        if event.name in ("leading", "following"):
            self._transitions[str(event.fields.get("group", ""))] += 1

    def collect(self, status: Status) -> Iterator[Metric]:
        """Yield the metrics of kube-vip that this node has values for."""
        node = status.node
        names = {it.name: it.is_leading for it in status.groups}
        build = GaugeMetricFamily("kube_vip_build_info", "Version of this node.", labels=("version", "build", "node"))
        build.add_metric((status.version, "kubevip", node), 1)
        yield build
        leader = GaugeMetricFamily("kube_vip_is_leader", "Whether this node leads.", labels=("node", "lease_name"))
        transitions = CounterMetricFamily(
            "kube_vip_leader_election_transitions", "Changes of leadership that this node saw.", labels=("lease_name",)
        )
        for name, is_leading in names.items():
            leader.add_metric((node, name), is_leading)
            transitions.add_metric((name,), self._transitions[name])
        for name in tuple(self._transitions):  # iterate over a copy, because `notify` runs in another thread
            if name not in names:
                del self._transitions[name]
        yield leader
        yield transitions
