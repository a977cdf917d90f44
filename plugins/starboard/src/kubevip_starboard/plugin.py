"""The entry module of the agent "starboard", which makes load balancer traffic bypass kube-proxy.

This module also provides a configuration source of the same name, which starts the agent when there is no configuration
file.
"""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import AgentItem, Description, Desired, Instance, Kind, Provider, Section, hookimpl
from kubevip_k8s.agent_options import PLACES, make_agent_source, read_environment
from kubevip_starboard._config import BackendKind, StarboardConfig

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence

    from kubevip import AgentProvider, Host, Outlook, SourceProvider
    from kubevip.abc import Agent

NAME = "starboard"


def from_environment(environment: Mapping[str, str]) -> Section | None:
    """Derive the agent's configuration from KUBECONFIG, for use without a configuration file.

    Return None if KUBECONFIG is unset. Also return None if kubevip serves the cluster's Services without its own proxy,
    because kube-proxy then balances them and must see the packets.
    """
    plugins = environment.get("KUBEVIP_PLUGINS", "").split(",")
    if "k8s" in plugins and "tcp" not in plugins:
        return None
    return read_environment(NAME, environment)


def desired(config: StarboardConfig) -> Desired:
    """Return the desired state, which runs the agent on every node."""
    section = Section(provider=NAME, data=config.pool_keys, places=PLACES)
    agent = Instance(kind=Kind.AGENT, name=NAME, section=section)
    return Desired(instances=(agent,), agents=(AgentItem(name=NAME, places=PLACES),))


@asynccontextmanager
async def open_starboard(config: StarboardConfig, host: Host) -> AsyncGenerator[Agent]:
    """Open the agent. Its rules are removed on exit, unless `keepRules` is set."""
    from kubevip_k8s import PoolMaps, open_api
    from kubevip_starboard._agent import Starboard
    from kubevip_starboard._backends.choice import make_backend

    async with AsyncExitStack() as stack:
        pools = None
        if not config.ranges:
            pools = PoolMaps(await stack.enter_async_context(open_api(config.access)), config, host.rng)
        backend = stack.enter_context(closing(make_backend(config.backend, host.instance)))
        agent = Starboard(backend, host.machine, pools=pools, ranges={"ranges": config.ranges})
        try:
            yield agent
        finally:
            if not config.keep_rules:
                await agent.remove()


def describe_starboard(config: StarboardConfig, outlook: Outlook) -> Description:
    """Describe the ranges that bypass kube-proxy."""
    ranges = ", ".join(map(str, config.ranges)) or f"the pools in ConfigMap {config.pool_names}"
    return Description(lines=(f"leads traffic past kube-proxy that is for {ranges}",))


def cleanup_starboard(instance: str, state_dir: Path) -> Sequence[str]:
    """Remove the rules that an instance left behind."""
    from kubevip_starboard._backends.choice import make_backend

    with closing(make_backend(BackendKind.AUTO, instance)) as backend:
        return ["rules of starboard for address pools"] if backend.remove() else []


STARBOARD = Provider(
    name=NAME,
    summary="Lead the traffic of Kubernetes load balancers past kube-proxy, to kubevip's listeners",
    config=StarboardConfig,
    open=open_starboard,
    describe=describe_starboard,
    cleanup=cleanup_starboard,
    variables={"--kubeconfig": "KUBECONFIG"},
)

SOURCE = make_agent_source(
    STARBOARD,
    summary="Run the agent starboard where there is no configuration file",
    default=from_environment,
    desired=desired,
)


@hookimpl
def kubevip_agents() -> Iterable[AgentProvider]:
    """Provide the agent."""
    yield STARBOARD


@hookimpl
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Provide the source that runs the agent when there is no configuration file."""
    yield SOURCE
