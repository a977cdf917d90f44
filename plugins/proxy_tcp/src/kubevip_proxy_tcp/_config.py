"""User settings: for the provider, and for each load balancer under `tcp:`."""

from __future__ import annotations

from collections import Counter
from ipaddress import IPv4Network, IPv6Network
from typing import TYPE_CHECKING, Literal

from attrs import frozen

from kubevip import BackendCheck
from kubevip_dataplane.options import (
    BackendTls,
    RelayOptions,
    WorkerTls,
    check_host_pattern,
    check_workers,
    find_disagreements,
    find_pem_files,
    wire_check,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_dataplane.pem import PemFiles
    from kubevip_dataplane.pool import Message


@frozen(kw_only=True)
class TcpConfig:
    """An instance of the TCP proxy."""

    workers: int | Literal["auto"] = 1
    """Processes that relay; `auto` is one per CPU. One relays some 10,000 short connections a second; each takes about
    12 MB of memory."""

    def __attrs_post_init__(self) -> None:
        check_workers(self.workers)


@frozen(kw_only=True)
class Route:
    """Connections of TLS that go to some of the backends only. Without `tls` the proxy needs no certificate."""

    server_name: str
    """The name that the client asks for (SNI), or `*` and the end of names: `*.example.org`, `*build.example.org`."""
    backends: tuple[str, ...]
    """The backends of this load balancer that serve these connections, as `HOST:PORT`."""
    name: str = ""
    """The route's name in the status and in metrics; default: its server name."""
    health_check: BackendCheck | None = None
    """The check of these backends; default: the load balancer's."""

    def __attrs_post_init__(self) -> None:
        is_end = self.server_name[:1] == "*" and self.server_name[1:2] != "."
        check_host_pattern(
            self.server_name[1:] if is_end and self.server_name[1:2] not in ("", "*") else self.server_name
        )
        if not self.backends:
            raise ValueError("backends lists nothing: name the backends that serve this name")


@frozen(kw_only=True)
class TcpOptions(RelayOptions):
    """One load balancer's options for relaying its connections."""

    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients are let in; all others are reset. Default: all clients. Behind a proxy of
    `proxyProtocolFrom` the client is the one that its header names."""
    routes: tuple[Route, ...] = ()
    """Which backends serve a server name of TLS. Other connections go to the backends that no route names."""
    proxy_protocol: Literal["v1", "v2"] | None = None
    """Whether each connection to a backend begins with the address of its client (PROXY protocol), and in which
    version. Only for backends that expect it."""
    tls: WorkerTls | None = None
    """With it the proxy terminates TLS, and backends get the plain bytes; default: all bytes pass unchanged."""

    def find_files(self) -> Iterator[tuple[tuple[str | int, ...], PemFiles]]:
        """Yield the files that the workers need, each with its path in the configuration."""
        return find_pem_files(self.tls, BackendTls())

    def find_problems(self) -> list[str]:
        """Return a problem for each invalid option."""
        names = Counter(route.server_name.lower() for route in self.routes)
        twice = [f"routes: {name} has {count} routes; keep one" for name, count in names.items() if count > 1]
        checks = [(route.backends, route.health_check) for route in self.routes]
        return super().find_problems() + twice + find_disagreements("healthCheck", checks)


def wire_options(options: TcpOptions, workers: int) -> Message:
    """Return the options for each of `workers` processes; they share the connections evenly."""
    return options.wire(workers) | {
        "proxyProtocol": options.proxy_protocol,
        "routes": [_route(route) for route in options.routes],
        "sourceRanges": [str(it) for it in options.source_ranges],
        "tls": None if options.tls is None else options.tls.wire(),
        "pemFiles": [files for _, files in options.find_files()],
    }


def _route(route: Route) -> Message:
    return {
        "name": route.name or route.server_name,
        "serverName": route.server_name,
        "backends": route.backends,
        "healthCheck": None if route.health_check is None else wire_check(route.health_check),
    }
