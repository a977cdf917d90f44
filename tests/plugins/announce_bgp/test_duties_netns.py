"""Both announcers keep the duties of `kubevip.abc.Announcer`, against BIRD and the kernel."""

from ipaddress import IPv4Address, ip_address

import anyio
import pytest
from attrs import evolve
from tests.support.networks.routed import ip, kernel_routes, open_network
from tests.support.servers.routers import NODE_AS, ROUTER_AS, Bird, Neighbor, open_router

from kubevip import Level, VirtualIP
from kubevip.errors import AnnounceError
from kubevip.testing import Wire, check_announcer, make_host, make_tenure
from kubevip_announce_bgp._config import BgpConfig, BgpOptions, PeerConfig, RouteConfig, RouteType
from kubevip_announce_bgp.plugin import BGP, ROUTE

pytestmark = [pytest.mark.netns, pytest.mark.slow]

VIP = VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api", interface="e0")
BACKENDS = ["asyncio", "trio"]
PATIENT = {"quiet_seconds": 0.1, "cuts": 2, "enter_within_seconds": 30, "repair_within_seconds": 30}


@pytest.fixture
def hosts():
    with open_network(["n1"]) as hosts:
        yield hosts


def with_options(vip, **options):
    return evolve(vip, options={"bgp": BgpOptions(**options)})


@pytest.mark.parametrize("backend", BACKENDS)
def test_bgp_keeps_the_duties_of_an_announcer(hosts, tmp_path, backend):
    config = BgpConfig(asn=NODE_AS, peers=(PeerConfig(address=ip_address("10.0.1.1"), asn=ROUTER_AS),), watchdog=60)

    async def is_reachable():
        """The announcer has sent its update; the router reads it while it answers two probes."""
        answers = [router.paths("192.0.2.1/32") for _ in range(3)]
        return bool(answers[-1])

    async def check():
        wire, impossible = Wire(is_reachable=is_reachable), with_options(VIP, aggregation_length=33)
        await check_announcer(
            lambda: BGP.open(config, make_host(tmp_path)), VIP, wire, impossible=impossible, **PATIENT
        )

    with open_router(Bird, hosts["router"], [Neighbor("10.0.1.2")]) as router, hosts["n1"].entered():
        anyio.run(check, backend=backend)


def test_aggregate_belongs_to_one_group(hosts, tmp_path):
    first = with_options(VIP, aggregation_length=24)
    second = evolve(first, name="web", address=IPv4Address("192.0.2.2"), group="web")

    async def check():
        async with BGP.open(BgpConfig(watchdog=60), make_host(tmp_path)) as bgp:
            async with bgp.prepare(first) as health, bgp.prepare(evolve(second, group="api")):
                assert health.value.level is Level.FAILED  # there is no peer
                with pytest.raises(AnnounceError, match=r"group api announces the aggregate 192\.0\.2\.0/24"):
                    async with bgp.prepare(evolve(second, address=IPv4Address("192.0.2.3"))):
                        pass
            async with bgp.prepare(second):
                pass

    with hosts["n1"].entered():
        anyio.run(check)


@pytest.mark.parametrize("backend", BACKENDS)
def test_route_keeps_the_duties_of_an_announcer(hosts, tmp_path, backend):
    node = hosts["n1"]

    async def is_reachable():
        return "192.0.2.1" in kernel_routes(node, "198")

    async def disturb():
        if not disturbed:  # once: a repair takes up to two seconds
            disturbed.append(ip(node, "route flush table 198"))

    async def check():
        wire = Wire(is_reachable=is_reachable, disturb=disturb)
        await check_announcer(lambda: ROUTE.open(RouteConfig(watchdog=60), make_host(tmp_path)), VIP, wire, **PATIENT)

    disturbed = []
    with node.entered():
        anyio.run(check, backend=backend)


@pytest.mark.parametrize(
    ("config", "left"),
    [
        (RouteConfig(table=70000, route_type=RouteType.BLACKHOLE), {"198.51.100.1", "198.51.100.2"}),
        (RouteConfig(table=70000, route_type=RouteType.LOCAL, clean=True), {"198.51.100.2"}),
    ],
)
def test_route_leaves_the_routes_of_others_alone(hosts, tmp_path, config, left):
    node, six = hosts["n1"], evolve(VIP, name="six", address=ip_address("2001:db8::1"))
    ip(node, *(f"route add 198.51.100.{it} dev e0 table 70000 protocol {247 + it}" for it in (1, 2)))

    async def check():
        tenure = make_tenure()
        async with ROUTE.open(evolve(config, watchdog=60), make_host(tmp_path)) as route:
            async with route.announce(VIP, tenure, print), route.announce(six, tenure, print):
                assert kernel_routes(node, "70000").keys() == left | {"192.0.2.1", "2001:db8::1"}
            assert kernel_routes(node, "70000").keys() == left

    with node.entered():
        anyio.run(check)
