"""The text about ports in a description is derived from its openings, unless the plugin sets the text."""

from ipaddress import ip_address

import pytest

from kubevip import Description, Opening

ADDRESSES = (ip_address("10.0.0.1"), ip_address("10.0.0.2"))


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ({"port": 80}, "in 80/tcp to every address"),
        ({"port": 53, "protocol": "udp", "destinations": ADDRESSES}, "in 53/udp to 10.0.0.1 10.0.0.2"),
        ({"port": 80, "sources": ADDRESSES}, "in 80/tcp from 10.0.0.1 10.0.0.2"),
        ({"port": 80, "sources": ADDRESSES, "senders": "Prometheus"}, "in 80/tcp from Prometheus"),
        ({"protocol": "vrrp", "sources": ADDRESSES[:1]}, "in vrrp from 10.0.0.1"),
    ],
)
def test_text_is_derived_from_the_openings(keys, text):
    assert Description(openings=(Opening(purpose="a test", **keys),)).firewall == (text,)


@pytest.mark.parametrize("firewall", [(), ("out 25/tcp to the mail server",)])
@pytest.mark.parametrize("openings", [(), (Opening(purpose="a test", port=80),)])
def test_text_that_a_plugin_sets_is_kept(firewall, openings):
    assert Description(firewall=firewall, openings=openings).firewall == firewall
