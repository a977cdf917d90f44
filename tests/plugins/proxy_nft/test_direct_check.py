"""`kubevip check` and `kubevip plan` for direct return, on a machine with one subnet."""

import pytest
from tests.plugins.proxy_nft.commands import NEAR, kubevip

pytestmark = pytest.mark.netns

DIRECT = {"name": "web", "type": "tcp", "proxy": "nft", "port": 80, "bindTo": ["v4", "v6"], "nft": {"direct": True}}
SITE = {"name": "site", "type": "http", "port": 80, "bindTo": "all", "backends": [{"url": "http://192.0.2.90:8080"}]}


def test_plan_prints_what_backends_need(tmp_path):
    status, said = kubevip("plan", tmp_path, DIRECT | {"backends": NEAR})
    assert status == 0, said
    assert "sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2" in said
    assert ("in 80/tcp" in said, "out 80/tcp" in said) == (False, True)
    assert "ip address add 192.0.2.75/32 dev lo" in said
    assert "ip address add 2001:db8::75/128 dev lo" in said


@pytest.mark.parametrize(
    ("changed", "problem"),
    [
        ({"backends": [{"address": "192.0.2.81", "port": 8080}]}, "backends[0]: direct server return keeps the port"),
        ({"backends": [{"address": "198.51.100.1", "port": 80}]}, "direct server return crosses no router"),
        ({"bindTo": "all"}, "bindTo: direct server return needs an address that backends can have"),
        ({"nft": {"direct": True, "balance": "roundRobin"}}, "with `direct` all nodes choose a backend by a hash"),
    ],
    ids=["port", "router", "unbound", "turns"],
)
def test_check_refuses_what_cannot_return_directly(changed, problem, tmp_path):
    status, said = kubevip("check", tmp_path, DIRECT | {"backends": NEAR} | changed)
    assert status != 0
    assert problem in said


@pytest.mark.parametrize(
    ("first", "second", "is_good"),
    [
        (DIRECT, SITE, True),
        (SITE, DIRECT, True),
        (DIRECT | {"nft": {}}, SITE, False),
        (DIRECT, SITE | {"bindTo": ["v4"]}, False),
    ],
)
def test_only_direct_return_shares_its_port_with_the_nodes(first, second, is_good, tmp_path):
    status, said = kubevip("check", tmp_path, {"backends": NEAR} | first, {"backends": NEAR} | second)
    assert (status == 0, "already" not in said) == (is_good, is_good), said
