"""Encodes a listener's options for the workers."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip_dataplane.pool import Message
    from kubevip_proxy_tcp._config import TcpOptions


def wire_options(options: TcpOptions, workers: int) -> Message:
    """Return what each of `workers` processes is told; they share the connections evenly."""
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
