"""TCP balancing in user space: `proxy: tcp`, the default for `type: tcp`.

This is the plugin's entry module. It registers a `Provider`: the record from which the core learns the proxy's name,
its configuration classes and its functions. The daemon calls `open_tcp`, `kubevip check` and `kubevip plan` call
`describe_tcp`, and `kubevip doctor` calls `examine_tcp`. An `Outlook` is what those commands know about the
configuration and this machine. Imports are late, because every command loads this module.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import Provider, hookimpl
from kubevip_proxy_tcp._config import TcpConfig, TcpOptions, wire_options

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence

    from kubevip import Description, Finding, Host, LoadBalancer, Outlook, Problem, ProxyProvider
    from kubevip.abc import Proxy


@asynccontextmanager
async def open_tcp(config: TcpConfig, host: Host) -> AsyncGenerator[Proxy]:
    """Start the workers; they end when the block is left."""
    from kubevip_dataplane.pool import WorkerProxy, open_pool, usable_cpus

    count = usable_cpus() if config.workers == "auto" else config.workers
    async with open_pool(
        "kubevip_dataplane.tcp",
        count,
        host.rng,
        host.handed_over,
        state_dir=host.state_dir,
        drained=host.drained_backends,
        shared=host.shared,
    ) as pool:
        yield WorkerProxy(pool, TcpOptions(), wire_options, takes_edits=True)


def describe_tcp(config: TcpConfig, outlook: Outlook) -> Description:
    """Describe the load balancers of this proxy; report routes to unknown backends, and files that cannot be used."""
    from kubevip_dataplane.description import (
        describe,
        find_broken_files,
        find_files_of_checks,
        find_tls_problems,
        find_unknown_backends,
    )

    described = describe(config.workers, outlook)
    problems = [*described.problems]
    for balancer in outlook.load_balancers:
        options = balancer.options.get(balancer.proxy)
        if isinstance(options, TcpOptions):
            problems += find_unknown_backends(balancer, "tcp", (route.backends for route in options.routes))
            problems += _find_unused_backends(balancer, options)
            problems += find_broken_files(balancer, "tcp", options.find_files(), outlook)
            problems += find_tls_problems(balancer, "tcp", options.tls)
            checks = (route.health_check for route in options.routes)
            problems += find_broken_files(balancer, "tcp", find_files_of_checks(checks), outlook)
            for key, forgeable in options.find_forgeable_keys().items():
                # The name keeps the same error of another, running load balancer from excusing this one.
                message = f"load balancer {balancer.name!r}: {forgeable}"
                problems.append(balancer.places.problem(message, "tcp", key))
    return evolve(described, problems=tuple(problems))


def _find_unused_backends(balancer: LoadBalancer, options: TcpOptions) -> Iterator[Problem]:
    """Yield a problem if a default route leaves a backend without clients, as a forgotten `serverName` would."""
    routed = {name for route in options.routes for name in route.backends}
    unrouted = next((it for it in balancer.backends if str(it) not in routed), None)
    for index, route in enumerate(options.routes):
        if route.server_name is None and unrouted is not None:
            message = (
                f"this route has no serverName, so it leaves no connections for the backend {unrouted}; "
                "set serverName, add that backend to a route, or remove it"
            )
            yield balancer.places.problem(message, "tcp", "routes", index)


async def examine_tcp(config: TcpConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether the ports are free."""
    from kubevip_dataplane.examination import examine

    return await examine(outlook)


TCP = Provider(
    name="tcp",
    summary="Balance TCP connections in user space, in processes of their own",
    config=TcpConfig,
    open=open_tcp,
    options=TcpOptions,
    protocols=("tcp",),
    checks_backends=True,
    describe=describe_tcp,
    examine=examine_tcp,
)


@hookimpl
def kubevip_proxies() -> Iterable[ProxyProvider]:
    """Provide the TCP proxy."""
    yield TCP
