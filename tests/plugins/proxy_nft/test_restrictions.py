"""`kubevip check` enforces each restriction that the file alone shows."""

import pytest
from tests.plugins.proxy_nft.commands import NEAR, kubevip

pytestmark = pytest.mark.netns

DNS = {"name": "dns", "type": "udp", "port": 53, "bindTo": ["v4"], "backends": NEAR}
HTTP = {"type": "http", "proxy": "envoy"}


@pytest.mark.parametrize(
    ("changed", "is_refused", "problem"),
    [
        ({"backends": ["127.0.0.1:5335"]}, True, "cannot forward clients to a loopback address"),
        ({"backends": ["localhost:5335", *NEAR]}, False, "cannot forward clients to a loopback address"),
        ({"backends": ["[::1]:5335"], "bindTo": "all"}, True, "cannot forward clients to ::1"),
        ({"backends": ["[2001:db8::81]:53"]}, True, "cannot forward clients over IPv4"),
        ({"bindTo": ["v4", "v6"]}, False, "ok: "),
        ({"nft": {"singleBackend": True}}, True, "only a health check switches"),
        ({"nft": {"sourceAddress": "192.0.2.75", "masquerade": False}}, True, "backends see the client"),
        ({"nft": {"sourceAddress": "192.0.2.75"}, "bindTo": "all"}, True, "another node may hold 192.0.2.75"),
        ({"nft": {"sourceAddress": "192.0.2.9"}}, False, "only a node that has it"),
        (HTTP | {"healthCheck": {"type": "dns"}}, True, "envoy has no check of type dns"),
        (HTTP | {"envoy": {"singleBackend": True}}, True, "singleBackend"),
        (HTTP | {"envoy": {"sourceAddress": "192.0.2.75"}}, True, "sourceAddress"),
    ],
)
def test_check_names_what_cannot_work(changed, is_refused, problem, tmp_path):
    status, said = kubevip("check", tmp_path, DNS | changed)
    assert (status != 0, problem in said) == (is_refused, True), said
