"""Addresses that another program parks on the machine, as kube-proxy does in IPVS mode, against a real kernel."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from anyio import create_task_group
from anyio.to_thread import run_sync
from tests.plugins.announce_arp.instances import VIP4, VIP6, hold, instance, standing_by
from tests.support.waiting import until

from kubevip_announce_arp._address.instance import cleanup

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.netns, pytest.mark.anyio]
Shell = Any  # the function `run` of conftest
Wire = Any  # the class of conftest

#: A device of that name, since this kernel may lack the type that kube-proxy takes.
IPVS = "ip link add kube-ipvs0 type bridge"
PARKED = {"kube-ipvs0": IPVS, "lo": "true"}


async def until_answered(wire: Wire, wanted: set[str]) -> None:
    """Wait until a neighbour gets these answers, and no others. It must not take as long as an address lives."""
    await until(lambda: run_sync(wire.answers, str(VIP4.address)), wanted, seconds=3)


@pytest.mark.parametrize("device", PARKED)
async def test_only_the_holder_says_that_it_has_a_parked_address(
    wire: Wire, shell: Shell, tmp_path: Path, device: str
) -> None:
    """Packets pass everywhere: IPVS balances them on each node."""
    shell(PARKED[device])
    async with instance(tmp_path) as announcer, create_task_group() as tg:
        await tg.start(standing_by, announcer, VIP4)
        shell(f"ip address add {VIP4.address}/32 dev {device}")
        await until_answered(wire, {"ping"})
        async with create_task_group() as holding:
            await holding.start(hold, announcer, VIP4)
            await until_answered(wire, {"arp", "ping"})
            assert f"{VIP4.address}/32" in await run_sync(shell, "ip address show dev e0")
            holding.cancel_scope.cancel()
        await until_answered(wire, {"ping"})
        assert str(VIP4.address) not in await run_sync(shell, "ip address show dev e0")
        shell(f"ip address del {VIP4.address}/32 dev {device}")
        await until_answered(wire, set())
        tg.cancel_scope.cancel()


async def test_parked_address_stays_silent_when_kubevip_stops(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    """Also while it starts again, and until the other program has taken the address away."""
    shell(IPVS)
    for vip in (VIP4, VIP6):
        shell(f"ip address add {vip.address}/{vip.address.max_prefixlen} dev kube-ipvs0")
    async with instance(tmp_path) as announcer, create_task_group() as tg:
        for vip in (VIP4, VIP6):
            await tg.start(standing_by, announcer, vip)
        await until_answered(wire, {"ping"})
        tg.cancel_scope.cancel()
    assert await run_sync(wire.answers, str(VIP4.address)) == {"ping"}
    (tmp_path / "again").mkdir()
    async with instance(tmp_path / "again"):
        assert await run_sync(wire.answers, str(VIP4.address)) == {"ping"}
        shell(f"ip address del {VIP4.address}/32 dev kube-ipvs0")
        shell(f"ip address add {VIP4.address}/24 dev e0")
        await until_answered(wire, {"arp", "ping"})
    assert str(VIP4.address) not in await run_sync(shell, "nft list ruleset")
    assert str(VIP6.address) in await run_sync(shell, "nft list ruleset")
    removed = await run_sync(cleanup, "test", tmp_path / "again" / "test")
    assert removed == ["nftables tables arp and inet kubevip_fence_test"]
