"""Configuration of the Lease election."""

from __future__ import annotations

import enum

from attrs import field, frozen, validators

from kubevip import Duration
from kubevip_election_k8s._lease.timing import Timing
from kubevip_k8s.options import ApiOptions, LeaseName, moved_with_pod, parse_lease_name

#: kube-vip's name for the Lease of its control plane; that of its services, plndr-svcs-lock, is the source's.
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
    """A Lease of Kubernetes that elects the holder. Nodes that name the same Lease elect one of themselves."""

    lease: str = field(default=DEFAULT_LEASE, converter=moved_with_pod, validator=_check_lease)
    """NAMESPACE/NAME of the Lease. Other programs that elect on it, such as those with client-go, take part."""
    scope: Scope = Scope.LEASE
    """lease: one holder for all groups of this election, so a thousand groups cost one renewal. service: each group
    elects on a Lease of its own, named after this one and the group; groups spread, and each costs a renewal.
    named: the source `k8s` names the Leases of each group, with `leasePerService`."""
    leases: tuple[str, ...] = field(default=(), validator=validators.deep_iterable(_check_lease))
    """With scope named: the Leases of each group that names none. Its holder needs all of them."""
    namespace: str | None = None
    """With scope named: the only namespace whose Leases are watched; default: all."""
    may_patch: bool = True
    """Whether the credentials may patch Leases. If not, the keeper releases the Leases of a crashed process with
    updates, and other nodes do not learn of drained backends."""
    lease_duration: Duration = field(default=Duration(5.0))
    """How long other nodes wait after the last renewal that they saw, in whole seconds. kube-vip's default: 15 s."""
    renew_deadline: Duration = field(default=Duration(3.0))
    """How long the holder keeps the addresses after it sent its last renewal. Leave enough time before leaseDuration to
    withdraw them. When the API server fails, that renewal may already be retryPeriod old. kube-vip's default: 10 s."""
    retry_period: Duration = field(default=Duration(1.0))
    """How often the holder renews; at most renewDeadline / 1.2. kube-vip's default: 2 s."""
    control_plane: bool = False
    """Whether this is a control-plane node. kubevip then connects to the local API server, at https://127.0.0.1:6443
    under the name kubernetes, whatever the kubeconfig says. Without `kubeconfig` it logs in as the service account or,
    as soon as the file exists, with kubeadm's admin.conf (super-admin.conf while admin.conf is refused), or the
    kubeconfig of k3s or rke2."""

    def __attrs_post_init__(self) -> None:
        if not float(self.lease_duration).is_integer():
            raise ValueError(f"leaseDuration: a Lease counts whole seconds, got {self.lease_duration:g} s")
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
        """The time spans."""
        return Timing(
            lease_seconds=int(self.lease_duration),
            renew_seconds=self.renew_deadline,
            retry_seconds=self.retry_period,
        )
