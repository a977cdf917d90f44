"""The lab tells the frames that harm a network from those that a node may send at any rate."""

from ipaddress import ip_address

import pytest

from kubevip_announce_arp._arp.marks import HERE
from kubevip_lab._chaos.arp_inspection import ArpInspection
from kubevip_netfilter import frames

VIP, FIRST, SECOND = map(ip_address, ("10.77.0.100", "10.77.0.11", "10.77.0.12"))
FIRST_MAC, SECOND_MAC = b"\2\0\0\0\0\1", b"\2\0\0\0\0\2"


def inspect(request, rate):
    """n1 sends a request for ten seconds, and n2 replies if it is asked."""
    inspection = ArpInspection([VIP])
    question = frames.read_question(request.removesuffix(HERE))
    for number in range(10 * rate):
        inspection.inspect("n1", request, number / rate)
        if question is not None:
            inspection.inspect("n2", frames.answer(question, SECOND_MAC, is_router=False), number / rate)
    return set(inspection.violations), bool(inspection.find_restless(10))


@pytest.mark.parametrize("address", ["10.77.0.12", "192.0.0.8", "fd00::2", "fe80::2"])
def test_probe_for_another_address_is_a_violation(address):
    assert inspect(frames.probe(ip_address(address), FIRST_MAC), 1) == ({"n1"}, False)


def test_requests_of_the_checks_count_with_their_replies():
    for request in (
        frames.probe(VIP, FIRST_MAC, mark=HERE),
        frames.arp_request(VIP, FIRST_MAC, FIRST),
        SECOND_MAC + frames.arp_request(SECOND, FIRST_MAC, FIRST)[6:],
    ):
        assert [inspect(request, rate) for rate in (4, 6, 11)] == [(set(), False), (set(), True), ({"n1", "n2"}, True)]


def test_announcements_and_conflict_probes_do_not_count():
    for request in (
        *frames.announcement(VIP, FIRST_MAC, is_router=False),
        frames.probe(VIP, FIRST_MAC),
        frames.probe(ip_address("fe80::ff:fe00:1"), FIRST_MAC),
        frames.arp_request(SECOND, FIRST_MAC, FIRST),
    ):
        assert inspect(request, 20) == (set(), False)
