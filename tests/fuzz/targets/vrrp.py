"""An advertisement, as `Port.receive` decodes it and compares it with this node's own."""

from ipaddress import ip_address

from attrs import evolve
from tests.fuzz.cases import Case, make_seed
from tests.support.samples.vrrp import PEER, SECRET, SOURCE, V2, V3

from kubevip_election_vrrp._protocol import advertisement, mismatch
from kubevip_election_vrrp._protocol.advertisement import MULTICAST, Malformed, Packet, decode, encode

PARSERS = (advertisement, mismatch)
WORDS = [*V3.addresses, SECRET.password]
_SOURCE6 = ip_address("fe80::1")
_PEER6 = ip_address("fe80::2")
_OF_IPV6 = evolve(V3, addresses=(ip_address("fe80::75").packed,))
_GOODBYE = evolve(V3, priority=0, is_silenced=True, is_planned=True)
SEEDS = [
    make_seed(encode(it, SOURCE, MULTICAST[4]).payload, options)
    for it in (V2, V3, SECRET, _GOODBYE)
    for options in (0, 0b100000, 0b1000000)
]
SEEDS.append(make_seed(encode(_OF_IPV6, _SOURCE6, MULTICAST[6]).payload, options=1))


def check(case: Case) -> None:
    packet = _make_packet(case)
    ours = _OF_IPV6 if case.has(0) else (V3, V2, SECRET, evolve(V3, checksum="rfc9568"))[case.options >> 5 & 3]
    try:
        theirs = decode(packet, ours.checksum)
    except Malformed:
        return
    assert theirs.interval_seconds > 0
    assert decode(encode(theirs, packet.source, packet.destination), theirs.checksum) == theirs
    if not mismatch.is_foreign(theirs, ours):
        peers = (SOURCE,) if case.has(7) else ()
        difference = mismatch.find_mismatch(packet, theirs, ours, peers)
        assert difference is None or difference.explain("n1").isprintable()


def _make_packet(case: Case) -> Packet:
    """Return the packet. It gets a right checksum of one of the three kinds, or keeps that of the input."""
    source = _SOURCE6 if case.has(0) else SOURCE
    unicast = _PEER6 if case.has(0) else PEER
    destination = unicast if case.has(1) else MULTICAST[source.version]
    packet = Packet(source=source, destination=destination, payload=case.data, hops=254 if case.has(2) else 255)
    kind = (*advertisement._CHECKSUMS, None)[case.options >> 3 & 3]
    if kind is None or len(case.data) < 8:
        return packet
    blank = evolve(packet, payload=case.data[:6] + bytes(2) + case.data[8:])
    checksum = advertisement._compute_checksum(blank, case.data[0] >> 4, kind)
    return evolve(packet, payload=case.data[:6] + checksum.to_bytes(2) + case.data[8:])
