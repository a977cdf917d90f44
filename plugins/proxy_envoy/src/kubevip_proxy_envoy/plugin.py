"""Registers the proxy "envoy", which balances HTTP/2, HTTP/3 and gRPC for load balancers with `proxy: envoy`.

The `Provider` at the end gives kubevip the functions to call: `open` starts Envoy, and `describe` validates the
configuration for `kubevip check` and `kubevip plan`. Its `Outlook` argument has the configured load balancers.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import BackendCheck, Provider, hookimpl
from kubevip_dataplane.options import find_pem_files
from kubevip_proxy_envoy._config import EnvoyConfig, EnvoyOptions

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Iterator

    from kubevip import Description, Host, LoadBalancer, Outlook, Problem, ProxyProvider
    from kubevip.abc import Proxy


@asynccontextmanager
async def open_envoy(config: EnvoyConfig, host: Host) -> AsyncGenerator[Proxy]:
    """Start Envoy and the workers in front of it; they end when the block is left."""
    from kubevip_dataplane.pool import open_pool
    from kubevip_proxy_envoy._engine import find_program, open_engine
    from kubevip_proxy_envoy._files import private_directory
    from kubevip_proxy_envoy._proxy import EnvoyProxy

    program = find_program(config.program)
    with private_directory(host.state_dir) as directory:
        async with (
            open_engine(program, directory, host.node_name, config.workers, host.rng) as engine,
            open_pool(
                "kubevip_dataplane.tcp",
                config.workers,
                host.rng,
                state_dir=host.state_dir,
                drained=host.drained_backends,
                shared=host.shared,
            ) as pool,
        ):
            yield EnvoyProxy(pool, engine)


def describe_envoy(config: EnvoyConfig, outlook: Outlook) -> Description:
    """Describe the load balancers of this proxy, and report files that cannot be used."""
    from kubevip_dataplane.description import describe, find_broken_files, find_tls_problems

    described = describe(config.workers, outlook)
    problems = [*described.problems]
    for balancer in outlook.load_balancers:
        options = balancer.options.get(balancer.proxy)
        if isinstance(options, EnvoyOptions):
            problems += find_broken_files(balancer, "envoy", find_pem_files(options.tls, options.backend_tls), outlook)
            problems += find_tls_problems(balancer, "envoy", options.tls)
        problems += _refuse_keys_of_check(balancer)
    with_http3 = tuple(
        evolve(balancer, protocol="udp")  # HTTP/3 comes by UDP, at the same port
        for balancer in outlook.load_balancers
        if any(isinstance(it, EnvoyOptions) and it.http3 for it in balancer.options.values())
    )
    udp = describe(config.workers, evolve(outlook, load_balancers=with_http3))
    firewall = described.firewall + udp.firewall
    openings = described.openings + udp.openings
    return evolve(described, problems=tuple(problems), firewall=firewall, openings=openings)


def _refuse_keys_of_check(balancer: LoadBalancer) -> Iterator[Problem]:
    """Yield a problem for each key of the health check that Envoy has no setting for."""
    check = balancer.health_check
    if not isinstance(check, BackendCheck):
        return
    if check.type in ("udp", "dns"):
        message = f"proxy envoy has no check of type {check.type}: choose another type, or use proxy http"
        yield balancer.places.problem(message, "healthCheck", "type")
    is_http = check.type in ("http", "https")
    keys = {
        "connectTimeout": check.connect_timeout,
        "retryInterval": check.retry_interval,
        "downInterval": check.down_interval,
        "expectPattern": check.expect_pattern,
        "then": check.then,
        "send": is_http and check.send,
        "sendHex": is_http and check.send_hex,
    }
    for key, value in keys.items():
        if value:
            message = f"proxy envoy has no {key} for a check of type {check.type}: remove the key, or use proxy http"
            yield balancer.places.problem(message, "healthCheck", key)


ENVOY = Provider(
    name="envoy",
    summary="Balance HTTP/1.1, HTTP/2, HTTP/3 and gRPC requests by Envoy",
    config=EnvoyConfig,
    open=open_envoy,
    options=EnvoyOptions,
    protocols=("http",),
    checks_backends=True,
    describe=describe_envoy,
)


@hookimpl
def kubevip_proxies() -> Iterable[ProxyProvider]:
    """Provide the proxy."""
    yield ENVOY
