"""Many addresses that are raised and silenced in one go, on a real device."""

from __future__ import annotations

import logging
import math
import socket
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from ipaddress import ip_address
from typing import Any

import anyio
import pytest
from anyio import fail_after, sleep
from anyio.to_thread import run_sync
from attrs import evolve
from tests.support.waiting import until

from kubevip import Handover, Health, Lease, Tenure, VirtualIP
from kubevip.errors import AnnounceError
from kubevip.testing import ManualTenure, make_host, make_tenure
from kubevip_announce_arp._address.assigning import records
from kubevip_announce_arp._address.assigning.kernel import Kernel
from kubevip_announce_arp._address.fence.fence import Fence
from kubevip_announce_arp._config import AddressConfig, ArpConfig
from kubevip_announce_arp._netlink import devices
from kubevip_announce_arp.plugin import ADDRESS, ARP
from kubevip_netfilter.devices import AddressEvent, Device

pytestmark = [pytest.mark.anyio, pytest.mark.netns, pytest.mark.quick, pytest.mark.on_asyncio]

COUNT = 300
VIPS = tuple(
    VirtualIP(name=f"v{number}", address=ip_address("10.9.1.0") + number, group=f"g{number % 3}", interface="e0")
    for number in range(COUNT)
)


async def on_device(shell: Any) -> int:
    """Return how many of the addresses are on their device."""
    return (await run_sync(shell, "ip -o address show dev e0")).count("/32")


@asynccontextmanager
async def prepared(tmp_path: Any) -> AsyncGenerator[tuple[Any, Any, AsyncExitStack]]:
    """Yield both announcers, ready for all addresses, and the stack whose end unprepares them."""
    host = make_host(tmp_path)
    async with ADDRESS.open(AddressConfig(probes=0), host) as address, ARP.open(ArpConfig(), host) as arp:
        async with AsyncExitStack() as ready:
            for vip in VIPS:
                await ready.enter_async_context(address.prepare(vip))
                await ready.enter_async_context(arp.prepare(vip))
            yield address, arp, ready


def tenures() -> dict[str, ManualTenure]:
    return {group: make_tenure(group=group) for group in ("g0", "g1", "g2")}


def tenures_of_one_lease() -> dict[str, Tenure]:
    lease = Lease(anyio.current_time() + 60)
    return {group: Tenure(group, 1, lease.valid_until, lease=lease) for group in ("g0", "g1", "g2")}


@pytest.mark.parametrize("make", [tenures, tenures_of_one_lease])
async def test_addresses_of_many_groups_move_in_one_go(
    wire: Any, shell: Any, tmp_path: Any, caplog: pytest.LogCaptureFixture, make: Callable[[], dict[str, Any]]
) -> None:
    caplog.set_level(logging.INFO, logger="kubevip")
    led = make()
    async with prepared(tmp_path) as (address, arp, _):
        wire.heard()
        names = {vip.name for vip in VIPS}
        assert await address.raise_all([(vip, led[vip.group]) for vip in VIPS]) == names
        assert await arp.raise_all([(vip, led[vip.group]) for vip in VIPS]) == names
        assert await on_device(shell) == COUNT
        assert not caplog.messages  # the core has one line for all
        heard = wire.heard()
        with fail_after(10):
            while len(heard) < 2 * COUNT:
                await sleep(0.02)
                heard += wire.heard()
        assert [frame[21] for frame in heard if frame[12:14] == b"\x08\x06"] == [1] * COUNT + [2] * COUNT
        assert await run_sync(wire.answers, "10.9.2.43") == {"arp", "ping"}
        async with AsyncExitStack() as announced:
            for vip in VIPS:  # finds its work done
                await announced.enter_async_context(address.announce(vip, led[vip.group], lambda health: None))
            assert await address.silence_all([led["g0"], led["g1"]])
            assert await run_sync(wire.answers, "10.9.1.0") == set()
            assert await run_sync(wire.answers, "10.9.1.2") == {"arp", "ping"}
            assert await on_device(shell) == COUNT
        assert await on_device(shell) == 0


async def test_fence_opens_and_closes_many_groups_in_one_transaction(wire, shell, tmp_path, monkeypatch) -> None:
    """Each address is a group of its own. Renewals of the open gate go on meanwhile, and are not counted."""
    vips = [evolve(vip, group=vip.name) for vip in VIPS[:100]]
    lease, ties = Lease(anyio.current_time() + 60), []
    led = [(vip, Tenure(vip.group, 1, lease.valid_until, lease=lease)) for vip in vips]

    def set_gates(fence, gates, real=Fence._set_gates):
        before = fence._netlink.commits
        real(fence, gates)
        ties.append((len(gates), fence._netlink.commits - before))

    monkeypatch.setattr(Fence, "_set_gates", set_gates)
    async with ADDRESS.open(AddressConfig(probes=0), make_host(tmp_path)) as address, AsyncExitStack() as ready:
        for vip in vips:
            await ready.enter_async_context(address.prepare(vip))
        assert len(await address.raise_all(led)) == 100
        assert await run_sync(wire.answers, "10.9.1.99") == {"arp", "ping"}
        assert await address.silence_all([tenure for _, tenure in led])
        assert await run_sync(wire.answers, "10.9.1.99") == set()
        assert ties == [(100, 1), (100, 1)]


async def test_unclaimed_address_goes_with_its_tenure(wire: Any, shell: Any, tmp_path: Any) -> None:
    led = tenures()
    async with prepared(tmp_path) as (address, _, ready):
        await address.raise_all([(vip, led[vip.group]) for vip in VIPS])
        led["g0"].end()
        await until(lambda: on_device(shell), COUNT - COUNT // 3)
        await ready.aclose()
        await until(lambda: on_device(shell), 0)


async def test_addresses_stay_when_the_node_leads_again(wire: Any, shell: Any, tmp_path: Any) -> None:
    first, second = make_tenure(group="g0"), make_tenure(group="g0", term=2)
    vips = [vip for vip in VIPS if vip.group == "g0"]
    async with prepared(tmp_path) as (address, _, _ready):
        async with AsyncExitStack() as announced:
            for vip in vips:
                await announced.enter_async_context(address.announce(vip, first, lambda health: None))
            assert await address.silence_all([first])
            assert await address.raise_all([(vip, second) for vip in vips]) == {vip.name for vip in vips}
        assert await on_device(shell) == len(vips)
        assert await run_sync(wire.answers, "10.9.1.0") == {"arp", "ping"}


async def test_address_that_is_held_is_left_to_its_own_task(wire: Any, shell: Any, tmp_path: Any) -> None:
    reports: list[Health] = []
    led = tenures()
    async with prepared(tmp_path) as (address, _, _ready):
        async with address.announce(VIPS[0], led["g0"], reports.append):
            raised = await address.raise_all([(vip, led[vip.group]) for vip in VIPS[:5]])
        assert raised == {"v1", "v2", "v3", "v4"}


ADD_MANY = "seq -f 'address add 10.9.1.%g/32 dev e0' 200 | ip -batch -"


async def test_event_of_a_link_ends_the_delay_of_address_events(wire: Any, shell: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(devices, "_MANY_DELAY_SECONDS", 3600)
    down = anyio.Event()
    with closing(devices.Devices()) as known, fail_after(10):
        await known.open()
        known.listen(lambda event: isinstance(event, Device) and not event.flags & 1 and down.set())
        shell(ADD_MANY)
        async with anyio.create_task_group() as tg:
            tg.start_soon(known.run)
            await until(lambda: known.where(ip_address("10.9.1.1")))
            shell("ip link set e0 down")
            await down.wait()
            tg.cancel_scope.cancel()
    assert known.device_named("e0").trouble


async def test_devices_drop_old_events_when_newer_ones_are_lost(wire: Any, shell: Any) -> None:
    shell("ip address add 10.9.1.200/32 dev e0")
    has_read = anyio.Event()
    with closing(devices.Devices()) as known, fail_after(10):
        await known.open()
        known._events.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        known.listen(lambda event: event is None and has_read.set())
        shell(f"ip address delete 10.9.1.200/32 dev e0; {ADD_MANY}")
        async with anyio.create_task_group() as tg:
            tg.start_soon(known.run)
            await has_read.wait()
            shell("ip address add 10.9.2.1/32 dev e0")
            await until(lambda: known.where(ip_address("10.9.2.1")))
            tg.cancel_scope.cancel()
    assert known.where(ip_address("10.9.1.200"))


async def test_late_removal_event_is_no_warning(wire: Any, tmp_path: Any, caplog: Any, monkeypatch: Any) -> None:
    """The event of the removal at the end of one tenure comes when the next one has put the address back."""
    monkeypatch.setattr(devices, "_DELAY_SECONDS", 3600)
    async with ADDRESS.open(AddressConfig(probes=0), make_host(tmp_path)) as address:
        async with address.announce(VIPS[0], make_tenure(group="g0"), lambda health: None):
            address._devices._notify_listeners(
                AddressEvent(socket.if_nametoindex("e0"), VIPS[0].address, 32, True, False, 0)
            )
    assert "another program removed it" not in caplog.text


async def test_no_group_stays_at_the_gate_after_its_lease(wire: Any, shell: Any, tmp_path: Any) -> None:
    """More addresses than are taken off at once. The next lease would open the gate for the remaining ones."""
    led = tenures_of_one_lease()
    async with prepared(tmp_path) as (address, _, _ready):
        await address.raise_all([(vip, led[vip.group]) for vip in sorted(VIPS, key=lambda vip: vip.group)])
        table = shell("nft list tables arp").split()[-1]
        assert shell(f"nft list set arp {table} led").count("0x") == 3
        led["g0"].lease._valid_until = 0.0  # time has passed, and no follower is called
        await address._reconciler._jobs.flush()
        assert await address.silence_all(led.values())
        assert "0x" not in shell(f"nft list set arp {table} led")


async def test_node_sends_no_probe_after_its_tenure(wire: Any, tmp_path: Any) -> None:
    tenure = make_tenure(group="g0")
    async with ADDRESS.open(AddressConfig(), make_host(tmp_path)) as address, address.prepare(VIPS[0]):
        assert not await address.raise_all([(VIPS[0], tenure)])  # the second time it asks the network
        tenure.end()
        assert not await address.raise_all([(VIPS[0], tenure)])
    probes = [frame for frame in wire.heard() if frame[38:42] == VIPS[0].address.packed]
    assert [frame for frame in probes if not any(frame[42:])] == []  # a standby's probe bears a mark


@pytest.mark.parametrize(("layout", "staying"), [(3, 20), (99, 0)])
async def test_next_version_keeps_addresses_only_with_a_fence(wire, shell, tmp_path, monkeypatch, layout, staying):
    host, lease = make_host(tmp_path), Lease(anyio.current_time() + 60)
    vips = [evolve(vip, group=vip.name) for vip in VIPS[:20]]
    monkeypatch.setattr(Kernel, "clear", lambda _: [])  # a process that becomes the next version tidies nothing
    monkeypatch.setattr(Kernel, "_remove", lambda *_: {})
    async with ADDRESS.open(AddressConfig(probes=0), host) as address, AsyncExitStack() as ready:
        for vip in vips:
            await ready.enter_async_context(address.prepare(vip))
        await address.raise_all([(vip, Tenure(vip.group, 1, lease.valid_until, lease=lease)) for vip in vips])
        async with address.hand_over(10) as describe:
            state, owned = describe().state, records.read_owned(tmp_path)
    records.write_owned(tmp_path, owned)
    assert "places" not in state, "the version before would keep them, without a fence"
    state["fence"]["layout"] = layout
    async with ADDRESS.open(AddressConfig(probes=0), evolve(host, handed_over=Handover(state=state))):
        assert await on_device(shell) == staying


@pytest.mark.parametrize(("own_seconds", "open_seconds"), [(20, 20), (50, 40), (math.inf, 40)])
async def test_handover_covers_a_group_with_an_end_of_its_own(wire, tmp_path, own_seconds, open_seconds):
    """raft renews a group in this way while a restarted voter still refuses it."""
    lease = Lease(anyio.current_time() + 60)
    tenure = Tenure("g0", 1, lease.valid_until, lease=lease)
    async with ADDRESS.open(AddressConfig(probes=0), make_host(tmp_path)) as address, address.prepare(VIPS[0]):
        await address.raise_all([(VIPS[0], tenure)])
        began = time.monotonic()
        tenure._move(anyio.current_time() + own_seconds)
        async with address.hand_over(40) as describe:
            open_until = max(group["open_until"] for group in describe().state["fence"]["groups"].values())
        assert began + 0.8 * open_seconds < open_until <= tenure.valid_until


async def test_handover_is_refused_while_a_group_is_closing(wire, tmp_path):
    """The gate of the other groups cannot be kept open before that group has left it."""
    led = tenures_of_one_lease()
    async with prepared(tmp_path) as (address, _, _):
        await address.raise_all([(vip, led[vip.group]) for vip in VIPS[:2]])
        led["g0"]._move(-math.inf)
        with pytest.raises(AnnounceError):
            await address.hand_over(10).__aenter__()
        await address.silence_all([led["g0"]])
        async with address.hand_over(10) as describe:
            assert describe().state["fence"]["groups"]["g0"]["gate"] is None


async def test_handover_is_refused_while_a_group_is_closed_early(wire, tmp_path):
    """The group's long promise has come after that of the others. It would stay closed until the next version runs."""
    led = tenures_of_one_lease()
    async with prepared(tmp_path) as (address, _, _):
        await address.raise_all([(vip, led[vip.group]) for vip in VIPS[:2]])
        led["g0"]._move(anyio.current_time() + 20)
        await address.raise_all([(VIPS[2], led["g2"])])  # waits for the next plan
        led["g0"]._move(led["g0"].lease.valid_until - 0.001)
        with pytest.raises(AnnounceError):
            async with address.hand_over(10):
                pass

        led["g0"]._move(math.inf)
        with pytest.raises(AnnounceError):  # only the next plan opens it
            async with address.hand_over(10):
                pass

        await address.raise_all([(VIPS[5], led["g2"])])
        led["g0"]._move(led["g0"].lease.valid_until - 0.001)
        await address.raise_all([(VIPS[8], led["g2"])])
        async with address.hand_over(10) as describe:
            assert describe().state["fence"]["groups"]["g0"]["gate"] is not None


async def test_announcer_raises_nothing_in_a_silenced_tenure(wire: Any, shell: Any, tmp_path: Any) -> None:
    """Neither a batch nor `announce` does, although the lease goes on."""
    vip, tenure = VIPS[0], make_tenure(group="g0", seconds=60)
    async with ADDRESS.open(AddressConfig(probes=0), make_host(tmp_path)) as address, address.prepare(vip):
        assert await address.raise_all([(vip, tenure)]) == {vip.name}
        assert await address.silence_all([tenure])
        assert not await address.raise_all([(vip, tenure)])
        with pytest.raises(AnnounceError, match="this node lost the leadership in the meantime"):
            async with address.announce(vip, tenure, lambda health: None):
                pass
        assert f" {vip.address}/" not in shell("ip address show dev e0")
