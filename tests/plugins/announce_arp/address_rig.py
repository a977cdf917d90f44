"""Tools for the tests of the announcer `address` in a real kernel."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, asynccontextmanager
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import attrs
from anyio import create_task_group, sleep
from anyio.to_thread import run_sync
from tests.support.waiting import until

from kubevip import Health, Host, VirtualIP
from kubevip.testing import ManualTenure, make_host, make_tenure
from kubevip_announce_arp._config import AddressConfig
from kubevip_announce_arp.plugin import ADDRESS

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable
    from pathlib import Path


VIP4 = VirtualIP(name="api4", address=ip_address("10.9.0.100"), group="api")
VIP6 = VirtualIP(name="api6", address=ip_address("2001:db8:9::100"), group="api")
QUIET = AddressConfig(probes=0)
Shell = Any  # the function `run` of conftest
Wire = Any  # the class of conftest


class Recorded:
    """A host whose wills and a report whose health the test can look at."""

    def __init__(self, state_dir: Path, instance: str = "test") -> None:
        self.wills: list[bytes | None] = []
        self.healths: list[Health] = []
        self.host: Host = attrs.evolve(
            make_host(state_dir), instance=instance, will=lambda order, function, payload: self.wills.append(payload)
        )

    def report(self, health: Health) -> None:
        self.healths.append(health)

    async def has_reported(self, test: Callable[[Health], bool], seconds: float = 3.0) -> Health:
        await until(lambda: self.healths and test(self.healths[-1]), seconds=seconds)
        return self.healths[-1]


async def keep(tenure: ManualTenure) -> None:
    """Renew like an election whose lease outlives a busy machine."""
    while True:
        tenure.renew(0.6)
        await sleep(0.05)


@asynccontextmanager
async def leading(recorded: Recorded, *vips: VirtualIP, config: AddressConfig = QUIET) -> AsyncGenerator[ManualTenure]:
    async with ADDRESS.open(config, recorded.host) as announcer, create_task_group() as tg:
        tenure = make_tenure(group="api", seconds=0.6)
        tg.start_soon(keep, tenure)
        if len(vips) == 1:
            async with announcer.announce(vips[0], tenure, recorded.report):
                yield tenure
        else:
            first, second = vips
            async with (
                announcer.announce(first, tenure, recorded.report),
                announcer.announce(second, tenure, recorded.report),
            ):
                yield tenure
        tg.cancel_scope.cancel()


@asynccontextmanager
async def holding(recorded, *vips):
    """Hold any number of addresses, which are added in a batch as in a failover."""
    tenure = make_tenure(group="api", seconds=80)
    async with ADDRESS.open(QUIET, recorded.host) as announcer, AsyncExitStack() as stack:
        for vip in vips:
            await stack.enter_async_context(announcer.prepare(vip))
        await announcer.raise_all([(vip, tenure) for vip in vips])
        for vip in vips:
            await stack.enter_async_context(announcer.announce(vip, tenure, recorded.report))
        yield announcer


async def addresses(shell: Shell) -> dict[str, dict[str, Any]]:
    text = await run_sync(shell, "ip -j address show dev e0")
    return {entry["local"]: entry for entry in json.loads(text)[0]["addr_info"]}


async def routes(shell: Shell) -> set[str]:
    """All routes by e0 that kubevip made."""
    text = await run_sync(shell, "ip route show dev e0 proto 107; ip -6 route show dev e0 proto 107")
    return {line.split()[0] for line in text.splitlines()}


def strip(text: str) -> list[str]:
    """Leave out the parts that change by themselves: the lifetimes and the order."""
    return [part for part in text.replace("{", "\n").split("\n") if "fe80" not in part]
