"""When and how the agent runs where there is no configuration file: on the node that has the Lease of the Services."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import AgentItem, Desired, Group, Instance, Kind, Place, Places, Section
from kubevip_k8s.options import pools_from_environment

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_cloud_provider._config import CloudProviderConfig

#: The name of the agent, its group and its election, and of the provider of each but the election.
NAME = "cloud-provider"
#: That of the source `k8s`, in the namespace of the pools: so the first Service need not wait for a new one.
LEASE = "plndr-svcs-lock"

PLACES = Places(root=Place(file="environment"))


def from_environment(environment: Mapping[str, str]) -> Section | None:
    """Return the section that stands for KUBECONFIG where there is no configuration file; None without that."""
    keys = pools_from_environment(environment)
    return None if keys is None else Section(provider=NAME, data=keys, places=PLACES)


def desired(config: CloudProviderConfig) -> Desired:
    """Return the agent, its group and the election of that."""
    lease = {"lease": f"{config.namespace}/{LEASE}", **config.access_keys}
    election = Section(provider="k8s", data=lease, places=PLACES)
    agent = Section(provider=NAME, data=config.pool_keys, places=PLACES)
    return Desired(
        instances=(
            Instance(kind=Kind.ELECTION, name=NAME, section=election, is_private=True),
            Instance(kind=Kind.AGENT, name=NAME, section=agent),
        ),
        groups=(Group(name=NAME, election=NAME, places=PLACES),),
        agents=(AgentItem(name=NAME, group=NAME, places=PLACES),),
    )
