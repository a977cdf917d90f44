"""When the lifetimes of addresses are renewed: never many at once behind a fence, and never too late."""

from __future__ import annotations

import math
from ipaddress import ip_address

import pytest
from attrs import define

from kubevip import VirtualIP
from kubevip_announce_arp._address.assigning.held import Lifetimes
from kubevip_announce_arp._sizes import IPV6_RENEWED_AT_ONCE, RENEWED_AT_ONCE

IPV4 = VirtualIP(name="v4", address=ip_address("192.0.2.1"), group="web")
IPV6 = VirtualIP(name="v6", address=ip_address("2001:db8::1"), group="web")


@define(eq=False)
class Address:
    ends_at: float
    problem: str = ""
    vip: VirtualIP = IPV4


@pytest.mark.parametrize("vips", [[IPV4], [IPV6], [IPV4, IPV6]], ids=["IPv4", "IPv6", "both"])
@pytest.mark.parametrize("count", [1, 150, 3000])
@pytest.mark.parametrize(("lifetime", "renew"), [(10, 3), (2, 1)])
def test_no_address_runs_out_although_few_are_renewed(count, lifetime, renew, vips):
    held = [Address(lifetime, vip=vips[number % len(vips)]) for number in range(count)]
    lifetimes = Lifetimes(renew, lambda address: address.ends_at)
    assert lifetimes.take_due(0.0, []) == []  # they just missed a round
    while (now := lifetimes.due_at) < 40 * lifetime:
        assert min(address.ends_at for address in held) > now
        part = lifetimes.take_due(now, held)
        assert 0 < len(part) <= RENEWED_AT_ONCE
        assert sum(address.vip is IPV6 for address in part) <= IPV6_RENEWED_AT_ONCE
        for address in part:
            address.ends_at = now + lifetime * math.ceil(count / RENEWED_AT_ONCE)


def test_all_that_are_up_are_renewed_without_a_fence():
    up = [Address(2) for _ in range(1000)]
    lifetimes = Lifetimes(0.5, None)
    assert lifetimes.take_due(1.0, [Address(2, "not up yet"), *up]) == up
    assert (lifetimes.take_due(1.4, up), lifetimes.due_at) == ([], 1.5)
