"""Before the first claim the network is asked, by whichever node and in whatever term; before a takeover it is not."""

from __future__ import annotations

import logging
import socket
import time
from contextlib import AsyncExitStack
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import attrs
import pytest
from anyio import create_task_group, current_time, fail_after, move_on_after, sleep
from anyio.to_thread import run_sync
from attrs import evolve
from tests.plugins.announce_arp.arp_rig import RIVAL
from tests.support.waiting import until

from kubevip import Duration, Health, Latest, VirtualIP
from kubevip.errors import AnnounceError
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._address.assigning.records import read_announced
from kubevip_announce_arp._arp.marks import HELLO, HOLDING
from kubevip_announce_arp._config import AddressConfig
from kubevip_announce_arp.plugin import ADDRESS
from kubevip_netfilter.frames import announcement, mark_of, probe

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip import Host

pytestmark = [pytest.mark.netns, pytest.mark.anyio, pytest.mark.on_asyncio]

VIP4 = VirtualIP(name="api4", address=ip_address("10.9.0.100"), group="api")
VIP6 = VirtualIP(name="api6", address=ip_address("2001:db8:9::100"), group="api")
BOTH = pytest.mark.parametrize("vip", [VIP4, VIP6], ids=["arp", "ndp"])
SHORT = AddressConfig(probe_interval=Duration(0.05))
#: n0, on which the virtual IP belongs, and f1 are at two ports of a bridge that hands frames to netfilter
BRIDGE = """
ip link add br0 type bridge
ip link add n0 type veth peer name n1
ip link add f0 type veth peer name f1
ip link set n1 master br0
ip link set f0 master br0
sysctl -q -w net.bridge.bridge-nf-call-ip6tables=1
ip link set br0 up
ip link set n0 up
ip link set n1 up
ip link set f0 up
ip link set f1 up
nft add table ip6 any
nft 'add chain ip6 any any { type filter hook prerouting priority 0 ; }'
"""
Shell = Any  # the function `run` of conftest
Wire = Any  # the class of conftest


def tell(health: Health) -> None:
    pass


async def claim(announcer: Any, vip: VirtualIP, term: int = 1) -> float:
    """Hold it for a moment; the seconds that it took to get it."""
    async with announcer.prepare(vip):
        started = time.monotonic()
        async with announcer.announce(vip, make_tenure(group="api", term=term), tell):
            return time.monotonic() - started


def probes(wire: Wire, vip: VirtualIP) -> int:
    """How often a node that wants the address has asked; one that stands by marks its probe."""
    frames = [frame for frame in wire.heard() if vip.address.packed in frame and b"kvip" not in frame]
    return sum(
        frame[28:32] == bytes(4) if frame[12:14] == b"\x08\x06" else frame[54] == 135 and frame[22:38] == bytes(16)
        for frame in frames
    )


async def squat(wire: Wire, vip: VirtualIP, *marks: bytes, mac: bytes | None = None) -> None:
    """Be a neighbour that has the address, and says so whenever it is asked for."""
    frames = announcement(vip.address, mac or wire.peer_mac, is_router=False, marks=marks)
    while True:
        if await wire.hears(vip.address.packed, 5):
            wire.send(frames[-1])


@BOTH
@pytest.mark.parametrize("term", [1, 2, 7])
async def test_node_never_claims_what_a_neighbour_has(
    wire: Wire, shell: Shell, tmp_path: Path, vip: VirtualIP, term: int
) -> None:
    """So the node that leads after another was refused is refused as well."""
    async with ADDRESS.open(AddressConfig(), make_host(tmp_path)) as announcer, create_task_group() as tg:
        tg.start_soon(squat, wire, vip)
        for _ in range(2):  # it is asked again each time, as the neighbour may have gone
            with pytest.raises(AnnounceError, match=r"in use on the network of e0 by 02:00:00:00:aa:02; free it there"):
                await claim(announcer, vip, term)
            assert str(vip.address) not in await run_sync(shell, "ip address show dev e0")
        tg.cancel_scope.cancel()
    assert read_announced(tmp_path) == frozenset()


@BOTH
async def test_second_try_waits_until_the_neighbour_lets_go(wire, shell, tmp_path, vip):
    """It probes on without a pause of the core, which would grow to a minute."""
    tenure, told = make_tenure(group="api"), []
    async with ADDRESS.open(AddressConfig(), make_host(tmp_path)) as announcer, announcer.prepare(vip):

        async def squat_for_a_while(task_status):
            with move_on_after(60) as scope:
                task_status.started(scope)
                await squat(wire, vip)

        def leave_soon(health):
            told.append(health.is_in_use)
            squatting.deadline = current_time() + 2

        async with create_task_group() as tg:
            squatting = await tg.start(squat_for_a_while)
            with pytest.raises(AnnounceError, match="in use on the network"):
                async with announcer.announce(vip, tenure, tell):
                    pass
            async with announcer.announce(vip, tenure, leave_soon):
                assert told[:2] == [True, False]
                assert str(vip.address) in await run_sync(shell, "ip address show dev e0")
            tg.cancel_scope.cancel()


@BOTH
async def test_node_probes_again_when_the_group_has_changed(wire, tmp_path, vip):
    """The neighbour stands for a node without the edit, which holds the address under the old name."""
    async with ADDRESS.open(SHORT, make_host(tmp_path)) as announcer, create_task_group() as tg:
        await claim(announcer, vip)
        tg.start_soon(squat, wire, vip)
        renamed = evolve(vip, group="www")
        with pytest.raises(AnnounceError, match="in use on the network"):
            async with announcer.prepare(renamed), announcer.announce(renamed, make_tenure(group="www"), tell):
                pass
        tg.cancel_scope.cancel()


@BOTH
async def test_node_claims_the_address_when_the_neighbour_has_gone(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    async with ADDRESS.open(AddressConfig(), make_host(tmp_path)) as announcer:
        async with create_task_group() as tg:
            tg.start_soon(squat, wire, vip)
            with pytest.raises(AnnounceError):
                await claim(announcer, vip, 2)
            tg.cancel_scope.cancel()
        assert await claim(announcer, vip, 2) >= 0.8


@BOTH
async def test_node_asks_at_length_before_the_first_claim_only(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    for expected, term in ((3, 5), (2, 6)):  # another machine may have taken it while this process did not run
        async with ADDRESS.open(SHORT, make_host(tmp_path)) as announcer:
            await claim(announcer, vip, term)
            assert probes(wire, vip) == expected
            await claim(announcer, vip, term + 10)
            assert probes(wire, vip) == 0


@BOTH
async def test_node_waits_for_a_neighbour_when_probes_are_needed(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    """The node has held the address itself, which spares any other tenure the probes."""
    health, is_held = Latest(Health()), Latest(False)

    async def hold() -> None:
        async with announcer.announce(vip, make_tenure(group="api", term=2, needs_probes=True), health.set):
            is_held.set(True)

    async with ADDRESS.open(SHORT, make_host(tmp_path)) as announcer:
        await claim(announcer, vip)
        with fail_after(30):
            async with announcer.prepare(vip), create_task_group() as holding:
                async with create_task_group() as squatting:
                    squatting.start_soon(squat, wire, vip)
                    holding.start_soon(hold)
                    await health.wait_until(lambda now: now.is_in_use or is_held.value)
                    assert not is_held.value
                    assert "firewall" in health.value.reason
                    squatting.cancel_scope.cancel()
        assert is_held.value
        assert not health.value.is_in_use


@BOTH
async def test_latecomer_yields_when_the_first_holder_is_back(wire, shell, tmp_path, vip):
    """The neighbour is a kubevip in another election, and a network fault hides it for a while."""
    marks = (mark_of("test", "api"), mark_of("test", "api", "m1"))
    first_holder = partial(squat, wire, vip, *marks, mac=RIVAL)
    tenure = make_tenure(group="api")

    async def hold(tasks):
        async with announcer.prepare(vip), announcer.announce(vip, tenure, tell):
            tasks.start_soon(first_holder)
            await sleep(20)

    async with ADDRESS.open(SHORT, host_of(tmp_path, "n1", "n2")) as announcer:
        async with create_task_group() as tg:
            tg.start_soon(first_holder)
            with pytest.raises(AnnounceError, match="free it there"):
                await claim(announcer, vip)
            tg.cancel_scope.cancel()
        async with create_task_group() as tg:
            with pytest.raises(AnnounceError, match="by 02:00:00:00:bb:01, a kubevip in another election"):
                await hold(tg)
            assert str(vip.address) not in await run_sync(shell, "ip address show dev e0")
            with pytest.raises(AnnounceError, match="free it there"):
                await claim(announcer, vip, 2)
            tg.cancel_scope.cancel()


@BOTH
async def test_holder_probes_when_another_machine_wants_its_address(wire, tmp_path, vip):
    """That machine may run an earlier release, which takes the address in a network fault and never yields."""
    async with ADDRESS.open(SHORT, make_host(tmp_path)) as announcer, announcer.prepare(vip):
        async with announcer.announce(vip, make_tenure(group="api"), tell):
            wire.send(probe(vip.address, RIVAL))
            assert await wire.hears(HOLDING, 10)


def host_of(directory: Path, *marks: str) -> Host:
    """The host of n1, whose election knows the members by `marks`."""
    return attrs.evolve(make_host(directory), marks=lambda group: marks)


def announced(wire: Wire, vip: VirtualIP, *marks: bytes) -> list[bytes]:
    return list(announcement(vip.address, wire.peer_mac, is_router=False, marks=marks))


async def learn(announcer: Any, wire: Wire, vip: VirtualIP, frames: list[bytes]) -> None:
    """Stand by while frames are on the wire."""
    async with announcer.prepare(vip):
        for frame in frames:
            wire.send(frame)
        await sleep(0.1)


@pytest.mark.timed
@BOTH
async def test_node_takes_over_at_once_what_a_member_announced(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    """Each frame alone is enough: a bridge may drop the bytes behind an IPv6 packet."""
    frames = announced(wire, vip, mark_of("test", "api"), mark_of("test", "api", "n2"))
    for number, frame in enumerate(frames):
        (directory := tmp_path / str(number)).mkdir()
        async with ADDRESS.open(AddressConfig(), host_of(directory, "n1", "n2")) as announcer:
            async with announcer.prepare(vip):
                wire.send(frame)
                await until(lambda: read_announced(directory), seconds=5)
            assert read_announced(directory) == {str(vip.address)}
            assert await claim(announcer, vip, 7) < 0.5
            assert probes(wire, vip) == 0


@BOTH
async def test_late_announcement_of_a_member_is_no_conflict(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    """A busy node may read the last holder's announcement only now."""
    async with ADDRESS.open(SHORT, host_of(tmp_path, "n1", "n2")) as announcer, create_task_group() as tg:
        tg.start_soon(squat, wire, vip, mark_of("test", "api"), mark_of("test", "api", "n2"))
        await claim(announcer, vip, 7)
        tg.cancel_scope.cancel()


@pytest.mark.timed
@BOTH
async def test_node_asks_quickly_where_only_the_group_is_marked(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    """Older members announce with the group's mark alone, and so may the nodes of another cluster."""
    frame = announced(wire, vip, mark_of("test", "api"))[0]
    async with ADDRESS.open(AddressConfig(), host_of(tmp_path, "n1", "n2")) as announcer:
        await learn(announcer, wire, vip, [frame])
        assert await claim(announcer, vip, 7) < 0.5
        assert probes(wire, vip) == 2


@BOTH
@pytest.mark.parametrize(
    "marks",
    [(), (mark_of("test", "other"),), (mark_of("svc", "api"),), (mark_of("test", "api"), mark_of("test", "api", "m1"))],
    ids=["none", "group", "instance", "cluster"],
)
async def test_node_asks_at_length_when_strangers_announce_it(
    wire: Wire, tmp_path: Path, vip: VirtualIP, marks: tuple[bytes, ...]
) -> None:
    async with ADDRESS.open(SHORT, host_of(tmp_path, "n1", "n2")) as announcer:
        await learn(announcer, wire, vip, announced(wire, vip, *marks))
        await claim(announcer, vip, 7)
        assert probes(wire, vip) == 3


@BOTH
async def test_node_never_takes_what_another_cluster_took_later(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    stranger = announced(wire, vip, mark_of("test", "api"), mark_of("test", "api", "m1"))
    async with ADDRESS.open(AddressConfig(), host_of(tmp_path, "n1", "n2")) as announcer:
        await claim(announcer, vip)
        wire.heard()
        await claim(announcer, vip)
        assert probes(wire, vip) == 0
        await learn(announcer, wire, vip, stranger)
        async with create_task_group() as tg:
            tg.start_soon(squat, wire, vip)
            with pytest.raises(AnnounceError, match=r"in use on the network of e0 by 02:00:00:00:aa:02"):
                await claim(announcer, vip)
            tg.cancel_scope.cancel()


async def test_status_names_what_the_holder_does_not_hold(wire: Wire, tmp_path: Path) -> None:
    """A virtual IP that is new in the file of this node alone."""
    new = attrs.evolve(VIP4, name="new", address=ip_address("10.9.0.101"))
    frames = announced(wire, VIP4, mark_of("test", "api"), mark_of("test", "api", "n2"))
    async with ADDRESS.open(AddressConfig(), host_of(tmp_path, "n1", "n2")) as announcer:
        async with announcer.prepare(VIP4), announcer.prepare(new):
            assert announcer.status()["unheard"] == ()  # nor is anybody heard who marks announcements
            wire.send(frames[0])
            await sleep(0.1)
            assert announcer.status()["unheard"] == ("10.9.0.101",)


async def test_status_keeps_a_holder_that_has_renamed_the_group(wire, tmp_path):
    async with ADDRESS.open(AddressConfig(), host_of(tmp_path, "n1", "n2")) as announcer, announcer.prepare(VIP4):
        for group in ("api", "renamed"):
            wire.send(announced(wire, VIP4, mark_of("test", group), mark_of("test", group, "n2"))[-1])
            await sleep(0.2)
        assert await announcer.request("look", {"group": "api"}) == {"api4": True}
        assert announcer.status()["unheard"] == ()


async def test_standby_hears_an_interface_that_was_created_again(wire, shell, tmp_path):
    vip = evolve(VIP4, interface="e0")
    async with ADDRESS.open(AddressConfig(), host_of(tmp_path, "n1", "n2")) as announcer:
        async with announcer.prepare(vip) as health:
            await run_sync(shell, "ip link delete e0")
            await until(lambda: health.value.reason)
            for command in ("add e0 type veth peer name e1", "set e1 up", "set e0 up"):
                await run_sync(shell, f"ip link {command}")
            await until(lambda: not health.value.reason)
            new_wire = type(wire)()
            new_wire.send(announced(wire, vip, mark_of("test", "api"), mark_of("test", "api", "n2"))[-1])
            new_wire.close()
            await until(lambda: read_announced(tmp_path), seconds=5)


@BOTH
async def test_standby_asks_the_holder_to_announce(wire: Wire, tmp_path: Path, vip: VirtualIP) -> None:
    frames = announced(wire, vip, mark_of("test", "api"), mark_of("test", "api", "n2"))
    async with ADDRESS.open(AddressConfig(), host_of(tmp_path, "n1", "n2")) as announcer:
        async with announcer.prepare(vip):
            assert await wire.hears(mark_of("test", "api", "n1"), 5)
            wire.send(frames[-1])
            await until(lambda: str(vip.address) in read_announced(tmp_path))
        await claim(announcer, vip)
        assert probes(wire, vip) == 0


async def test_bridge_with_netfilter_leaves_the_mark_inside(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    """Such a bridge cuts off the bytes behind the IPv6 packet in its frame."""
    for line in BRIDGE.strip().splitlines():
        shell(line)
    far = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    far.bind(("f1", 0))
    vip = attrs.evolve(VIP6, interface="n0")
    behind, inside = announced(wire, vip, mark_of("test", "api"), mark_of("test", "api", "n2"))
    near = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x86DD))
    near.bind(("n0", 0x86DD))

    async def exchange(frame: bytes, wanted: bytes) -> None:
        def hear() -> bytes:
            far.send(frame)  # again and again, because a new port may not forward yet
            return near.recv(256, socket.MSG_DONTWAIT)

        await until(hear, wanted, ignoring=BlockingIOError)

    with far, near:
        async with ADDRESS.open(AddressConfig(), host_of(tmp_path, "n1", "n2")) as announcer, announcer.prepare(vip):
            await exchange(behind, behind[:86])
            await sleep(0.1)
            assert str(vip.address) not in read_announced(tmp_path)
            await exchange(inside, inside)
            await until(lambda: str(vip.address) in read_announced(tmp_path))


async def test_node_asks_for_an_address_that_is_new_in_a_held_group(wire: Wire, tmp_path: Path) -> None:
    new = attrs.evolve(VIP4, name="new", address=ip_address("10.9.0.101"))
    async with ADDRESS.open(SHORT, make_host(tmp_path)) as announcer:
        tenure = make_tenure(group="api", term=9)
        async with announcer.prepare(VIP4), announcer.announce(VIP4, tenure, tell):
            assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
            wire.heard()
            async with announcer.prepare(new), announcer.announce(new, tenure, tell):
                assert probes(wire, new) == 3


@pytest.mark.timed
async def test_many_first_claims_share_the_sockets_of_a_device(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    vips = [attrs.evolve(VIP4, name=f"v{number}", address=ip_address("10.9.0.100") + number) for number in range(100)]
    most = [0]

    async with ADDRESS.open(SHORT, make_host(tmp_path)) as announcer, create_task_group() as tg:
        for vip in vips:
            tg.start_soon(claim, announcer, vip)
        with fail_after(20):
            while len(read_announced(tmp_path)) < len(vips):
                most[0] = max(most[0], int(await run_sync(shell, "wc -l < /proc/net/packet")) - 1)
                await sleep(0.01)
    assert 2 < most[0] <= 6  # two for the probes, two for the link's check, the test's own, and the fence's


async def test_many_first_claims_are_asked_for_together(wire: Wire, tmp_path: Path, caplog) -> None:
    caplog.set_level(logging.INFO, logger="kubevip")
    vips = [attrs.evolve(VIP4, name=f"v{number}", address=ip_address("10.9.0.100") + number) for number in range(100)]
    tenure = make_tenure(group="api")
    led = [(vip, tenure) for vip in vips]
    async with ADDRESS.open(SHORT, make_host(tmp_path)) as announcer, AsyncExitStack() as ready:
        for vip in vips:
            await ready.enter_async_context(announcer.prepare(vip))
        async with create_task_group() as tg:
            tg.start_soon(squat, wire, VIP4)
            assert not await announcer.raise_all(led)  # nothing is up at once, so others are not held up
            assert await announcer.raise_all(led) == {vip.name for vip in vips[1:]}
            assert not caplog.messages  # the core has one line for all parts
            wire.heard()
            with pytest.raises(AnnounceError, match=r"v0: 10\.9\.0\.100 is in use on the network"):
                async with announcer.announce(vips[0], tenure, tell):
                    pass
            assert probes(wire, VIP4) == 0  # the answer is known
            tg.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("keys", "is_checked", "count"), [({}, True, 3), ({"link_check": False}, False, 3), ({"probes": 0}, False, 0)]
)
async def test_keys_turn_off_the_link_check_and_the_probes(wire, tmp_path, keys, is_checked, count) -> None:
    async with ADDRESS.open(evolve(SHORT, **keys), make_host(tmp_path)) as announcer, announcer.prepare(VIP4):
        assert await wire.hears(HELLO, 20 if is_checked else 2) == is_checked
        async with announcer.announce(VIP4, make_tenure(group="api"), tell):
            assert probes(wire, VIP4) == count
