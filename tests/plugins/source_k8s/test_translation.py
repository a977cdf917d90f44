from __future__ import annotations

import json
from random import Random
from typing import Any

import pytest
from attrs import evolve
from tests.support.k8s.objects import endpoint_slice, service

from kubevip import Backend, Group, Instance, Kind, LoadBalancer, Section, VirtualIP
from kubevip_election_raft._consensus.values.subgroups import parent_of
from kubevip_source_k8s._objects.endpoints import all_of, endpoints_of_slice
from kubevip_source_k8s._objects.entries import read_entries
from kubevip_source_k8s._objects.service import Rules, request_of
from kubevip_source_k8s._objects.settings import SourceSettings
from kubevip_source_k8s._objects.translation.translator import Translation, Translator

LOCAL = Instance(kind=Kind.ELECTION, name="services-local", section=Section(provider="k8s"))
TERMS = SourceSettings(
    node="n1", group="services", balances=True, local_election="services-local", local_instances=(LOCAL,)
)


class Cluster:
    def __init__(self, *services: dict[str, Any], terms: SourceSettings = TERMS) -> None:
        self.translator = Translator(terms)
        for value in services:
            self.put(value)

    def put(self, value: dict[str, Any]) -> bool:
        key = value["metadata"]["namespace"], value["metadata"]["name"]
        return self.translator.set_request(key, request_of(value, Rules(balances=True, one_per_family=False)))

    def remove(self, name: str, namespace: str = "shop") -> bool:
        return self.translator.set_request((namespace, name), None)

    def endpoints(self, *slices: dict[str, Any], name: str = "web") -> bool:
        return self.translator.set_endpoints(("shop", name), all_of([endpoints_of_slice(each) for each in slices]))

    @property
    def now(self) -> Translation:
        while self.translator.work(1):
            pass
        return self.translator.now

    @property
    def vips(self) -> list[VirtualIP]:
        return [vip for part in self.now.desired.parts.values() for vip in part.vips]

    @property
    def load_balancers(self) -> list[LoadBalancer]:
        return [balancer for part in self.now.desired.parts.values() for balancer in part.load_balancers]

    @property
    def addresses(self) -> list[str]:
        return [vip.name for vip in self.vips]

    @property
    def balancers(self) -> dict[str, list[str]]:
        return {it.name: [str(backend) for backend in it.backends] for it in self.load_balancers}

    @property
    def problems(self) -> list[str]:
        return [str(problem) for problems in self.now.problems.values() for problem in problems]


def test_service_becomes_an_address_and_a_listener_per_port() -> None:
    cluster = Cluster(service(ports=[{"name": "http", "port": 80}, {"name": "tls", "port": 443}]))
    cluster.endpoints(endpoint_slice("web", "10.0.0.1", "10.0.0.2"))
    (vip,) = cluster.vips
    assert (vip.name, vip.group, vip.interface) == ("192.168.0.80", "services", "auto")
    first, second = cluster.load_balancers
    assert (first.name, first.protocol, first.proxy, first.port, first.bind_to) == (
        "shop/web:80/tcp", "tcp", "tcp", 80, ("192.168.0.80",),
    )  # fmt: skip
    assert first.backends == (Backend(address="10.0.0.1", port=8080), Backend(address="10.0.0.2", port=8080))
    assert second.backends == ()
    assert cluster.problems == [
        "Service shop/web: spec.ports: no endpoint has port tls 443/TCP; they have http 8080/TCP"
    ]


def test_service_is_an_address_only_when_kube_proxy_balances() -> None:
    cluster = Cluster(service(), terms=SourceSettings(node="n1", group="services", balances=False))
    cluster.endpoints(endpoint_slice("web", "10.0.0.1"))
    assert cluster.addresses == ["192.168.0.80"]
    assert cluster.balancers == {}
    requests = [request_of(service(policy=policy), Rules()) for policy in ("Cluster", "Local")]
    assert [cluster.translator.needs_endpoints(request) for request in requests if request is not None] == [False, True]


def test_endpoint_stays_a_resting_backend_while_it_is_listed() -> None:
    cluster, both = Cluster(service()), endpoint_slice("web", "10.0.0.1", "10.0.0.2")
    both["endpoints"][0]["conditions"] = {"ready": False}
    cluster.endpoints(both)
    (balancer,) = cluster.load_balancers
    assert [(backend.address, backend.weight) for backend in balancer.backends] == [("10.0.0.2", 1), ("10.0.0.1", 0)]
    cluster.endpoints(endpoint_slice("web", "10.0.0.2"))
    assert cluster.balancers == {"shop/web:80/tcp": ["10.0.0.2:8080"]}


def test_deleted_service_takes_its_address_along() -> None:
    cluster = Cluster(service(), service("other", ip="192.168.0.81"))
    assert cluster.addresses == ["192.168.0.80", "192.168.0.81"]
    assert cluster.remove("web")
    assert cluster.addresses == ["192.168.0.81"]
    assert list(cluster.balancers) == ["shop/other:80/tcp"]


def test_changed_address_replaces_the_old_one() -> None:
    cluster = Cluster(service())
    assert cluster.put(service(ip="192.168.0.90"))
    assert cluster.addresses == ["192.168.0.90"]
    assert cluster.load_balancers[0].bind_to == ("192.168.0.90",)


def test_address_stays_when_all_backends_go() -> None:
    cluster = Cluster(service())
    cluster.endpoints(endpoint_slice("web", "10.0.0.1"))
    cluster.endpoints()
    assert (cluster.addresses, cluster.balancers) == (["192.168.0.80"], {"shop/web:80/tcp": []})
    cluster.endpoints(endpoint_slice("web", "10.0.0.1"))
    assert cluster.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"]}


def test_each_family_has_a_listener_with_its_own_backends() -> None:
    cluster = Cluster(service(annotations={"loadbalancerIPs": "192.168.0.80,2001:db8::80"}))
    cluster.endpoints(endpoint_slice("web", "10.0.0.1"), endpoint_slice("web", "2001:db8::1"))
    assert cluster.addresses == ["192.168.0.80", "2001:db8::80"]
    assert cluster.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"], "shop/web:80/tcp6": ["[2001:db8::1]:8080"]}


def test_services_of_a_namespace_share_an_address() -> None:
    cluster = Cluster(service(), service("tls", ports=[{"port": 443}]))
    assert cluster.addresses == ["192.168.0.80"]
    assert sorted(cluster.balancers) == ["shop/tls:443/tcp", "shop/web:80/tcp"]
    cluster.remove("web")
    assert cluster.addresses == ["192.168.0.80"]


def test_younger_service_is_refused_a_taken_port() -> None:
    cluster = Cluster(service("young", created="2026-11-23T00:00:00Z"), service())
    assert list(cluster.balancers) == ["shop/web:80/tcp"]
    assert cluster.problems == [
        "Service shop/young: 192.168.0.80: shop/web already uses port 80/TCP of it; choose another port or address"
    ]
    cluster.remove("web")
    assert list(cluster.balancers) == ["shop/young:80/tcp"]
    assert cluster.problems == []


def test_group_problem_is_at_the_setting_of_the_source() -> None:
    (vip,) = Cluster(service()).vips
    assert str(vip.places.at("group")) == "source k8s: group"
    assert str(vip.places.at("address")) == "Service shop/web: address"


def test_refused_entry_is_named_with_the_entry_in_its_way() -> None:
    entries = [
        {"vip": "192.168.0.80", "port": 80, "uid": uid, "serviceName": name} for uid, name in (("u1", "a"), ("u2", "b"))
    ]
    data = {"plndr-services": json.dumps({"services": entries})}
    cluster = Cluster()
    read = read_entries({"metadata": {"namespace": "shop", "name": "plndr"}, "data": data})
    for key, request in read.requests.items():
        cluster.translator.set_request(key, request)
    assert list(cluster.balancers) == ["shop/a:80/tcp"]
    assert cluster.problems == [
        "ConfigMap shop/plndr: data.plndr-services.services[1]: 192.168.0.80: services[0] (shop/a) already uses "
        "port 80/TCP of it; choose another port or address"
    ]


def test_namespace_cannot_take_an_address_of_another() -> None:
    thief = service("thief", namespace="evil", created="2026-11-23T00:00:00Z", ports=[{"port": 443}])
    cluster = Cluster(service(), thief)
    assert cluster.problems == ["Service evil/thief: 192.168.0.80: shop/web, of another namespace, already uses it"]
    assert list(cluster.balancers) == ["shop/web:80/tcp"]
    assert cluster.now.assigned == {("shop", "web"): cluster.now.assigned["shop", "web"]}


def test_similar_names_of_namespaces_are_kept_apart() -> None:
    one, other = service("b-c", namespace="a", ip="192.168.0.1"), service("c", namespace="a-b", ip="192.168.0.2")
    assert list(Cluster(one, other).balancers) == ["a/b-c:80/tcp", "a-b/c:80/tcp"]


def test_services_that_share_an_address_share_its_interface() -> None:
    cluster = Cluster(
        service(annotations={"serviceInterface": "eth1"}),
        service("tls", ports=[{"port": 443}], annotations={"serviceInterface": "eth2"}, created="2026-11-23T00:00:00Z"),
    )
    assert cluster.vips[0].interface == "eth1"
    assert "already uses it on interface eth1" in cluster.problems[0]


def test_node_stands_for_a_local_address_with_an_endpoint_only() -> None:
    cluster = Cluster(service(policy="Local"), service("other", ip="192.168.0.81"))
    assert cluster.addresses == ["192.168.0.81"]
    cluster.endpoints(endpoint_slice("web", "10.0.0.9", node="n2"))
    assert cluster.addresses == ["192.168.0.81"]
    cluster.endpoints(endpoint_slice("web", "10.0.0.9", node="n2"), endpoint_slice("web", "10.0.0.1", node="n1"))
    desired = cluster.now.desired
    assert sorted((vip.name, vip.group) for vip in cluster.vips) == [
        ("192.168.0.80", "192.168.0.80"),
        ("192.168.0.81", "services"),
    ]
    assert desired.parts["192.168.0.80"].groups == (Group(name="192.168.0.80", election="services-local"),)
    assert desired.instances == (LOCAL,)
    assert cluster.balancers["shop/web:80/tcp"] == ["10.0.0.1:8080"]


def test_unchanged_parts_stay_the_same_object() -> None:
    cluster = Cluster(service(), service("other", ip="192.168.0.81"))
    before = cluster.now
    cluster.endpoints(endpoint_slice("web", "10.0.0.1"))
    after = cluster.now
    assert list(after.desired.parts.changed_since(before.desired.parts)) == ["192.168.0.80"]
    assert before.desired.parts["192.168.0.80"].vips[0] is after.desired.parts["192.168.0.80"].vips[0]
    assert after.assigned is before.assigned


def test_addresses_are_one_part_while_a_service_has_both() -> None:
    cluster = Cluster(
        service("web", ip="192.168.0.81"),
        service("tls", ip="192.168.0.82", ports=[{"port": 443}]),
        service("both", ip="", annotations={"loadbalancerIPs": "192.168.0.80,192.168.0.81,192.168.0.82"}, ports=[]),
    )
    assert list(cluster.now.desired.parts) == ["192.168.0.80"]
    assert cluster.addresses == ["192.168.0.80", "192.168.0.81", "192.168.0.82"]
    cluster.remove("both")
    assert sorted(cluster.now.desired.parts) == cluster.addresses == ["192.168.0.81", "192.168.0.82"]
    assert [len(part.load_balancers) for part in cluster.now.desired.parts.values()] == [1, 1]


@pytest.mark.parametrize("seed", range(20))
def test_translation_does_not_depend_on_the_order_of_changes(seed: int) -> None:
    """A translator that gets each change ends with the same result as one that gets only the final state."""
    rng, cluster, services = Random(seed), Cluster(), dict[str, dict[str, Any]]()
    for _ in range(60):
        name, ips = rng.choice("abcdef"), rng.sample([f"192.168.0.{last}" for last in range(1, 6)], rng.randint(1, 3))
        if rng.random() < 0.2:
            services.pop(name, None)
            cluster.remove(name)
        else:
            services[name] = service(
                name,
                ip="",
                annotations={"loadbalancerIPs": ",".join(ips)},
                ports=[{"port": rng.choice([80, 443])}],
                policy=rng.choice(["Cluster", "Cluster", "Local"]),
            )
            cluster.put(services[name])
        if rng.random() < 0.5:
            cluster.endpoints(*([endpoint_slice("a", "10.0.0.1")] if rng.random() < 0.5 else []), name="a")
        if rng.random() < 0.5:
            assert cluster.addresses is not None  # worked out in between
    fresh = Cluster(*services.values())
    fresh.translator.set_endpoints(("shop", "a"), cluster.translator._index.endpoints(("shop", "a")))
    assert {name: part for name, part in cluster.now.desired.parts.items()} == dict(fresh.now.desired.parts)
    assert dict(cluster.now.assigned) == dict(fresh.now.assigned)
    assert sorted(cluster.problems) == sorted(fresh.problems)
    assert cluster.now.desired.instances == fresh.now.desired.instances


@pytest.mark.parametrize("count", [10, 1000])
def test_change_costs_the_same_among_a_thousand_services(count: int) -> None:
    cluster = Cluster(
        *(service(f"s{number}", ip=f"10.1.{number // 250}.{number % 250 + 1}") for number in range(count))
    )
    before = cluster.now.desired.parts
    cluster.endpoints(endpoint_slice("s7", "10.0.0.1"), name="s7")
    steps = 1
    while cluster.translator.work(1):
        steps += 1
    assert steps <= 3
    assert list(cluster.translator.now.desired.parts.changed_since(before)) == ["10.1.0.8"]


def test_equal_wish_is_no_news() -> None:
    cluster = Cluster(service())
    assert not cluster.put(service())
    assert cluster.endpoints(endpoint_slice("web", "10.0.0.1"))
    assert not cluster.endpoints(endpoint_slice("web", "10.0.0.1"))
    assert not cluster.endpoints(endpoint_slice("stranger", "10.0.0.1"), name="stranger")
    assert not cluster.remove("stranger")


def test_endpoints_may_be_told_before_their_service() -> None:
    cluster = Cluster()
    cluster.endpoints(endpoint_slice("web", "10.0.0.1"))
    cluster.put(service())
    assert cluster.balancers == {"shop/web:80/tcp": ["10.0.0.1:8080"]}


def test_translator_forgets_deleted_services() -> None:
    cluster = Cluster(service())
    cluster.endpoints(endpoint_slice("web", "10.0.0.1"))
    assert cluster.addresses
    cluster.endpoints()
    cluster.remove("web")
    assert cluster.addresses == []
    kept = {
        name: value
        for name, value in vars(cluster.translator).items()
        if name not in ("_settings", "_index", "_placer", "_parts", "knows_endpoints", "on_address_updated")
    }
    assert not any(kept.values())
    assert not any(vars(cluster.translator._index).values())
    parts = vars(cluster.translator._parts)
    assert not any(value for name, value in parts.items() if name not in ("_neighbours", "_desired"))


def test_spread_addresses_share_few_subgroups() -> None:
    """Raft has to find the group of a node that does not spread in the name of each subgroup."""
    terms = evolve(TERMS, groups=(Group(name="services", election="raft"),), has_interface_groups=True)
    services = [service(f"web{number}", ip=f"10.0.{number // 256}.{number % 256}") for number in range(1, 300)]
    services.append(service("lan", ip="10.1.0.7", annotations={"serviceInterface": "eth1"}))
    together, spread = (Cluster(*services, terms=evolve(terms, spreads=it)) for it in (False, True))
    groups = {vip.name: vip.group for vip in spread.vips}
    assert {name: parent_of(group) for name, group in groups.items()} == {it.name: it.group for it in together.vips}
    assert [groups[it] for it in ("10.0.0.7", "10.0.1.7", "10.1.0.7")] == [
        "services+7",
        "services+7",
        "services-eth1+7",
    ]
    assert {it.name for it in spread.now.desired.groups} == {"services", *groups.values()}
    spread.remove("lan")
    assert len(spread.now.desired.groups) == 1 + 256
