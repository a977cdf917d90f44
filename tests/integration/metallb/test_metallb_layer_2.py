"""An L2Advertisement decides which node answers for an address, and on which network."""

import socket

import pytest
from tests.integration.metallb.metallb_site import BOTH, MARKS, SIX, asking, on, replay, run, scenario, serve
from tests.support.k8s.metallb import selecting

pytestmark = [*MARKS, pytest.mark.long]

A, B, A6, VLAN, VLAN6 = "10.77.1.1", "10.77.1.2", "fd77::1:1", "10.82.0.130", "fd82::130"
EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"
ANSWERS, CHOICES = [], []


def advertise(site, name="all", **spec):
    site.apply("L2Advertisement", name, **spec)


def other_than(node):
    (other,) = {*BOTH} - {node}
    return other


@scenario(ANSWERS)
def policy_cluster_is_served_in_both_families(site):
    advertise(site)
    for name, address in (("four", A), ("six", A6)):
        serve(site, address, name)
        site.expect_served(address)


@scenario(ANSWERS)
def policy_local_follows_its_pod(site):
    advertise(site)
    serve(site, pods=["n2"], externalTrafficPolicy="Local")
    site.expect_holder(A, "n2")
    site.place_pods("web", ["n1"])
    site.expect_holder(A, "n1")


@scenario(ANSWERS)
def one_port_serves_tcp_and_udp(site):
    advertise(site)
    serve(site, ports=[{"name": it.lower(), "port": 53, "protocol": it} for it in ("TCP", "UDP")])
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        site.expect_served(A, port=53, kind=kind)


@scenario(ANSWERS)
def sharers_are_served_by_one_node(site):
    advertise(site)
    site.pool("shared", A, A6)
    for address, family in ((A, {}), (A6, SIX)):
        for port in (80, 81):
            site.service(f"s{len(family)}-{port}", asking("allow-shared-ip", "key"), port=port, **family)
            site.expect_served(address, port=port)
        site.expect_one_holder(address)


@scenario(ANSWERS)
def named_device_answers_alone_and_can_be_changed(site):
    serve(site)
    for device, other in (("e0", "e1"), ("e1", "e0")):
        advertise(site, interfaces=[device])
        site.holder(A, device)
        site.expect_holder(A, None, other)


@scenario(ANSWERS)
def missing_device_answers_nowhere_and_an_event_says_so(site):
    advertise(site, interfaces=["nosuch0"])
    serve(site)
    site.expect(lambda: "nosuch0" in str(site.kubectl.ask("GET", "/apis/events.k8s.io/v1/events")), True)
    site.expect(lambda: (site.who(A, "e0"), site.who(A, "e1")), (None, None))


def ask_for_strict_arp(site):
    for node in BOTH:
        run(site.hosts[node], "echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore")
        site.later(run, site.hosts[node], "echo 0 >/proc/sys/net/ipv4/conf/all/arp_ignore")


@scenario(ANSWERS)
def two_advertisements_answer_on_both_devices(site):
    ask_for_strict_arp(site)
    for device in ("e0", "e1"):
        advertise(site, device, interfaces=[device])
    serve(site)
    site.expect(lambda: site.holder(A, "e0") == site.who(A, "e1"), True)


@scenario(ANSWERS)
def network_without_addresses_of_nodes_is_told_and_answered(site):
    ask_for_strict_arp(site)
    for name, address in (("four", VLAN), ("six", VLAN6)):
        advertise(site, nodeSelectors=on("n1"))
        serve(site, address, name)
        site.expect_holder(address, "n1", "e1")
        advertise(site, nodeSelectors=on("n2"))
        site.expect(lambda address=address: site.neighbour(address, "e1")[0], "n2")  # nobody has asked
        site.expect_holder(address, "n2", "e1")


@scenario(ANSWERS)
def advertisement_selects_one_node_with_or_without_a_device(site):
    serve(site)
    for node, more in ((node, more) for more in ({}, {"interfaces": ["e0"]}) for node in BOTH):
        advertise(site, nodeSelectors=on(node), **more)
        site.expect_holder(A, node)


@scenario(ANSWERS)
def each_pool_has_the_nodes_of_its_advertisement(site):
    for node, address in zip(BOTH, (A, B), strict=True):
        advertise(site, node, ipAddressPools=[node], nodeSelectors=on(node, "absent"))
        serve(site, address, node)
        site.expect_holder(address, node)


@scenario(ANSWERS)
def node_answers_when_it_gets_the_label(site):
    advertise(site, nodeSelectors=selecting(edge="yes"))
    serve(site)
    site.expect(lambda: "Allocated" in str(site.services()), True)
    site.expect_holder(A, None)
    site.label("n2", edge="yes")
    site.expect_holder(A, "n2")


@scenario(ANSWERS)
def pool_and_service_both_have_to_match(site):
    site.pool("a", A, labels={"kind": "open"})
    site.pool("b", B)
    advertise(site, ipAddressPoolSelectors=selecting(kind="open"), serviceSelectors=selecting(expose="yes"))
    for name in "ab":
        site.service(name, asking("address-pool", name), {"expose": "yes"})
    site.holder(A)
    site.expect_addresses("b", B)
    site.expect_holder(B, None)
    site.change("a", {"expose": "no"})
    site.expect_holder(A, None)
    site.change("a", {"expose": "yes"})
    site.holder(A)


@scenario(ANSWERS)
def one_node_answers_when_two_advertisements_match(site):
    for node in BOTH:
        advertise(site, node, nodeSelectors=on(node), serviceSelectors=selecting(app="a"))
    serve(site, labels={"app": "a"})
    site.expect_one_holder(A)


@scenario(ANSWERS)
def nobody_answers_unless_one_advertisement_matches_both(site):
    advertise(site, "nodes", serviceSelectors=selecting(app="other"))
    advertise(site, "service", serviceSelectors=selecting(app="a"), nodeSelectors=on("absent"))
    serve(site, labels={"app": "a"})
    serve(site, B, "other", labels={"app": "other"})
    site.holder(B)
    site.expect_holder(A, None)


@scenario(ANSWERS)
def any_of_several_selectors_of_services_counts(site):
    advertise(site, serviceSelectors=selecting(app="a") + selecting(app="b"))
    for name, address in (("c", "10.77.1.3"), ("a", A), ("b", B)):
        serve(site, address, name, labels={"app": name})
    site.expect(lambda: [bool(site.who(it)) for it in (A, B, "10.77.1.3")], [True, True, False])


def preferring(weight=50, **labels):
    return {"weight": weight, "preference": {"matchLabels": labels}}


def begin(site, **more):
    """Serve an address without a preference; return its holder, and the other node."""
    advertise(site)
    serve(site, **more)
    return (holder := site.holder(A)), other_than(holder)


@scenario(CHOICES)
def preferred_node_takes_the_address_while_it_has_the_label(site):
    first, second = begin(site)
    advertise(site, preferredNodeSelectors=[preferring(edge="yes")])
    site.label(second, edge="yes")
    site.expect_holder(A, second)
    site.label(second, edge=None)
    site.label(first, edge="yes")
    site.expect_holder(A, first)


@scenario(CHOICES)
def preference_that_all_or_none_match_leaves_a_holder(site):
    advertise(site, preferredNodeSelectors=[preferring(edge="yes"), preferring(10)])
    serve(site)
    site.expect_served(A)
    site.expect(lambda: {it["fitness"] for node in BOTH for it in site.status(node)["groups"]}, {100})


@scenario(CHOICES)
def preferred_node_gives_way_while_it_is_excluded(site):
    advertise(site, preferredNodeSelectors=[preferring(name="n2")])
    serve(site)
    for label, node in ((None, "n2"), ("", "n1"), (None, "n2")):
        site.label("n2", **{EXCLUDED: label})
        site.expect_holder(A, node)


@scenario(CHOICES)
def changed_preference_moves_the_address(site):
    first, second = begin(site)
    for node in (second, first):
        advertise(site, preferredNodeSelectors=[preferring(name=node)])
        site.expect_holder(A, node)


@scenario(CHOICES)
def preference_orders_the_selected_nodes(site):
    _, second = begin(site)
    advertise(site, nodeSelectors=on(*BOTH), preferredNodeSelectors=[preferring(name=second)])
    site.expect_holder(A, second)


@scenario(CHOICES)
def preference_for_a_node_that_is_not_selected_is_void(site):
    first, second = begin(site)
    advertise(site, nodeSelectors=on(second), preferredNodeSelectors=[preferring(name=first)])
    site.expect_holder(A, second)


@scenario(CHOICES)
def weights_of_all_advertisements_add_up(site):
    first, second = begin(site)
    site.label(first, zone="a")
    site.label(second, zone="a", role="edge")
    advertise(site, preferredNodeSelectors=[preferring(60, zone="a")])
    advertise(site, "role", preferredNodeSelectors=[preferring(50, role="edge")])
    site.expect_holder(A, second)
    site.label(second, zone=None)
    site.expect_holder(A, first)


@scenario(CHOICES)
def preference_counts_only_for_its_services(site):
    first, second = begin(site)
    advertise(site, "some", serviceSelectors=selecting(app="a"), preferredNodeSelectors=[preferring(name=second)])
    serve(site, B, "matched", labels={"app": "a"})
    site.expect_holder(B, second)
    site.expect(lambda: {it["group"] for it in site.status(first)["vips"] if it["address"] == A}, {"services+1"})


@scenario(CHOICES)
def node_without_its_network_gives_way(site):
    first, second = begin(site)
    assert "does not return to a node that is back" in site.overview()
    site.set_network_unavailable(first, True)
    site.expect_holder(A, second)
    site.set_network_unavailable(first, False)
    site.set_network_unavailable(second, True)
    site.expect_holder(A, first)


@scenario(CHOICES)
def excluded_node_gives_way(site):
    first, second = begin(site)
    site.label(first, **{EXCLUDED: ""})
    site.expect_holder(A, second)
    site.label(first, **{EXCLUDED: None})
    site.label(second, **{EXCLUDED: ""})
    site.expect_holder(A, first)


@scenario(CHOICES)
def node_whose_pod_stops_gives_way(site):
    first, second = begin(site)
    site.stop(first)
    site.later(site.start, first)
    site.expect_holder(A, second)
    site.expect_served(A)


def test_selected_nodes_and_devices_answer_as_with_metallb(tmp_path):
    replay(tmp_path, ANSWERS)


def test_address_is_on_the_node_that_metallb_would_choose(tmp_path):
    replay(tmp_path, CHOICES)
