"""The next hop of a session's second address family follows the addresses of its interface."""

from ipaddress import ip_address

import anyio
import pytest
from tests.plugins.announce_bgp.configs import read_peer
from tests.support.networks.ipv6 import wait_for_local_routes
from tests.support.networks.routed import Node, ip, open_network, run
from tests.support.servers.routers import ROUTER_AS, Bird, Neighbor, open_router

from kubevip import Level, VirtualIP
from kubevip.testing import make_host
from kubevip_announce_bgp._config import BgpConfig
from kubevip_announce_bgp._control import bgp, next_hops
from kubevip_announce_bgp._control.bgp import BgpAnnouncer
from kubevip_announce_bgp._control.next_hops import SecondNextHop, find_next_hops, read_interfaces
from kubevip_announce_bgp._protocol.session import Session

pytestmark = pytest.mark.netns

FOUR = "10.0.2.2"
SIX = "fd00:2::2"
BOTH = ("ipv4", "ipv6")
DUAL = "address: 10.0.2.1, asn: 1, families: [ipv4, ipv6]"


@pytest.fixture
def hosts():
    with open_network(["n1", "n2"]) as hosts:
        yield hosts


def update(host, source, hops, accepted=BOTH, more=""):
    """Return the next hops after one poll, and the family that has lost its own."""
    follower = SecondNextHop()
    session = Session("a", "", source, 1, 1, FOUR, dict(zip(BOTH, hops, strict=False)))
    with host.entered():
        session = anyio.run(follower.update, read_peer(DUAL + more), session, accepted)
    return *session.next_hops.values(), follower.lost_family


def test_hop_stays_until_it_is_gone_and_has_a_successor(hosts):
    host = hosts["n2"]
    ip(host, "address add fd00:2::9/64 dev e0", *(f"address add 2001:db8::{it}/128 dev e0" for it in range(1000)))
    assert update(host, FOUR, (FOUR, SIX)) == (FOUR, SIX, "")
    ip(host, f"address del {SIX}/64 dev e0")
    assert update(host, FOUR, (FOUR, SIX)) == (FOUR, "fd00:2::9", "")
    assert update(host, FOUR, (FOUR, SIX), more=f", nextHops: ['{SIX}']") == (FOUR, SIX, "")
    ip(host, "address del fd00:2::9/64 dev e0")
    assert update(host, FOUR, (FOUR, SIX)) == (FOUR, SIX, "ipv6")


def test_late_address_is_used_only_where_it_is_needed(hosts):
    assert update(hosts["n2"], FOUR, (FOUR,), ["ipv4"]) == (FOUR, SIX, "")
    assert update(hosts["n2"], SIX, (SIX, SIX), ["ipv6"]) == (FOUR, SIX, "")
    assert update(hosts["n2"], SIX, (SIX, SIX)) == (SIX, SIX, "")


def test_privacy_address_is_no_next_hop(hosts):
    host = hosts["n2"]
    run(host, "tee", "/proc/sys/net/ipv6/conf/e0/use_tempaddr", text="2")
    ip(host, f"address change {SIX}/64 dev e0 mngtmpaddr")
    assert run(host, "ip", "-6", "address", "show", "temporary")
    with host.entered():
        assert find_next_hops(read_peer(DUAL), ip_address(FOUR), read_interfaces)["ipv6"] == SIX


@pytest.mark.long
@pytest.mark.slow
def test_router_follows_the_ipv6_address_of_the_node(hosts, tmp_path):
    def configure(community):
        peer = {"name": "main", "address": "10.0.2.1", "asn": "internal", "families": list(BOTH)}
        vip = {"interface": "lo", "announce": ["address", "bgp"]}
        node.configure(
            elections={"anycast": {"lease": "60s"}},
            announcers={"bgp": {"asn": ROUTER_AS, "peers": [peer], "watchdog": "60s", "communities": [community]}},
            virtualIPs=[{"name": "a", "address": "192.0.2.1", **vip}, {"name": "b", "address": "2001:db8::1", **vip}],
        )
        node.wait_for(lambda: router.paths("192.0.2.1/32") == {FOUR: (None, {community}, 100)})

    def add_address(address):
        ip(node.host, f"address add {address}/64 dev e0")
        node.wait_for(lambda: router.next_hops("2001:db8::1") == {address} and not node.peers()["main"]["problem"])

    node = Node(hosts["n2"], tmp_path)
    ip(node.host, f"address del {SIX}/64 dev e0")
    with open_router(Bird, hosts["router"], [Neighbor(FOUR, asn=ROUTER_AS)]) as router:
        try:
            configure("1:1")
            add_address(SIX)
            connections = router.connections()
            ip(node.host, f"address del {SIX}/64 dev e0")
            node.wait_for(lambda: node.peers()["main"]["problem"])
            configure("1:2")
            add_address("fd00:2::9")
            assert router.connections() == connections
        finally:
            node.stop()


@pytest.fixture
def run_with_peers(hosts, tmp_path):
    """Run `test(announcer, poll)` with two peers. `poll` returns their IPv6 next hops. ExaBGP is not started."""

    async def main(test):
        peers = (read_peer(DUAL), read_peer(DUAL.replace("10.0.2.1", "10.0.2.3")))
        announcer = BgpAnnouncer(BgpConfig(asn=1, peers=peers), make_host(tmp_path))

        async def poll(is_up=True):
            for peer in announcer._peers.values():
                peer.report = {"is_up": True, "families": list(peer.session.next_hops)} if is_up else {}
                await announcer._resolve_session(peer)
            return [it.session.next_hops.get("ipv6") for it in announcer._peers.values()]

        await test(announcer, poll)

    with hosts["n2"].entered():
        yield lambda test: anyio.run(main, test)


def test_late_family_waits_for_a_vip_and_for_other_peers(hosts, run_with_peers, monkeypatch):
    async def test(announcer, poll):
        await poll(is_up=False)
        ip(hosts["n2"], f"address add {SIX}/64 dev e0")
        assert await poll() == [None, None]
        announcer.reconfigure(announcer._config)
        assert await poll() == [None, None]
        with announcer._using(VirtualIP(name="a", address=ip_address("2001:db8::1"), interface="lo", group="a")):
            assert await poll() == [SIX, None]
            monkeypatch.setattr(bgp, "current_time", lambda: anyio.current_time() + 60)
            restarted, other = announcer._peers.values()
            restarted.report = {}
            await announcer._resolve_session(other)
            assert await poll() == [SIX, None]
            monkeypatch.setattr(bgp, "current_time", lambda: anyio.current_time() + 120)
            assert await poll() == [SIX, SIX]

    monkeypatch.setattr(next_hops, "_PAUSE_FACTOR", 0)
    ip(hosts["n2"], f"address del {SIX}/64 dev e0")
    run_with_peers(test)


def test_lost_hop_counts_after_all_nodes_have_polled(hosts, run_with_peers):
    """All nodes lose a prefix together, so a move would only interrupt the clients of the other family."""

    async def test(announcer, poll):
        await poll(is_up=False)
        with announcer._using(VirtualIP(name="a", address=ip_address("2001:db8::1"), interface="lo", group="a")):
            ip(hosts["n2"], f"address del {SIX}/64 dev e0")
            await poll()
            health = announcer.find_health(announcer._addresses["2001:db8::1"])
        assert health.level is Level.FAILED
        assert health.settle_seconds > bgp._POLL_SECONDS

    run_with_peers(test)


def test_hop_that_exists_outlasts_a_reset(hosts, run_with_peers):
    async def test(announcer, poll):
        await poll(is_up=False)
        ip(hosts["n2"], "address add fd00:2::9/64 dev e0")
        wait_for_local_routes()
        assert await poll(is_up=False) == [SIX, SIX]
        ip(hosts["n2"], f"address del {SIX}/64 dev e0")
        assert await poll(is_up=False) == ["fd00:2::9", "fd00:2::9"]

    run_with_peers(test)
