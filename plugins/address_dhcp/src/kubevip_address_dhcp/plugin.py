"""Registers the two ways in which kubevip gets addresses from a DHCP server. Both are called "dhcp".

- The source (a plugin that tells kubevip which virtual IPs exist) serves the virtual IPs of the configuration file.
- The agent, on one elected node, serves Kubernetes Services that ask for the address 0.0.0.0.

Each `Provider` gives kubevip's core a configuration class, and functions for the daemon (`open`) and for `kubevip
check` (`describe`; `foresee` lists the virtual IPs without asking a server).
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from kubevip import Description, Provider, hookimpl
from kubevip_address_dhcp._agent_config import DhcpAgentConfig
from kubevip_address_dhcp._config import DhcpSourceConfig
from kubevip_address_dhcp._virtual_ips import identity_of, make_desired

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable

    from kubevip import AgentProvider, Host, Outlook, SourceProvider
    from kubevip.abc import Agent, ConfigSource


@asynccontextmanager
async def open_source(config: DhcpSourceConfig, host: Host) -> AsyncGenerator[ConfigSource]:
    """Open the source; nothing is sent before it runs."""
    from kubevip_address_dhcp._source import DhcpSource

    yield DhcpSource(config, host)


@asynccontextmanager
async def open_agent(config: DhcpAgentConfig, host: Host) -> AsyncGenerator[Agent]:
    """Open a connection to the API; nothing is sent before the agent runs."""
    from kubevip_address_dhcp._agent import DhcpAgent
    from kubevip_k8s import open_api

    async with open_api(config.access) as api:
        yield DhcpAgent(api, config, host)


def describe_source(config: DhcpSourceConfig, outlook: Outlook) -> Description:
    """Name the MAC address of each virtual IP, for a reservation at the server."""
    identities = {entry.name: identity_of(entry) for entry in config.addresses}
    lines = (f"{name} by DHCP, as host {it.host_name} with {it.hardware_address}" for name, it in identities.items())
    return Description(lines=tuple(lines))


def describe_agent(config: DhcpAgentConfig, outlook: Outlook) -> Description:
    """Say which Services get leases."""
    return Description(lines=(f"gets addresses by DHCP for up to {config.max_leases} Services that ask for 0.0.0.0",))


_PROBLEM_KINDS = {
    "no-lease": "No DHCP server has given this node the address.",
    "lease-not-renewed": "No DHCP server renews the lease. The address stays until the lease ends.",
}

SOURCE = Provider(
    name="dhcp",
    summary="Virtual IPs whose addresses a DHCP server chooses",
    config=DhcpSourceConfig,
    open=open_source,
    describe=describe_source,
    problem_kinds=_PROBLEM_KINDS,
    foresee=lambda config: make_desired(config, {}),
)


AGENT = Provider(
    name="dhcp",
    summary="Get addresses from a DHCP server for Services that ask for 0.0.0.0",
    config=DhcpAgentConfig,
    open=open_agent,
    describe=describe_agent,
    problem_kinds=_PROBLEM_KINDS,
    variables={"--kubeconfig": "KUBECONFIG"},
)


@hookimpl
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Provide the source."""
    yield SOURCE


@hookimpl
def kubevip_agents() -> Iterable[AgentProvider]:
    """Provide the agent."""
    yield AGENT
