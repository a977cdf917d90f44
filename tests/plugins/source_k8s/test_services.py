from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any

import pytest
from tests.support.k8s.objects import service

from kubevip import Severity
from kubevip_source_k8s._config import KUBE_VIP_CLASS
from kubevip_source_k8s._objects.endpoints import ServicePort
from kubevip_source_k8s._objects.kept import kept_service
from kubevip_source_k8s._objects.service import Rules, is_ours, request_of


def request(value: dict[str, Any], **rules: Any) -> Any:
    return request_of(value, Rules(**rules))


def test_annotation_counts_more_than_load_balancer_ip() -> None:
    both = service(ip="192.168.0.1", annotations={"loadbalancerIPs": "192.168.0.80, 2001:db8::80,192.168.0.80"})
    assert request(both).addresses == (ip_address("192.168.0.80"), ip_address("2001:db8::80"))
    assert request(service(ip="192.168.0.1")).addresses == (ip_address("192.168.0.1"),)


def test_service_never_asks_for_addresses_of_its_status() -> None:
    value = service(ip="")
    value["status"] = {"loadBalancer": {"ingress": [{"ip": "192.168.0.11"}]}}
    assert request(value).addresses == ()
    assert request(value).problems == ()  # it waits for a cloud provider


def test_service_gets_only_what_was_allocated_when_asked() -> None:
    """An address that a user wrote into the Service and that was refused does not count."""
    value = service(ip="192.168.0.1", annotations={"loadbalancerIPs": "192.168.0.1"})
    assert request(value, only_allocated=True).addresses == ()
    condition = {"type": "kubevip.io/Allocated", "status": "False", "message": "192.168.0.1 is in use"}
    value["status"] = {"conditions": [{"type": "Other", "status": "True"}, condition]}
    assert request(value, only_allocated=True).addresses == ()
    condition |= {"status": "True", "message": "192.168.0.80,2001:db8::80"}
    assert request(value, only_allocated=True).addresses == (ip_address("192.168.0.80"), ip_address("2001:db8::80"))
    assert request(kept_service(value), only_allocated=True) == request(value, only_allocated=True)


def test_service_port_has_number_protocol_and_name() -> None:
    ports = [{"name": "http", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]
    assert request(service(ports=ports)).ports == (
        ServicePort(number=80, name="http"),
        ServicePort(number=53, protocol="UDP", name="dns"),
    )


def test_service_is_told_of_an_unsupported_protocol() -> None:
    found = request(service(ports=[{"port": 80, "protocol": "SCTP"}]), balances=True)
    assert found.ports == ()
    assert (
        str(found.problems[0]) == "Service shop/web: spec.ports: port 0: protocol SCTP is not supported; use TCP or UDP"
    )


@pytest.mark.parametrize(
    ("change", "rules", "ours"),
    [
        ({}, {}, True),
        ({}, {"only_class": True}, False),
        ({"loadBalancerClass": KUBE_VIP_CLASS}, {}, True),
        ({"loadBalancerClass": KUBE_VIP_CLASS}, {"only_class": True}, True),
        ({"loadBalancerClass": "other"}, {}, False),
        ({"loadBalancerClass": "other"}, {"load_balancer_class": "other"}, True),
        ({"type": "ClusterIP"}, {}, False),
        ({"type": None}, {}, False),
    ],
)
def test_type_and_class_say_whether_a_service_is_ours(
    change: dict[str, Any], rules: dict[str, Any], ours: bool
) -> None:
    value = service()
    value["spec"].update(change)
    assert is_ours(value, Rules(**rules)) is ours


def test_ignored_or_deleted_service_is_not_ours() -> None:
    assert request(service(annotations={"ignore": "true"})) is None
    assert request(service(annotations={"ignore": "false"})) is not None
    going = service()
    going["metadata"]["deletionTimestamp"] = "2026-11-22T10:15:02Z"
    assert request(going) is None


def test_annotation_names_the_interface() -> None:
    assert request(service(annotations={"serviceInterface": "eth1"})).interface == "eth1"
    assert request(service(annotations={"serviceInterface": "auto"})).interface == "auto"


@pytest.mark.parametrize("name", ["a/b", "sixteen-letters-", "eth0; reboot", "-o"])
def test_service_is_refused_a_wrong_interface(name: str) -> None:
    found = request(service(annotations={"serviceInterface": name}))
    assert found.interface == "auto"
    assert "expected the name of a network interface" in found.problems[0].message


def test_service_is_refused_an_address_outside_the_networks() -> None:
    found = request(service(ip="10.0.0.1"), permitted=(ip_network("192.168.0.0/24"),))
    assert found.addresses == ()
    assert str(found.problems[0]) == (
        "Service shop/web: spec.loadBalancerIP: 10.0.0.1 is outside the networks that this source may use "
        "(192.168.0.0/24); see its `addresses`"
    )


def test_service_is_refused_an_address_of_another_family() -> None:
    value = service(annotations={"loadbalancerIPs": "192.168.0.80,2001:db8::80"})
    value["spec"]["ipFamilies"] = ["IPv4"]
    found = request(value)
    assert found.addresses == (ip_address("192.168.0.80"),)
    assert str(found.problems[0]) == (
        "Service shop/web: metadata.annotations.kube-vip.io/loadbalancerIPs: 2001:db8::80 is an IPv6 address, and the "
        "Service has IPv4 only, so kube-proxy would drop its traffic; set spec.ipFamilyPolicy to PreferDualStack, or "
        "remove the address"
    )
    both = (ip_address("192.168.0.80"), ip_address("2001:db8::80"))
    assert request(value, balances=True).addresses == both  # kubevip's listeners lead from either to the other
    value["spec"]["ipFamilies"] = ["IPv6", "IPv4"]
    assert request(value).addresses == both


def test_service_is_refused_too_many_addresses() -> None:
    found = request(service(annotations={"loadbalancerIPs": ",".join(f"192.168.0.{n}" for n in range(1, 18))}))
    assert found.addresses == ()
    assert "at most 16" in found.problems[0].message


def test_policy_local_asks_for_nodes_with_an_endpoint() -> None:
    assert request(service(policy="Local")).only_local
    assert not request(service(policy="Cluster")).only_local


def test_service_is_warned_of_unknown_annotations() -> None:
    found = request(service(annotations={"egress": "true", "ddns": "false", "loadbalancerIP": "192.168.0.81"}))
    assert [(problem.place.path[-1], problem.severity) for problem in found.problems] == [
        ("kube-vip.io/egress", Severity.WARNING),
        ("kube-vip.io/loadbalancerIP", Severity.WARNING),
    ]


def test_annotations_of_kube_vip_itself_are_no_problem() -> None:
    written = {"vipHost": "n1", "active-endpoint": "10.0.0.1"}
    understood = {"loadbalancerIPs": "192.168.0.80", "serviceInterface": "eth0", "ignore": "false"}
    assert request(service(annotations={**written, **understood})).problems == ()


def test_session_affinity_is_kept_or_warned_about() -> None:
    value = service()
    value["spec"]["sessionAffinity"] = "ClientIP"
    kept = request(value, balances=True, knows_clients=True)
    assert (kept.has_affinity, kept.problems) == (True, ())
    assert request(value).problems == ()
    assert "ClientIP" in request(value, balances=True).problems[0].message


SOURCES_ANNOTATION = "service.beta.kubernetes.io/load-balancer-source-ranges"


def with_sources(*ranges: str, annotation: str = "") -> dict[str, Any]:
    value = service()
    value["spec"]["loadBalancerSourceRanges"] = list(ranges)
    value["metadata"]["annotations"][SOURCES_ANNOTATION] = annotation
    return value


@pytest.mark.parametrize(
    ("value", "sources"),
    [
        (with_sources("10.0.0.0/8", " 2001:db8::/32"), ["10.0.0.0/8", "2001:db8::/32"]),
        (with_sources(annotation="10.0.0.0/8, 192.0.2.1/24"), ["10.0.0.0/8", "192.0.2.0/24"]),
        (with_sources("10.0.0.0/8", annotation="192.0.2.0/24"), ["10.0.0.0/8"]),
        (service(), []),
    ],
)
def test_service_lists_the_networks_of_its_clients(value: dict[str, Any], sources: list[str]) -> None:
    found = request(value, balances=True, knows_clients=True)
    assert ([str(it) for it in found.sources], found.problems) == (sources, ())
    assert request(value).sources == ()  # kube-proxy reads them itself


@pytest.mark.parametrize(("network", "knows_clients"), [("10.0.0.0/99", True), ("10.0.0.0/8", False)])
def test_service_lets_nobody_in_when_networks_cannot_be_enforced(network: str, knows_clients: bool) -> None:
    found = request(with_sources(network), balances=True, knows_clients=knows_clients)
    assert found.ports == ()
    assert "so all clients are refused" in str(found.problems[0])


@pytest.mark.parametrize("spoilt", [{"spec": None}, {"spec": []}, {"metadata": 5}, {}])
def test_broken_service_asks_for_nothing(spoilt: dict[str, Any]) -> None:
    assert request(spoilt) is None
