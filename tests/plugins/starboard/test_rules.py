from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network, ip_network
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip_starboard._rules import iptables, nftables
from kubevip_starboard._rules.ranges import intervals_of

CHAIN = iptables.chain_name("default")
POOLS = [("cidr-default", ip_network("192.168.0.200/29")), ("cidr-shop", ip_network("10.1.0.0/16"))]
ACCEPTS = [
    f'-A {CHAIN} -d 192.168.0.200/29 -m comment --comment "kube-vip rule for [cidr-default]" -j ACCEPT',
    f'-A {CHAIN} -d 10.1.0.0/16 -m comment --comment "kube-vip rule for [cidr-shop]" -j ACCEPT',
]
PROXY = '-m comment --comment "kubernetes service portals" -j KUBE-SERVICES'

networks = st.builds(
    lambda address, length: IPv4Network((address, length), strict=False),
    st.integers(0, 0xFFFFFFFF),
    st.sampled_from([8, 12, 24, 29, 30, 31, 32]),
)


@given(st.lists(networks, max_size=8), st.integers(0, 0xFFFFFFFF))
def test_intervals_have_the_addresses_of_the_networks(listed: list[IPv4Network], other: int) -> None:
    found = intervals_of(listed)
    assert all(before[1] + 1 < after[0] for before, after in pairwise(found))
    for number in (other, *(int(it[0]) for it in listed), *(int(it[-1]) for it in listed)):
        is_in = any(IPv4Address(number) in it for it in listed)
        assert any(first <= number <= last for first, last in found) == is_in


def test_interval_up_to_the_last_address_has_no_end() -> None:
    found = nftables.intervals([ip_network("255.255.255.0/24"), ip_network("10.0.0.0/8")])
    ends = [*nftables.ends_of(found[4], 4)]
    assert ends == [(b"\x0a\0\0\0", False), (b"\x0b\0\0\0", True), (b"\xff\xff\xff\0", False)]


def saved(*rules: str, chain: bool = True) -> str:
    """Return the output of iptables-save."""
    chains = [":PREROUTING ACCEPT [0:0]", ":OUTPUT ACCEPT [0:0]", *([f":{CHAIN} - [0:0]"] if chain else [])]
    return "\n".join(["# Generated", "*nat", *chains, *rules, "COMMIT", "# Completed", ""])


def told(text: str) -> list[str]:
    """Return the changes within the transaction."""
    first, declared, *changes, last, end = text.split("\n")
    assert (first, declared, last, end) == ("*nat", f":{CHAIN} - [0:0]", "COMMIT", "")
    return changes


JUMPS = [f"-A PREROUTING -j {CHAIN}", f"-A OUTPUT -j {CHAIN}"]
INSERTS = [f"-I PREROUTING 1 -j {CHAIN}", f"-I OUTPUT 1 -j {CHAIN}"]


@pytest.mark.parametrize(
    ("there", "changes"),
    [
        ([*JUMPS, *ACCEPTS], None),
        ([JUMPS[0], f"-A PREROUTING {PROXY}", JUMPS[1], *ACCEPTS], None),
        ([], [*ACCEPTS, *INSERTS]),
        ([*JUMPS, ACCEPTS[0]], ACCEPTS),
        ([*JUMPS, *ACCEPTS, ACCEPTS[0].replace("29", "28")], ACCEPTS),
        (
            [f"-A PREROUTING {PROXY}", *JUMPS, *ACCEPTS],
            [*ACCEPTS, f"-D PREROUTING -j {CHAIN}", INSERTS[0]],
        ),
        (
            [JUMPS[0], *JUMPS, *ACCEPTS],
            [*ACCEPTS, f"-D PREROUTING -j {CHAIN}", f"-D PREROUTING -j {CHAIN}", INSERTS[0]],
        ),
        (["-A PREROUTING -j KUBEVIP-POOLS-OTHER", *JUMPS, *ACCEPTS], None),
    ],
    ids=[
        "whole",
        "before-kube-proxy",
        "nothing",
        "too-few",
        "too-many",
        "behind-kube-proxy",
        "twice",
        "other-instance",
    ],
)
def test_iptables_are_told_only_what_differs(there: list[str], changes: list[str] | None) -> None:
    text = iptables.restore_text(saved(*there), CHAIN, POOLS)
    assert (told(text) if text else None) == changes


def test_removal_leaves_the_rules_of_others() -> None:
    rules = [*JUMPS, f"-A PREROUTING {PROXY}", "-A PREROUTING -j KUBEVIP-POOLS-OTHER", *ACCEPTS]
    text = iptables.removal_text(saved(*rules), CHAIN)
    assert told(text) == [f"-D PREROUTING -j {CHAIN}", f"-D OUTPUT -j {CHAIN}", f"-X {CHAIN}"]
    assert iptables.removal_text(saved(f"-A PREROUTING {PROXY}", chain=False), CHAIN) == ""
