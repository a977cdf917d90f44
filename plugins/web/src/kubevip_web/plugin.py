"""Registers the status page as the observer "web".

The `Provider` at the end gives kubevip the functions to call: `open` runs the page, `describe` serves `kubevip check`
and `kubevip plan`, and `examine` serves `kubevip doctor`. Their `Outlook` argument has what these commands know about
the node, such as the status of a running daemon.
"""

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
    """Open the observer, which records events and serves the page."""
    from anyio import to_thread

    # Import in a thread, because a slow import would block the event loop and delay lease renewals.
    await to_thread.run_sync(import_module, "kubevip_web._observer")
    from kubevip_web._observer import open_observer

    async with open_observer(config, host) as observer:
        yield observer


def describe_web(config: WebConfig, outlook: Outlook) -> Description:
    """Describe the page's URL and the firewall port that it needs, and validate the token file."""
    from kubevip_web._observer import read_token

    problems = outlook.try_file("tokenFile", config.token_file, read_token)
    lines = (f"serves a page at http://{config.listen}/",)
    if config.address.is_loopback:
        return Description(lines=lines, problems=problems)
    own = () if config.address.is_unspecified else (config.address,)
    senders = "the users of the page, and from the other members"
    opening = Opening(purpose="the status page", port=config.port, destinations=own, senders=senders)
    return Description(lines=lines, problems=problems, openings=(opening,))


async def examine_web(config: WebConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether the port is free. Skip the check if a daemon is running, because it reports that itself."""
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
