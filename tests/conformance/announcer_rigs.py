"""Opens the announcers that need only a network namespace."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path

from kubevip import Duration, Health, Tenure, VirtualIP
from kubevip.abc import Announcer
from kubevip.testing import make_host
from kubevip_announce_arp._config import AddressConfig, ArpConfig
from kubevip_announce_arp.plugin import ADDRESS, ARP


class Stack:
    """Announcers one inside the other, as the core stacks them."""

    def __init__(self, *announcers: Announcer) -> None:
        self._announcers = announcers

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        async with AsyncExitStack() as stack:
            for announcer in self._announcers:
                await stack.enter_async_context(announcer.announce(vip, tenure, report))
            yield


@asynccontextmanager
async def open_address(folder: Path) -> AsyncGenerator[Announcer]:
    config = AddressConfig(lifetime=Duration(2.0), renew=Duration(0.3))
    async with ADDRESS.open(config, make_host(folder)) as address:
        yield address


@asynccontextmanager
async def open_both(folder: Path) -> AsyncGenerator[Announcer]:
    config = ArpConfig(interval=Duration(0.3))
    async with open_address(folder) as address, ARP.open(config, make_host(folder)) as arp:
        yield Stack(address, arp)


RIGS: dict[str, Callable[[Path], AbstractAsyncContextManager[Announcer]]] = {
    "address": open_address,
    "address+arp": open_both,
}
