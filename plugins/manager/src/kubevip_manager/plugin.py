"""`kubevip manager`, and the source "manager" that its configuration uses."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from kubevip import Command, Provider, hookimpl
from kubevip_manager._config import ManagerConfig

if TYPE_CHECKING:
    import argparse
    from collections.abc import AsyncGenerator, Iterable

    from kubevip import Host, SourceProvider
    from kubevip.abc import ConfigSource
    from kubevip.control import Client


def configure_manager(parser: argparse.ArgumentParser) -> None:
    """Add the options of `kubevip manager`."""
    from kubevip_manager._command.main import configure

    configure(parser)


def run_manager(args: argparse.Namespace, client: Client) -> int:
    """Run the daemon, or print."""
    from kubevip_manager._command.main import run

    return run(args)


@asynccontextmanager
async def open_source(config: ManagerConfig, host: Host) -> AsyncGenerator[ConfigSource]:
    """Create the source and its API client, without sending a request yet. Remove the Node's labels on exit."""
    from kubevip_k8s import open_api
    from kubevip_manager._node.source import ManagerSource

    async with open_api(config.access) as api:
        source = ManagerSource(api, config, host)
        try:
            yield source
        finally:
            await source.labels.remove_own()


MANAGER = Command(
    name="manager",
    category="Kubernetes",
    summary="run the daemon from the variables and flags of a kube-vip manifest",
    configure=configure_manager,
    run=run_manager,
)

SOURCE = Provider(
    name="manager",
    summary="Follow a host name, balance API servers, label the Node and clear up, as kube-vip's settings ask",
    config=ManagerConfig,
    open=open_source,
    problem_kinds={"host-name": "The host name of the virtual IP cannot be resolved."},
)


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Provide `kubevip manager`."""
    yield MANAGER


@hookimpl
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Provide the source."""
    yield SOURCE
