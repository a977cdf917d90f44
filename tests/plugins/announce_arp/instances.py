"""Several instances of kubevip on one machine."""

from __future__ import annotations

from contextlib import asynccontextmanager
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import attrs
from anyio import sleep_forever

from kubevip import VirtualIP
from kubevip.errors import AnnounceError
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._config import AddressConfig
from kubevip_announce_arp.plugin import ADDRESS

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator
    from pathlib import Path

    from kubevip import Health
    from kubevip.abc import Announcer


VIP4 = VirtualIP(name="api4", address=ip_address("10.9.0.100"), group="api")
VIP6 = VirtualIP(name="api6", address=ip_address("2001:db8:9::100"), group="api")


@asynccontextmanager
async def instance(directory: Path, name: str = "test") -> AsyncGenerator[Any]:
    (directory / name).mkdir()
    host = attrs.evolve(make_host(directory / name), instance=name)
    async with ADDRESS.open(AddressConfig(probes=0), host) as announcer:
        yield announcer


def tell(health: Health) -> None:
    pass


async def standing_by(announcer: Any, vip: VirtualIP, *, task_status: Any) -> None:
    """Stand by for an address, and report its refusal."""
    try:
        async with announcer.prepare(vip):
            task_status.started()
            await sleep_forever()
    except AnnounceError as error:
        announcer.refusal = str(error)


async def hold(announcer: Announcer, vip: VirtualIP, *, task_status: Any) -> None:
    async with announcer.prepare(vip), announcer.announce(vip, make_tenure(group="api"), tell):
        task_status.started()
        await sleep_forever()
