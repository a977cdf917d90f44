"""The entry point of the election `k8s`, in which the holder of a Kubernetes Lease holds the virtual IPs.

kubevip's core calls `kubevip_elections` and gets a `Provider`: the election's name, its configuration class, and the
functions that run it, describe it (`kubevip check`) and test it (`kubevip doctor`). An `Outlook` tells these functions
for which node the configuration is checked. The functions import the election only when they are called.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager

from kubevip import Description, ElectionProvider, Finding, Host, Outlook, Place, Problem, Provider, Severity, hookimpl
from kubevip.abc import Election
from kubevip_election_k8s._config import LeaseConfig, Scope


def open_lease(config: LeaseConfig, host: Host) -> AbstractAsyncContextManager[Election]:
    """Open the election. It contacts the API server when this node first becomes a candidate."""
    from kubevip_election_k8s._election.instance import open_instance

    return open_instance(config, host)


def describe_lease(config: LeaseConfig, outlook: Outlook) -> Description:
    """Describe the Lease and the failover time, and warn if the configured kubeconfig is missing."""
    timing = config.timing
    durations = f"{timing.lease_seconds:g}/{timing.renew_seconds:g}/{timing.retry_seconds:g} s"
    one = "Lease" if config.scope is Scope.LEASE else "a Lease for each group, like"
    named = f"Leases {', '.join(config.leases) or 'of each Service'}"
    leases = named if config.scope is Scope.NAMED else f"{one} {config.lease}"
    lines = (f"{leases} as {outlook.node_name}, {durations}; node lost {timing.max_failover_seconds:g} s",)
    problems: list[Problem] = []
    if config.kubeconfig is not None and not config.kubeconfig.exists():
        message = f"{config.kubeconfig} does not exist"
        place = Place(file="", path=("kubeconfig",))
        problems.append(Problem(place=place, message=message, severity=Severity.WARNING))
    return Description(lines=lines, problems=tuple(problems))


async def examine_lease(config: LeaseConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether the API answers."""
    from kubevip_election_k8s._examination import examine

    return await examine(config)


def claims_lease(config: LeaseConfig) -> str:
    """Return the Lease as an exclusive resource, which no other election may use; "" if each group has its own."""
    return f"Lease {config.lease}" if config.scope is Scope.LEASE else ""


K8S = Provider(
    name="k8s",
    summary="The holder of a Lease of Kubernetes holds the virtual IPs",
    config=LeaseConfig,
    open=open_lease,
    describe=describe_lease,
    examine=examine_lease,
    claims=claims_lease,
    variables={"--kubeconfig": "KUBECONFIG"},
)


@hookimpl
def kubevip_elections() -> Iterable[ElectionProvider]:
    """Provide the election `k8s`."""
    yield K8S
