"""Configuration of the cloud provider."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s.options import PoolOptions

if TYPE_CHECKING:
    from kubevip_cloud_provider._allocation.claim import Rules


@frozen(kw_only=True)
class CloudProviderConfig(PoolOptions):
    """The agent `cloud-provider` gives each Kubernetes Service of type LoadBalancer an address from a pool.

    Give the agent a `group`, so that it runs on only one node. Several agents at once never give out an address twice,
    but each adds load on the API server.
    """

    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    """The agent gives addresses to Services that have this `spec.loadBalancerClass`, and ignores Services of any other
    class.
    """
    only_class: bool = False
    """If true, the agent ignores Services that have no `spec.loadBalancerClass`. If false, these Services get addresses
    too.
    """
    entries: bool = True
    """If true, the agent also lists the addresses of each namespace in that namespace's ConfigMap `plndr`. A source
    `k8s` with `mode: configmap` reads these lists. The agent needs the permissions that the option `--namespace-lists`
    adds to the manifest.
    """
    annotate: bool | None = None
    """If true, the agent also writes each Service's addresses and interface into kube-vip's annotations, so that a
    kube-vip can announce the addresses. By default it does so only if this process has no source `k8s`, or while that
    source is waiting for kube-vip's Lease.
    """

    @property
    def rules(self) -> Rules:
        """Which Services are ours."""
        from kubevip_cloud_provider._allocation.claim import Rules

        return Rules(load_balancer_class=self.load_balancer_class, only_class=self.only_class)
