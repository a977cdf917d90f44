"""BIRD gets the routes and peerings that MetalLB's objects for BGP describe.

Two routers stay: `outer` peers by eBGP in each family, `inner` by iBGP over IPv4 for both. Scenarios about a peering
start a third.
"""

import base64
import re
from contextlib import ExitStack
from functools import partial

import pytest
from tests.integration.metallb.metallb_site import BOTH, MARKS, REQUIRE, SIX, asking, on, replay, run, scenario, serve
from tests.support.k8s.metallb import NAMESPACE, selecting
from tests.support.servers.routers import Bird, open_router

from kubevip_k8s import CONFIG_MAPS, SECRETS

pytestmark = [*MARKS, pytest.mark.long]

A, B, A6, OUTER_AS, NODE_AS = "192.0.2.1", "192.0.2.2", "2001:db8::1", 65000, 65001
ALL = {*BOTH}
ROUTES, PEERINGS = [], []


class Router:
    """BIRD with a peering for each node and version, named like `n1_4`; `more` goes into each, or stands alone."""

    def __init__(self, site, stack, name, asn=OUTER_AS, versions=(4,), more="", node_asns=(NODE_AS,) * 2):
        self.site, self.host, self.asn = site, site.hosts[name], asn
        text = """router id 10.255.0.1; log stderr all; protocol device {} protocol direct { ipv4; ipv6; }
            protocol static own { ipv4; route 172.16.1.1/32 blackhole; } protocol bfd { interface "*" {}; }"""
        channel = 'import all; export where proto = "own";'
        for node, node_asn in zip(BOTH, node_asns, strict=True):
            for version in versions:
                address = site.hosts[node].address if version == 4 else site.hosts[node].ipv6_address
                text += f"""protocol bgp {node}_{version} {{ local as {asn}; direct; passive on; error wait time 1, 1;
                    neighbor {address} as {node_asn}; {more}
                    ipv4 {{ {channel} extended next hop; }}; ipv6 {{ {channel} }}; }}"""
        if not versions:
            text += more
        self.bird = stack.enter_context(open_router(Bird, self.host, texts=[text]))

    def peer(self, name, version=4, **spec):
        address = self.host.address if version == 4 else self.host.ipv6_address
        spec = {"myASN": NODE_AS, "peerASN": self.asn, "peerAddress": str(address), **spec}
        self.site.apply("BGPPeer", name, **{key: it for key, it in spec.items() if it is not None})

    def paths(self, prefix):
        """Return the attributes of each node's route as BIRD shows them."""
        prefix += "" if "/" in prefix else "/128" if ":" in prefix else "/32"
        parts = re.split(r"\[(n\d)_\d ", self.bird.ask(f"show route {prefix} all"))[1:]
        return dict(zip(parts[::2], parts[1::2], strict=True))

    def expect(self, prefix, nodes=ALL):
        self.site.expect(lambda: {*self.paths(prefix)}, {*nodes})

    def expect_communities(self, prefix, *wanted):
        def see():
            lines = (" ".join(re.findall(r"community: (.*)", it)) for it in self.paths(prefix).values())
            return [{re.sub(", ?", ":", it) for it in re.findall(r"\((.*?)\)", line)} for line in lines]

        self.site.expect(see, [{*wanted}] * 2)

    def expect_in_paths(self, prefix, text):
        self.site.expect(lambda: [text in it for it in self.paths(prefix).values()], [True, True])

    def expect_peerings(self, *names):
        self.site.expect(lambda: {*re.findall(r"(n\d_\d) .*Established", self.bird.ask("show protocols"))}, {*names})

    def expect_told(self, pattern, count=2):
        self.site.expect(lambda: len(re.findall(pattern, self.bird.describe_neighbors())), count)


def start_router(site, name="b2", **how):
    stack = ExitStack()
    site.later(stack.close)
    return Router(site, stack, name, **how)


def prepare_peerings(site):
    for name in ("b1", "b2"):
        site.lab.network.add_ipv6(name)
    site.outer = Router(site, site.stack, "client", versions=(4, 6))
    site.outer.peer("outer4")
    site.outer.peer("outer6", 6)
    site.keep()


def prepare_routes(site):
    prepare_peerings(site)
    site.inner = Router(site, site.stack, "b1", NODE_AS)
    site.inner.peer("inner", dualStackAddressFamily=True)
    site.keep()


def advertise(site, name="all", **spec):
    site.apply("BGPAdvertisement", name, **spec)


def serve_both(site, **more):
    site.pool("both", "192.0.2.1-192.0.2.9", "2001:db8::/124")
    site.service(**REQUIRE, **more)


@scenario(ROUTES)
def every_node_announces_the_policy_cluster_in_both_families(site):
    advertise(site)
    serve_both(site)
    site.service("asking", asking("loadBalancerIPs", "192.0.2.7,2001:db8::7"), **REQUIRE)
    for address in (A, A6, "192.0.2.7", "2001:db8::7"):
        site.outer.expect(address)
    run(site.lab.client, f"ip route add {A} via {site.hosts['n2'].address}")
    site.expect(partial(site.reaches, A, "n2"), True)


@scenario(ROUTES)
def nodes_with_pods_announce_the_policy_local(site):
    advertise(site)
    serve_both(site, pods=["n1"], externalTrafficPolicy="Local")
    for pods in (["n1"], BOTH, ["n2"]):
        site.place_pods("web", pods)
        site.outer.expect(A, pods)


@scenario(ROUTES)
def node_without_its_network_is_the_last_choice(site):
    """Unlike MetalLB it keeps a route."""
    advertise(site)
    serve(site, A)
    site.set_network_unavailable("n1", True)
    longer = f"as_path: {NODE_AS} {NODE_AS}"
    site.expect(lambda: {node: longer in it for node, it in site.outer.paths(A).items()}, {"n1": True, "n2": False})
    assert "announces its routes as the last choice" in site.overview()


@scenario(ROUTES)
def sharers_have_one_route_until_the_last_goes(site):
    advertise(site)
    site.pool("shared", A)
    for port in (80, 81):
        site.service(f"s{port}", asking("allow-shared-ip", "key"), port=port)
        site.expect_addresses(f"s{port}", A)
    for port, nodes in ((80, ALL), (81, ())):
        site.change(f"s{port}", type="ClusterIP")
        site.expect_addresses(f"s{port}")
        site.outer.expect(A, nodes)


@scenario(ROUTES)
def pools_come_one_after_another(site):
    advertise(site)
    addresses = (A, A6, B)
    for number, address in enumerate(addresses):
        serve(site, address, f"s{number}")
        for it in reversed(addresses[: number + 1]):
            site.outer.expect(it)


@scenario(ROUTES)
def communities_and_local_preference_reach_both_families(site):
    site.apply("Community", "names", communities=[{"name": "mine", "value": "65000:9"}])
    communities = ["65000:1", "large:1:2:3", "mine"]
    advertise(site, ipAddressPoolSelectors=selecting(kind="open"), communities=communities, localPref=50)
    site.pool("both", A, A6, labels={"kind": "open"})
    site.service(**REQUIRE)
    for address in (A, A6):
        site.inner.expect_communities(address, "65000:1", "1:2:3", "65000:9")
        site.inner.expect_in_paths(address, "local_pref: 50")


@scenario(ROUTES)
def overlapping_advertisements_join_their_communities(site):
    for name in "12":
        advertise(site, name, communities=[f"65000:{name}"])
    serve(site, A)
    site.outer.expect_communities(A, "65000:1", "65000:2")


@scenario(ROUTES)
def edits_of_an_advertisement_reach_the_router(site):
    advertise(site, communities=["65000:1"], localPref=50)
    serve_both(site)
    site.inner.expect_communities(A, "65000:1")
    advertise(site, communities=["65000:2"], localPref=70, aggregationLength=24, aggregationLengthV6=124)
    for address, prefix in ((A, "192.0.2.0/24"), (A6, "2001:db8::/124")):
        site.inner.expect_communities(prefix, "65000:2")
        site.inner.expect_in_paths(prefix, "local_pref: 70")
        site.inner.expect(address, ())


@scenario(ROUTES)
def nodes_take_no_routes(site):
    advertise(site)
    serve(site, A)
    site.outer.expect(A)
    for node in BOTH:
        run(site.hosts[node], "ip route show table all 172.16.1.1")


@scenario(ROUTES)
def unlike_metallb_extra_configuration_of_frr_is_only_named(site):
    site.put(CONFIG_MAPS, NAMESPACE, {"metadata": {"name": "bgpextras"}, "data": {"extras": "route-map all"}})
    assert re.search("bgpextras.*runs no FRR", site.overview())


@scenario(ROUTES)
def address_is_announced_by_arp_and_bgp_together(site):
    advertise(site)
    site.apply("L2Advertisement", "all")
    for name, address in (("four", "10.77.1.1"), ("six", "fd77::1:1")):
        serve(site, address, name)
        site.expect(lambda address=address: {*site.outer.paths(address)} == {site.holder(address)}, True)


@scenario(ROUTES)
def only_the_listed_peers_get_a_route(site):
    advertise(site, peers=["inner"])
    serve_both(site)
    for address in (A, A6):
        site.inner.expect(address)
        site.outer.expect(address, ())


@scenario(ROUTES)
def each_peer_gets_the_communities_of_its_advertisement(site):
    advertise(site, "inner", peers=["inner"], communities=["65000:1"])
    advertise(site, "outer", peers=["outer4"], communities=["65000:2"])
    serve(site, A)
    site.inner.expect_communities(A, "65000:1")
    site.outer.expect_communities(A, "65000:2")


@scenario(ROUTES)
def each_pool_is_announced_by_its_nodes_and_loses_them_alone(site):
    for node, address in zip(BOTH, (A, B), strict=True):
        advertise(site, node, ipAddressPools=[node], nodeSelectors=on(node))
        serve(site, address, node)
        site.outer.expect(address, [node])
    advertise(site, "n1", ipAddressPools=["n1"], nodeSelectors=on("absent"))
    site.outer.expect(A, ())
    site.outer.expect(B, ["n2"])


@scenario(ROUTES)
def each_node_sends_the_communities_of_its_advertisement(site):
    for node in BOTH:
        advertise(site, node, nodeSelectors=on(node), communities=[f"65000:{node[1]}"])
    serve(site, A)
    wanted = {"n1": ["(65000,1)"], "n2": ["(65000,2)"]}
    site.expect(lambda: {key: re.findall("community: (.*)", it) for key, it in site.outer.paths(A).items()}, wanted)


@scenario(ROUTES)
def node_announces_when_it_gets_the_label(site):
    advertise(site, nodeSelectors=selecting(edge="yes"))
    serve(site, A)
    for count in (1, 2):
        site.label(BOTH[count - 1], edge="yes")
        site.outer.expect(A, BOTH[:count])


@scenario(ROUTES)
def pool_and_service_both_have_to_match(site):
    site.pool("a", A, labels={"kind": "open"})
    site.pool("b", B)
    advertise(site, ipAddressPoolSelectors=selecting(kind="open"), serviceSelectors=selecting(expose="yes"))
    for name in "ba":
        site.service(name, asking("address-pool", name), {"expose": "yes"})
    site.outer.expect(A)
    site.expect_addresses("b", B)
    site.outer.expect(B, ())


@scenario(ROUTES)
def routes_follow_selectors_and_labels_of_services(site):
    advertise(site, serviceSelectors=selecting(app="a") + selecting(app="b"))
    for name, address in (("a", A), ("b", A6)):
        serve(site, address, name, labels={"app": name})
        site.outer.expect(address)
    advertise(site, serviceSelectors=selecting(app="a"))
    site.outer.expect(A6, ())
    site.change("a", {"app": "c"})
    site.outer.expect(A, ())
    site.change("b", {"app": "a"})
    site.outer.expect(A6)


@scenario(ROUTES)
def selected_service_has_a_route_beside_the_aggregate(site):
    site.pool("all", "192.0.2.0/24")
    advertise(site, "wide", aggregationLength=24)
    advertise(site, "narrow", serviceSelectors=selecting(app="a"))
    for name, address in (("b", B), ("a", A)):
        site.service(name, asking("loadBalancerIPs", address), {"app": name})
        site.expect_addresses(name, address)
    site.outer.expect("192.0.2.0/24")
    site.outer.expect(A)
    site.outer.expect(B, ())


@scenario(ROUTES)
def services_get_the_communities_of_what_selects_them(site):
    advertise(site, "shared", communities=["65000:1"])
    for number, (name, address) in enumerate((("a", A), ("b", B)), 2):
        advertise(site, name, serviceSelectors=selecting(app=name), communities=[f"65000:{number}"])
        serve(site, address, name, labels={"app": name})
        site.outer.expect_communities(address, "65000:1", f"65000:{number}")
    serve(site, A6, "c")
    site.outer.expect_communities(A6, "65000:1")


@scenario(PEERINGS)
def peers_come_one_by_one(site):
    site.outer.expect_peerings("n1_4", "n2_4", "n1_6", "n2_6")
    router = start_router(site, versions=(4, 6))
    router.peer("four")
    router.expect_peerings("n1_4", "n2_4")
    router.peer("six", 6)
    router.expect_peerings("n1_4", "n2_4", "n1_6", "n2_6")


@scenario(PEERINGS)
def peer_has_its_identity_port_password_and_timers(site):
    router = start_router(site, more='local port 1790; password "secret";')
    data = {"username": "", "password": base64.b64encode(b"secret").decode()}
    site.put(SECRETS, NAMESPACE, {"metadata": {"name": "bgp"}, "type": "kubernetes.io/basic-auth", "data": data})
    spec = {"routerID": "10.10.10.1", "peerPort": 1790, "passwordSecret": {"name": "bgp"}, "nodeSelectors": on("n1")}
    for seconds in (90, 30):
        router.peer("third", **spec, holdTime=f"{seconds}s", keepaliveTime=f"{seconds // 3}s")
        router.expect_told(rf"Hold timer: +[\d.]+/{seconds}\n", 1)
    router.expect_told(r"Neighbor ID: +10\.10\.10\.1\n", 1)


@scenario(PEERINGS)
def local_asn_replaces_the_own(site):
    router = start_router(site, node_asns=(65100, 65100))
    router.peer("third", localASN=65100)
    router.expect_peerings("n1_4", "n2_4")


@scenario(PEERINGS)
def each_node_has_a_peer_and_an_asn_of_its_own(site):
    router = start_router(site, node_asns=(65101, 65102))
    for count, node in enumerate(BOTH, 1):
        router.peer(node, myASN=65100 + count, nodeSelectors=on(node))
        router.expect_peerings(*(f"{it}_4" for it in BOTH[:count]))


@scenario(PEERINGS)
def dynamic_asn_takes_only_its_kind_of_router(site):
    router = start_router(site)
    for kind, peerings in (("external", ("n1_4", "n2_4")), ("internal", ())):
        router.peer("third", peerASN=None, dynamicASN=kind)
        router.expect_peerings(*peerings)
    router.expect_told("Last error:.*Bad peer AS")


@scenario(PEERINGS)
def peering_over_ipv6_carries_both_families(site):
    router = start_router(site, versions=(6,))
    router.peer("third", 6, dualStackAddressFamily=True)
    advertise(site)
    serve_both(site)
    site.service("six", **SIX)
    for address in (A, A6, "2001:db8::2"):
        router.expect(address)


@scenario(PEERINGS)
def bfd_runs_by_its_profile(site):
    """Unlike MetalLB it sends no echoes, and says so."""
    router = start_router(site, versions=(4, 6), more="bfd on;")
    site.apply("BFDProfile", "plain")
    site.apply("BFDProfile", "full", transmitInterval=900, receiveInterval=800, detectMultiplier=20, echoMode=True)
    router.peer("four", bfdProfile="full")
    router.peer("six", 6, bfdProfile="plain")
    site.expect(router.bird.count_bfd_up, 4)
    site.expect(lambda: len(re.findall(r"Up .* 0\.800 +18\.000", router.bird.ask("show bfd sessions"))), 2)
    assert "echoMode: has no effect" in site.overview()


@scenario(PEERINGS)
def peering_comes_back_after_a_reset(site):
    """Unlike MetalLB it ignores `connectTime`, and says so."""
    router = start_router(site)
    router.peer("third", connectTime="5s")
    router.expect_peerings("n1_4", "n2_4")
    before = router.bird.connections()
    router.bird.ask('restart "n*"')
    site.expect(lambda: len(router.bird.connections() - before), 2)
    assert "connectTime: has no effect" in site.overview()


@scenario(PEERINGS)
def peer_on_a_link_needs_no_address(site):
    resident = site.hosts["b2"].start(["sleep", "60"])  # names the router's namespace
    run(site.hosts["n1"], f"ip link add u0 up type veth peer name u0 netns {resident.pid}")
    resident.kill()
    resident.wait()
    run(site.hosts["b2"], "ip link set u0 up")
    text = f"""protocol radv {{ interface "u0" {{ max ra interval 4; default lifetime 0; }}; }}
        protocol bgp near {{ local as {OUTER_AS}; direct; neighbor range fe80::/64 as {NODE_AS}; interface "u0"; bfd on;
        dynamic name "n1_"; dynamic name digits 1;
        ipv4 {{ import all; export none; extended next hop; }}; ipv6 {{ import all; export none; }}; }}"""
    router = start_router(site, versions=(), more=text)
    site.apply("BFDProfile", "plain")
    site.apply(
        "BGPPeer", "link", myASN=NODE_AS, peerASN=OUTER_AS, interface="u0", bfdProfile="plain", nodeSelectors=on("n1")
    )
    advertise(site)
    serve_both(site)
    for address in (A, A6):
        router.expect(address, ["n1"])
    site.expect(router.bird.count_bfd_up, 1)


@scenario(PEERINGS)
def only_graceful_restart_keeps_routes_while_all_pods_are_gone(site):
    router = start_router(site, more="graceful restart aware;")
    router.peer("third", enableGracefulRestart=True)
    advertise(site)
    serve(site, A)
    router.expect(A)
    site.outer.expect(A)
    site.stop(*BOTH)
    site.later(site.start, *BOTH)
    site.outer.expect(A, ())
    assert {*router.paths(A)} == ALL


def test_routers_get_the_routes_that_metallb_would_send(tmp_path):
    replay(tmp_path, ROUTES, prepare_routes)


def test_peerings_follow_the_objects_of_metallb(tmp_path):
    replay(tmp_path, PEERINGS, prepare_peerings)
