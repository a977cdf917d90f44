"""Starts and stops the election by Kubernetes Lease.

The plugin's entry point calls `open_instance`, which connects to the API server and runs the election. Tests call
`open_election` with an API and a clock of their own. Beside the election runs its cleanup action, which tells the
keeper how to release the Leases after a crash.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from anyio import create_task_group

from kubevip import Host
from kubevip_election_k8s._config import LeaseConfig
from kubevip_election_k8s._election.cleanup_action import Access, access_of
from kubevip_election_k8s._election.election import LeaseElection
from kubevip_election_k8s._election.groups import Clock
from kubevip_k8s import Api, SupportsCredentials, open_api, open_control_plane_api, own_server


@asynccontextmanager
async def open_instance(config: LeaseConfig, host: Host) -> AsyncGenerator[LeaseElection]:
    """Run the election while the body runs. It sends no request until this node competes for a virtual IP."""
    async with open_configured_api(config) as api:

        def access() -> Mapping[str, object] | None:
            return access_of(api.credentials if isinstance(api, SupportsCredentials) else None)

        async with open_election(config, host, api, Clock(), access) as election:
            yield election


def open_configured_api(config: LeaseConfig) -> AbstractAsyncContextManager[Api]:
    """Connect to the API that the configuration names."""
    if config.control_plane:
        accesses = own_server(
            config.kubeconfig, context=config.context, server=config.server, tls_server_name=config.tls_server_name
        )
        return open_control_plane_api(accesses)
    return open_api(config.access)


@asynccontextmanager
async def open_election(
    config: LeaseConfig, host: Host, api: Api, clock: Clock, access: Access = lambda: None
) -> AsyncGenerator[LeaseElection]:
    """Run the election over `api` and `clock` while the body runs."""
    tasks = create_task_group()
    election = LeaseElection(config, host, api, tasks, clock, access)
    with election.cleanup.registered():
        async with tasks:
            tasks.start_soon(election.cleanup.run)
            tasks.start_soon(election.run)
            yield election
            tasks.cancel_scope.cancel()
