"""The routes with their deadlines, and the commands by which ExaBGP gets them; a model stands in for ExaBGP."""

import json
import math
from random import Random

import pytest

from kubevip_announce_bgp._protocol.dialogue import Dialogue
from kubevip_announce_bgp._protocol.session import Session
from kubevip_announce_bgp._protocol.session_state import WORST_MED
from kubevip_announce_bgp._protocol.table import Route, RouteTable

NEXT_HOPS = {"ipv4": "10.0.0.2", "ipv6": "fd00::2"}
A, B = (Session(name, f"10.0.0.{it}", "10.0.0.2", 1, 2, "10.0.0.2", NEXT_HOPS) for name, it in (("a", 8), ("b", 9)))
PLAIN = "next-hop 10.0.0.2"


class Bench:
    """`routers` has the attributes of each prefix, by the selector of each session that ExaBGP has."""

    def __init__(self, *sessions):
        self.table, self.now = RouteTable(), 0.0
        self.file, self.routers, self.commands = [], {}, []
        self.skips_reloads = False
        self.dialogue = Dialogue(self.table, lambda sessions: setattr(self, "file", list(sessions)))
        self.dialogue.set_sessions(sessions)
        self.settle()
        for session in sessions:
            self.establish(session)

    def event(self, session, kind, **fields):
        ends = {"local": session.source, "peer": session.address}
        self.dialogue.apply_line(json.dumps({"type": kind, "neighbor": {"address": ends, **fields}}))

    def establish(self, session, families=("ipv4 unicast", "ipv6 unicast")):
        self.event(session, "negotiated", negotiated={"families": families, "nexthop": []})
        self.event(session, "state", state="up")

    def order(self, do, **fields):
        self.table.apply_order(json.loads(json.dumps({"do": do, **fields})), self.now)

    def hold(self, tenure=1, lease=1, until=10.0, rank=None, is_draining=False):
        self.order("hold", tenure=tenure, lease=lease, until=until, rank=rank, is_draining=is_draining)

    def put(self, *prefixes, tenure=1):
        self.order("put", tenure=tenure, routes={it: [Route(it)] for it in prefixes})

    def settle(self, most=math.inf):
        self.dialogue.note_changes(self.table.take_changes(self.now))
        while most > 0 and (command := self.dialogue.next_command(self.now)):
            self.commands.append(command)
            self.dialogue.apply_line("done" if self.apply_order(command) else "error")
            most -= 1

    def apply_order(self, command):
        if command == "reload" and not self.skips_reloads:
            self.routers = {it.selector: self.routers.get(it.selector, {}) for it in self.file}
        if not command.startswith("neighbor") or " nlri " not in command:
            return True
        words = command.split(" ", 6)
        if (routes := self.routers.get(" ".join(words[:4]))) is None:
            return False
        attributes, prefixes = words[6].split(" nlri ")
        for prefix in prefixes.split():
            if words[4] == "announce":
                routes[prefix] = attributes
            else:
                routes.pop(prefix, None)
        return True

    def routes(self, session=A):
        self.settle()
        return self.routers[session.selector]


def test_route_goes_at_its_deadline_and_returns_with_a_renewal():
    bench = Bench(A)
    bench.hold(until=1.0)
    bench.put("192.0.2.1/32")
    assert (bench.routes(), bench.table.next_expiry) == ({"192.0.2.1/32": PLAIN}, 1.0)
    bench.now = 1.0
    assert bench.routes() == {}
    bench.order("renew", lease=1, until=2.0)
    assert bench.routes() == {"192.0.2.1/32": PLAIN}
    assert bench.commands.count("reload") == 1


def test_renewal_sends_the_router_nothing():
    bench = Bench(A)
    bench.hold(until=1.0)
    bench.put(*(f"10.1.{it // 250}.{it % 250}/32" for it in range(1000)))
    assert len(bench.routes()) == 1000
    assert sum("announce attributes" in it for it in bench.commands) == 23
    bench.order("renew", lease=1, until=2.0)
    assert not bench.table.take_changes(1.5)


@pytest.mark.parametrize(
    ("rank", "attributes"),
    [
        (7, f"{PLAIN} med {WORST_MED - 7}"),
        (WORST_MED + 7, f"{PLAIN} med {WORST_MED - 7}"),
        (0, f"{PLAIN} med {WORST_MED} as-path [ {'1 ' * 13}] local-preference 0 community [ 65535:0 ]"),
    ],
)
def test_rank_becomes_the_med(rank, attributes):
    bench = Bench(A)
    bench.hold()
    bench.put("192.0.2.1/32")
    bench.settle()
    bench.hold(rank=rank)
    assert bench.routes() == {"192.0.2.1/32": attributes}
    bench.hold(rank=rank, is_draining=True)
    assert bench.routes() == {}


@pytest.mark.parametrize(
    ("keys", "rank", "med", "length"),
    [
        ({"med": 5, "prepend": 2}, None, 5, 3),
        ({"med": 5, "prepend": 2}, 46, WORST_MED - 46, 14),
        ({"is_last_choice": True}, None, WORST_MED, 13),
    ],
)
def test_demotion_outweighs_the_configured_preference(keys, rank, med, length):
    inner = B._replace(asn=B.local_asn)
    bench = Bench(A, inner)
    bench.order("hold", tenure=1, lease=1, until=9, rank=rank, is_draining=False, is_demoted=rank is not None)
    bench.order("put", tenure=1, routes={"x": [Route("192.0.2.1/32", **keys)]})
    assert f"med {med} as-path [ {'1 ' * length}]" in bench.routes(A)["192.0.2.1/32"]
    assert "as-path" not in bench.routes(inner)["192.0.2.1/32"]


def test_aggregate_stays_until_its_last_address_goes():
    bench = Bench(A, B)
    bench.hold()
    routes = {"x": [Route("192.0.2.0/24", ["1:1"], 5)], "y": [Route("192.0.2.0/24", ["1:2:3"], 9, ["b"])]}
    bench.order("put", tenure=1, routes=routes)
    assert bench.routes(A) == {"192.0.2.0/24": f"{PLAIN} local-preference 5 community [ 1:1 ]"}
    assert bench.routes(B) == {
        "192.0.2.0/24": f"{PLAIN} local-preference 9 community [ 1:1 ] large-community [ 1:2:3 ]"
    }
    bench.order("drop", address="x")
    assert (len(bench.routes(A)), len(bench.routes(B))) == (0, 1)


def test_router_gets_only_families_that_it_agreed_to():
    bench = Bench(A)
    bench.establish(A, families=["ipv6 unicast"])
    bench.hold()
    bench.put("192.0.2.1/32", "2001:db8::1/128")
    assert bench.routes() == {"2001:db8::1/128": "next-hop fd00::2"}


def test_route_that_reached_exabgp_too_late_is_corrected():
    bench = Bench(A)
    bench.hold()
    bench.put("192.0.2.1/32")
    bench.settle()  # the connection has ended by now, and ExaBGP keeps the route for the next one
    bench.event(A, "state", state="down", reason="closing connection")
    bench.order("end", tenures=[1])
    bench.settle()
    bench.establish(A)
    assert bench.routes() == {}


def test_skipped_reload_is_repeated():
    bench = Bench(A, B)
    bench.skips_reloads = True
    moved = B._replace(address="10.0.0.10")
    bench.dialogue.set_sessions([A, moved])
    bench.settle()
    assert bench.routers.keys() == {A.selector, B.selector}
    bench.skips_reloads, bench.now = False, 1.0
    bench.settle()
    assert bench.routers.keys() == {A.selector, moved.selector}
    assert bench.dialogue.session_states["a"].is_up


def test_router_gets_all_routes_again_when_it_asks():
    bench = Bench(A)
    bench.hold()
    bench.put("192.0.2.1/32", "192.0.2.2/32")
    bench.routes().clear()
    bench.event(A, "route-refresh")
    assert bench.routes() == {"192.0.2.1/32": PLAIN, "192.0.2.2/32": PLAIN}


def test_end_of_rib_waits_for_the_routes_of_a_start():
    graceful = A._replace(restart_seconds=120)
    bench = Bench(graceful, B)
    bench.dialogue.is_starting = True
    bench.hold()
    bench.settle()
    assert {it.partition(" announce")[0] for it in bench.commands if " eor " in it} == {B.selector}
    bench.put("192.0.2.1/32")
    bench.dialogue.is_starting, bench.commands = False, []
    bench.settle()
    assert [it.split()[5] for it in bench.commands if it.startswith(A.selector)] == ["attributes", "eor", "eor"]


@pytest.mark.parametrize(
    ("before", "after", "reasons"),
    [
        ({"restart_seconds": 9}, None, ["3"]),
        ({}, {"hold_seconds": 9}, ["6"]),
        ({"restart_seconds": 9}, {"restart_seconds": 9, "hold_seconds": 9}, []),
    ],
)
def test_cease_says_why_a_session_ends(before, after, reasons):
    bench = Bench(A._replace(**before))
    bench.dialogue.set_sessions([] if after is None else [A._replace(**after)])
    bench.settle()
    assert [it.split()[-1] for it in bench.commands if "teardown" in it] == reasons


def test_stop_leaves_retained_routes_with_a_graceful_router():
    bench = Bench(A._replace(restart_seconds=9), B)
    bench.hold()
    bench.hold(tenure=2)
    bench.put("192.0.2.1/32")
    bench.put("192.0.2.2/32", tenure=2)
    bench.settle()
    bench.dialogue.retain(bench.table.find_prefixes([1]))
    bench.order("end", tenures=[1, 2])
    assert (bench.routes(A), bench.routes(B)) == ({"192.0.2.1/32": PLAIN}, {})
    bench.dialogue.shut_down()
    bench.settle()
    assert [it for it in bench.commands if "teardown" in it] == [f"{B.selector} teardown 2"]


def test_refusal_outlasts_the_closed_connections_after_it():
    bench = Bench(A)
    for reason in ("notification received (2,2)", "closing connection"):
        bench.event(A, "state", state="down", reason=reason)
    assert bench.dialogue.session_states["a"].problem.startswith(
        "the router expects another AS of this node than 1; correct `announcers.bgp.asn`"
    )


@pytest.mark.parametrize("seed", range(10))
def test_routers_end_up_with_the_valid_routes_after_random_orders(seed):
    rng, bench = Random(seed), Bench(A, B)
    prefixes = [*(f"192.0.2.{it}/32" for it in range(120)), *(f"2001:db8::{it}/128" for it in range(60))]
    holders, leases, until = {}, {}, {}
    for _ in range(300):
        tenure, lease, later = rng.randrange(5), rng.randrange(3), bench.now + rng.uniform(-1, 9)
        match rng.randrange(6):
            case 0:
                bench.hold(tenure, lease, later, rank=rng.randrange(3))
                leases[tenure], until[lease] = lease, later
            case 1 if tenure in leases:
                bench.put(*(some := rng.sample(prefixes, 50)), tenure=tenure)
                holders |= dict.fromkeys(some, tenure)
            case 2:
                bench.order("renew", lease=lease, until=later)
                until[lease] = later
            case 3 if rng.random() < 0.3:
                bench.order("end", tenures=[tenure])
                leases.pop(tenure, None)
                holders = {prefix: it for prefix, it in holders.items() if it != tenure}
            case 4:
                bench.event(B, "state", state="down", reason="closing connection")
                bench.routers[B.selector].clear()
                bench.establish(B)
            case _:
                bench.now += rng.random()
        bench.settle(most=rng.randrange(4))
        if rng.random() < 0.1:
            valid = {prefix for prefix, it in holders.items() if until[leases[it]] > bench.now}
            assert bench.routes(A).keys() == valid
            assert bench.routes(B) == bench.routes(A)
