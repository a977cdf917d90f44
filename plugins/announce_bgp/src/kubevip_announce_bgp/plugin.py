"""The announcers "bgp" (routes to routers) and "route" (routes in the kernel), and the election "anycast"."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

from kubevip import AnnouncerProvider, ElectionProvider, Finding, Host, Outlook, Provider, hookimpl
from kubevip.abc import Announcer, Election
from kubevip_announce_bgp._config import AnycastConfig, BgpConfig, BgpOptions, RouteConfig
from kubevip_announce_bgp._describe import describe_anycast, describe_bgp, describe_route


def open_bgp(config: BgpConfig, host: Host) -> AbstractAsyncContextManager[Announcer]:
    """Open the announcer "bgp"; see `_control/bgp.py`."""
    from kubevip_announce_bgp._control.bgp import open_announcer

    return open_announcer(config, host)


def open_route(config: RouteConfig, host: Host) -> AbstractAsyncContextManager[Announcer]:
    """Open the announcer "route"; see `_control/route.py`."""
    from kubevip_announce_bgp._control.route import open_announcer

    return open_announcer(config, host)


@asynccontextmanager
async def open_anycast(config: AnycastConfig, host: Host) -> AsyncGenerator[Election]:
    """Open the election "anycast"; see `_anycast.py`."""
    from anyio import create_task_group

    from kubevip_announce_bgp._anycast import AnycastElection

    election = AnycastElection(config)
    host.on_reconfigure(election.reconfigure)
    async with create_task_group() as tg:
        tg.start_soon(election.run)
        yield election
        tg.cancel_scope.cancel()


async def examine_bgp(config: BgpConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check each BGP session."""
    from kubevip_announce_bgp._examination import examine_bgp

    return list(examine_bgp(config, outlook))


def cleanup_route(instance: str, state_dir: Path) -> Sequence[str]:
    """Delete the routes that an instance left behind."""
    from kubevip_announce_bgp._control.route import clean_up

    return clean_up(state_dir)


_WORKER_PROBLEM_KINDS = {"route-worker-down": "The process that announces the routes does not run."}

BGP = Provider(
    name="bgp",
    summary="Announce virtual IPs to routers by BGP, with BFD",
    config=BgpConfig,
    options=BgpOptions,
    open=open_bgp,
    describe=describe_bgp,
    examine=examine_bgp,
    problem_kinds={
        "peer-down": "A BGP session is down.",
        "peer-degraded": "A BGP session is up, but lacks BFD or an address family.",
        **_WORKER_PROBLEM_KINDS,
    },
    stays_open=lambda config: True,  # sessions are up before the first address, and stay after the last
)

ROUTE = Provider(
    name="route",
    summary="Write routes to virtual IPs into a table of the kernel, for a routing daemon",
    config=RouteConfig,
    open=open_route,
    describe=describe_route,
    problem_kinds=_WORKER_PROBLEM_KINDS,
    claims=lambda config: f"routing table {config.table} with protocol {config.protocol}",
    cleanup=cleanup_route,
)

ANYCAST = Provider(
    name="anycast",
    summary="Every fit node holds the addresses, and routers spread the clients",
    config=AnycastConfig,
    open=open_anycast,
    describe=describe_anycast,
    has_many_holders=True,
)


@hookimpl
def kubevip_announcers() -> Iterable[AnnouncerProvider]:
    """Provide both announcers."""
    yield BGP
    yield ROUTE


@hookimpl
def kubevip_elections() -> Iterable[ElectionProvider]:
    """Provide the election."""
    yield ANYCAST
