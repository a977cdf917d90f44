"""TCP and UDP balancing in the kernel: `proxy: nft`, and the default for `type: udp`."""

from __future__ import annotations

from contextlib import asynccontextmanager, closing
from typing import TYPE_CHECKING, Any

from kubevip import Provider, hookimpl
from kubevip_proxy_nft._config import NftConfig, NftOptions

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
    from pathlib import Path

    from kubevip import Description, Finding, Host, Outlook, ProxyProvider
    from kubevip.abc import Proxy


@asynccontextmanager
async def open_nft(config: NftConfig, host: Host) -> AsyncGenerator[Proxy]:
    """Make the table, and start the worker that checks the backends; both are gone when this is left."""
    from anyio import create_task_group

    from kubevip_dataplane.pool import open_pool
    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._kernel.settings import subnet_devices
    from kubevip_proxy_nft._kernel.table import open_table
    from kubevip_proxy_nft._proxy import NftProxy

    devices = subnet_devices(host.machine()) if config.flowtable else ()
    before: Mapping[str, Any] = {} if host.handed_over is None else host.handed_over.state
    async with (
        open_table(host, devices, before.get("table")) as table,
        open_pool("kubevip_dataplane.tcp", 1, host.rng, host.handed_over, state_dir=host.state_dir) as pool,
        create_task_group() as tg,
    ):
        with closing(ConnectionCloser()) as closer:
            proxy = NftProxy(table, closer, pool, host.machine, before)
            tg.start_soon(proxy.run)
            try:
                yield proxy
            finally:
                tg.cancel_scope.cancel()


def describe_nft(config: NftConfig, outlook: Outlook) -> Description:
    """Describe the listeners that would be balanced here."""
    from kubevip_dataplane.description import describe

    return describe("kernel", outlook)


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
    describe=describe_nft,
    examine=examine_nft,
    cleanup=cleanup_nft,
)


@hookimpl
def kubevip_proxies() -> Iterable[ProxyProvider]:
    """Provide the proxy."""
    yield NFT
