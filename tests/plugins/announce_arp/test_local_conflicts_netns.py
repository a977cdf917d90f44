"""Local conflicts in a real kernel: another owner's address on this machine is neither fenced nor raised."""

from __future__ import annotations

import time
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import attrs
import pytest
from anyio import create_task_group, fail_after, sleep
from anyio.to_thread import run_sync
from tests.plugins.announce_arp.instances import VIP4, VIP6, hold, instance, standing_by, tell
from tests.support.waiting import until

from kubevip import VirtualIP
from kubevip.errors import AnnounceError
from kubevip.testing import make_tenure

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


pytestmark = [pytest.mark.netns, pytest.mark.anyio, pytest.mark.on_asyncio]

BOTH = pytest.mark.parametrize("vip", [VIP4, VIP6], ids=["ipv4", "ipv6"])
ALL = {4: {"arp", "ping"}, 6: {"ndp", "ping"}}
Shell = Any  # the function `run` of conftest
Wire = Any  # the class of conftest


def answered(wire: Wire, vip: VirtualIP) -> Callable[[], bool]:
    return lambda: bool(wire.answers(str(vip.address)) == ALL[vip.address.version])


async def follow(announcer: Any, vip: VirtualIP, seconds: float = 0.2) -> str:
    """Stand by for a while; the refusal, if there is one."""
    try:
        async with announcer.prepare(vip):
            await sleep(seconds)
    except AnnounceError as error:
        return str(error)
    return ""


@BOTH
async def test_address_of_the_machine_stays_reachable(wire: Wire, shell: Shell, tmp_path: Path, vip: VirtualIP) -> None:
    own = attrs.evolve(vip, address=ip_address("10.9.0.1" if vip.address.version == 4 else "2001:db8:9::1"))
    async with instance(tmp_path) as announcer:
        for _ in range(3):
            refusal = await follow(announcer, own)
            assert f"{own.address} is already on e0, as an address of this machine" in refusal
            assert await run_sync(answered(wire, own))
        assert own.address.packed.hex() not in await run_sync(shell, "nft -a list ruleset")
        assert str(own.address) not in await run_sync(shell, "nft list ruleset")


async def test_follower_refuses_an_address_on_any_device(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("ip link add e2 type veth peer name e3")
    shell("ip address add 10.9.0.100/32 dev e2")
    async with instance(tmp_path) as announcer:
        assert "10.9.0.100 is already on e2, as an address of this machine" in await follow(announcer, VIP4)
        assert await run_sync(answered(wire, VIP4))


async def test_follower_stands_by_when_the_machine_lost_the_address(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("ip address add 10.9.0.100/24 dev e0")
    async with instance(tmp_path) as announcer:
        assert await follow(announcer, VIP4) != ""
        shell("ip address del 10.9.0.100/24 dev e0")
        await until(lambda: follow(announcer, VIP4), "")


@BOTH
@pytest.mark.parametrize("device", ["e0", "e2"])
async def test_follower_lets_go_of_what_the_machine_gets_later(
    wire: Wire, shell: Shell, tmp_path: Path, vip: VirtualIP, device: str
) -> None:
    shell("ip link add e2 type veth peer name e3")
    shell("ip link set e2 up")
    shell("ip link set e3 up")
    length = (24 if vip.address.version == 4 else 64) if device == "e0" else vip.address.max_prefixlen
    async with instance(tmp_path) as announcer, create_task_group() as tg:
        await tg.start(standing_by, announcer, vip)
        await sleep(0.1)
        assert str(vip.address) in await run_sync(shell, "nft list ruleset")
        shell(f"ip address add {vip.address}/{length} dev {device} {'nodad' if vip.address.version == 6 else ''}")
        with fail_after(10):  # an address on e2 is not in the group to which a neighbour solicitation goes
            while "ping" not in await run_sync(wire.answers, str(vip.address)):
                await sleep(0.01)
        assert f"{vip.address} is already on {device}" in announcer.refusal
        assert str(vip.address) not in await run_sync(shell, "nft list ruleset")
        assert f"{vip.address} is already on {device}" in await follow(announcer, vip)


async def test_holder_lets_go_of_what_the_machine_gets_later(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    ended = list[str]()

    async def held(*, task_status: Any) -> None:
        try:
            await hold(announcer, VIP4, task_status=task_status)
        except AnnounceError as error:
            ended.append(str(error))

    async with instance(tmp_path) as announcer, create_task_group() as tg:
        await tg.start(held)
        assert "10.9.0.100/32" in await run_sync(shell, "ip address show dev e0")
        shell("ip address add 10.9.0.100/24 dev e0")
        await until(lambda: ended)
        shown = await run_sync(shell, "ip address show dev e0")
        assert "10.9.0.100/24" in shown
        assert "10.9.0.100/32" not in shown
        await until(lambda: run_sync(answered(wire, VIP4)))


async def test_node_stands_by_for_an_address_that_it_gave_up(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    """The kernel's event about this instance's own address comes late, and is no conflict."""
    async with instance(tmp_path) as announcer, announcer.prepare(VIP4):
        for _ in range(5):
            async with announcer.announce(VIP4, make_tenure(group="api"), tell):
                pass
        await sleep(0.2)
        assert "10.9.0.100" in await run_sync(shell, "nft list ruleset")


async def test_holder_keeps_an_address_that_was_made_permanent(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    async with instance(tmp_path) as announcer, create_task_group() as tg:
        await tg.start(hold, announcer, VIP4)
        shell("ip address replace 10.9.0.100/32 dev e0 valid_lft forever preferred_lft forever")
        await sleep(0.3)
        assert await run_sync(answered(wire, VIP4))
        tg.cancel_scope.cancel()
    assert "10.9.0.100" not in await run_sync(shell, "ip address show dev e0")


@BOTH
async def test_follower_refuses_what_another_instance_holds(
    wire: Wire, shell: Shell, tmp_path: Path, vip: VirtualIP
) -> None:
    async with instance(tmp_path, "team-a") as first, create_task_group() as tg:
        await tg.start(hold, first, vip)
        async with instance(tmp_path, "team-b") as second:
            until = time.monotonic() + 1
            while time.monotonic() < until:
                refusal = await follow(second, vip, 0)
                assert f"{vip.name}: {vip.address} is a virtual IP of instance 'team-a' on this machine" in refusal
                assert "kubevip cleanup --instance team-a" in refusal
                assert await run_sync(answered(wire, vip))
        tg.cancel_scope.cancel()


async def test_follower_refuses_what_another_instance_stands_by_for(wire: Wire, tmp_path: Path) -> None:
    async with instance(tmp_path, "team-a") as first, instance(tmp_path, "team-b") as second:
        async with create_task_group() as tg:
            await tg.start(standing_by, first, VIP4)
            await sleep(0.1)
            assert "instance 'team-a'" in await follow(second, VIP4)
            tg.cancel_scope.cancel()
        await until(lambda: follow(second, VIP4), "")


async def test_two_instances_never_both_get_an_address(wire: Wire, tmp_path: Path) -> None:
    async with instance(tmp_path, "team-a") as first, instance(tmp_path, "team-b") as second:
        for _ in range(10):
            refusals = list[str]()

            async def want(announcer: Any, refusals: list[str] = refusals) -> None:
                refusals.append(await follow(announcer, VIP4))

            async with create_task_group() as tg:
                tg.start_soon(want, first)
                tg.start_soon(want, second)
            assert any(refusals)


async def test_two_instances_hold_different_addresses(wire: Wire, tmp_path: Path) -> None:
    other = attrs.evolve(VIP4, name="other", address=ip_address("10.9.0.101"))
    async with instance(tmp_path, "team-a") as first, instance(tmp_path, "team-b") as second:
        async with create_task_group() as tg:
            await tg.start(hold, first, VIP4)
            await tg.start(hold, second, other)
            assert await run_sync(answered(wire, VIP4))
            assert await run_sync(answered(wire, other))
            tg.cancel_scope.cancel()
