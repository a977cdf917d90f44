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

    Set the agent's key `group` to the name of a group of virtual IPs, so that the agent runs only on the node that
    holds this group. Running the agent on several nodes is safe, because the agents never give out an address twice,
    but each agent adds load on the API server.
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
    """If true, the agent also keeps a ConfigMap `plndr` in each namespace, which lists the addresses of that
    namespace's Services. A source `k8s` with `mode: configmap` reads this ConfigMap. To give the agent permission to
    write the ConfigMap, pass `--namespace-lists` to `kubevip manifest`.
    """
    annotate: bool | None = None
    """If true, the agent also writes each Service's addresses and interface into the annotations that kube-vip reads.
    You need these annotations only while kube-vip, rather than kubevip, announces the Services. If you leave this key
    out and the same kubevip process runs a source `k8s`, the agent writes the annotations only during a migration,
    while that source waits for kube-vip to release its Lease. If you leave the key out and the process runs no source
    `k8s`, the agent always writes the annotations.
    """

    @property
    def rules(self) -> Rules:
        """Which Services are ours."""
        from kubevip_cloud_provider._allocation.claim import Rules

        return Rules(load_balancer_class=self.load_balancer_class, only_class=self.only_class)
