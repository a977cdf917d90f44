"""One node and a real router: every kind of peering, changes, and the death of each process."""

import re
import signal
import socket
import sys
from contextlib import contextmanager

import pytest
from tests.stages import long_except
from tests.support.networks.routed import Node, cut_off, kernel_routes, open_network, run, watching_routes
from tests.support.servers.routers import NODE_AS, ROUTER_AS, Bird, Frr, Neighbor, open_router

from kubevip.control import HungUpError
from kubevip_daemon._cli.status import render
from kubevip_lab._network.daemon import send

pytestmark = [pytest.mark.netns, pytest.mark.slow]

PASSWORD = "p:a,s s;{w}#rd"
NEIGHBORS = [
    Neighbor("10.0.1.2", bfd=True),
    Neighbor("10.0.1.3", password="secret"),
    Neighbor("10.0.1.4", asn=ROUTER_AS),
    Neighbor("10.0.1.5", connects=True),
    Neighbor("10.0.1.6", asn=65099),
    Neighbor("10.0.1.7", password="another"),
    Neighbor("10.0.1.8"),
    Neighbor("10.0.1.10", bfd=True, ttl_security=True),
    Neighbor("10.0.1.11", connects=True, ttl_security=True),
    Neighbor("10.254.0.1", source="10.255.0.1", bfd=True),
    Neighbor("fd00:1::2", bfd=True),
    Neighbor("u0", bfd=True),
]
#: Neither side gives up on a busy machine. Not longer: FRR ignores a new session until the old one has timed out.
PATIENT_BFD = {"interval": "1s", "multiplier": 5, "receiveInterval": "2s"}
CONTROL = "kubevip\0run"


def peer(name, source=None, **more):
    return {"name": name, "address": "10.0.1.1", "asn": ROUTER_AS, **({"source": source} if source else {}), **more}


MAIN = peer("main", families=["ipv4", "ipv6"], bfd=PATIENT_BFD)


def vip(address, *announcers, **options):
    announce = ["address", *announcers, {"bgp": options} if options else "bgp"]
    name = "v" + address.replace(".", "-").replace(":", "-")
    return {"name": name, "address": address, "group": "all", "interface": "lo", "announce": announce}


def configure(node, peers, vips, *, lease="60s", watchdog="60s", **bgp):
    node.configure(
        elections={"anycast": {"lease": lease, "linger": "0s"}},
        announcers={
            "bgp": {"asn": NODE_AS, "peers": peers, "watchdog": watchdog, **bgp},
            "route": {"watchdog": "60s" if watchdog == "60s" else "2s"},
        },
        virtualIPs=vips,
    )


def states(node):
    return {name: it["state"] for name, it in node.peers().items()}


#: CI runs these tests with FRR too, because they depend on how the router speaks BGP and BFD.
on_both_routers = pytest.mark.parametrize("lab", [Bird, Frr], ids=["bird", "frr"], indirect=True)


@pytest.fixture(scope="module", params=long_except([Bird, Frr], Bird), ids=["bird", "frr"])
def lab(request, tmp_path_factory):
    with open_network(["n1"]) as hosts, open_router(request.param, hosts["router"], NEIGHBORS) as router:
        node = Node(hosts["n1"], tmp_path_factory.mktemp("node"))
        try:
            yield node, router
        finally:
            node.stop()


@on_both_routers
def test_router_gets_routes_by_every_kind_of_peering(lab, tmp_path):
    node, router = lab
    (tmp_path / "key").write_text("secret\n")
    peers = [
        MAIN,
        peer("md5", "10.0.1.3", passwordFile=str(tmp_path / "key")),
        peer("internal", "10.0.1.4", asn="internal", localAsn=ROUTER_AS),
        peer("passive", "10.0.1.5", passive=True),
        peer("far", "10.254.0.1", address="10.255.0.1", multihop=3, bfd=PATIENT_BFD),
        peer("six", address="fd00:1::1", bfd=PATIENT_BFD),
        {"name": "bare", "interface": "u0", "asn": "external", "bfd": PATIENT_BFD},
        peer("elsewhere", "10.0.1.8", nodes=["n2"]),
    ]
    vips = [
        vip("192.0.2.1", peers=["main"], communities=["65000:100", "65001:1:2", "no-export"]),
        vip("2001:db8::1", peers=["main"]),
        vip("192.0.2.2", peers=["md5"], also=[{"peers": ["main"], "aggregationLength": 28}]),
        vip("192.0.2.3", peers=["internal"], localPreference=250),
        vip("192.0.2.4", peers=["passive"]),
        vip("192.0.2.5", peers=["far"]),
        vip("2001:db8::2", peers=["six"]),
        vip("192.0.2.6", peers=["bare"]),
        vip("2001:db8::3", peers=["bare"]),
    ]
    configure(node, peers, vips, communities=["65000:1"])
    link_local = run(node.host, "ip", "-6", "-brief", "address", "show", "u0").split()[2].partition("/")[0]
    expected = {
        "192.0.2.1": {"10.0.1.2"},
        "2001:db8::1": {"fd00:1::2"},
        "192.0.2.2": {"10.0.1.3"},
        "192.0.2.0/28": {"10.0.1.2"},
        "192.0.2.3": {"10.0.1.4"},
        "192.0.2.4": {"10.0.1.5"},
        "192.0.2.5": {"10.0.1.2"},
        "2001:db8::2": {"fd00:1::2"},
        "192.0.2.6": {link_local},
        "2001:db8::3": {link_local},
    }
    node.wait_for(lambda: router.routes() == expected, explain=router.routes)
    # The node demotes its routes while any address lacks a session. Later it restores them one session at a time.
    communities = {"65000:1", "65000:100", "65001:1:2", "65535:65281"}
    node.wait_for(lambda: router.paths("192.0.2.1/32") == {"10.0.1.2": (None, communities, 100)})
    node.wait_for(lambda: router.paths("192.0.2.3/32") == {"10.0.1.4": (None, {"65000:1"}, 250)})
    node.wait_for(lambda: router.count_bfd_up() == 4 and [it["bfd"] for it in node.peers().values()].count("up") == 4)
    node.wait_for(lambda: [it["routes_sent"] for it in node.peers().values()] == [3, 1, 1, 1, 1, 1, 2])
    node.wait_for(lambda: not node.status()["problem_details"])
    assert re.search(r"^main +10.0.1.1 +65000 +established +\S+ \S+ +up +3$", render(node.status()), re.MULTILINE)


def test_bad_peers_fail_alone_and_say_why(lab, tmp_path):
    node, router = lab
    configure(node, [MAIN], [vip("192.0.2.1")])
    node.wait_for(lambda: router.routes() == {"192.0.2.1": {"10.0.1.2"}} and len(router.connections()) == 1)
    before = router.connections()
    reasons = {
        "the router expects another AS": peer("our-as", "10.0.1.6"),
        "the router's AS is not 65077": peer("their-as", "10.0.1.8", asn=65077),
        "check the address, the password": peer("password", "10.0.1.7", password=PASSWORD),
        "BFD cannot use its UDP port": peer("bfd", "10.0.1.3", bfd={}),
        "cannot listen on 10.0.1.5 port 179": peer("listen", "10.0.1.5", passive=True),
        "cannot reach fd00:7::1 from fd00:7::2": peer("six", "fd00:7::2", address="fd00:7::1"),
        "cannot be read": peer("file", "10.0.1.4", passwordFile=str(tmp_path / "key")),
        "no connection to port 1179": peer("port", "10.0.1.9", port=1179),
        "nosuch0: No such device": {"name": "device", "interface": "nosuch0", "asn": "external"},
        "peer main has the same address": peer("twin"),
    }
    with node.host.entered():
        taken = socket.socket(type=socket.SOCK_DGRAM), socket.create_server(("10.0.1.5", 179))
    with taken[0], taken[1]:
        taken[0].bind(("10.0.1.3", 3784))
        (tmp_path / "key").write_text("secret")
        configure(node, [MAIN, *reasons.values()], [vip("192.0.2.1")])
        (tmp_path / "key").unlink()

        def unexplained():
            peers = node.peers()
            return [why for why, it in reasons.items() if why not in peers.get(it["name"], {}).get("problem", "")]

        node.wait_for(lambda: not unexplained(), explain=unexplained)
        problems = {it["objects"][0] for it in node.status()["problem_details"] if it["kind"] == "peer-down"}
        assert problems == {it["name"] for it in reasons.values()}
    assert before <= router.connections()
    assert router.routes() == {"192.0.2.1": {"10.0.1.2"}}
    assert PASSWORD not in node.daemon.log.read_text() + str(node.status())


@on_both_routers
def test_router_with_ttl_security_peers_and_speaks_bfd(lab):
    node, router = lab
    hops = 2 if isinstance(router, Frr) else 1  # FRR speaks only multihop BFD beside TTL security
    peers = [
        peer("active", "10.0.1.10", ttlSecurity=True, multihop=hops, bfd=PATIENT_BFD),
        peer("passive", "10.0.1.11", ttlSecurity=True, passive=True),
        peer("insecure", "10.0.1.5", ttlSecurity=True, passive=True),  # this router sends with a TTL of 1
    ]
    configure(node, peers, [vip("192.0.2.1")])
    node.wait_for(lambda: router.next_hops("192.0.2.1") == {"10.0.1.10", "10.0.1.11"}, explain=router.routes)
    node.wait_for(lambda: node.peers()["active"]["bfd"] == "up" and node.peers()["insecure"]["problem"])
    assert states(node)["insecure"] == "down"
    assert hops > 1 or "%e0:3784" in run(node.host, "ss", "-Hlun")  # RFC 5881 3


def test_router_gets_the_routes_again_when_it_asks(lab):
    node, router = lab
    configure(node, [MAIN], [vip("192.0.2.1")])
    node.wait_for(lambda: router.routes() == {"192.0.2.1": {"10.0.1.2"}} and len(router.connections()) == 1)
    # The end of a demotion is an update too, and must not count as the answer.
    node.wait_for(lambda: router.paths("192.0.2.1/32") == {"10.0.1.2": (None, set(), 100)})
    before, updates = router.connections(), router.count_updates()
    router.ask_for_routes()
    node.wait_for(lambda: router.count_updates() > updates)
    assert (router.routes(), router.connections()) == ({"192.0.2.1": {"10.0.1.2"}}, before)


def test_changes_reset_no_other_peering(lab):
    node, router = lab
    configure(node, [MAIN], [vip("192.0.2.1")])
    node.wait_for(lambda: router.routes() == {"192.0.2.1": {"10.0.1.2"}} and len(router.connections()) == 1)
    before = router.connections()

    configure(node, [MAIN, peer("other", "10.0.1.8")], [vip("192.0.2.1"), vip("192.0.2.7", communities=["1:1"])])
    node.wait_for(lambda: router.next_hops("192.0.2.7") == {"10.0.1.2", "10.0.1.8"})

    changed = peer("other", "10.0.1.3", password="secret")
    configure(node, [MAIN, changed], [vip("192.0.2.1"), vip("192.0.2.7", communities=["1:2"])], communities=["1:3"])
    expected = dict.fromkeys(("10.0.1.2", "10.0.1.3"), (None, {"1:2", "1:3"}, 100))
    node.wait_for(lambda: router.paths("192.0.2.7/32") == expected)

    configure(node, [MAIN], [])
    node.wait_for(lambda: not router.routes() and len(router.connections()) == 1)
    assert router.connections() == before


def test_upgrade_ends_no_peering_and_moves_no_route(lab):
    node, router = lab
    configure(node, [MAIN], [vip("192.0.2.1", "route"), vip("192.0.2.8")])
    node.wait_for(lambda: router.routes().keys() == {"192.0.2.1", "192.0.2.8"} and kernel_routes(node.host, "198"))
    before = router.connections(), node.peers()["main"]["since"], node.process("launch"), node.process(".kernel")
    with watching_routes(router.host) as at_router, watching_routes(node.host) as at_node:
        up_seconds = node.status()["up_seconds"]
        with pytest.raises(HungUpError):
            node.request("upgrade", software="another", program=sys.executable)
        node.wait_for(lambda: 0 < node.status().get("up_seconds", 0) < up_seconds)
        node.wait_for(lambda: [it["is_held"] for it in node.status()["vips"]] == [True, True])
    assert not at_router
    assert not [line for line in at_node if "table 198" in line]
    assert (
        router.connections(),
        node.peers()["main"]["since"],
        node.process("launch"),
        node.process(".kernel"),
    ) == before

    configure(node, [MAIN], [vip("192.0.2.1", "route")])
    node.wait_for(lambda: router.routes().keys() == {"192.0.2.1"})


def test_hung_control_process_loses_routes_but_not_peerings(lab):
    node, router = lab
    configure(node, [MAIN], [vip("192.0.2.1", "route")], lease="1s")
    node.wait_for(lambda: router.routes() and kernel_routes(node.host, "198"))
    before, control = router.connections(), node.process(CONTROL)
    with frozen(control):
        node.wait_for(lambda: not router.routes() and not kernel_routes(node.host, "198"))
    node.wait_for(lambda: router.routes() and kernel_routes(node.host, "198"))
    assert router.connections() == before


@contextmanager
def frozen(*pids):
    send(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send(pids, signal.SIGCONT)


@pytest.mark.long
@pytest.mark.parametrize(
    ("word", "number"),
    [
        ("launch", signal.SIGSTOP),
        ("speaker", signal.SIGSTOP),
        ("launch", signal.SIGKILL),
        ("speaker", signal.SIGKILL),
    ],
)
def test_speaker_that_dies_or_hangs_is_replaced(lab, word, number):
    node, router = lab
    configure(node, [MAIN], [vip("192.0.2.1")], watchdog="1s")
    node.wait_for(lambda: router.routes() and states(node) == {"main": "established"})
    before, processes = router.connections(), {node.process("launch"), node.process("speaker")}
    send([node.process(word)], number)
    node.wait_for(lambda: not before & router.connections() and not processes & set(node.daemon.tree()))
    node.wait_for(router.routes)


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL])
def test_kernel_worker_that_dies_or_hangs_leaves_no_route(lab, number):
    node, _ = lab
    address = f"192.0.2.{100 + number}"  # the test before may have left the route of another one
    configure(node, [MAIN], [vip(address, "route")], watchdog="2s")
    node.wait_for(lambda: address in str(kernel_routes(node.host, "198")))
    worker = node.process(".kernel")
    with watching_routes(node.host) as changes:
        send([worker], number)
        node.wait_for(lambda: node.process(".kernel") != worker and kernel_routes(node.host, "198"))
    assert [line.startswith("Deleted") for line in changes if "table 198" in line and address in line] == [True, False]


def test_killed_control_process_leaves_nothing(lab):
    node, router = lab
    configure(node, [MAIN], [vip("192.0.2.1", "route"), vip("2001:db8::1", "route")])
    node.wait_for(lambda: len(router.routes()) == len(kernel_routes(node.host, "198")) == 2)
    control = node.process(CONTROL)
    node.file.write_text("apiVersion: kubevip/v1\n")  # the next control process announces nothing
    with frozen(node.daemon.pid):
        send([control], signal.SIGKILL)
        node.wait_for(lambda: not router.routes())  # even without the keeper
    node.wait_for(lambda: not kernel_routes(node.host, "198") and not {"192.0.2.1", "2001:db8::1"} & node.addresses())


def test_routes_go_when_all_processes_hang_or_die(lab):
    node, router = lab
    configure(node, [{**MAIN, "bfd": {}}], [vip("192.0.2.1", "route")])
    node.wait_for(lambda: router.routes() and router.count_bfd_up() == 1 and kernel_routes(node.host, "198"))
    with frozen(*node.daemon.tree()):
        node.wait_for(lambda: not router.routes(), seconds=20)  # by BFD: the hold time is 30 s
    node.wait_for(router.routes)

    send(node.daemon.tree(), signal.SIGSTOP)
    node.daemon.kill()
    node.wait_for(lambda: not router.routes())
    assert "route 192.0.2.1/32 from table 198" in node.command("cleanup").stdout
    assert not kernel_routes(node.host, "198")
    assert "192.0.2.1" not in node.addresses()


@pytest.mark.long
def test_router_that_was_away_gets_only_the_newest_routes(lab):
    node, router = lab
    configure(node, [MAIN], [vip("192.0.2.1")])
    node.wait_for(router.routes)
    router.stop()
    node.wait_for(lambda: states(node) == {"main": "down"})
    for address in ("192.0.2.2", "192.0.2.3"):
        configure(node, [MAIN], [vip(address)])
        node.wait_for(lambda address=address: address in node.addresses())
    with watching_routes(router.host) as changes:
        router.start(static_routes=[f"100.{64 + it // 256}.{it % 256}.0/24" for it in range(10_000)])
        node.wait_for(lambda: router.routes() == {"192.0.2.3": {"10.0.1.2"}})
    assert all("192.0.2.3" in line for line in changes)

    before = router.connections()
    configure(node, [MAIN], [])  # while the router sends its table
    node.wait_for(lambda: not router.routes())
    assert router.connections() == before
    router.stop()
    router.start()


@pytest.mark.long
def test_node_peers_again_with_a_router_that_forgot_it_in_silence(lab):
    node, router = lab
    configure(node, [peer("quiet", "10.0.1.8", holdTime="9s")], [vip("192.0.2.1")])
    node.wait_for(lambda: router.next_hops("192.0.2.1") == {"10.0.1.8"})
    with cut_off(node.host):
        router.stop()
        router.start()
        assert not router.routes()
    node.wait_for(router.routes)


def test_node_stays_fit_when_one_of_two_peerings_fails(lab):
    node, router = lab
    configure(node, [{**MAIN, "bfd": {}}, peer("six", address="fd00:1::1")], [vip("2001:db8::1")])
    node.wait_for(lambda: len(router.paths("2001:db8::1/128")) == 1 and router.count_bfd_up() == 1)
    node.wait_for(lambda: states(node) == {"main": "established", "six": "established"})
    node.wait_for(lambda: node.peers()["main"]["bfd"] == "up")  # the router's end is up one packet earlier
    run(router.host, "nft", "add table ip cut { chain c { type filter hook output priority 0; policy drop; }; }")
    try:
        node.wait_for(lambda: "BFD found the path" in node.peers()["main"]["problem"])
        node.wait_for(lambda: node.status()["groups"][0]["fitness"] == 100)
        assert router.next_hops("2001:db8::1") == {"fd00:1::2"}
    finally:
        run(router.host, "nft", "delete table ip cut")
    node.wait_for(lambda: states(node)["main"] == "established")


@pytest.mark.long
@pytest.mark.timed
def test_router_keeps_routes_for_a_graceful_restart(lab):
    node, router = lab
    configure(node, [peer("calm", "10.0.1.8", gracefulRestart="30s")], [vip("192.0.2.1")])
    node.wait_for(lambda: router.next_hops("192.0.2.1") == {"10.0.1.8"})
    before = router.connections()
    with frozen(node.process(CONTROL)):
        send([node.process("launch")], signal.SIGKILL)
        node.wait_for(lambda: not before & router.connections())
        assert router.next_hops("192.0.2.1") == {"10.0.1.8"}
    node.wait_for(lambda: states(node) == {"calm": "established"})
    since = node.peers()["calm"]["since"]
    with watching_routes(router.host) as changes:
        configure(node, [peer("calm", "10.0.1.8", gracefulRestart="40s")], [vip("192.0.2.1"), vip("192.0.2.2")])
        # The edit restarts the session, but the old session may still carry the new route.
        node.wait_for(lambda: node.peers()["calm"]["since"] != since and states(node) == {"calm": "established"})
        node.wait_for(lambda: len(router.routes()) == 2)
        # The session's restart may demote the routes for a moment, and a stop withdraws demoted routes.
        node.wait_for(lambda: not router.paths("192.0.2.2/32")["10.0.1.8"].communities)
        node.stop()
        assert len(router.routes()) == 2
        configure(node, [peer("calm", "10.0.1.8", gracefulRestart="40s")], [vip("192.0.2.1")])
        node.wait_for(lambda: router.routes().keys() == {"192.0.2.1"}, seconds=30)  # by End-of-RIB
    assert not [it for it in changes if it.startswith("Deleted 192.0.2.1")]

    configure(node, [], [vip("192.0.2.1")])
    node.wait_for(lambda: not router.routes(), seconds=20)
    assert re.search("Peer de-configured|Peer Unconfigured|Peer De-configured", router.describe_neighbors())


def test_thousand_addresses_of_both_families_come_and_go(lab):
    node, router = lab
    addresses = [f"198.18.{it // 250}.{it % 250 + 1}" for it in range(500)] + [f"2001:db8::1:{it}" for it in range(500)]
    configure(node, [MAIN], [vip(it, "route") for it in addresses])
    node.wait_for(lambda: router.routes().keys() == kernel_routes(node.host, "198").keys() == set(addresses))
    node.request("drain")
    node.wait_for(lambda: not router.routes() and not kernel_routes(node.host, "198"))
    node.request("drain", undo=True)
    node.wait_for(lambda: len(router.routes()) == 1000)
