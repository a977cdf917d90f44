"""The metrics under the names that kube-vip 1.2 uses, for its dashboards and alert rules."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

from kubevip.status import rows, text

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from prometheus_client import Metric

    from kubevip import Event


class KubeVipNames:
    """Counts kube-vip's counters, and translates the status. The name of a Lease is that of the group here."""

    def __init__(self) -> None:
        self._transitions: Counter[str] = Counter()

    def notify(self, event: Event) -> None:
        """Count changes of leadership."""
        if event.name in ("leading", "following"):
            self._transitions[str(event.fields.get("group", ""))] += 1

    def collect(self, status: Mapping[str, object]) -> Iterator[Metric]:
        """Yield the metrics of kube-vip that this node has values for."""
        node = text(status, "node")
        names = {text(it, "name"): bool(it.get("is_leading")) for it in rows(status, "groups")}
        build = GaugeMetricFamily("kube_vip_build_info", "Version of this node.", labels=("version", "build", "node"))
        build.add_metric((text(status, "version"), "kubevip", node), 1)
        yield build
        leader = GaugeMetricFamily("kube_vip_is_leader", "Whether this node leads.", labels=("node", "lease_name"))
        transitions = CounterMetricFamily(
            "kube_vip_leader_election_transitions", "Changes of leadership that this node saw.", labels=("lease_name",)
        )
        for name, is_leading in names.items():
            leader.add_metric((node, name), is_leading)
            transitions.add_metric((name,), self._transitions[name])
        for name in tuple(self._transitions):  # in one step, as `notify` runs in another thread
            if name not in names:
                del self._transitions[name]
        yield leader
        yield transitions
