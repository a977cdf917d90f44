"""TCP and UDP balancing in the kernel: `proxy: nft`, and the default for `type: udp`."""

from __future__ import annotations

from contextlib import asynccontextmanager, closing
from functools import partial
from typing import TYPE_CHECKING, Any

from attrs import evolve

from kubevip import Provider, hookimpl
from kubevip_proxy_nft._config import NftConfig, NftOptions, is_direct

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
    from pathlib import Path

    from kubevip import Description, Finding, Host, Outlook, ProxyProvider
    from kubevip.abc import Proxy


@asynccontextmanager
async def open_nft(config: NftConfig, host: Host) -> AsyncGenerator[Proxy]:
    """Make the tables, and start the worker that checks the backends; all are gone when this is left."""
    from anyio import create_task_group

    from kubevip_dataplane.pool import open_pool
    from kubevip_proxy_nft._direct.flows import Flows
    from kubevip_proxy_nft._direct.listener import DirectReturn
    from kubevip_proxy_nft._direct.probes import Probes
    from kubevip_proxy_nft._direct.table import DirectTable
    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._kernel.settings import subnet_interfaces
    from kubevip_proxy_nft._kernel.table import keep_table, open_table
    from kubevip_proxy_nft._kernel.tickles import open_tickles
    from kubevip_proxy_nft._proxy import NftProxy

    devices = subnet_interfaces(host.machine()) if config.flowtable else ()
    before: Mapping[str, Any] = {} if host.handed_over is None else host.handed_over.state
    async with (
        open_table(host, devices, before.get("table")) as table,
        keep_table(host, partial(DirectTable, table.name, 4), before.get("table4")) as table4,
        keep_table(host, partial(DirectTable, table.name, 6), before.get("table6")) as table6,
        open_pool(
            "kubevip_dataplane.tcp",
            1,
            host.rng,
            host.handed_over,
            state_dir=host.state_dir,
            drained=host.drained_backends,
            shared=host.shared,
        ) as pool,
        open_tickles() as send_tickles,
        create_task_group() as tg,
    ):
        with closing(ConnectionCloser(send_tickles)) as closer:
            tables = {4: table4, 6: table6}
            direct = DirectReturn(tables, Flows(tables, host.notes, send_tickles), Probes(tables))
            proxy = NftProxy(table, closer, direct, pool, host.machine, before)
            tg.start_soon(proxy.run)
            try:
                yield proxy
            finally:
                tg.cancel_scope.cancel()


def describe_nft(config: NftConfig, outlook: Outlook) -> Description:
    """Describe the listeners that would be balanced here, and report the backends that they cannot reach."""
    from kubevip_proxy_nft._direct.description import describe_direct
    from kubevip_proxy_nft._restrictions import find_unreachable_backends

    described = describe_direct(outlook)
    return evolve(described, problems=(*described.problems, *find_unreachable_backends(outlook)))


async def examine_nft(config: NftConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check the kernel's settings, and whether the ports are free."""
    from kubevip_proxy_nft._examination import examine

    return await examine(outlook)


def cleanup_nft(instance: str, state_dir: Path) -> Sequence[str]:
    """Remove the table that an instance left behind."""
    from kubevip_proxy_nft._kernel.table import cleanup

    return cleanup(instance)


NFT = Provider(
    name="nft",
    summary="Balance TCP and UDP in the kernel, by nf_tables",
    config=NftConfig,
    open=open_nft,
    options=NftOptions,
    protocols=("tcp", "udp"),
    checks_backends=True,
    passes_on=is_direct,
    describe=describe_nft,
    examine=examine_nft,
    cleanup=cleanup_nft,
)


@hookimpl
def kubevip_proxies() -> Iterable[ProxyProvider]:
    """Provide the proxy."""
    yield NFT
