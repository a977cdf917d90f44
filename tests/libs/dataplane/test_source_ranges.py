"""Clients are let in by the networks that they are from."""

from __future__ import annotations

import pytest

from kubevip_dataplane._worker.admission.source_ranges import SourceRanges

RANGES = SourceRanges(["192.168.0.0/24", "10.1.2.3/32", "2001:db8::/64"])


@pytest.mark.parametrize("host", ["192.168.0.255", "10.1.2.3", "::ffff:10.1.2.3", "2001:db8::ffff:1%eth0"])
def test_a_client_of_a_listed_network_is_let_in(host: str) -> None:
    assert RANGES.has(host)


@pytest.mark.parametrize("host", ["192.168.1.0", "10.1.2.4", "::1", "2001:db8:0:1::1", "::c0a8:1"])
def test_a_client_of_another_network_is_refused(host: str) -> None:
    assert not RANGES.has(host)


@pytest.mark.parametrize(("network", "host"), [("0.0.0.0/0", "203.0.113.7"), ("::/0", "2001:db8::1")])
def test_a_network_of_everybody_has_its_own_family_only(network: str, host: str) -> None:
    assert SourceRanges([network]).has(host)
    assert not SourceRanges([network]).has("::1" if "." in host else "127.0.0.1")


def test_everybody_is_let_in_when_no_network_is_listed() -> None:
    assert SourceRanges([]).has("203.0.113.7")
