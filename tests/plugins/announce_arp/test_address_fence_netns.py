"""The announcer `address` in a real kernel: its fence, its will and its leftovers."""

from __future__ import annotations

import errno
import json
import os
import socket
import time
from ipaddress import ip_address
from typing import TYPE_CHECKING

import anyio
import pytest
from anyio import sleep
from anyio.to_thread import run_sync
from tests.plugins.announce_arp.address_rig import QUIET, VIP4, VIP6, Recorded, Shell, Wire, addresses, leading

from kubevip import Health, Level, VirtualIP
from kubevip.abc import SupportsTakeover
from kubevip.errors import AnnounceError
from kubevip.testing import make_tenure
from kubevip_announce_arp._address.assigning import will
from kubevip_announce_arp._address.assigning.records import Ownership
from kubevip_announce_arp._config import AddressConfig, FencePolicy
from kubevip_announce_arp.plugin import ADDRESS

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from kubevip_announce_arp._address.assigning.addresses import Placement

pytestmark = [pytest.mark.netns, pytest.mark.anyio, pytest.mark.on_asyncio]


async def test_fence_returns_within_a_second_after_a_flush(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with leading(recorded, VIP4):
        shell("nft add table ip other; nft flush ruleset")
        health = await recorded.has_reported(lambda health: health.level is Level.DEGRADED, 1.0)
        assert health.reason.startswith("unfenced")
        assert "drop" in await run_sync(shell, "nft list chain inet kubevip_fence_test g0")
        await recorded.has_reported(lambda health: health == Health())
        assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}


async def test_fence_returns_after_a_flush_while_nothing_is_held(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    async with ADDRESS.open(QUIET, Recorded(tmp_path).host):
        for command in (
            "nft flush ruleset",
            "nft delete table arp kubevip_fence_test",
            "nft flush table inet kubevip_fence_test",
        ):
            shell(command)
            with anyio.fail_after(5):
                while not all(rule in shell("nft list ruleset") for rule in ("vmap @group6", "@claims")):
                    await sleep(0.1)
            assert "vmap @group6" in await run_sync(shell, "nft list chain inet kubevip_fence_test prerouting")
            assert "@claims" in await run_sync(shell, "nft list chain arp kubevip_fence_test input")


async def test_opening_removes_only_leftovers_of_this_instance(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    from kubevip_announce_arp._address.assigning.addresses import AddressSocket, Placement
    from kubevip_announce_arp._address.assigning.records import write_owned

    sockets = AddressSocket()
    index = socket.if_nametoindex("e0")
    leftovers = [
        Placement(address=ip_address(address), group="", index=index, device="e0")
        for address in ("10.9.0.100", "10.9.0.101", "2001:db8:9::100")
    ]
    assert sockets.add(leftovers, 100) == [0, 0, 0]
    sockets.close()
    shell("ip address add 10.9.0.102/32 dev e0")
    names = ("10.9.0.100", "2001:db8:9::100", "10.9.0.102", "10.9.0.200")
    write_owned(tmp_path, [Ownership(name, "e0") for name in names])
    async with ADDRESS.open(QUIET, Recorded(tmp_path).host):
        left = set(await addresses(shell))
    assert left & {"10.9.0.100", "2001:db8:9::100"} == set()  # its own
    assert {"10.9.0.1", "10.9.0.101", "10.9.0.102"} <= left  # the machine's, another instance's, a permanent one


async def test_leftover_without_a_record_is_found_by_the_fence(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    """A full disk takes no record. Another instance's address has the same mark, but is not in this fence."""
    async with leading(Recorded(tmp_path / "unwritable"), VIP4, VIP6):
        (tmp_path / "fence").write_text(shell("nft list ruleset"))
    shell(f"nft -f {tmp_path / 'fence'}")
    for address in ("10.9.0.100", "10.9.0.101", "2001:db8:9::100"):
        shell(f"ip address add {address} dev e0 metric 27510 valid_lft 100 preferred_lft 0")
    async with ADDRESS.open(QUIET, Recorded(tmp_path / "unwritable").host):
        assert set(await addresses(shell)) & {"10.9.0.100", "10.9.0.101", "2001:db8:9::100"} == {"10.9.0.101"}


async def test_two_instances_on_one_machine_do_not_touch_each_other(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    other = VirtualIP(name="web", address=ip_address("10.9.0.200"), group="api")
    async with leading(Recorded(tmp_path / "a", "a"), VIP4):
        async with leading(Recorded(tmp_path / "b", "b-2"), other):
            assert {"10.9.0.100", "10.9.0.200"} <= set(await addresses(shell))
            assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
            assert await run_sync(wire.answers, "10.9.0.200") == {"arp", "ping"}
        assert "10.9.0.100" in await addresses(shell)
        assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
        assert await run_sync(wire.answers, "10.9.0.200") == set()
        tables = await run_sync(shell, "nft list tables")
        assert tables == "table arp kubevip_fence_a\ntable inet kubevip_fence_a\n"


async def test_instance_runs_only_once_in_a_network_namespace(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    from kubevip_announce_arp._address.instance import cleanup

    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    async with leading(Recorded(tmp_path / "a", "a"), VIP4):
        for _ in range(5):  # however often a second process tries
            with pytest.raises(AnnounceError, match=rf"'a' already runs .*\(pid {os.getpid()}\).* --instance"):
                async with ADDRESS.open(QUIET, Recorded(tmp_path / "b", "a").host):
                    pass
            await sleep(0.02)
        with pytest.raises(AnnounceError, match="'a' already runs"):
            await run_sync(cleanup, "a", tmp_path / "b")
        assert "kubevip_fence_a" in await run_sync(shell, "nft list tables")
        assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
    async with leading(Recorded(tmp_path / "b", "a"), VIP4):  # the first one went
        assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}


async def test_will_closes_the_fence_and_removes_the_addresses(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        tenure = make_tenure(group="api")
        async with (
            announcer.announce(VIP4, tenure, recorded.report),
            announcer.announce(VIP6, tenure, recorded.report),
        ):
            payload = recorded.wills[-1]
            assert payload is not None
            carried_out = will.withdraw(payload)  # without the loop running: only the kernel's state counts
            next(carried_out)  # from here on others may take over
            assert "elements" not in shell("nft list set inet kubevip_fence_test open")
            assert not list(carried_out)
            text = shell("ip address show dev e0; nft list set inet kubevip_fence_test open")
            assert "10.9.0.100" not in text
            assert "2001:db8:9::100" not in text
            assert "elements" not in text
    shell("nft add table inet kubevip_fence_test")
    assert not list(will.withdraw(payload))  # once more, when nothing of it is there


async def test_will_names_no_address_that_was_withdrawn(wire: Wire, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)

    def left() -> set[str]:
        assert recorded.wills[-1] is not None
        return set(json.loads(recorded.wills[-1])["addresses"])

    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        tenure = make_tenure(group="api")
        async with announcer.announce(VIP4, tenure, recorded.report):
            async with announcer.announce(VIP6, tenure, recorded.report):
                assert left() == {"10.9.0.100", "2001:db8:9::100"}
            assert left() == {"10.9.0.100"}
        assert left() == set()
        async with announcer.announce(VIP6, tenure, recorded.report):
            assert left() == {"2001:db8:9::100"}


async def test_will_leaves_the_same_address_with_a_subnet(wire: Wire, shell: Shell) -> None:
    await run_sync(shell, "ip address add 10.9.0.100/24 dev e0")
    await run_sync(will.withdraw, will.make("", {"10.9.0.100": socket.if_nametoindex("e0")}))
    assert "10.9.0.100/24" in await run_sync(shell, "ip address show dev e0")


async def test_cleanup_removes_what_a_dead_instance_left(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    from kubevip_announce_arp._address.assigning.records import write_owned
    from kubevip_announce_arp._address.instance import cleanup, open_fence

    fence, _ = open_fence("dead-1", FencePolicy.REQUIRED)
    assert fence is not None
    fence.close_sockets()
    shell("ip address add 10.9.0.100/32 dev e0 valid_lft 100 preferred_lft 0")
    write_owned(tmp_path, [Ownership("10.9.0.100", "e0")])
    assert list(await run_sync(cleanup, "dead-1", tmp_path)) == [
        "address 10.9.0.100 on e0",
        "nftables tables arp and inet kubevip_fence_dead_1",
    ]
    assert await run_sync(shell, "nft list ruleset") == ""
    assert await run_sync(cleanup, "dead-1", tmp_path) == []


async def test_status_tells_whether_there_is_a_fence(wire: Wire, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        quiet = {"late_renewals": 0, "unheard": (), "listed_connections": 0}
        assert announcer.status() == {"fence": "nft", "unfenced": "", **quiet}
        assert isinstance(announcer, SupportsTakeover)
        assert announcer.soonest_takeover_seconds == 0
    async with ADDRESS.open(AddressConfig(probes=0, fence=FencePolicy.OFF), recorded.host) as announcer:
        assert announcer.status() == {
            "fence": "unfenced: disabled in the configuration",
            "unfenced": "disabled in the configuration",
            **quiet,
        }
        assert isinstance(announcer, SupportsTakeover)
        assert (announcer.soonest_takeover_seconds, announcer.soonest_probed_takeover_seconds) == (4.5, 0.5)


async def test_unfenced_address_lives_two_seconds_and_health_says_so(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with leading(recorded, VIP4, config=AddressConfig(probes=0, fence=FencePolicy.OFF)):
        assert recorded.healths[-1].level is Level.DEGRADED
        assert recorded.healths[-1].reason.startswith("unfenced")
        assert (await addresses(shell))["10.9.0.100"]["valid_life_time"] <= 2
        await sleep(2.5)
        assert "10.9.0.100" in await addresses(shell)


async def test_follower_that_is_a_client_learns_the_new_holder(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    shell("ip neighbour replace 10.9.0.100 lladdr 02:00:00:00:00:99 dev e0 nud reachable")
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        tenure = make_tenure(group="api", seconds=5)
        async with announcer.announce(VIP4, tenure, recorded.report):
            tenure.end()  # still fenced, and no longer the holder
            await sleep(1.1)  # the lock time of a neighbour entry
            shell("ip address del 10.9.0.100/32 dev e0")
            shell("ip neighbour replace 10.9.0.100 lladdr 02:00:00:00:00:99 dev e0 nud stale")
            await sleep(1.1)
            wire.send(wire.arp(1, "10.9.0.100", "10.9.0.100"))
            await sleep(0.1)
            assert "02:00:00:00:aa:02" in await run_sync(shell, "ip neighbour show 10.9.0.100")


async def test_withdrawal_is_retried_after_a_pause_when_refused(
    wire: Wire, shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from kubevip_announce_arp._address.assigning.addresses import AddressSocket

    delete, tries, left = AddressSocket.delete, list[float](), list[float]()

    def busy(addresses: AddressSocket, items: Sequence[Placement]) -> list[int]:
        if not items:
            return []
        tries.append(time.monotonic())
        return delete(addresses, items) if len(tries) > 6 else [errno.EBUSY] * len(items)

    async with ADDRESS.open(QUIET, Recorded(tmp_path).host) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            monkeypatch.setattr(AddressSocket, "delete", busy)
        left.append(time.monotonic())
        assert "10.9.0.100" not in await addresses(shell)
    assert tries[6] - tries[0] >= 0.01 + 0.02 + 0.04 + 0.08 + 0.16 + 0.32
    assert left[0] - tries[0] < 2


@pytest.mark.timed
async def test_refused_withdrawal_ends_soon_behind_a_fence(
    wire: Wire, shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from kubevip_announce_arp._address.assigning.addresses import AddressSocket

    async with ADDRESS.open(QUIET, Recorded(tmp_path).host) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            monkeypatch.setattr(AddressSocket, "delete", lambda addresses, items: [errno.EPERM] * len(items))
            started = time.monotonic()
        assert 0.9 <= time.monotonic() - started < 3  # of a lifetime of 10 s
        assert "10.9.0.100" in await addresses(shell)
        assert await run_sync(wire.answers, "10.9.0.100") == set()


@pytest.mark.timed
@pytest.mark.parametrize("vip", [VIP4, VIP6], ids=["ipv4", "ipv6"])
async def test_unfenced_withdrawal_waits_for_the_end_of_the_lifetime(
    wire: Wire, shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, vip: VirtualIP
) -> None:
    from kubevip_announce_arp._address.assigning.addresses import AddressSocket

    recorded = Recorded(tmp_path)
    async with ADDRESS.open(AddressConfig(probes=0, fence=FencePolicy.OFF), recorded.host) as announcer:
        async with announcer.announce(vip, make_tenure(group="api"), recorded.report):
            monkeypatch.setattr(AddressSocket, "delete", lambda addresses, items: [errno.EPERM] * len(items))
            started = time.monotonic()
        assert 1 <= time.monotonic() - started < 6
        assert str(vip.address) not in await addresses(shell)
        assert recorded.wills[-1] is not None
        assert json.loads(recorded.wills[-1])["addresses"] == {}
