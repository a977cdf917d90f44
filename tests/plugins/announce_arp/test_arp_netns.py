"""The announcer "arp" on a real wire."""

from __future__ import annotations

import os
import socket
import time
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import anyio
import attrs
import pytest
from anyio import sleep
from tests.plugins.announce_arp.arp_rig import RIVAL, VIP4, VIP6, Wire, gratuitous, taken
from tests.support.networks.links import wait_for_link
from tests.support.waiting import until

from kubevip import Duration, Health, Level, VirtualIP
from kubevip.errors import AnnounceError
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._config import ArpConfig, OnConflict
from kubevip_announce_arp.plugin import ARP
from kubevip_netfilter.frames import announcement, mark_of, probe

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

pytestmark = [pytest.mark.netns, pytest.mark.anyio, pytest.mark.on_asyncio]

Shell = Any  # the function `run` of conftest


async def test_announcer_sends_both_arp_forms_at_once_and_repeats_them(wire: Wire, tmp_path: Path) -> None:
    config = ArpConfig(count=3, interval=Duration(0.2), refresh=Duration(1))
    async with ARP.open(config, make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            await sleep(0.02)
            assert taken(wire) == ["request", "reply"]
            await sleep(0.5)
            assert taken(wire) == ["request", "reply"] * 2
            await sleep(0.3)
            assert taken(wire) == []
            await sleep(0.8)
            assert taken(wire) == ["request", "reply"]
        await sleep(1.2)
        assert taken(wire) == []


@pytest.mark.parametrize(("forwarding", "flags"), [("0", "20"), ("1", "a0")])
async def test_advertisement_overrides_and_names_a_router_if_it_is_one(
    wire: Wire, shell: Shell, tmp_path: Path, forwarding: str, flags: str
) -> None:
    shell(f"sysctl -q -w net.ipv6.conf.e0.forwarding={forwarding}")
    async with ARP.open(ArpConfig(), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP6, make_tenure(group="api"), lambda health: None):
            await sleep(0.05)
            assert taken(wire) == [f"advertisement {flags}"] * 2  # with the mark behind the packet, and in it


async def test_neighbour_learns_the_address_from_an_announcement(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell(
        "ip address add 10.9.0.5/24 dev e1; ip neighbour replace 10.9.0.100 lladdr 02:00:00:00:00:99 dev e1 nud stale"
    )
    await sleep(1.1)  # the lock time of an entry
    async with ARP.open(ArpConfig(), make_host(tmp_path)) as announcer:
        async with announcer.announce(
            attrs.evolve(VIP4, interface="e0"), make_tenure(group="api"), lambda health: None
        ):
            await sleep(0.05)
            assert "02:00:00:00:aa:01" in shell("ip neighbour show 10.9.0.100 dev e1")


async def test_announcer_sends_nothing_after_the_tenure(wire: Wire, tmp_path: Path) -> None:
    config = ArpConfig(count=20, interval=Duration(0.05))
    async with ARP.open(config, make_host(tmp_path)) as announcer:
        tenure = make_tenure(group="api")
        async with announcer.announce(VIP4, tenure, lambda health: None):
            await sleep(0.1)
            tenure.end()
            taken(wire)
            await sleep(0.3)
            assert taken(wire) == []


async def test_announcer_announces_again_when_the_link_is_back(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    healths: list[Health] = []
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), healths.append):
            await sleep(0.05)
            taken(wire)
            shell("ip link set e1 down")
            wait_for_link("e0", is_up=False)
            await sleep(0.1)
            shell("ip link set e1 up")
            wait_for_link("e0")
            await sleep(0.2)
            assert taken(wire)[:2] == ["request", "reply"]


async def test_announcer_announces_a_new_hardware_address(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            await sleep(0.05)
            wire.heard()
            shell("ip link set e0 address 02:00:00:00:aa:77")
            await sleep(0.2)
            frames = [frame for frame in wire.heard() if gratuitous(frame)]
            assert {frame[22:28].hex(":") for frame in frames} == {"02:00:00:00:aa:77"}


async def test_announcer_announces_again_when_the_address_returned(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("ip address add 10.9.0.100/32 dev e0")
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            await sleep(0.05)
            taken(wire)
            shell("ip address del 10.9.0.100/32 dev e0")
            await sleep(0.1)
            assert taken(wire) == []
            shell("ip address add 10.9.0.100/32 dev e0")
            await sleep(0.1)
            assert taken(wire) == ["request", "reply"]


async def test_announcer_announces_on_a_device_that_came_back(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            shell("ip link del e0")
            await sleep(0.1)
            shell("ip link add e0 type veth peer name e1; ip link set e1 up")
            again = type(wire)()
            shell("ip link set e0 up")
            wait_for_link("e0")
            await sleep(0.3)
            assert taken(again)[:2] == ["request", "reply"]


async def test_announcer_announces_on_a_renamed_device(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("sysctl -q -w net.ipv6.conf.e0.forwarding=1")
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP6, make_tenure(group="api"), lambda health: None):
            await sleep(0.05)
            assert taken(wire) == ["advertisement a0"] * 2
            shell("ip link set e0 name lan0")
            shell("ip link set e1 down")
            wait_for_link("lan0", is_up=False)
            await sleep(0.1)
            shell("ip link set e1 up")
            wait_for_link("lan0")
            await sleep(0.2)
            assert taken(wire)[:1] == ["advertisement a0"]  # and it is still said that this is a router


@pytest.mark.parametrize(
    ("policy", "defences"),
    [(OnConflict.DEFEND, ["request", "reply"]), (OnConflict.IGNORE, [])],
    ids=["defend", "ignore"],
)
async def test_holder_logs_a_rival_and_defends_the_address_once(
    wire: Wire, tmp_path: Path, policy: OnConflict, defences: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    healths: list[Health] = []
    async with ARP.open(ArpConfig(count=1, on_conflict=policy), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), healths.append):
            await sleep(0.05)
            taken(wire)
            for operation in (1, 2, 1, 2):
                wire.send(wire.arp(operation, "10.9.0.100", "10.9.0.100", mac=RIVAL))
                await sleep(0.05)
            assert taken(wire) == defences
            assert healths[-1] == Health(level=Level.GOOD, reason="10.9.0.100: 02:00:00:00:bb:01 claims it too")
            assert announcer.status() == {"conflicts": 4}
    warnings = [
        record.getMessage() for record in caplog.records if record.name == "kubevip.arp" and record.levelno > 20
    ]
    assert warnings == ["conflict vip=api4 address=10.9.0.100 device=e0: 02:00:00:00:bb:01 claims it too"]


@pytest.mark.parametrize("vip", [VIP4, VIP6], ids=["arp", "ndp"])
async def test_holder_announces_again_when_a_node_asks(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    frame = probe(vip.address, wire.peer_mac, mark=mark_of("test", "api"))
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(vip, make_tenure(group="api"), lambda health: None):
            await sleep(0.05)
            assert len(taken(wire)) == 2
            for _ in range(5):
                wire.send(frame)
                await sleep(0.05)
            assert taken(wire) == []
            await sleep(0.9)
            assert len(taken(wire)) == 2


async def test_holder_hears_a_rival_by_ndp(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    healths: list[Health] = []
    shell("ip address add 2001:db8:9::100/128 dev e0 nodad")
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP6, make_tenure(group="api"), healths.append):
            await sleep(0.05)
            mine = next(frame for frame in wire.heard() if gratuitous(frame))
            forged = bytearray(mine)
            forged[6:12] = forged[80:86] = RIVAL
            wire.send(bytes(forged))
            await sleep(0.1)
            assert "02:00:00:00:bb:01 claims it too" in healths[-1].reason


async def test_log_names_the_second_interface_that_answers(
    wire: Wire, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """e1 is in the same network as e0, and Linux answers for every address on both."""
    healths: list[Health] = []
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), healths.append):
            await sleep(0.05)
            taken(wire)
            for _ in range(3):
                wire.send(wire.arp(1, "10.9.0.100", "10.9.0.2"))
                await sleep(0.05)
            assert taken(wire) == []  # nobody to defend it against
    told = (
        "this machine answers for it on e1 (02:00:00:00:aa:02) too, which is in the same network as e0: set "
        "net.ipv4.conf.all.arp_ignore=1"
    )
    assert healths[-1] == Health(reason=f"10.9.0.100: {told}")
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert warnings == [f"conflict vip=api4 address=10.9.0.100 device=e0: {told}"]


async def test_health_says_that_answers_leave_elsewhere(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("ip link add d0 type bridge; ip link set d0 up; ip route add default dev d0")
    vip, healths = attrs.evolve(VIP4, address=ip_address("10.7.0.100"), interface="e0"), list[Health]()
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.prepare(vip), announcer.announce(vip, make_tenure(group="api"), healths.append):
            pass
        async with announcer.prepare(VIP4), announcer.announce(VIP4, make_tenure(group="api"), healths.append):
            pass
    assert healths == [
        Health(
            reason="e0 has no subnet with 10.7.0.100: neighbours find it there, but replies leave through d0, "
            "the interface of the "
            "default route; write the address with its prefix (10.7.0.100/24)"
        ),
        Health(),
    ]


async def test_log_says_when_a_member_claims_a_held_address(wire: Wire, tmp_path: Path) -> None:
    healths: list[Health] = []
    host = attrs.evolve(make_host(tmp_path), marks=lambda group: ("n1", "n2"))
    marks = mark_of("test", "api"), mark_of("test", "api", "n2")
    async with ARP.open(ArpConfig(count=1), host) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), healths.append):
            wire.send(announcement(VIP4.address, RIVAL, is_router=False, marks=marks)[0])
            await until(lambda: healths[-1].reason)
    assert healths[-1].reason == "10.9.0.100: 02:00:00:00:bb:01, a member of this cluster, claims it too"


async def test_announcer_ignores_malformed_frames(wire: Wire, tmp_path: Path) -> None:
    healths: list[Health] = []
    async with ARP.open(ArpConfig(count=1), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), healths.append):
            whole = wire.arp(2, "10.9.0.100", "10.9.0.100")
            for length in range(14, 42):
                wire.send(whole[:length])
            wire.send(whole[:18] + b"\x14\x04" + whole[20:] + bytes(1400))  # hardware addresses of 20 bytes
            wire.send(wire.arp(1, "10.9.0.2", "10.9.0.100"))  # a probe, which claims nothing
            wire.send(wire.arp(9, "10.9.0.100", "10.9.0.100"))
            await sleep(0.1)
            assert healths == [Health()]
            wire.send(whole)
            await until(lambda: healths[-1].reason)


@pytest.mark.parametrize(
    ("setup", "device", "message"),
    [("true", "lo", "lo is a loopback interface"), ("ip link set e0 arp off", "e0", "e0 is a NOARP interface")],
    ids=["loopback", "noarp"],
)
async def test_announcer_refuses_a_device_without_neighbours(
    wire: Wire, shell: Shell, tmp_path: Path, setup: str, device: str, message: str
) -> None:
    shell(setup)
    async with ARP.open(ArpConfig(), make_host(tmp_path)) as announcer:
        vip = attrs.evolve(VIP4, interface=device)
        with pytest.raises(AnnounceError, match=message):
            async with announcer.announce(vip, make_tenure(group="api"), lambda health: None):
                raise AssertionError("entered")


@pytest.mark.parametrize(("arp", "frames"), [("on", ["request", "reply"]), ("off", [])])
async def test_optional_announcer_works_where_it_can(wire, shell, tmp_path, arp, frames):
    shell(f"ip link set e0 arp {arp}; ip address add 10.9.0.100/32 dev e0")
    vip = attrs.evolve(VIP4, interface="e0", optional_announcers=("arp",))
    async with ARP.open(ArpConfig(), make_host(tmp_path)) as announcer, announcer.prepare(vip):
        async with announcer.announce(vip, make_tenure(group="api"), lambda health: None):
            assert taken(wire) == frames


@pytest.mark.parametrize("optional", [(), ("arp",)], ids=["required", "optional"])
async def test_only_a_required_announcer_hands_over(wire, tmp_path, optional):
    vip = attrs.evolve(VIP4, optional_announcers=optional)
    async with ARP.open(ArpConfig(), make_host(tmp_path)) as announcer, announcer.prepare(vip):
        assert announcer.skips_handover == bool(optional)


async def test_announcer_paces_many_addresses(wire: Wire, tmp_path: Path) -> None:
    vips = [VirtualIP(name=f"v{n}", address=ip_address(f"10.9.0.{n}"), group="api") for n in range(10, 160)]
    async with ARP.open(ArpConfig(count=1, rate=256), make_host(tmp_path)) as announcer:
        tenure = make_tenure(group="api")

        async def hold(vip: VirtualIP) -> None:
            async with announcer.announce(vip, tenure, lambda health: None):
                await anyio.sleep_forever()

        async with anyio.create_task_group() as tg:
            started = time.monotonic()
            for vip in vips:
                tg.start_soon(hold, vip)
            seen: set[bytes] = set()
            with anyio.fail_after(5):
                while len(seen) < len(vips):
                    seen.update(
                        frame[28:32] for frame in wire.heard() if frame[12:14] == b"\x08\x06" and frame[21] == 2
                    )
                    await sleep(0.01)
            assert time.monotonic() - started >= 0.1  # 300 frames: 256 at once, the others at 256 a second
            tg.cancel_scope.cancel()


@pytest.mark.timed
async def test_withdrawal_does_not_wait_for_sockets_to_close(wire: Wire, tmp_path: Path) -> None:
    async with ARP.open(ArpConfig(), make_host(tmp_path)) as announcer:
        took: list[float] = []
        for _ in range(10):
            async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
                await sleep(0.01)
                started = time.monotonic()
            took.append(time.monotonic() - started)
        assert sorted(took)[5] < 0.005


async def test_keeper_holds_raw_sockets_until_they_close(wire: Wire, tmp_path: Path) -> None:
    """Their release takes the kernel 10 to 30 ms each, and a process that was killed is not dead before it."""
    held: dict[int, str] = {}

    def keep_open(fd: int) -> Callable[[], None]:
        with socket.socket(fileno=os.dup(fd)) as copy:
            held[fd] = copy.family.name

        def release() -> None:
            os.fstat(fd)  # it is not closed yet
            del held[fd]

        return release

    host = attrs.evolve(make_host(tmp_path), keep_open=keep_open)
    async with ARP.open(ArpConfig(), host) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            assert list(held.values()) == ["AF_PACKET"] * 2
    assert held == {}


async def test_announcer_pauses_while_the_address_is_gone(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    healths: list[Health] = []
    shell("ip address add 10.9.0.100/32 dev e0")
    config = ArpConfig(count=2, interval=Duration(0.3), refresh=Duration(1))
    async with ARP.open(config, make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), healths.append):
            await sleep(0.05)
            assert taken(wire) == ["request", "reply"]
            shell("ip address del 10.9.0.100/32 dev e0")
            await sleep(1.5)
            assert taken(wire) == []
            assert healths == [
                Health(),
                Health(level=Level.DEGRADED, reason="10.9.0.100 is gone from its interface"),
            ]
            shell("ip address add 10.9.0.100/32 dev e0")
            await sleep(0.1)
            assert taken(wire) == ["request", "reply"]
            await sleep(0.4)
            assert taken(wire) == ["request", "reply"]  # the schedule began again
            assert healths[2:] == [Health()]


async def test_announcer_goes_on_when_another_device_loses_the_address(
    wire: Wire, shell: Shell, tmp_path: Path
) -> None:
    healths: list[Health] = []
    shell("ip address add 10.9.0.100/32 dev e0; ip address add 10.9.0.100/32 dev e1")
    config = ArpConfig(count=3, interval=Duration(0.1))
    async with ARP.open(config, make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), healths.append):
            shell("ip address del 10.9.0.100/32 dev e1")
            await sleep(0.4)
            assert taken(wire) == ["request", "reply"] * 3
            assert healths == [Health()]


async def test_health_of_a_new_tenure_ignores_the_end_of_the_last(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    healths: list[Health] = []
    shell("ip address add 10.9.0.100/32 dev e0")
    async with ARP.open(ArpConfig(), make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            await sleep(0.05)
        shell("ip address del 10.9.0.100/32 dev e0; ip address add 10.9.0.100/32 dev e0")  # not read before the next
        async with announcer.announce(VIP4, make_tenure(group="api", term=2), healths.append):
            await sleep(0.4)
            assert healths == [Health()]
            wire.heard()
            await sleep(1)
            assert taken(wire) == ["request", "reply"]


async def test_announcer_takes_changed_keys_while_it_holds(wire: Wire, tmp_path: Path) -> None:
    appliers = []
    async with ARP.open(ArpConfig(count=1), attrs.evolve(make_host(tmp_path), on_reconfigure=appliers.append)) as arp:
        async with arp.announce(VIP4, make_tenure(group="api"), lambda health: None):
            assert taken(wire) == ["request", "reply"]
            assert appliers[0](ArpConfig(count=1, refresh=Duration(1), on_conflict=OnConflict.IGNORE, rate=100))
            assert await wire.hears(VIP4.address.packed, seconds=10)  # and not after a minute
