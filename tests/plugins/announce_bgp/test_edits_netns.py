"""Edits of a running node reach the router and the kernel, and end neither a peering nor a route."""

import re

import pytest
from tests.support.networks.routed import Node, kernel_routes, open_network, run, watching_routes
from tests.support.servers.routers import ROUTER_AS, Bird, Neighbor, open_router

from kubevip.errors import KubevipError

pytestmark = [pytest.mark.netns, pytest.mark.slow]

ADDRESS = "192.0.2.1"
BFD = {"interval": "1s", "multiplier": 10, "receiveInterval": "3s"}


@pytest.fixture
def lab(tmp_path):
    neighbors = [Neighbor("10.0.1.2", asn=ROUTER_AS, bfd=True)]
    with open_network(["n1"]) as hosts, open_router(Bird, hosts["router"], neighbors) as router:
        node = Node(hosts["n1"], tmp_path)
        try:
            yield node, router
        finally:
            node.stop()


def configure(node, *, peer=None, options=None, route=None, anycast=None):
    main = {"name": "main", "address": "10.0.1.1", "asn": "internal", **(peer or {})}
    announce = ["address", "route", {"bgp": options or {}}]
    node.configure(
        elections={"anycast": {"lease": "60s", **(anycast or {})}},
        announcers={
            "bgp": {"asn": ROUTER_AS, "peers": [main], "watchdog": "60s"},
            "route": {"watchdog": "60s", **(route or {})},
        },
        virtualIPs=[{"name": "web", "address": ADDRESS, "interface": "lo", "announce": announce}],
    )


@pytest.fixture
def steady(lab):
    """The node and its router; the test fails if the peering, the router's route or the address goes."""
    node, router = lab
    configure(node)
    node.wait_for(lambda: router.routes() == {ADDRESS: {"10.0.1.2"}} and kernel_routes(node.host, "198"))
    before = router.connections(), node.wait_for(lambda: node.status()["vips"][0]["held_since"])
    with watching_routes(router.host) as changes:
        yield lab
    assert not [it for it in changes if it.startswith(f"Deleted {ADDRESS}")]
    assert (router.connections(), node.status()["vips"][0]["held_since"]) == before


def test_options_of_an_address_change_in_place(steady):
    node, router = steady
    options = {"communities": ["1:2"], "localPreference": 7, "peers": ["main"], "also": [{"aggregationLength": 28}]}
    configure(node, options=options, anycast={"lease": "50s", "linger": "2s", "whenUnfit": "withdraw"})
    node.wait_for(lambda: router.paths(f"{ADDRESS}/32") == {"10.0.1.2": (None, {"1:2"}, 7)})
    node.wait_for(lambda: "192.0.2.0/28" in router.routes())


@pytest.mark.long
def test_peer_changes_its_name_and_next_hop_in_place(steady):
    node, router = steady
    configure(node, options={"peers": ["main"]})
    configure(node, peer={"name": "rack", "nextHops": ["10.0.1.3"]}, options={"peers": ["rack"]})
    node.wait_for(lambda: router.routes() == {ADDRESS: {"10.0.1.3"}} and node.peers()["rack"]["routes_sent"] == 1)


@pytest.mark.long
def test_bfd_comes_and_changes_in_place(steady):
    node, router = steady
    configure(node, peer={"bfd": BFD})
    node.wait_for(router.count_bfd_up)
    configure(node, peer={"bfd": {**BFD, "interval": "2s", "multiplier": 20}})
    node.wait_for(lambda: re.search(r"Up .* 40\.000", router.ask("show bfd sessions")))


def test_peering_stays_when_an_edit_cannot_work(steady, tmp_path):
    node, _ = steady
    with pytest.raises(KubevipError, match="missing cannot be read"):
        configure(node, peer={"passwordFile": str(tmp_path / "missing")})
    configure(node, peer={"source": "10.0.1.99"})
    node.wait_for(lambda: "cannot reach 10.0.1.1 from 10.0.1.99" in node.peers()["main"]["problem"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("keys", "shown"),
    [
        ({"table": 199}, "dev lo table 199"),
        ({"protocol": 249}, "proto 249"),
        ({"metric": 5}, "metric 5 "),
        ({"routeType": "blackhole"}, f"blackhole {ADDRESS}"),
    ],
)
def test_kernel_has_the_new_route_before_the_old_one_goes(steady, keys, shown):
    node, _ = steady

    def routes():
        lines = run(node.host, "ip", "route", "show", "table", "all").splitlines()
        return [it for it in lines if ADDRESS in it and "table 19" in it]

    with watching_routes(node.host) as changes:
        configure(node, route=keys)
        node.wait_for(lambda: [shown in it for it in routes()] == [True], explain=routes)
    assert not changes[0].startswith("Deleted")
