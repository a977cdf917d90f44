"""The machine's own address is its device's first again, whatever a network manager has done."""

from __future__ import annotations

import socket
from ipaddress import ip_address, ip_network

import anyio
import pytest
from anyio import sleep
from tests.plugins.announce_arp.address_rig import VIP4, Recorded, addresses, holding, routes

from kubevip import Level, VirtualIP
from kubevip_announce_arp._address.order import SETTLE_SECONDS, find_misplaced
from kubevip_netfilter.devices import AddressEvent, read_devices

pytestmark = pytest.mark.anyio

OWN = "10.9.0.1/24 dev e0"
#: What a program does to the device, and the address that has to be first afterwards.
CHANGES = {
    "flushed": (f"ip -4 address flush dev e0; sleep 0.3; ip address add {OWN}", "10.9.0.1"),
    "added again": (f"ip address del {OWN}; ip address add {OWN}", "10.9.0.1"),
    "leased": (f"ip address del {OWN}; ip address add 10.9.0.7/32 dev e0 valid_lft 900 preferred_lft 900", "10.9.0.7"),
    "promoted": (
        f"sysctl -qw net.ipv4.conf.e0.promote_secondaries=1; ip address add 10.9.0.8/24 dev e0; ip address del {OWN}",
        "10.9.0.8",
    ),
}


async def wait_until_first(shell, own, count):
    with anyio.fail_after(20):
        while True:
            listed = [it for it in await addresses(shell) if "." in it]
            if listed[:1] == [own] and len(listed) == 1 + count:
                return
            await sleep(0.05)


@pytest.mark.on_asyncio
@pytest.mark.netns
@pytest.mark.parametrize("change", CHANGES)
async def test_own_address_is_first_again(wire, shell, tmp_path, change) -> None:
    command, own = CHANGES[change]
    recorded = Recorded(tmp_path)
    async with holding(recorded, VIP4):
        await anyio.to_thread.run_sync(shell, command)
        await wait_until_first(shell, own, 1)
        await recorded.has_reported(lambda health: health.level is Level.GOOD)
        assert "arp" in await anyio.to_thread.run_sync(wire.answers, str(VIP4.address), 2) or change == "leased"


@pytest.mark.on_asyncio
@pytest.mark.netns
async def test_connection_and_route_outlive_the_move(wire, shell, tmp_path) -> None:
    subnet = ip_network("10.7.0.0/24")
    vip = VirtualIP(name="far", address=subnet[100], prefix_length=24, interface="e0", group="api")
    async with holding(Recorded(tmp_path), vip):
        with socket.create_server((str(vip.address), 80)) as server:
            with socket.create_connection((str(vip.address), 80), timeout=5) as client, server.accept()[0] as served:
                shell(CHANGES["added again"][0])
                await wait_until_first(shell, "10.9.0.1", 1)
                await sleep(1)  # longer than the connections of a lost address last
                served.sendall(b"still here")
                assert client.recv(10) == b"still here"
        assert await routes(shell) == {str(subnet)}


@pytest.mark.long
@pytest.mark.on_asyncio
@pytest.mark.netns
async def test_own_address_overtakes_a_thousand(wire, shell, tmp_path) -> None:
    first = ip_address("10.9.4.0")
    vips = [VirtualIP(name=f"v{it}", address=first + it, interface="e0", group="api") for it in range(1000)]
    async with holding(Recorded(tmp_path), *vips):
        shell(CHANGES["added again"][0])
        await wait_until_first(shell, "10.9.0.1", len(vips))


@pytest.mark.on_asyncio
@pytest.mark.netns
async def test_two_instances_do_not_overtake_each_other(wire, shell, tmp_path) -> None:
    other = VirtualIP(name="other", address=VIP4.address + 1, group="api")
    (tmp_path / "other").mkdir()
    async with holding(Recorded(tmp_path), VIP4), holding(Recorded(tmp_path / "other", "other"), other):
        shell(f"ip address del {OWN}")
        for _ in range(10):
            await sleep(SETTLE_SECONDS / 2)
            assert [it.address for it in read_devices()[1] if it.prefix_length == 32] == [VIP4.address, other.address]
        shell(f"ip address add {OWN}")
        await wait_until_first(shell, "10.9.0.1", 2)


@pytest.mark.parametrize("protocol", [0, 107])
def test_only_addresses_before_the_own_are_misplaced(protocol) -> None:
    """Before Linux 5.18 an address has no protocol."""

    def entry(index, address, length=32):
        return AddressEvent(index, ip_address(address), length, False, length != 32, protocol if length == 32 else 0)

    ahead, behind, alone = entry(2, "10.0.0.100"), entry(2, "10.0.0.101"), entry(3, "10.0.1.100")
    others = entry(2, "169.254.0.1", 16), entry(2, "10.0.0.200"), entry(2, "10.0.0.1", 24), entry(2, "10.5.0.1", 24)
    listed = [others[0], ahead, others[1], others[2], behind, others[3], alone, entry(3, "10.0.1.200")]
    assert find_misplaced(listed, {ahead, behind, alone}.__contains__) == [ahead.address]
