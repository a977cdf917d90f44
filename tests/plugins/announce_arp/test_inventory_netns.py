"""The devices and addresses of a real kernel, compared with pyroute2's reading."""

from __future__ import annotations

from contextlib import closing
from ipaddress import IPv4Address, ip_address
from typing import Any

import pytest
from pyroute2 import IPRoute

from kubevip import VirtualIP
from kubevip._plugins.machine import read_machine
from kubevip_announce_arp._netlink.devices import Devices
from kubevip_netfilter.devices import read_devices, read_routes

pytestmark = pytest.mark.netns

Shell = Any  # the function `run` of conftest
Wire = Any  # the class of conftest

WORLD = """
ip link add br0 type bridge
ip link add d0 type veth peer name d1
ip link set d0 master br0
ip link set d0 up
ip address add 10.9.0.100/32 dev e0 valid_lft 60 preferred_lft 0
ip address add 10.10.0.1/30 peer 10.10.0.2 dev br0
"""


def test_inventory_equals_what_a_netlink_library_reads(wire: Wire, shell: Shell) -> None:
    for line in WORLD.strip().splitlines():
        shell(line)
    links, addresses = read_devices()
    with IPRoute() as route:
        expected_links: list[Any] = list(route.get_links())
        expected_addresses: list[Any] = list(route.get_addr())
    assert {link.name for link in links} >= {"lo", "e0", "e1", "br0", "d0", "d1"}
    assert [
        (link.ifindex, link.name, link.flags, link.hardware_type, link.hardware_address.hex(":"), link.master)
        for link in links
        if len(link.hardware_address) == 6
    ] == [
        (
            link["index"],
            link.get_attr("IFLA_IFNAME"),
            link["flags"],
            link["ifi_type"],
            link.get_attr("IFLA_ADDRESS"),
            link.get_attr("IFLA_MASTER") or 0,
        )
        for link in expected_links
        if link.get_attr("IFLA_ADDRESS").count(":") == 5
    ]
    assert {link.name: link.kind for link in links if link.name in ("br0", "d0", "lo")} == {
        "br0": "bridge",
        "d0": "veth",
        "lo": "",
    }
    assert [(entry.ifindex, str(entry.address).partition("%")[0], entry.prefix_length) for entry in addresses] == [
        (entry["index"], entry.get_attr("IFA_LOCAL") or entry.get_attr("IFA_ADDRESS"), entry["prefixlen"])
        for entry in expected_addresses
    ]
    assert [entry.is_permanent for entry in addresses if str(entry.address) == "10.9.0.100"] == [False]


def test_machine_tells_addresses_of_kubevip_from_others(wire: Wire, shell: Shell) -> None:
    shell("ip address add 10.9.0.100/32 dev e0 valid_lft 60 preferred_lft 0")
    shell("ip address add 10.9.0.101/32 dev e0")
    machine = read_machine()
    held = IPv4Address("10.9.0.100")
    device = machine.interface("e0")
    assert device is not None
    assert device.temporary == (held,)
    assert machine.device_of(held) == "e0"
    assert machine.without_held({held, IPv4Address("10.9.0.101")}).device_of(held) == ""


@pytest.mark.anyio
async def test_device_is_found_by_its_other_names(wire: Wire, shell: Shell) -> None:
    shell("ip link property add dev e0 altname enp3s0")
    devices = Devices()
    with closing(devices):
        await devices.open()
        vip = VirtualIP(name="api", address=IPv4Address("10.9.0.100"), group="api", interface="enp3s0")
        assert (await devices.find(vip)).name == "e0"
    assert read_machine().device_for(vip.address, "enp3s0") == "e0"


def test_default_device_has_the_best_route_of_the_main_table(wire: Wire, shell: Shell) -> None:
    assert read_routes()[:2] == ("", "")
    shell("ip link add d0 type bridge")
    shell("ip link set d0 up")
    shell("ip route add default dev d0 metric 50")
    shell("ip route add default via 10.9.0.2 dev e0 metric 10")
    shell("ip route add default dev d0 table 1000")
    shell("ip -6 route add default via 2001:db8:9::2 dev e0 metric 10")
    shell("ip -6 route add default dev d0 metric 50")
    assert read_routes()[:2] == ("e0", "e0")
    shell("ip route replace default metric 5 nexthop dev d0 nexthop via 10.9.0.2 dev e0")
    assert read_routes()[:2] == ("d0", "e0")


CABLE = "ip link add d0 type veth peer name d1; ip link set d1 up; ip link set d0 up"
WIFI = "ip route del 10.9.0.0/24 dev e0; ip route add 10.9.0.0/24 dev e0 metric 600"
#: The commands that set a machine up, a virtual IP, and the interface that `auto` has to choose.
ROUTED = {
    "lower metric": (f"{WIFI}; ip address add 10.9.0.5/24 dev d0 metric 100", "10.9.0.100", "d0"),
    "higher metric": (f"{WIFI}; ip address add 10.9.0.5/24 dev d0 metric 700", "10.9.0.100", "e0"),
    "earlier route": (
        f"ip address add 10.9.0.5/24 dev d0 metric 600; {WIFI.replace('add', 'append')}",
        "10.9.0.100",
        "d0",
    ),
    "longer route": ("ip address add 10.9.0.5/24 dev d0; ip route add 10.9.0.96/28 dev d0", "10.9.0.100", "d0"),
    "ipv6": ("ip address add 2001:db8:9::5/64 dev d0 metric 100 nodad", "2001:db8:9::100", "d0"),
    "route alone": ("ip route add default via 10.9.0.2; ip route add 10.8.0.0/24 dev d0", "10.8.0.100", "d0"),
    "route beside the subnet": ("ip route add 10.9.0.96/28 dev d0", "10.9.0.100", "e0"),
    "host route": ("ip route add default via 10.9.0.2; ip route add 10.8.0.100 dev d0", "10.8.0.100", "e0"),
    "tunnel": (
        "ip route add default via 10.9.0.2; ip link set d0 arp off; ip route add 0.0.0.0/1 dev d0",
        "10.8.0.100",
        "e0",
    ),
    "route of a virtual IP": (
        "ip route add default via 10.9.0.2; ip route add 10.8.0.0/24 dev d0 proto 107",
        "10.8.0.100",
        "e0",
    ),
}


@pytest.mark.anyio
@pytest.mark.parametrize("case", ROUTED)
async def test_auto_follows_the_routes_of_the_machine(wire: Wire, shell: Shell, case: str) -> None:
    commands, address, expected = ROUTED[case]
    shell(f"set -e; {CABLE}; {commands}")
    vip = VirtualIP(name="api", address=ip_address(address), group="api")
    with closing(Devices()) as devices:
        await devices.open()
        assert (await devices.find(vip)).name == expected
    assert read_machine().device_for(vip.address) == expected


def test_inventory_reads_lists_of_several_answers(wire: Wire) -> None:
    with IPRoute() as route:
        for number in range(100):
            route.link("add", ifname=f"d{number}", kind="bridge")
    links, _ = read_devices()
    assert sum(link.kind == "bridge" for link in links) == 100
