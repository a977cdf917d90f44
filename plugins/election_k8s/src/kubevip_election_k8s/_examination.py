"""Checks, for `kubevip doctor`, whether the API answers, and whether the Lease may be read."""

from __future__ import annotations

from collections.abc import Sequence

from anyio import current_time

from kubevip import Finding
from kubevip_election_k8s._config import LeaseConfig
from kubevip_election_k8s._election.client import VERBS
from kubevip_election_k8s._election.instance import open_configured_api
from kubevip_election_k8s._lease.record import read_record
from kubevip_k8s import LEASES, ApiError, Forbidden, NoAccess, NotFound, Unauthorized

#: How long the API may take.
ANSWER_SECONDS = 5.0


async def examine(config: LeaseConfig) -> Sequence[Finding]:
    """Read the Lease once, and return the result. A failure comes with its consequence and a remedy."""
    lease = config.lease_name
    began = current_time()
    consequence = f"a holder gives up after {config.renew_deadline:g} s, and no other node takes over"
    try:
        async with open_configured_api(config) as api:
            found = await api.request("GET", LEASES.path(lease.namespace, lease.name), timeout_seconds=ANSWER_SECONDS)
    except NotFound:
        return [Finding(fact=f"the API answers; Lease {lease} does not exist yet, and the first holder creates it")]
    except NoAccess as error:
        return [Finding(fact=str(error), consequence=consequence, remedy="fix that file, or name another kubeconfig")]
    except Unauthorized as error:
        remedy = "renew the token or certificate of the kubeconfig; check that it is for this cluster"
        return [Finding(fact=str(error), consequence=consequence, remedy=remedy)]
    except Forbidden as error:
        remedy = f"grant {VERBS} for leases in namespace {lease.namespace}: kubevip manifest rbac"
        return [Finding(fact=str(error), consequence=consequence, remedy=remedy)]
    except ApiError as error:
        remedy = "check that the API server runs, and name its own address, never the virtual IP"
        return [Finding(fact=str(error), consequence=consequence, remedy=remedy)]
    took = round(1000 * (current_time() - began))
    holder = read_record(found).holder_node or "nobody"
    return [Finding(fact=f"the API answers within {took} ms; {holder} holds Lease {lease}")]
