"""User settings: for the provider, and for each load balancer under `tcp:`."""

from __future__ import annotations

from collections import Counter
from ipaddress import IPv4Network, IPv6Network
from typing import TYPE_CHECKING, Literal

from attrs import field, frozen

from kubevip import Duration
from kubevip_dataplane.options import (
    BackendLimit,
    check_host_pattern,
    check_workers,
    find_bad_numbers,
    find_bad_timeouts,
)

if TYPE_CHECKING:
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
    """Connections of TLS that go to some of the backends only. The backends end TLS; the proxy needs no certificate."""

    server_name: str
    """The name that the client asks for (SNI), or `*.example.org` for all below it."""
    backends: tuple[str, ...]
    """The backends of this load balancer that serve these connections, as `HOST:PORT`."""

    def __attrs_post_init__(self) -> None:
        check_host_pattern(self.server_name)
        if not self.backends:
            raise ValueError("backends lists nothing: name the backends that serve this name")


@frozen(kw_only=True)
class TcpOptions:
    """One load balancer's options for relaying its connections."""

    connect_timeout: Duration = field(default=Duration(1.0))
    """How long a backend may take to accept before the next one is tried. A lost first packet costs a second."""
    tries: int = 3
    """Backends that are tried for one client, each at most once, before it is reset."""
    idle_timeout: Duration = field(default=Duration(3600.0))
    """How long a connection may be silent in both directions before it is reset."""
    keepalive: Duration = field(default=Duration(30.0))
    """Silence after which the kernel asks whether a peer is still there, in whole seconds; it is given up after as
    long again. Keeps the entries of firewalls on the way alive, too."""
    max_connections: int = 10_000
    """Connections that a listener relays at a time; further clients wait in its queue until one ends. Each takes two
    file descriptors."""
    balance: Literal["roundRobin", "leastConnections"] = "roundRobin"
    """How a backend is chosen: in turn, as often as its weight says, or by the fewest clients for its weight.

    The latter suits connections of very different length. Each worker counts its own clients.
    """
    backend_limit: BackendLimit | None = None
    """How many connections one backend gets at a time, and how long others wait; left out: as many as come."""
    slow_start: Duration = field(default=Duration(0.0))
    """How long the share of a backend that came up again, or was added, grows from a tenth to the whole: for those that
    have to warm up. Clients that have a backend of their own keep it."""
    client_affinity: bool = False
    """Whether all connections of one client address go to one backend for as long as it is up. All workers and nodes
    choose the same. Clients behind one translated address share a backend."""
    source_ranges: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks whose clients are let in; all others are reset. Default: everybody. Behind a proxy of
    `proxyProtocolFrom` the client is the one that its header names."""
    routes: tuple[Route, ...] = ()
    """Which backends serve a server name of TLS. Other connections go to the backends that no route names."""
    proxy_protocol: Literal["v1", "v2"] | None = None
    """Whether each connection to a backend begins with the address of its client (PROXY protocol), and in which
    version. Only for backends that expect it."""
    proxy_protocol_from: tuple[IPv4Network | IPv6Network, ...] = ()
    """Networks of proxies whose connections begin with the address of their client (PROXY protocol, version 1 or 2).
    One from there without it is ended."""

    def __attrs_post_init__(self) -> None:
        problems = find_bad_timeouts(
            connectTimeout=self.connect_timeout, idleTimeout=self.idle_timeout, keepalive=self.keepalive
        )
        if self.slow_start < 0:
            problems.append("slowStart: expected 0 s or more")
        problems += find_bad_numbers(tries=(self.tries, 1, 16), maxConnections=(self.max_connections, 1, 1_000_000))
        names = Counter(route.server_name.lower() for route in self.routes)
        problems += [f"routes: {name} has {count} routes; keep one" for name, count in names.items() if count > 1]
        if problems:
            raise ValueError("; ".join(problems))


def wire_options(options: TcpOptions, workers: int) -> Message:
    """Return the options for each of `workers` processes; they share the connections evenly."""
    return {
        "connectSeconds": options.connect_timeout,
        "tries": options.tries,
        "idleSeconds": options.idle_timeout,
        "keepaliveSeconds": options.keepalive,
        "mostConnections": -(-options.max_connections // workers),
        "balance": options.balance,
        "backendLimit": None if options.backend_limit is None else options.backend_limit.wire(workers),
        "slowStartSeconds": options.slow_start,
        "proxyProtocol": options.proxy_protocol,
        "proxyProtocolFrom": [str(network) for network in options.proxy_protocol_from],
        "clientAffinity": options.client_affinity,
        "routes": [{"serverName": route.server_name, "backends": route.backends} for route in options.routes],
        "sourceRanges": [str(it) for it in options.source_ranges],
    }
