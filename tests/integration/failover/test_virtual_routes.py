"""The announcer "virtual-routes", against the kernel."""

import subprocess
from ipaddress import ip_address

import anyio
import pytest
from attrs import evolve
from tests.support.waiting import until

from kubevip import Section, VirtualIP, structure
from kubevip.errors import ConfigError
from kubevip.testing import Wire, check_announcer, make_host, make_tenure
from kubevip_announce_arp._config import VirtualRoutesOptions
from kubevip_announce_arp._routes import announcer, kernel
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import SUBNET, open_network

PLAIN = {"to": "198.51.100.0/24", "via": "10.77.0.1"}
SHOWN = ["198.51.100.0/24 via 10.77.0.1 dev e0"]


@pytest.fixture(autouse=True)
def _quick_repairs(monkeypatch):
    monkeypatch.setattr(announcer, "REPAIR_SECONDS", 0.05)


def vip_with(*routes, name="web"):
    options = structure(Section(provider="virtual-routes", data={"routes": [*routes]}), VirtualRoutesOptions)
    return VirtualIP(name=name, address=ip_address("10.77.0.75"), group="web", options={"virtual-routes": options})


def ip(words):
    return subprocess.run(["ip", *words.split()], check=True, capture_output=True, text=True).stdout


def shown():
    lines = "".join(ip(f"{family} route show table all proto 108") for family in ("-4", "-6")).splitlines()
    return sorted(it.removesuffix("pref medium").strip() for it in lines)


def play(act):
    def in_namespace():
        with open_network() as network, network.add_host("n1", SUBNET[11]).entered():
            anyio.run(act)

    sandbox.call(in_namespace)


@pytest.mark.netns
def test_routes_keep_the_duties(tmp_path):
    async def is_there():
        return shown() == SHOWN

    async def delete():
        ip("route del 198.51.100.0/24")

    async def act():
        wire, patient = Wire(is_reachable=is_there, disturb=delete), {"enter_within_seconds": 30, "grace_seconds": 30}
        host = make_host(tmp_path)
        await check_announcer(
            lambda: announcer.open_announcer(host), vip_with(PLAIN), wire, repair_within_seconds=30, cuts=3, **patient
        )

    play(act)


@pytest.mark.netns
def test_routes_come_and_go_and_spare_those_of_others(tmp_path):
    """The gateway of the first route is reached by the second. The machine has an equal route of its own."""
    routes = [
        {"to": "0.0.0.0/0", "via": "203.0.113.1", "table": 1000, "metric": 7, "source": "10.77.0.11"},
        {"to": "203.0.113.0/24", "interface": "e0"},
        {"to": "2001:db8::/32", "type": "prohibit"},
        {"to": "2001:db8:1::/48", "via": "fe80::1", "interface": "e0"},
        {"to": "192.0.2.0/24", "interface": "e9"},
    ]

    async def act():
        ip("route add 198.51.100.0/24 via 10.77.0.1")
        before, reports = ip("route show"), []
        async with announcer.open_announcer(make_host(tmp_path)) as own:
            async with own.announce(vip_with(PLAIN, name="other"), make_tenure(seconds=3600), print):
                async with own.announce(vip_with(*routes, PLAIN), make_tenure(seconds=3600), reports.append):
                    assert shown() == [
                        *SHOWN,
                        "2001:db8:1::/48 via fe80::1 dev e0 metric 1024",
                        "203.0.113.0/24 dev e0 scope link",
                        "default via 203.0.113.1 dev e0 table 1000 src 10.77.0.11 metric 7",
                        "prohibit 2001:db8::/32 dev lo metric 1024",
                    ]
                    assert [it.reason for it in reports] == ["its route to 192.0.2.0/24 is refused: No such device"]
                assert shown() == SHOWN
        assert ip("route show") == before

    play(act)


@pytest.mark.netns
def test_routes_outlive_an_upgrade_and_not_a_crash(tmp_path):
    async def act():
        wills, vip = [], vip_with(PLAIN)
        host = evolve(make_host(tmp_path), will=lambda order, function, payload: wills.append(payload))
        old = announcer.VirtualRoutes(host)
        async with old.announce(vip, make_tenure(seconds=3600), print), old.hand_over(8) as describe:
            async with announcer.open_announcer(evolve(host, handed_over=describe())) as new, new.prepare(vip):
                await anyio.sleep(0.2)
                assert shown() == SHOWN
                kernel.withdraw(wills[0])
                assert shown() == []
        async with old.announce(vip, make_tenure(seconds=3600), print):  # as if the keeper had been killed, too
            async with announcer.open_announcer(host) as restarted, restarted.prepare(vip):
                await until(shown, [])

    play(act)


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ({"to": "10.0.0.0/8"}, "needs via or interface"),
        ({**PLAIN, "type": "blackhole"}, "any other type has neither"),
        ({**PLAIN, "source": "::1"}, "have to be IPv4"),
        ({**PLAIN, "table": 0}, "expected a table"),
        ({**PLAIN, "interface": "e\0"}, "expected the name of an interface"),
    ],
)
def test_route_that_cannot_work_is_refused(route, message):
    with pytest.raises(ConfigError, match=message):
        vip_with(route)
