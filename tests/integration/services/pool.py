"""A DaemonSet that gives Services their addresses from a pool."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.support.k8s.lab_cluster import Kubectl, manifests, run_daemonset

from kubevip_lab._subjects.kubevip import Kubevip

if TYPE_CHECKING:
    from collections.abc import Callable


POOL = ("10.77.0.96", "10.77.0.97")


def make_daemonset(directory: Path, *options: str) -> Callable[[Any, Any, Kubectl], Kubevip]:
    """Apply what the manifest prints, and run its Pods."""

    def make(network: Any, plan: Any, kubectl: Kubectl) -> Kubevip:
        printed = manifests("daemonset", "--services", "--pool", f"shop={POOL[0]}/31", "--balance", "kubevip", *options)
        for node in plan.nodes:
            with network.hosts[node].entered():
                Path("/proc/sys/net/ipv4/ip_forward").write_text("1")  # as on every node of a cluster
        return run_daemonset(network, plan, directory, kubectl, printed)

    return make
