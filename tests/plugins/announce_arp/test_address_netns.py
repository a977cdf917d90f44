"""The announcer `address` in a real kernel: addresses, devices and links."""

from __future__ import annotations

import logging
import os
from ipaddress import ip_address
from typing import TYPE_CHECKING

import anyio
import attrs
import pytest
from anyio import create_task_group, sleep
from anyio.to_thread import run_sync
from tests.plugins.announce_arp.address_rig import QUIET, VIP4, VIP6, Recorded, Shell, Wire, addresses, leading, strip
from tests.support.networks.links import wait_for_link
from tests.support.waiting import until

from kubevip import Duration, Health, Level, Place, Places, VirtualIP
from kubevip.abc import SupportsPreparation
from kubevip.errors import AnnounceError
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._address.assigning.records import Ownership, read_owned
from kubevip_announce_arp._config import AddressConfig
from kubevip_announce_arp.plugin import ADDRESS

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


pytestmark = [pytest.mark.netns, pytest.mark.anyio, pytest.mark.on_asyncio]


async def test_address_has_a_lifetime_no_label_and_is_never_a_source(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    async with leading(Recorded(tmp_path), VIP4, VIP6):
        found = await addresses(shell)
        four, six = found["10.9.0.100"], found["2001:db8:9::100"]
        assert (four["prefixlen"], four["label"], four["deprecated"]) == (32, "e0", True)
        assert 8 <= four["valid_life_time"] <= 10
        assert (six["prefixlen"], six["nodad"], six["noprefixroute"], six["deprecated"]) == (128, True, True, True)
        assert "tentative" not in six
        assert 8 <= six["valid_life_time"] <= 10
        assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
        assert await run_sync(wire.answers, "2001:db8:9::100") == {"ndp", "ping"}
    assert set(await addresses(shell)) & {"10.9.0.100", "2001:db8:9::100"} == set()


async def test_node_holds_one_link_local_address_on_two_devices(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    await run_sync(shell, "ip link add d0 type bridge; ip link set d0 up")
    first = attrs.evolve(VIP6, address=ip_address("fe80::1"), interface="e0")
    second = attrs.evolve(first, name="other", interface="d0", group="web")  # one may leave while the other stays
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        async with announcer.prepare(first), announcer.prepare(second):
            tenure = make_tenure(group="api")
            async with announcer.announce(first, tenure, recorded.report):
                async with announcer.announce(second, make_tenure(group="web"), recorded.report):
                    assert "fe80::1/128" in await run_sync(shell, "ip address show dev e0")
                    assert "fe80::1/128" in await run_sync(shell, "ip address show dev d0")
                assert "fe80::1/128" not in await run_sync(shell, "ip address show dev d0")
                assert "ndp" in await run_sync(wire.answers, "fe80::1")
    assert "fe80::1/128" not in await run_sync(shell, "ip address show dev e0")


async def test_address_bears_the_protocol_number_of_kubevip(wire: Wire, tmp_path: Path) -> None:
    from kubevip_netfilter.devices import read_devices

    async with leading(Recorded(tmp_path), VIP4):
        _, entries = await run_sync(read_devices)
        assert [entry.protocol for entry in entries if entry.address == VIP4.address] == [107]


async def test_announcer_renews_the_lifetime_of_a_held_address(
    wire: Wire, shell: Shell, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Also when nothing else happens: it was at rest before, and the tenure needs no renewal."""
    recorded, config = Recorded(tmp_path), AddressConfig(probes=0, lifetime=Duration(2), renew=Duration(0.5))
    async with ADDRESS.open(config, recorded.host) as announcer:
        await anyio.wait_all_tasks_blocked()
        async with announcer.announce(VIP4, make_tenure(group="api", seconds=60), recorded.report):
            await sleep(3.5)  # the kernel may need a second more
            assert "10.9.0.100" in await addresses(shell)
            assert "missing" not in caplog.text


async def test_stop_leaves_no_table_no_address_and_no_will(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    before = await run_sync(shell, "ip -j address; ip -j route show table all; nft list ruleset")
    async with leading(recorded, VIP4, VIP6):
        assert "kubevip_fence_test" in await run_sync(shell, "nft list ruleset")
        assert None not in recorded.wills
    after = await run_sync(shell, "ip -j address; ip -j route show table all; nft list ruleset")
    assert recorded.wills[-1] is None
    assert sorted(strip(after)) == sorted(strip(before))


async def test_holder_withdraws_before_it_ends_when_cancelled(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:

        async def hold() -> None:
            async with announcer.announce(VIP4, make_tenure(group="api"), recorded.report):
                await anyio.sleep_forever()

        async with create_task_group() as tg:
            tg.start_soon(hold)
            await recorded.has_reported(lambda health: health == Health())
            tg.cancel_scope.cancel()
        assert "10.9.0.100" not in await addresses(shell)
        assert "elements" not in await run_sync(shell, "nft list set inet kubevip_fence_test open")


async def test_announcer_refuses_an_address_of_the_machine(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("ip address add 10.9.0.100/24 dev e0")
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        with pytest.raises(AnnounceError, match=r"api4: 10\.9\.0\.100 is already on e0, as an address of this machine"):
            async with announcer.announce(VIP4, make_tenure(group="api"), recorded.report):
                raise AssertionError("entered")
    assert (await addresses(shell))["10.9.0.100"]["prefixlen"] == 24


async def test_keeper_holds_the_fence_socket_until_it_closes(wire: Wire, tmp_path: Path) -> None:
    """After a renewal its release takes the kernel 10 to 30 ms, and a process that was killed is not dead before it."""
    held: list[int] = []

    def keep_open(fd: int) -> Callable[[], None]:
        held.append(fd)

        def release() -> None:
            os.fstat(fd)  # it is not closed yet
            held.remove(fd)

        return release

    async with ADDRESS.open(QUIET, attrs.evolve(make_host(tmp_path), keep_open=keep_open)):
        assert len(held) == 3
    assert held == []


async def test_announcer_leaves_an_address_of_another_program_alone(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("ip address add 10.9.0.100/32 dev e0 valid_lft 100 preferred_lft 0")
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        with pytest.raises(AnnounceError, match="put there by another program"):
            async with announcer.announce(VIP4, make_tenure(group="api"), recorded.report):
                raise AssertionError("entered")
    assert "10.9.0.100" in await addresses(shell)


@pytest.mark.parametrize(
    ("setup", "interface", "message"),
    [
        ("true", "e7", "api4: this machine has no interface e7"),
        ("ip link add br0 type bridge; ip link set e0 master br0", "e0", "e0 is a member of the bridge br0"),
    ],
)
async def test_error_names_a_device_that_cannot_have_the_address(
    wire: Wire, shell: Shell, tmp_path: Path, setup: str, interface: str, message: str
) -> None:
    shell(setup)
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        vip = attrs.evolve(VIP4, interface=interface)
        with pytest.raises(AnnounceError, match=message):
            async with announcer.announce(vip, make_tenure(group="api"), recorded.report):
                raise AssertionError("entered")


async def test_announcer_refuses_the_broadcast_address_of_a_subnet(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    async with ADDRESS.open(QUIET, Recorded(tmp_path).host) as announcer:
        vip = attrs.evolve(VIP4, address=ip_address("10.9.0.255"))
        assert isinstance(announcer, SupportsPreparation)
        with pytest.raises(AnnounceError, match=r"api4: 10\.9\.0\.255 is the broadcast address of the subnet of e0"):
            async with announcer.prepare(vip):
                raise AssertionError("entered")


async def test_error_says_how_to_switch_ipv6_on_for_a_device(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("sysctl -qw net.ipv6.conf.e0.disable_ipv6=1")
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        vip = attrs.evolve(VIP6, interface="e0")
        with pytest.raises(AnnounceError, match=r"cannot be added to e0: .* \(IPv6 is disabled there"):
            async with announcer.announce(vip, make_tenure(group="api", seconds=5.0), recorded.report):
                raise AssertionError("entered")


async def test_address_without_a_subnet_follows_the_default_route(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("ip route add default via 10.9.0.2")
    vip = VirtualIP(name="far", address=ip_address("172.31.0.9"), group="api")
    async with leading(Recorded(tmp_path), vip):
        assert "172.31.0.9" in await addresses(shell)


@pytest.mark.parametrize(("optional", "shortfall"), [((), 1.0), (("arp",), 0.0)], ids=["required", "optional"])
async def test_missing_subnet_lowers_the_fitness_only_if_arp_is_required(wire, shell, tmp_path, optional, shortfall):
    shell("ip route add default via 10.9.0.2")
    vip = VirtualIP(name="far", address=ip_address("172.31.0.9"), group="api", optional_announcers=optional)
    async with ADDRESS.open(QUIET, Recorded(tmp_path).host) as announcer, announcer.prepare(vip) as health:
        assert health.value == Health(shortfall=shortfall)


async def test_auto_leaves_for_an_interface_with_a_better_route(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    shell("ip route del 10.9.0.0/24 dev e0; ip route add 10.9.0.0/24 dev e0 metric 600")
    shell("ip link add d0 type veth peer name d1; ip link set d1 up; ip link set d0 up")
    async with ADDRESS.open(QUIET, Recorded(tmp_path).host) as announcer:

        async def plug_in() -> None:
            async with announcer.prepare(VIP4):
                shell("ip address add 10.9.0.5/24 dev d0 metric 100")
                await sleep(10)

        with pytest.raises(AnnounceError, match="it leaves e0"):
            await plug_in()


async def test_announcer_restores_an_address_deleted_by_hand(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with leading(recorded, VIP4):
        shell("ip address del 10.9.0.100/32 dev e0")
        await sleep(0.3)
        assert "10.9.0.100" in await addresses(shell)
        assert recorded.healths[-1] == Health()


async def test_announcer_restores_nothing_after_the_tenure(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        tenure = make_tenure(group="api", seconds=5)
        async with announcer.announce(VIP4, tenure, recorded.report):
            tenure.end()
            shell("ip address del 10.9.0.100/32 dev e0")
            await sleep(0.8)
            assert "10.9.0.100" not in await addresses(shell)


async def test_fence_closes_at_the_end_of_a_tenure_before_withdrawal(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        tenure = make_tenure(group="api", seconds=5)
        async with announcer.announce(VIP4, tenure, recorded.report):
            assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
            tenure.end()
            await sleep(0.1)
            assert "10.9.0.100" in await addresses(shell)
            assert await run_sync(wire.answers, "10.9.0.100") == set()


async def test_health_is_failed_while_the_link_has_no_carrier(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with leading(recorded, VIP4, VIP6):
        shell("ip link set e1 down")
        health = await recorded.has_reported(lambda health: health.level is Level.FAILED)
        assert health.reason == "link e0 has no carrier"
        shell("ip link set e1 up")
        await recorded.has_reported(lambda health: health.level is Level.GOOD)


async def test_health_ignores_a_short_flap_of_the_link(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with leading(recorded, VIP4):
        shell("ip link set e1 down; ip link set e1 up")
        wait_for_link("e0")
        await sleep(0.4)
        assert recorded.healths == [Health()]


async def test_announcer_restores_addresses_when_the_link_is_up_again(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with leading(recorded, VIP4, VIP6):
        shell("ip link set e0 down")
        await recorded.has_reported(lambda health: "is down" in health.reason)
        shell("ip link set e0 up; ip address add 2001:db8:9::1/64 dev e0 nodad")
        wait_for_link("e1")
        shell("ip neighbour replace 2001:db8:9::2 lladdr 02:00:00:00:aa:02 dev e0")
        shell("ip neighbour replace 10.9.0.2 lladdr 02:00:00:00:aa:02 dev e0")
        await recorded.has_reported(lambda health: health.level is Level.GOOD)
        assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
        # The kernel adds the route of an IPv6 address a moment after the address.
        await until(lambda: run_sync(wire.answers, "2001:db8:9::100"), {"ndp", "ping"}, seconds=5)


async def test_announcer_restores_the_address_when_its_device_returns(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with leading(recorded, VIP4):
        shell("ip link del e0")
        health = await recorded.has_reported(lambda health: health.level is Level.FAILED)
        assert "e0" in health.reason
        shell("ip link add e0 type veth peer name e1; ip link set e1 up; ip link set e0 up")
        await recorded.has_reported(lambda health: health.level is Level.GOOD)
        assert "10.9.0.100" in await addresses(shell)


async def test_address_stays_on_a_renamed_device_and_log_says_how(
    wire: Wire, shell: Shell, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    places = Places(root=Place(file="config.yaml", line=7, path=("virtualIPs", 0)))
    recorded, vip = Recorded(tmp_path), attrs.evolve(VIP4, interface="e0", places=places)
    caplog.set_level(logging.INFO, "kubevip.address")
    async with leading(recorded, vip):
        shell("ip link set e0 name lan0")
        health = await recorded.has_reported(lambda health: bool(health.reason))
        assert health == Health(
            reason="10.9.0.100 stays on lan0, as e0 is called now, but cannot be put there again: write lan0 at "
            "config.yaml:7: virtualIPs[0].interface, or call it e0 again"
        )
        assert caplog.messages[-1] == f"renamed vip=api4 device=e0: {health.reason}"
        assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
        assert Ownership("10.9.0.100", "lan0") in read_owned(tmp_path)

        shell("ip address del 10.9.0.100/32 dev lan0")  # it is repaired there, too
        await until(lambda: run_sync(wire.answers, "10.9.0.100"), {"arp", "ping"}, seconds=3)

        shell("ip link set lan0 name e0")
        await recorded.has_reported(lambda health: health == Health())
        assert caplog.messages[-1] == "renamed vip=api4 device=lan0: it is called e0 now"
        shell("ip link set e0 name lan0")
        await recorded.has_reported(lambda health: bool(health.reason))
    assert "10.9.0.100" not in await run_sync(shell, "ip address")
    assert [health.level for health in recorded.healths] == [Level.GOOD] * len(recorded.healths)


async def test_fence_works_on_a_renamed_device(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        tenure = make_tenure(group="api", seconds=5)
        async with announcer.announce(attrs.evolve(VIP4, interface="e0"), tenure, recorded.report):
            shell("ip link set e0 name lan0")
            await recorded.has_reported(lambda health: bool(health.reason))
            assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
            tenure.end()
            await sleep(0.1)
            assert "10.9.0.100" in await run_sync(shell, "ip address")
            assert await run_sync(wire.answers, "10.9.0.100") == set()


async def test_address_stays_when_another_device_takes_the_old_name(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    recorded = Recorded(tmp_path)
    async with leading(recorded, attrs.evolve(VIP4, interface="e0")):
        shell("ip link set e0 name lan0; ip link add e0 type veth peer name e9; ip link set e0 up")
        await recorded.has_reported(lambda health: bool(health.reason))
        await sleep(0.2)
        assert "10.9.0.100" not in await run_sync(shell, "ip address show dev e0")
        assert "10.9.0.100" in await run_sync(shell, "ip address show dev lan0")
        assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
