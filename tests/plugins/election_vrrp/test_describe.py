"""The keys of the election, and their description in `check` and `plan`."""

from __future__ import annotations

from ipaddress import ip_address, ip_interface

import pytest
from attrs import evolve
from tests.support.networks.vrrp_segment import VIP, config_of, machine_of

from kubevip import Interface, Machine, Outlook, Severity
from kubevip.errors import ConfigError
from kubevip_daemon._cli.main import main
from kubevip_election_vrrp.plugin import VRRP

OUTLOOK = Outlook(node_name="n1.example.org", instance="default", machine=machine_of("n1"), vips=(VIP,))
VIP6 = evolve(VIP, name="six", address=ip_address("2001:db8::75"))
DB = evolve(VIP, name="db", address=ip_address("10.0.0.101"), group="db")
CLOSE = [{"name": "n1", "priority": 150}, {"name": "n2"}]


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({}, "id: required"),
        ({"id": 256}, "id: 256 is not between 1 and 255"),
        ({"id": 1, "routers": [{"id": 2}]}, "routers: move id"),
        ({"routers": [{"id": 1}, {"id": 1}]}, "two have the same id"),
        ({"routers": [{"id": 1}, {"id": 2, "group": "a"}]}, "name the group of all routers"),
        ({"id": 1, "version": 4}, "version: expected 2 or 3"),
        ({"id": 1, "version": 2, "interval": "500ms"}, "whole seconds"),
        ({"id": 1, "interval": "15ms"}, "steps of 10 ms"),
        ({"id": 1, "password": "x"}, "only version 2 has a password"),
        ({"id": 1, "version": 2, "password": "x", "passwordFile": "/x"}, "either this or passwordFile"),
        ({"id": 1, "priority": 0}, "priority: 0 is not"),
        ({"id": 1, "weight": 300}, "weight: 300 is not"),
        ({"id": 1, "unicast": True}, "unicast: list the members"),
        ({"id": 1, "members": [{"name": "a"}, {"name": "A"}]}, "two are called a"),
        ({"id": 1, "members": [{"name": "a", "address": "10.0.0.1"}, {"name": "b"}]}, "all of them an address"),
        ({"id": 1, "peers": ["10.0.0.1"], "addresses": ["::75"]}, "all IPv4 or all IPv6"),
        ({"id": 1, "gateway": "router"}, "gateway"),
    ],
)
def test_bad_keys_are_refused(keys, message) -> None:
    with pytest.raises(ConfigError, match=message):
        config_of(**keys)


@pytest.mark.parametrize(
    ("keys", "vips", "severity", "message"),
    [
        ({"id": 1}, (VIP, DB), Severity.ERROR, "one router elects for one group"),
        ({"routers": [{"id": 1, "group": "web"}]}, (VIP, DB), Severity.ERROR, "no router is configured for group 'db'"),
        ({"id": 1, "version": 2, "interface": "e0"}, (VIP6,), Severity.ERROR, "version 2 has no IPv6"),
        ({"id": 1, "interface": "e9"}, (VIP,), Severity.WARNING, "e9 does not exist"),
        ({"id": 1, "addresses": ["10.0.0.7"]}, (VIP,), Severity.WARNING, "10.0.0.7 is not a virtual IP"),
        ({"id": 1, "peers": ["10.0.0.1"]}, (VIP,), Severity.WARNING, "all peers are addresses of this machine"),
        ({"id": 1, "members": [{"name": "lb1"}]}, (VIP,), Severity.WARNING, "not one of the members (lb1)"),
        ({"id": 1, "members": CLOSE, "weight": 2}, (VIP,), Severity.WARNING, "a failed check moves nothing"),
        ({"id": 1, "members": CLOSE, "priority": 250}, (VIP,), Severity.WARNING, "n2 outranks n1"),
        ({"id": 1, "version": 2, "password": "123456789"}, (VIP,), Severity.WARNING, "first 8 bytes"),
        ({"id": 1, "version": 2, "passwordFile": "/no/file"}, (VIP,), Severity.ERROR, "/no/file cannot be used"),
    ],
)
def test_check_finds_what_would_go_wrong(keys, vips, severity, message) -> None:
    first, *_ = VRRP.describe(config_of(**keys), evolve(OUTLOOK, vips=vips)).problems
    assert first.severity is severity
    assert message in first.message


@pytest.mark.parametrize(("own", "other"), [({"priority": 50}, {}), ({"priority": 251}, {}), ({"priority": 150},) * 2])
def test_check_accepts_priorities_whose_order_the_default_keeps(own, other) -> None:
    config = config_of(id=51, priority=250, members=[{"name": "n1", **own}, {"name": "n2", **other}])
    assert VRRP.describe(config, OUTLOOK).problems == ()


def test_check_says_that_prefer_may_raise_the_priority() -> None:
    assert VRRP.describe(config_of(id=51, priority=250), OUTLOOK).lines[0].endswith("priority 250 before `prefer`")


@pytest.mark.parametrize("version", [2, 3])
def test_interval_is_a_second_unless_the_file_has_one(version) -> None:
    assert VRRP.config(id=51, version=version).interval_seconds == 1


def test_advert_of_a_dual_stack_group_lists_ipv4() -> None:
    description = VRRP.describe(config_of(id=51, members=CLOSE), evolve(OUTLOOK, vips=(VIP6, VIP)))
    assert description.lines == (
        "VRRP version 3 every 0.1 s, priority 150",
        "router 51 on e0: 10.0.0.1 to 224.0.0.18, lists 10.0.0.100",
    )
    assert description.firewall == ("in and out IP protocol 112 (VRRP) on e0, to 224.0.0.18",)


def test_advert_of_ipv6_begins_with_link_local_addresses() -> None:
    own = tuple(map(ip_interface, ("2001:db8::1/64", "fe80::75/128", "fe80::1/64")))
    local = evolve(VIP, address=ip_address("fe80::75"), interface="e0")
    outlook = evolve(OUTLOOK, machine=Machine(interfaces=(Interface(name="e0", addresses=own),)), vips=(VIP6, local))
    lines = VRRP.describe(config_of(id=51), outlook).lines
    assert lines[1] == "router 51 on e0: fe80::1 to ff02::12, lists fe80::75 2001:db8::75"


def test_plan_says_that_the_election_is_not_exclusive(tmp_path, capsys) -> None:
    file = tmp_path / "config.yaml"
    file.write_text(
        "apiVersion: kubevip/v1\nelections: {vrrp: {id: 51, priority: 150}}\ngroups: {web: {failBack: 0s}}\n"
        "virtualIPs: [{name: web, address: 192.0.2.75, group: web}]\n"
    )
    assert main(["plan", str(file), "--plugins", "vrrp,arp"]) == 0
    assert (
        "not exclusive: a network partition can cause split brain. To prevent that, use raft" in capsys.readouterr().out
    )
