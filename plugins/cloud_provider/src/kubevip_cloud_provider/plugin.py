"""The entry module of the agent "cloud-provider", and of the commands `kubevip pools` and `kubevip uninstall`.

This agent gives Services their addresses, and runs on one elected node. A configuration source of the same name starts
the agent when there is no configuration file.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

from kubevip import AgentItem, Command, Description, Desired, Group, Instance, Kind, Provider, Section, hookimpl
from kubevip_cloud_provider._config import CloudProviderConfig
from kubevip_k8s.agent_options import PLACES, make_agent_source, read_environment

if TYPE_CHECKING:
    import argparse
    from collections.abc import AsyncGenerator, Iterable

    from kubevip import AgentProvider, Host, Outlook, SourceProvider
    from kubevip.abc import Agent
    from kubevip.control import Client

#: The name of the agent and of the source. The agent's group and the group's election have this name, too.
NAME = "cloud-provider"
#: The source `k8s` uses the same Lease, so the first Service does not have to wait for another election.
LEASE = "plndr-svcs-lock"


def desired(config: CloudProviderConfig) -> Desired:
    """Return the agent, its group and the group's election."""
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


@asynccontextmanager
async def open_cloud_provider(config: CloudProviderConfig, host: Host) -> AsyncGenerator[Agent]:
    """Open a connection to the API; no request is sent before the agent runs."""
    from kubevip_cloud_provider._cluster.agent import CloudProvider
    from kubevip_k8s import open_api

    async with open_api(config.access) as api:
        yield CloudProvider(api, config, node=host.node_name, rng=host.rng, status=host.status)


def describe_cloud_provider(config: CloudProviderConfig, outlook: Outlook) -> Description:
    """Name the ConfigMaps of the pools."""
    where = f"the pools in ConfigMap {config.pool_names}"
    if config.metallb is not None:
        where += f", and from MetalLB's in namespace {config.metallb}"
    return Description(lines=(f"gives Services of type LoadBalancer addresses from {where}",))


def configure_pools(parser: argparse.ArgumentParser) -> None:
    """Add the options of `kubevip pools`."""
    from kubevip_cloud_provider._commands.pools import configure

    configure(parser)


def show_pools(args: argparse.Namespace, client: Client) -> int:
    """Show the pools of a cluster."""
    from kubevip_cloud_provider._commands.pools import run_pools

    return run_pools(args)


def configure_uninstall(parser: argparse.ArgumentParser) -> None:
    """Add the options of `kubevip uninstall`."""
    from kubevip_cloud_provider._removal.command import configure

    configure(parser)


def uninstall(args: argparse.Namespace, client: Client) -> int:
    """Remove kubevip's traces from a cluster."""
    from kubevip_cloud_provider._removal.command import run_uninstall

    return run_uninstall(args)


CLOUD_PROVIDER = Provider(
    name=NAME,
    summary="Give Services of type LoadBalancer their addresses, from pools in a ConfigMap",
    config=CloudProviderConfig,
    open=open_cloud_provider,
    describe=describe_cloud_provider,
    variables={"--kubeconfig": "KUBECONFIG"},
)

SOURCE = make_agent_source(
    CLOUD_PROVIDER,
    summary="Run the agent cloud-provider on one node, where there is no configuration file",
    default=partial(read_environment, NAME),
    desired=desired,
)

POOLS = Command(
    name="pools",
    category="Kubernetes",
    summary="show the address pools of a Kubernetes cluster, and which Services have their addresses",
    configure=configure_pools,
    run=show_pools,
)

UNINSTALL = Command(
    name="uninstall",
    category="Kubernetes",
    summary="remove what kubevip has written into a Kubernetes cluster, after its manifest was deleted",
    configure=configure_uninstall,
    run=uninstall,
)


@hookimpl
def kubevip_agents() -> Iterable[AgentProvider]:
    """Provide the agent."""
    yield CLOUD_PROVIDER


@hookimpl
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Provide the source that runs the agent without a file."""
    yield SOURCE


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Provide `kubevip pools` and `kubevip uninstall`."""
    yield POOLS
    yield UNINSTALL
