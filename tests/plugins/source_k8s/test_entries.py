from __future__ import annotations

import json
from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip.errors import ConfigError
from kubevip_source_k8s._objects.endpoints import ServicePort
from kubevip_source_k8s._objects.entries import read_entries, with_names

WEB = {"vip": "192.168.0.80", "port": 80, "type": "TCP", "uid": "u1", "serviceName": "web"}


def config_map(services: object) -> dict[str, object]:
    return raw(json.dumps({"services": services}))


def raw(written: object) -> dict[str, object]:
    return {"metadata": {"namespace": "shop", "name": "plndr"}, "data": {"plndr-services": written}}


def test_entry_asks_for_its_address_and_port() -> None:
    entries = read_entries(config_map([WEB]))
    (request,) = entries.requests.values()
    assert entries.problems == ()
    assert (request.service, request.addresses, request.ports) == (
        ("shop", "web"),
        (ip_address("192.168.0.80"),),
        (ServicePort(number=80),),
    )


def test_entry_means_tcp_when_it_has_no_type() -> None:
    (request,) = read_entries(
        config_map([{"vip": "192.168.0.80", "port": 80, "serviceName": "web", "new": [1]}])
    ).requests.values()
    assert request.ports == (ServicePort(number=80, protocol="TCP"),)


def test_entry_without_a_uid_is_known_by_name_and_port() -> None:
    entries = [{**WEB, "uid": ""}, {**WEB, "uid": "", "port": 443}]
    assert list(read_entries(config_map(entries)).requests) == ["web:80", "web:443"]


@pytest.mark.parametrize("data", [{}, {"data": None}, {"data": {}}, {"data": {"plndr-services": ""}}])
def test_config_map_without_the_key_asks_for_nothing(data: dict[str, object]) -> None:
    assert read_entries({"metadata": {"namespace": "shop", "name": "plndr"}, **data}).requests == {}


@pytest.mark.parametrize("services", [[], None])
def test_empty_list_asks_for_nothing(services: object) -> None:
    assert read_entries(config_map(services)).requests == {}


@pytest.mark.parametrize(
    ("written", "message"),
    [
        ("{", "is not JSON"),
        ("[" * 100_000, "is not JSON"),
        (7, "is not JSON"),
        ("[]", "expected {"),
        ('"a"', "expected {"),
        ('{"services": {}}', "expected {"),
        (json.dumps({"services": [{}] * 5001}), "at most 5000"),
    ],
)
def test_broken_list_is_refused_as_a_whole(written: object, message: str) -> None:
    if written == 7:
        message = "expected {"
    with pytest.raises(ConfigError) as raised:
        read_entries(raw(written))
    (problem,) = raised.value.problems
    assert str(problem).startswith("ConfigMap shop/plndr: data.plndr-services: ")
    assert message in problem.message


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"serviceName": ""}, 'missing "serviceName"'),
        ({"port": 0}, 'web: expected a "port" of 1-65535, got 0'),
        ({"port": 65536}, 'web: expected a "port" of 1-65535, got 65536'),
        ({"port": "80"}, 'web: expected a "port" of 1-65535, got "80"'),
        ({"port": True}, 'web: expected a "port" of 1-65535, got true'),
        ({"type": "SCTP"}, 'web: expected a "type" of TCP or UDP, got "SCTP"'),
        (
            {"type": "UDP"},
            "web: the proxy tcp does not balance UDP: set `proxy: nft` for this source",
        ),
        ({"vip": ""}, 'web: vip: expected an IPv4 or IPv6 address, got ""'),
        ({"vip": "192.168.0.080"}, 'web: vip: expected an IPv4 or IPv6 address, got "192.168.0.080"'),
        ({"vip": "192.168.0.80/24"}, 'web: vip: expected an IPv4 or IPv6 address, got "192.168.0.80/24"'),
        ({"vip": "0.0.0.0"}, "web: vip: 0.0.0.0 asks for an address by DHCP, which is not supported; name one"),
        ({"vip": "127.0.0.1"}, "web: vip: 127.0.0.1 is a loopback address, which no other machine can reach"),
        ({"vip": "224.0.0.1"}, "web: vip: 224.0.0.1 is a multicast address"),
        ({"vip": "255.255.255.255"}, "web: vip: 255.255.255.255 is reserved and cannot be used"),
        ({"vip": "fe80::1%eth0"}, "web: vip: fe80::1%eth0 has a zone; leave it out and name the interface"),
        ({"vip": "::ffff:10.0.0.1"}, "is an IPv4 address written as IPv6; write 10.0.0.1"),
        ({"vip": "10.1.0.1"}, "outside the networks that this source may use"),
    ],
)
def test_broken_entry_is_refused_alone(change: dict[str, object], message: str) -> None:
    other = {**WEB, "vip": "192.168.0.81", "uid": "u2", "serviceName": "other"}
    entries = read_entries(
        config_map([{**WEB, **change}, other]),
        (ip_network("192.168.0.0/24"), ip_network("::/0"), ip_network("127.0.0.0/8"), ip_network("224.0.0.0/3")),
    )
    assert list(entries.requests) == ["u2"]
    (problem,) = entries.problems
    assert str(problem).startswith("ConfigMap shop/plndr: data.plndr-services.services[0]: ")
    assert message in problem.message
    assert entries.refused == {"u1"}


def test_udp_entry_is_accepted_when_a_proxy_is_named() -> None:
    (request,) = read_entries(config_map([{**WEB, "type": "udp"}]), with_udp=True).requests.values()
    assert request.ports == (ServicePort(number=80, protocol="UDP"),)


def test_first_of_two_entries_with_one_uid_counts() -> None:
    entries = read_entries(config_map([WEB, {**WEB, "port": 443}]))
    assert [request.ports[0].number for request in entries.requests.values()] == [80]
    (problem,) = entries.problems
    assert str(problem) == (
        'ConfigMap shop/plndr: data.plndr-services.services[1]: services[0] (shop/web) has the uid "u1" already; this '
        "one, for port 443/TCP, is left out: remove one of them, or give it a uid of its own"
    )


@pytest.mark.parametrize("uid", ["u1", "u2", ""])
def test_first_of_two_entries_for_one_port_counts(uid: str) -> None:
    entries = read_entries(config_map([WEB, {**WEB, "uid": uid, "vip": "192.168.0.81"}]))
    assert [str(request.addresses[0]) for request in entries.requests.values()] == ["192.168.0.80"]
    (problem,) = entries.problems
    assert str(problem) == (
        "ConfigMap shop/plndr: data.plndr-services.services[1]: services[0] (shop/web) leads 192.168.0.80 to port "
        "80/TCP of this Service already; this one, for 192.168.0.81, is left out: remove one of them, or give it "
        "another port"
    )


def test_service_may_have_an_entry_of_each_family() -> None:
    entries = read_entries(config_map([WEB, {**WEB, "uid": "u2", "vip": "2001:db8::80"}]))
    assert (list(entries.requests), entries.problems) == (["u1", "u2"], ())


def test_service_tells_the_name_of_the_port() -> None:
    (request,) = read_entries(config_map([WEB])).requests.values()
    ports = [{"name": "tls", "port": 443}, {"name": "dns", "port": 80, "protocol": "UDP"}, {"name": "http", "port": 80}]
    assert with_names(request, {"spec": {"ports": ports}}).ports[0].name == "http"
    assert with_names(request, {"spec": {"ports": [{"port": 80}]}}).ports[0].name == ""
    assert with_names(request, {"spec": {}}) == with_names(request, None) == request


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=8), inner, max_size=4),
    max_leaves=12,
)


@pytest.mark.computing
@given(
    st.lists(
        st.dictionaries(st.sampled_from(["vip", "port", "type", "uid", "serviceName"]), _JSON, max_size=5) | _JSON,
        max_size=4,
    )
)
def test_reader_raises_refusals_only(services: list[object]) -> None:
    entries = read_entries(config_map(services))
    assert len(entries.requests) + len(entries.problems) == len(services)
