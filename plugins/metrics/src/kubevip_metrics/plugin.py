"""Registers the Prometheus endpoint as the observer "metrics".

The `Provider` at the end gives kubevip the functions to call: `open` runs the server, `describe` serves `kubevip check`
and `kubevip plan`, and `examine` serves `kubevip doctor`. Their `Outlook` argument has what these commands know about
the node, such as the status of a running daemon.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from importlib import import_module
from typing import TYPE_CHECKING

from kubevip import Description, Opening, Provider, hookimpl
from kubevip_metrics._config import MetricsConfig
from kubevip_observing.options import socket_of

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Sequence

    from kubevip import Finding, Host, ObserverProvider, Outlook, Socket
    from kubevip.abc import Observer


@asynccontextmanager
async def open_metrics(config: MetricsConfig, host: Host) -> AsyncGenerator[Observer]:
    """Open the observer, which counts events and serves the metrics."""
    from anyio import to_thread

    # Import in a thread, because the import takes about 100 ms and would delay lease renewals in the event loop.
    await to_thread.run_sync(import_module, "kubevip_metrics._observer")
    from kubevip_metrics._observer import Metrics, Pages
    from kubevip_observing.server import serving

    metrics = Metrics(node=host.node_name, kube_vip_names=config.kube_vip_names)
    async with serving(Pages(metrics, host.status).answer, str(config.address), config.port, name="metrics"):
        yield metrics


def describe_metrics(config: MetricsConfig, outlook: Outlook) -> Description:
    """Describe the metrics URL, and the firewall port that it needs."""
    lines = (f"serves metrics at http://{config.listen}/metrics",)
    if config.address.is_loopback:
        return Description(lines=lines)
    own = () if config.address.is_unspecified else (config.address,)
    opening = Opening(purpose="the metrics", port=config.port, destinations=own, senders="Prometheus")
    return Description(lines=lines, openings=(opening,))


async def examine_metrics(config: MetricsConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether the port is free. Skip the check if a daemon is running, because it reports that itself."""
    from kubevip_observing.server import examine_port

    return [await examine_port(str(config.address), config.port)] if outlook.status is None else []


def sockets_of(config: MetricsConfig) -> Iterable[Socket]:
    """Return the socket on which the metrics are served."""
    return (socket_of(config.listen),)


METRICS = Provider(
    name="metrics",
    summary="Serve metrics for Prometheus, and probes for liveness and readiness",
    config=MetricsConfig,
    open=open_metrics,
    describe=describe_metrics,
    examine=examine_metrics,
    sockets=sockets_of,
)


@hookimpl
def kubevip_observers() -> Iterable[ObserverProvider]:
    """Provide the observer."""
    yield METRICS
