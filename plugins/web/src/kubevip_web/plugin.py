"""The observer "web": a page that shows this node and its peers to people."""

from __future__ import annotations

from contextlib import asynccontextmanager
from importlib import import_module
from typing import TYPE_CHECKING

from kubevip import Description, Opening, Provider, hookimpl
from kubevip_observing.options import socket_of
from kubevip_web._config import WebConfig

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Sequence

    from kubevip import Finding, Host, ObserverProvider, Outlook, Socket
    from kubevip.abc import Observer


@asynccontextmanager
async def open_web(config: WebConfig, host: Host) -> AsyncGenerator[Observer]:
    """Record events, and answer requests, until left."""
    from anyio import to_thread

    # The observer's modules take some time to import, in which the event loop would renew no lease.
    await to_thread.run_sync(import_module, "kubevip_web._observer")
    from kubevip_web._observer import open_observer

    async with open_observer(config, host) as observer:
        yield observer


def describe_web(config: WebConfig, outlook: Outlook) -> Description:
    """Say where the page is, and which port has to be open for it; try the token."""
    from kubevip_web._observer import read_token

    problems = outlook.try_file("tokenFile", config.token_file, read_token)
    lines = (f"serves a page at http://{config.listen}/",)
    if config.address.is_loopback:
        return Description(lines=lines, problems=problems)
    own = () if config.address.is_unspecified else (config.address,)
    return Description(
        lines=lines,
        problems=problems,
        firewall=(f"in {config.port}/tcp from people who look at the page, and from the other members",),
        openings=(Opening(purpose="the status page", port=config.port, destinations=own),),
    )


async def examine_web(config: WebConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether the port is free, unless a daemon runs, which reports that itself."""
    from kubevip_observing.server import examine_port

    return [await examine_port(str(config.address), config.port)] if outlook.status is None else []


def sockets_of(config: WebConfig) -> Iterable[Socket]:
    """Return the socket on which the page listens."""
    return (socket_of(config.listen),)


WEB = Provider(
    name="web",
    summary="Show addresses, members and load balancers on a page",
    config=WebConfig,
    open=open_web,
    describe=describe_web,
    examine=examine_web,
    sockets=sockets_of,
)


@hookimpl
def kubevip_observers() -> Iterable[ObserverProvider]:
    """Provide the observer."""
    yield WEB
