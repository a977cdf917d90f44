"""The forwarding headers agree with those of a trusted proxy, and with the configured ones."""

import pytest

from kubevip_dataplane.worker import SourceRanges
from kubevip_proxy_http._message.fields import FieldEdits, read_fields
from kubevip_proxy_http._message.forwarding import Forwarding
from kubevip_proxy_http._message.heads import RequestReader
from kubevip_proxy_http._message.short_path import read_usual_request

OWN = {"For": "10.0.0.1", "Host": "inner", "Proto": "http"}
AS_HTTPS = OWN | {"Proto": "https", "Forwarded": 'for=10.0.0.1;host="inner";proto=https'}
STATED = 'for="[2001:db8::7]:99";host=shop;proto=https, for=192.0.2.7'


def forward(header, client="10.0.0.1", edits=None, **settings):
    """Return the forwarding headers that a backend gets, by the last word of their names."""
    forwarding = Forwarding(client, b"http", **settings)
    forwarding.set_fields(read_fields(f"\r\nHost: inner\r\n{header}".encode()), b"inner")
    lines = forwarding.pass_on(b"GET", b"/", b"", edits).decode().splitlines()
    return dict(it.removeprefix("X-Forwarded-").split(": ") for it in lines if "Forwarded" in it)


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ("A: b", {"Forwarded": 'for=10.0.0.1;host="inner";proto=http'}),
        ("X-Forwarded-Proto: https", {"Proto": "https"}),
        ("X-Forwarded-Host: shop", {"Host": "shop"}),
        ("X-Forwarded-Port: 8443", {"Port": "8443"}),
        ("X-Forwarded-For: 192.0.2.7", {"For": "192.0.2.7, 10.0.0.1"}),
        ("Front-End-Https: On", AS_HTTPS),
    ],
)
def test_headers_agree_with_a_trusted_proxy(header, expected):
    assert forward(header, trusts=lambda _: True) == OWN | expected


def test_headers_agree_with_a_trusted_forwarded():
    assert forward(f"Forwarded: {STATED}", trusts=lambda it: it == "10.0.0.1") == {
        "Proto": "https",
        "Forwarded": f"{STATED}, for=10.0.0.1;proto=https",
    }


@pytest.mark.parametrize(("client", "network"), [("10.0.0.1", "0.0.0.0/0"), ("2001:db8::1", "::/0")])
def test_client_cannot_hide_its_address_if_all_are_trusted(client, network):
    """`kubevip import` writes these networks."""
    assert forward("Forwarded: for=x", client, trusts=SourceRanges([network]).has)["For"] == client


def test_headers_agree_with_a_configured_scheme():
    assert forward("A: b", edits=FieldEdits({}, (), then=FieldEdits({"X-Forwarded-Proto": "https"}, ()))) == AS_HTTPS


def test_other_clients_cannot_state_a_scheme():
    assert forward(f"Front-End-Https: on\r\nForwarded: {STATED}") == forward("A: b")


def test_clients_host_cannot_state_a_scheme():
    assert forward('Forwarded: host="x;proto=https";proto=http', trusts=lambda _: True)["Proto"] == "http"


def test_forwarded_does_not_decide_the_clients_address():
    forwarding = Forwarding("10.0.0.1", b"http", trusts=lambda it: it == "10.0.0.1")
    forwarding.set_fields(read_fields(f"\r\nForwarded: {STATED}".encode()), b"inner")
    assert forwarding.source == "10.0.0.1"


CLAIMS = ["X-Real-IP", "x_real-ip", "X-Forwarded-Ssl", "X-FORWARDED_SCHEME", "X-Forwarded-Protocol", "Front-End-Https"]
OTHERS = ["X-Real-IPs", "X-Client-IP", "X-Forwarded-Prefix", "X-Forwarded-Ssl-Cipher", "My-X-Real-IP"]


@pytest.mark.parametrize("read", [read_usual_request, lambda data, _: RequestReader().read_strictly(data)])
@pytest.mark.parametrize(("is_trusted", "expected"), [(False, OTHERS), (True, CLAIMS * 2 + OTHERS)])
def test_only_a_trusted_proxy_states_address_and_scheme(read, is_trusted, expected):
    lines = "".join(f"{name}: claim\r\n" for name in CLAIMS * 2 + OTHERS)
    request = read(f"GET / HTTP/1.1\r\n{lines}Host: inner\r\n\r\n".encode(), 1000)
    forwarding = Forwarding("10.0.0.1", b"http", trusts=lambda _: is_trusted)
    forwarding.set_fields(request.fields, b"inner")
    passed = forwarding.pass_on(b"GET", b"/", b"").decode().splitlines()
    assert [it.removesuffix(": claim") for it in passed if it.endswith("claim")] == expected


def test_configured_header_replaces_a_clients_claim():
    forwarding = Forwarding("10.0.0.1", b"http")
    forwarding.set_fields(read_fields(b"\r\nHost: inner\r\nX-Real-IP: 192.0.2.7"), b"inner")
    passed = forwarding.pass_on(b"GET", b"/", b"", FieldEdits({}, (), of_client=["X-Real-IP"])).splitlines()
    assert [it for it in passed if b"Real" in it] == [b"X-Real-IP: 10.0.0.1"]
