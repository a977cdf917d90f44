"""The configuration of the election `k8s`, in which the holder of a Kubernetes Lease answers for the virtual IPs.

The docstrings of `LeaseConfig` and its fields appear in the reference manual.
"""

from __future__ import annotations

import enum

from attrs import field, frozen, validators

from kubevip import Duration
from kubevip_election_k8s._lease.timing import Timing
from kubevip_k8s.options import ApiOptions, LeaseName, moved_with_pod, parse_lease_name

#: The name that kube-vip gives the Lease of the control plane. The plugin `source_k8s` has the default for Services,
#: plndr-svcs-lock.
DEFAULT_LEASE = "kube-system/plndr-cp-lock"


class Scope(enum.Enum):
    """The groups that share one Lease."""

    LEASE = "lease"
    SERVICE = "service"
    NAMED = "named"


def _check_lease(_: object, __: object, value: str) -> None:
    parse_lease_name(value)


@frozen(kw_only=True)
class LeaseConfig(ApiOptions):
    """The election `k8s` uses a Kubernetes Lease to choose the holder.

    All nodes that name the same Lease take part. By default the node that holds the Lease holds every group of this
    election.

    If the holder fails without releasing the Lease, for example because it loses power, another node takes over after
    at most `leaseDuration` plus `retryPeriod`. If you stop kubevip on the holder normally, another node takes over at
    once.
    """

    lease: str = field(
        default=DEFAULT_LEASE, converter=moved_with_pod, validator=_check_lease, metadata={"is_compared": True}
    )
    """The Lease, as `NAMESPACE/NAME`. Each entry in `elections` needs its own Lease, and kubevip refuses two entries
    that name the same one. If a source `k8s` has the same Lease in its own key `lease`, the source uses this election
    instead of making its own. Other programs, such as those that use client-go, may compete for the same Lease.
    kube-vip uses the names `plndr-cp-lock`, `plndr-svcs-lock` and `plunder-lock`.
    """
    scope: Scope = field(default=Scope.LEASE, metadata={"is_compared": True})
    """Which groups share a Lease. With `lease`, all groups share one Lease, so one node holds them all and renews only
    that Lease. With `service`, each group has its own Lease, whose name is made of the key `lease` and the group's
    name. The groups then spread over the nodes, but each Lease has to be renewed separately. With `named`, the source
    `k8s` chooses the Leases of each group. Use `named` if that source has `leasePerService: true`.
    """
    leases: tuple[str, ...] = field(default=(), validator=validators.deep_iterable(_check_lease))
    """The Leases, each as `NAMESPACE/NAME`, for the groups of this election. A node holds these groups only while it
    holds all the listed Leases. The groups of Services are an exception, because the source `k8s` chooses their Leases.
    This key needs `scope: named`.
    """
    namespace: str | None = field(default=None, metadata={"is_compared": True})
    """The only namespace in which kubevip watches Leases. The default is all namespaces. This key needs `scope: named`.
    """
    may_patch: bool = True
    """Set this key to false if kubevip's role allows the RBAC verb `update` on Leases, but not the verb `patch`.
    kubevip patches the Lease to tell the other nodes which backends you have drained on this node. With `false`, the
    other nodes do not learn which backends you have drained.
    """
    lease_duration: Duration = field(default=Duration(5.0))
    """How long the Lease must go without a renewal before another node takes it. Each node counts from the last renewal
    that it saw. Give whole seconds. kube-vip's default is `15s`.
    """
    renew_deadline: Duration = field(default=Duration(3.0))
    """How long the holder keeps its addresses if it cannot renew the Lease, counted from when it sent its last
    successful renewal. This time must be shorter than `leaseDuration`, so that the holder withdraws the addresses
    before another node takes the Lease. With the defaults, the holder survives an API server outage of 1.8 seconds.
    That is less than `renewDeadline`, because the last renewal may already be `retryPeriod` old when the outage begins,
    and the next renewal needs about 0.2 seconds. kube-vip's default is `10s`.
    """
    retry_period: Duration = field(default=Duration(1.0))
    """How often the holder renews the Lease. This period must be less than `renewDeadline` divided by 1.2. kube-vip's
    default is `2s`.
    """
    control_plane: bool = False
    """Set this key to true on a control-plane node. kubevip then connects to the node's own API server at
    `https://127.0.0.1:6443`, with the server name `kubernetes`, whatever the kubeconfig says. If you do not set
    `kubeconfig`, kubevip logs in as the service account of its Pod. If kubevip has no service account, it waits until
    kubeadm's `admin.conf` or the kubeconfig of k3s or rke2 exists, and uses that file. While the API server rejects the
    credentials in `admin.conf`, kubevip uses kubeadm's `super-admin.conf` instead.
    """

    def __attrs_post_init__(self) -> None:
        if not float(self.lease_duration).is_integer():
            raise ValueError(f"leaseDuration: a Lease lasts whole seconds, got {self.lease_duration:g} s")
        if self.control_plane and self.context is not None and self.kubeconfig is None:
            raise ValueError(
                "context: also set kubeconfig. With controlPlane the file is found automatically, and may not have "
                "this context"
            )
        if (self.leases or self.namespace is not None) and self.scope is not Scope.NAMED:
            raise ValueError("leases and namespace: use them with scope named; else `lease` names both")
        self.timing  # noqa: B018  raises if the time spans do not fit

    @property
    def lease_name(self) -> LeaseName:
        """Namespace and name of the Lease."""
        return parse_lease_name(self.lease)

    @property
    def timing(self) -> Timing:
        """The three durations, checked against each other."""
        return Timing(
            lease_seconds=int(self.lease_duration),
            renew_seconds=self.renew_deadline,
            retry_seconds=self.retry_period,
        )
