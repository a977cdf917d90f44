"""A virtual IP with a prefix, on an interface that has no address of its own in that subnet."""

from __future__ import annotations

import json
import socket
from ipaddress import ip_address, ip_interface

import pytest
from anyio import sleep
from attrs import evolve
from tests.plugins.announce_arp.address_rig import QUIET, VIP4, VIP6, Recorded, addresses, holding, routes
from tests.support.waiting import until

from kubevip import Duration, Level, VirtualIP
from kubevip._plugins.machine import read_machine
from kubevip.testing import make_tenure
from kubevip_announce_arp._address.assigning import will
from kubevip_announce_arp._netlink.route import set_address
from kubevip_announce_arp.plugin import ADDRESS
from kubevip_netfilter.devices import NETLINK_ROUTE
from kubevip_netfilter.netlink_socket import NetlinkSocket

pytestmark = [pytest.mark.netns, pytest.mark.anyio, pytest.mark.on_asyncio]

FOUR = evolve(VIP4, address=ip_address("10.7.0.100"), prefix_length=24, interface="e0")
SIX = evolve(VIP6, address=ip_address("2001:db8:7::100"), prefix_length=64, interface="e0")
SUBNETS = {"10.7.0.0/24", "2001:db8:7::/64"}
NO_PROMOTION = "sysctl -qw net.ipv4.conf.all.promote_secondaries=0 net.ipv4.conf.e0.promote_secondaries=0"


def in_subnets(shell) -> set[str]:
    """Return the addresses of e0 in the two subnets, each with its prefix."""
    listed = json.loads(shell("ip -j address show dev e0"))[0]["addr_info"]
    return {f"{it['local']}/{it['prefixlen']}" for it in listed if it["local"].startswith(("10.7.", "2001:db8:7:"))}


def source_for(shell, neighbour: str) -> str:
    (route,) = json.loads(shell(f"ip -j route get {neighbour}"))
    return route["prefsrc"]


async def test_address_gets_its_prefix_and_is_the_source(wire, shell, tmp_path) -> None:
    async with holding(Recorded(tmp_path), FOUR, SIX):
        assert in_subnets(shell) == {"10.7.0.100/24", "2001:db8:7::100/64"}
        assert await routes(shell) == SUBNETS
        assert [source_for(shell, it) for it in ("10.7.0.9", "2001:db8:7::9")] == ["10.7.0.100", "2001:db8:7::100"]
    assert (in_subnets(shell), await routes(shell)) == (set(), set())


async def test_ipv6_address_is_the_source_only_for_its_subnet(wire, shell, tmp_path) -> None:
    shell("ip -6 route add 2001:db8:6::/64 via fe80::9 dev e0")
    own = source_for(shell, "2001:db8:6::9")
    second, recorded = evolve(SIX, name="second", address=SIX.address + 1, group="other"), Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        first = announcer.announce(SIX, make_tenure(group="api"), recorded.report)
        await first.__aenter__()
        async with announcer.announce(second, make_tenure(group="other"), recorded.report):
            assert [source_for(shell, it) for it in ("2001:db8:6::9", "2001:db8:7::9")] == [own, "2001:db8:7::100"]
            await first.__aexit__(None, None, None)
            assert [source_for(shell, it) for it in ("2001:db8:6::9", "2001:db8:7::9")] == [own, "2001:db8:7::101"]


async def test_only_public_ipv6_address_is_the_source_for_the_internet(wire, shell, tmp_path) -> None:
    shell("ip address del 2001:db8:9::1/64 dev e0 && ip address add fd00::1/64 dev e1 nodad")
    shell("ip -6 route add default via fe80::9 dev e0")
    async with holding(Recorded(tmp_path), SIX):
        assert [source_for(shell, it) for it in ("2001:db8:6::9", "fd00::9")] == ["2001:db8:7::100", "fd00::1"]
        shell("ip address add 2001:db8:9::1/128 dev lo")
        await until(lambda: source_for(shell, "2001:db8:6::9") == "2001:db8:9::1")


async def test_address_is_a_host_address_beside_an_own_one(wire, shell, tmp_path) -> None:
    async with holding(Recorded(tmp_path), evolve(VIP4, prefix_length=24), evolve(VIP6, prefix_length=64)):
        found = await addresses(shell)
        assert [found[str(it.address)]["prefixlen"] for it in (VIP4, VIP6)] == [32, 128]
        assert await routes(shell) == set()


async def test_machine_does_not_count_the_subnet_as_its_own(wire, shell, tmp_path) -> None:
    """An address from DHCP has a prefix and a lifetime, too."""
    shell("ip address add 10.6.0.1/24 dev e0 valid_lft 900 preferred_lft 900 noprefixroute")
    async with holding(Recorded(tmp_path), FOUR, SIX):
        machine = read_machine()
    assert set(machine.interface("e0").temporary) == {FOUR.address, SIX.address}
    assert not any(machine.is_own(it.address) or machine.has_subnet_for(it.address, "e0") for it in (FOUR, SIX))
    assert machine.is_own(ip_address("10.6.0.1"))


async def test_second_address_outlives_the_first_of_its_subnet(wire, shell, tmp_path, caplog) -> None:
    shell(NO_PROMOTION)
    second, recorded = evolve(FOUR, name="second", address=FOUR.address + 1, group="other"), Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        first = announcer.announce(FOUR, make_tenure(group="api"), recorded.report)
        await first.__aenter__()
        async with announcer.announce(second, make_tenure(group="other"), recorded.report):
            await first.__aexit__(None, None, None)
            assert in_subnets(shell) == {"10.7.0.101/24"}
            assert source_for(shell, "10.7.0.9") == "10.7.0.101"
    assert "missing" not in caplog.text


async def test_own_address_that_came_later_outlives_a_crash(wire, shell, tmp_path) -> None:
    """The kernel makes it a secondary address of the virtual IP."""
    shell(NO_PROMOTION)
    recorded = Recorded(tmp_path)
    async with holding(recorded, FOUR, SIX):
        shell("ip address add 10.7.0.1/24 dev e0")
        list(will.withdraw(recorded.wills[-1]))
        assert in_subnets(shell) == {"10.7.0.1/24"}


async def test_prefix_follows_the_own_addresses_of_the_interface(wire, shell, tmp_path) -> None:
    recorded = Recorded(tmp_path)
    own = {"10.7.0.1/24", "2001:db8:7::1/64"}
    async with holding(recorded, FOUR, SIX):
        shell("ip address add 10.7.0.1/24 dev e0; ip address add 2001:db8:7::1/64 dev e0 nodad")
        await until(lambda: in_subnets(shell), {"10.7.0.100/32", "2001:db8:7::100/128", *own})
        assert [source_for(shell, it) for it in ("10.7.0.9", "2001:db8:7::9")] == ["10.7.0.1", "2001:db8:7::1"]
        shell("ip address del 10.7.0.1/24 dev e0; ip address del 2001:db8:7::1/64 dev e0")
        await until(lambda: in_subnets(shell), {"10.7.0.100/24", "2001:db8:7::100/64"})
        await until(lambda: routes(shell), SUBNETS)
    assert {it.level for it in recorded.healths} == {Level.GOOD}
    assert in_subnets(shell) == set()


async def test_routes_return_after_a_short_bounce_of_the_link(wire, shell, tmp_path) -> None:
    async with holding(Recorded(tmp_path), FOUR, SIX):
        shell("printf 'link set e0 down\\nlink set e0 up\\n' | ip -batch -")
        await until(lambda: routes(shell), SUBNETS, seconds=5)
        assert in_subnets(shell) == {"10.7.0.100/24", "2001:db8:7::100/64"}


async def test_route_of_ipv6_is_renewed_before_it_expires(wire, shell, tmp_path) -> None:
    recorded, config = Recorded(tmp_path), evolve(QUIET, lifetime=Duration(2), renew=Duration(0.5))
    async with ADDRESS.open(config, recorded.host) as announcer:
        async with announcer.announce(SIX, make_tenure(group="api"), recorded.report):
            assert "expires" in shell("ip -6 route show 2001:db8:7::/64")
            await sleep(3)
            assert source_for(shell, "2001:db8:7::9") == "2001:db8:7::100"


async def test_thousand_addresses_of_one_subnet_come_and_go(wire, shell, tmp_path, caplog) -> None:
    shell(NO_PROMOTION)
    first = ip_address("10.7.4.1")
    vips = [
        VirtualIP(name=f"v{it}", address=first + it, prefix_length=16, interface="e0", group="api")
        for it in range(1000)
    ]
    async with holding(Recorded(tmp_path), *vips):
        assert in_subnets(shell) == {f"{it.address}/16" for it in vips}
        shell("ip address add 10.7.0.1/16 dev e0")
        await until(lambda: in_subnets(shell), {"10.7.0.1/16", *(f"{it.address}/32" for it in vips)})
    assert in_subnets(shell) == {"10.7.0.1/16"}
    assert "missing" not in caplog.text


@pytest.mark.parametrize(
    ("formats", "assigned"),
    [((1, 2), {"10.7.0.100/32", "2001:db8:7::100/128"}), ((1, 2, 3), {"10.7.0.100/24", "2001:db8:7::100/64"})],
)
async def test_earlier_release_is_handed_host_addresses(wire, shell, tmp_path, formats, assigned) -> None:
    """The prefixes return when the upgrade fails."""
    async with holding(Recorded(tmp_path), FOUR, SIX) as announcer:
        announcer.note_successor_formats(formats)
        async with announcer.hand_over(8) as describe:
            assert (in_subnets(shell), await routes(shell)) == (assigned, SUBNETS)
            keys = {key for place in describe().state["places_by_orders"] for key in place}
            assert (keys == {"address", "group", "index", "device", "subnet"}) == (3 not in formats)
        await until(lambda: in_subnets(shell), {"10.7.0.100/24", "2001:db8:7::100/64"})


@pytest.mark.parametrize("leftover", ["10.7.0.100/24", "2001:db8:7::100/64", "10.7.0.100/32"])
async def test_start_removes_a_leftover_with_any_prefix(wire, shell, tmp_path, leftover) -> None:
    async with holding(Recorded(tmp_path), FOUR, SIX):
        record = (tmp_path / "owned.json").read_bytes()
    (tmp_path / "owned.json").write_bytes(record)
    left, index = ip_interface(leftover), socket.if_nametoindex("e0")
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        added = set_address(left.ip, index, left.network.prefixlen, lifetime_seconds=60, is_new=True)
        assert netlink.apply([added]) == [0]
    async with ADDRESS.open(QUIET, Recorded(tmp_path).host):
        assert in_subnets(shell) == set()


async def test_start_removes_a_labelled_leftover_of_release_0_3(wire, shell, tmp_path) -> None:
    async with holding(Recorded(tmp_path), FOUR):
        record = (tmp_path / "owned.json").read_bytes()
    (tmp_path / "owned.json").write_bytes(record)
    shell("ip address add 10.7.0.100/32 dev e0 label e0:kv valid_lft 60 preferred_lft 0")
    async with ADDRESS.open(QUIET, Recorded(tmp_path).host):
        assert in_subnets(shell) == set()
