"""HTTP balancing in user space: `proxy: http`, the default for `type: http`.

This is the plugin's entry module. It registers a `Provider`: the record from which the core learns the proxy's name,
its configuration classes and its functions. The daemon calls `open_http`, `kubevip check` and `kubevip plan` call
`describe_http`, and `kubevip doctor` calls `examine_http`. An `Outlook` is what those commands know about the
configuration and this machine. Imports are late, because every command loads this module.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import Provider, Severity, hookimpl
from kubevip_proxy_http._config import HttpConfig, HttpOptions, wire_options

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence

    from kubevip import Description, Finding, Host, LoadBalancer, Outlook, Problem, ProxyProvider
    from kubevip.abc import Proxy


@asynccontextmanager
async def open_http(config: HttpConfig, host: Host) -> AsyncGenerator[Proxy]:
    """Start the workers; they end when the block is left."""
    from kubevip_dataplane.pem import CHALLENGE_FILE
    from kubevip_dataplane.pool import WorkerProxy, open_pool, usable_cpus

    count = usable_cpus() if config.workers == "auto" else config.workers
    async with open_pool(
        "kubevip_proxy_http._worker",
        count,
        host.rng,
        host.handed_over,
        state_dir=host.state_dir,
        drained=host.drained_backends,
        shared=host.shared,
    ) as pool:
        encode = partial(wire_options, challenge_file=str(host.state_dir / CHALLENGE_FILE))
        yield WorkerProxy(pool, HttpOptions(), encode, takes_edits=True)


def describe_http(config: HttpConfig, outlook: Outlook) -> Description:
    """Describe the load balancers of this proxy; report routes to unknown backends, and files that cannot be used."""
    from kubevip_dataplane.description import (
        describe,
        find_broken_files,
        find_files_of_checks,
        find_tls_problems,
        find_unknown_backends,
    )

    described = describe(config.workers, outlook, uses_paths=True)
    problems = [*described.problems]
    for balancer in outlook.load_balancers:
        options = balancer.options.get(balancer.proxy)
        if isinstance(options, HttpOptions):
            problems += find_unknown_backends(balancer, "http", (route.backends for route in options.routes))
            problems += find_broken_files(balancer, "http", options.find_files(), outlook)
            checks = (route.health_check for route in options.routes)
            problems += find_broken_files(balancer, "http", find_files_of_checks(checks), outlook)
            problems += find_tls_problems(balancer, "http", options.tls)
            for key, forgeable in options.find_forgeable_keys().items():
                # The name keeps the same error of another, running load balancer from excusing this one.
                message = f"load balancer {balancer.name!r}: {forgeable}"
                problems.append(balancer.places.problem(message, "http", key))
            problems += _find_likely_mistakes(balancer, options, outlook)
    return evolve(described, problems=tuple(problems))


def _find_likely_mistakes(balancer: LoadBalancer, options: HttpOptions, outlook: Outlook) -> Iterator[Problem]:
    """Report routes that probably do not match as intended, and an access log whose directory is missing."""
    for index, route in enumerate(options.routes):
        why = route.why_misread()
        if why:  # for a route with sourceRanges or an answer, this is already an error
            yield balancer.places.problem(why, "http", "routes", index, severity=Severity.WARNING)
    if options.access_log is None:
        return
    directory = options.access_log.file.parent
    if str(directory) == "/var/log/kubevip" and outlook.asker != "daemon":
        return  # systemd makes this directory when it starts the unit
    try:
        directory.stat()
    except OSError as error:
        message = f"{error.filename} cannot be used ({error.strerror}): create that directory, or fix the path"
        yield balancer.places.problem(message, "http", "accessLog", "file", severity=outlook.severity_of(error))


async def examine_http(config: HttpConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether the ports are free."""
    from kubevip_dataplane.examination import examine

    return await examine(outlook)


HTTP = Provider(
    name="http",
    summary="Balance HTTP requests in user space, in processes of their own",
    config=HttpConfig,
    open=open_http,
    options=HttpOptions,
    protocols=("http",),
    checks_backends=True,
    describe=describe_http,
    examine=examine_http,
)


@hookimpl
def kubevip_proxies() -> Iterable[ProxyProvider]:
    """Provide the HTTP proxy."""
    yield HTTP
