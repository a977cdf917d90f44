"""Configuration of the cloud provider."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s.options import PoolOptions

if TYPE_CHECKING:
    from kubevip_cloud_provider._allocation.claim import Rules


@frozen(kw_only=True)
class CloudProviderConfig(PoolOptions):
    """The pools, and which Services get addresses from them."""

    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    """The `loadBalancerClass` of Services that are meant for this cloud provider."""
    only_class: bool = False
    """Whether Services without a class are left alone; else they get addresses, too."""
    entries: bool = True
    """Whether the addresses of each namespace are also listed in its ConfigMap `plndr`, for `mode: configmap`."""
    annotate: bool | None = None
    """Whether a Service's addresses and interface are also written into kube-vip's annotations, for a kube-vip that
    announces them. Default: if this process has no source `k8s`, and while that source waits for kube-vip's Lease."""

    @property
    def rules(self) -> Rules:
        """Which Services are ours."""
        from kubevip_cloud_provider._allocation.claim import Rules

        return Rules(load_balancer_class=self.load_balancer_class, only_class=self.only_class)
