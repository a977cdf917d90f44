"""The configuration classes of the proxy `tcp`.

`TcpConfig` configures the proxy as a whole, and `TcpOptions` configures one load balancer, under its key `tcp`. The
docstrings of their fields become the configuration reference. `wire_options` encodes the options as JSON for the worker
processes that relay the traffic.
"""

from __future__ import annotations

import re
from collections import Counter
from ipaddress import IPv4Network, IPv6Network
from typing import TYPE_CHECKING, Literal

from attrs import frozen

from kubevip import BackendCheck
from kubevip_dataplane.options import (
    DEFAULT_ROUTE,
    BackendTls,
    RelayOptions,
    WorkerTls,
    check_host_pattern,
    check_workers,
    find_disagreements,
    find_pem_files,
    wire_check,
)
lazy from kubevip_keeper.host_names import normalize_host_name

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_dataplane.paths import Flow
    from kubevip_dataplane.pem import PemFiles
    from kubevip_dataplane.pool import Message


@frozen(kw_only=True)
class TcpConfig:
    """The proxy `tcp` accepts TCP connections, and relays each of them to a backend.

    This proxy serves the load balancers of `type: tcp`, unless they name another `proxy`.
    """

    workers: int | Literal["auto"] = 1
    """The number of worker processes that carry the traffic, from 1 to 256. `auto` starts one for each CPU. One worker
    relays several thousand short connections a second, and uses about 12 MB of memory.
    """

    def __attrs_post_init__(self) -> None:
        check_workers(self.workers)


@frozen(kw_only=True)
class Route:
    """A route sends the TLS connections for one server name (SNI) to particular backends, or rejects them.

    The proxy reads the name from the client's handshake. It needs no certificate for that, unless you also set `tls`.
    """

    server_name: str | None = None
    """The server name that the client must ask for. A leading `*` matches every name with that ending, as in
    `*.example.org` or `*build.example.org`. If several endings match, the longest wins. `"*"` matches all other TLS
    clients, with or without a name, and `""` matches only those without a name. A route without this key is the default
    route: it gets all connections that match no other route, with or without TLS. Each value can have only one route.
    """
    backends: tuple[str, ...] = ()
    """The backends that serve the route's connections, each as `HOST:PORT`. You do not have to repeat them in the load
    balancer's own `backends`, unless you want to give one a `weight` or another key.
    """
    reject: bool = False
    """If true, the proxy resets the route's connections. A route needs either this key or `backends`."""
    name: str = ""
    """The name of the route in the status and in metrics. The default is its `serverName`, `no name` if that is
    empty, and `default` for the default route.
    """
    health_check: BackendCheck | None = None
    """The health check for the route's backends. Routes that share a backend must have the same check. The default is
    the load balancer's `healthCheck`.
    """

    def __attrs_post_init__(self) -> None:
        name = self.server_name
        if name and name != "*":
            is_partial_label = name.startswith("*") and name[1] not in ".*"  # as in *build.example.org
            check_host_pattern(name[1:] if is_partial_label else name)
        if self.reject and (self.backends or self.health_check):
            raise ValueError("reject: this route uses no backends; remove reject, or backends and healthCheck")
        if not self.reject and not self.backends:
            raise ValueError("backends is empty: name the backends that serve this name, or set reject: true")


@frozen(kw_only=True)
class TcpTls(WorkerTls):
    """These settings make the load balancer terminate TLS for its clients.

    Set at least one of `automaticCertificates`, `certificates` and `certificateDirectory`.
    """

    alpn: tuple[str, ...] = ()
    """The application protocols that the load balancer offers (ALPN), the preferred one first. gRPC needs `[h2]`. The
    backends are not told the client's choice, so they must understand each protocol. By default none is offered.
    """

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        for name in self.alpn:
            if "," in name or not re.fullmatch(r"[!-~]{1,255}", name):
                raise ValueError(f"alpn: expected a list of names such as [h2, http/1.1], got {name[:80]!r}")

    def wire(self) -> Message:
        """Return these settings as a worker reads them."""
        return super().wire() | {"alpn": self.alpn}


@frozen(kw_only=True)
class TcpOptions(RelayOptions):
    """These options apply to one load balancer that uses the proxy `tcp`."""

    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """The networks whose clients may connect, such as `[192.168.0.0/24]`. The proxy resets the connections of all other
    clients. By default every client may connect. Behind a proxy in `proxyProtocolFrom`, kubevip tests the client
    address in the PROXY header.
    """
    routes: tuple[Route, ...] = ()
    """Rules that send TLS connections to different backends according to their server name (SNI). A connection that
    matches no route goes to the default backends: those of the load balancer's `backends` that are not listed in any
    route. If there are none, the proxy resets the connection. The order of the routes does not matter.
    """
    proxy_protocol: Literal["v1", "v2"] | None = None
    """Makes the proxy begin each connection to a backend with a PROXY protocol header of this version. The header tells
    the backend the client's address. Set this key only if the backends expect the header. By default no header is sent.
    """
    tls: TcpTls | None = None
    """Makes the load balancer terminate TLS, so that the backends get the decrypted data. By default the proxy passes
    all data on unchanged.
    """

    def find_files(self) -> Iterator[tuple[tuple[str | int, ...], PemFiles]]:
        """Yield the files that the workers need, each with its path in the configuration."""
        return find_pem_files(self.tls, BackendTls())

    def find_forgeable_keys(self) -> dict[str, str]:
        """Return a message for each key with which any client could choose the address that `sourceRanges` tests."""
        return self._find_forgeable() if self.source_ranges else {}

    def find_problems(self) -> list[str]:
        """Return a problem for each invalid option."""
        names = Counter(route.server_name and normalize_host_name(route.server_name) for route in self.routes)
        twice = [f"routes: {_name_route(it)} has {count} routes; keep one" for it, count in names.items() if count > 1]
        checks = [(route.backends, route.health_check) for route in self.routes]
        conflicts = self.find_route_conflicts(route.backends for route in self.routes)
        return super().find_problems() + twice + conflicts + find_disagreements("healthCheck", checks)


def wire_options(options: TcpOptions, workers: int) -> Message:
    """Return the options for each of `workers` processes; they share the connections evenly."""
    forgeable = "; ".join(options.find_forgeable_keys().values())
    return options.wire(workers) | {
        "warning": forgeable,
        "isSourceForgeable": bool(forgeable),
        "proxyProtocol": options.proxy_protocol,
        "routes": [_wire_route(route) for route in options.routes],
        "flows": _list_flows(options),
        "sourceRanges": [str(it) for it in options.source_ranges],
        "tls": None if options.tls is None else options.tls.wire(),
        "pemFiles": [files for _, files in options.find_files()],
    }


def _list_flows(options: TcpOptions) -> tuple[Flow, ...]:
    """Return the routes for the test for loops, including the default route."""
    # The entry module imports this one, and must stay light.
    from kubevip_dataplane.paths import Flow

    backend_name = None if options.tls is None else "*"  # the decrypted data may be anything
    backends: dict[str | None, tuple[str, ...] | None] = {None: None}
    backends |= {it.server_name and normalize_host_name(it.server_name): it.backends for it in options.routes}
    return tuple(Flow(backends=it, server_name=name, backend_name=backend_name) for name, it in backends.items())


def _wire_route(route: Route) -> Message:
    return {
        "name": route.name or _name_route(route.server_name),
        "serverName": route.server_name,
        "backends": route.backends,
        "needsBackends": not route.reject,
        "healthCheck": None if route.health_check is None else wire_check(route.health_check),
    }


def _name_route(server_name: str | None) -> str:
    return DEFAULT_ROUTE if server_name is None else server_name or "no name"
