"""The entry point of the Kubernetes source `k8s` and of the agent `k8s-group`.

A source tells kubevip's core which virtual IPs and load balancers to run; this one takes them from Services or from a
ConfigMap. The agent tells the raft election which nodes the cluster has.

The core calls the two hooks at the end and gets a `Provider` for each: a name, a configuration class, and the functions
that run it, describe it (`kubevip check`) and test it (`kubevip doctor`). An `Outlook` describes the node that is
checked. The functions import the implementation only when they are called.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from kubevip import Provider, hookimpl
from kubevip_source_k8s._config import K8sGroupConfig, K8sSourceConfig, Mode, is_in_daemon_set
from kubevip_source_k8s._environment import from_environment

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Sequence

    from kubevip import AgentProvider, Description, Desired, Finding, Host, Outlook, SourceProvider
    from kubevip.abc import Agent, ConfigSource


@asynccontextmanager
async def open_k8s(config: K8sSourceConfig, host: Host) -> AsyncGenerator[ConfigSource]:
    """Open a connection to the API; no request is sent before the source runs."""
    from kubevip_k8s import open_api
    from kubevip_source_k8s._cluster.config_map_source import ConfigMapSource
    from kubevip_source_k8s._cluster.disk_cache import CACHE_FILE, DiskCache
    from kubevip_source_k8s._cluster.services_source import ServicesSource

    async with open_api(config.access) as api:
        if config.mode is Mode.SERVICES:
            disk_cache = DiskCache(host.state_dir / CACHE_FILE, api)
            yield ServicesSource(
                api,
                config,
                node=host.node_name,
                rng=host.rng,
                disk_cache=disk_cache,
                machine=host.machine,
                why_nobody_leads=host.why_nobody_leads,
                view=host.shared("kubernetes"),
                shared=host.shared,
            )
        else:
            yield ConfigMapSource(api, config, node=host.node_name, rng=host.rng, shared=host.shared)


def describe_k8s(config: K8sSourceConfig, outlook: Outlook) -> Description:
    """Describe the objects to read, and the holder of their addresses."""
    from kubevip_source_k8s._description import describe

    return describe(config)


async def examine_k8s(config: K8sSourceConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether Services can be read, and the mode of kube-proxy."""
    from kubevip_k8s import open_api
    from kubevip_source_k8s._description import examine

    async with open_api(config.access) as api:
        return await examine(api, outlook)


def forecast_k8s(config: K8sSourceConfig) -> Desired:
    """Return a sample of the desired state, so that the core can validate the settings without the cluster."""
    from kubevip_source_k8s._description import make_sample_state

    return make_sample_state(config)


K8S = Provider(
    name="k8s",
    summary="Read virtual IPs from Services or from ConfigMaps of a Kubernetes cluster",
    config=K8sSourceConfig,
    open=open_k8s,
    describe=describe_k8s,
    examine=examine_k8s,
    default=from_environment,
    variables={"--kubeconfig": "KUBECONFIG"},
    foresee=forecast_k8s,
)


@asynccontextmanager
async def open_group(config: K8sGroupConfig, host: Host) -> AsyncGenerator[Agent]:
    """Open a connection to the API; no request is sent before the agent runs."""
    from kubevip_k8s import open_api
    from kubevip_source_k8s._group.agent import GroupAgent

    async with open_api(config.access) as api:
        agent = GroupAgent(api, config, node=host.node_name, rng=host.rng, shared=host.shared)
        try:
            yield agent
        finally:
            if is_in_daemon_set():  # a static Pod or a systemd service has to be able to start without the API
                await agent.record_stop()


K8S_GROUP = Provider(
    name="k8s-group",
    summary="Tell the election where the other nodes of a Kubernetes cluster are, and the key that they share",
    config=K8sGroupConfig,
    open=open_group,
    variables={"--kubeconfig": "KUBECONFIG"},
)


@hookimpl
def kubevip_agents() -> Iterable[AgentProvider]:
    """Yield the agent by which nodes find one another."""
    yield K8S_GROUP


@hookimpl
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Yield the Kubernetes source."""
    yield K8S
