from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.inet6 import (
    ICMPv6ND_NA,
    ICMPv6ND_NS,
    ICMPv6NDOptDstLLAddr,
    ICMPv6NDOptSrcLLAddr,
    ICMPv6NDOptUnknown,
    IPv6,
)
from scapy.layers.l2 import ARP, Ether
from tests.support.samples.arp_and_ndp import A4, A6, MAC, RIVAL

from kubevip_netfilter.frames import (
    MARK_BYTES,
    MARK_OFFSETS,
    Claim,
    announcement,
    answer,
    mark_of,
    probe,
    read_claim,
    read_question,
)

if TYPE_CHECKING:
    from kubevip import IPAddress

MACS = st.binary(min_size=6, max_size=6)


def arp(**fields: Any) -> bytes:
    return bytes(Ether(src=RIVAL.hex(":"), dst="ff:ff:ff:ff:ff:ff") / ARP(**{"hwsrc": RIVAL.hex(":"), **fields}))


def ndp(body: object, *, source: str = "fe80::1", hops: int = 255) -> bytes:
    return bytes(Ether(src=RIVAL.hex(":"), dst="33:33:00:00:00:01") / IPv6(src=source, dst="ff02::1", hlim=hops) / body)


@given(MACS)
def test_gratuitous_arp_has_both_forms(mac: bytes) -> None:
    text = mac.hex(":")
    common: dict[str, Any] = {"hwsrc": text, "psrc": str(A4), "pdst": str(A4)}
    ether = Ether(src=text, dst="ff:ff:ff:ff:ff:ff")
    assert announcement(A4, mac, is_router=False) == (
        bytes(ether / ARP(op=1, hwdst="00:00:00:00:00:00", **common)),
        bytes(ether / ARP(op=2, hwdst=text, **common)),
    )


@pytest.mark.computing
@given(MACS, st.ip_addresses(v=6), st.booleans())
def test_advertisement_equals_what_a_protocol_library_builds(mac: bytes, address: object, is_router: bool) -> None:
    text = mac.hex(":")
    expected = (
        Ether(src=text, dst="33:33:00:00:00:01")
        / IPv6(src=str(address), dst="ff02::1", hlim=255)
        / ICMPv6ND_NA(tgt=str(address), R=int(is_router), S=0, O=1)
        / ICMPv6NDOptDstLLAddr(lladdr=text)
    )
    frames = announcement(address, mac, is_router=is_router)
    assert frames == (bytes(expected),)


def test_probe_names_no_sender() -> None:
    expected = Ether(src=MAC.hex(":"), dst="ff:ff:ff:ff:ff:ff") / ARP(
        op=1, hwsrc=MAC.hex(":"), psrc="0.0.0.0", hwdst="00:00:00:00:00:00", pdst=str(A4)
    )
    assert probe(A4, MAC) == bytes(expected)


def test_solicitation_goes_to_the_solicited_node_group() -> None:
    expected = (
        Ether(src=MAC.hex(":"), dst="33:33:ff:77:ab:cd")
        / IPv6(src="::", dst="ff02::1:ff77:abcd", hlim=255)
        / ICMPv6ND_NS(tgt=str(A6))
    )
    assert probe(A6, MAC) == bytes(expected)


@pytest.mark.parametrize(
    ("frame", "claim"),
    [
        (arp(op=1, psrc=str(A4), pdst=str(A4)), Claim(A4, RIVAL, False)),
        (arp(op=2, psrc=str(A4), pdst="192.0.2.1"), Claim(A4, RIVAL, False)),
        (arp(op=1, psrc=str(A4), pdst="192.0.2.1"), Claim(A4, RIVAL, False)),
        (arp(op=1, psrc="0.0.0.0", pdst=str(A4)), Claim(A4, RIVAL, True)),
        (arp(op=2, psrc="0.0.0.0", pdst=str(A4)), None),
        (arp(op=1, psrc="0.0.0.0", pdst="0.0.0.0"), None),
        (arp(op=3, psrc=str(A4), pdst=str(A4)), None),
        (arp(op=1, psrc=str(A4), pdst=str(A4), hwtype=6), None),
        (arp(op=1, psrc=str(A4), pdst=str(A4), hwlen=8), None),
        (arp(op=1, psrc=str(A4), pdst=str(A4), ptype=0x86DD), None),
        (ndp(ICMPv6ND_NA(tgt=str(A6)) / ICMPv6NDOptDstLLAddr(lladdr=MAC.hex(":"))), Claim(A6, MAC, False)),
        (ndp(ICMPv6ND_NA(tgt=str(A6))), Claim(A6, RIVAL, False)),
        (ndp(ICMPv6ND_NA(tgt=str(A6)), hops=64), None),
        (ndp(ICMPv6ND_NA(tgt=str(A6), code=1)), None),
        (ndp(ICMPv6ND_NA(tgt="ff02::1")), None),
        (ndp(ICMPv6ND_NS(tgt=str(A6)), source="::"), Claim(A6, RIVAL, True)),
        (
            ndp(ICMPv6ND_NS(tgt="2001:db8::1") / ICMPv6NDOptSrcLLAddr(lladdr=MAC.hex(":")), source=str(A6)),
            Claim(A6, MAC, False),
        ),
        (b"", None),
        (b"\0" * 60, None),
    ],
)
def test_reader_finds_claims_in_well_formed_frames_only(frame: bytes, claim: Claim | None) -> None:
    assert read_claim(frame) == claim


@given(st.binary(max_size=300))
def test_reader_never_raises_for_noise(frame: bytes) -> None:
    read_claim(frame)


@given(st.sampled_from([b"\x08\x06", b"\x86\xdd"]), st.binary(max_size=300))
def test_reader_never_raises_for_noise_of_the_right_type(ethertype: bytes, rest: bytes) -> None:
    read_claim(bytes(12) + ethertype + rest)


@given(st.integers(0, 200), st.integers(0, 255), st.data())
def test_reader_never_raises_for_a_damaged_advertisement(position: int, value: int, data: st.DataObject) -> None:
    frame = bytearray(ndp(ICMPv6ND_NA(tgt=str(A6)) / ICMPv6NDOptDstLLAddr(lladdr=MAC.hex(":"))))
    frame[position % len(frame)] = value
    read_claim(bytes(frame[: data.draw(st.integers(0, len(frame)))]))


GROUP, MEMBER = mark_of("default", "api"), mark_of("default", "api", "n1")


def test_marks_of_groups_instances_and_members_differ() -> None:
    marks = {GROUP, MEMBER, mark_of("default", "web"), mark_of("svc", "api"), mark_of("default", "api", "n2")}
    assert len(marks) == 5
    assert {len(mark) for mark in marks} == {MARK_BYTES}


def test_arp_announcement_bears_all_marks_behind_the_packet() -> None:
    plain = announcement(A4, MAC, is_router=False)
    marked = announcement(A4, MAC, is_router=False, marks=(GROUP, MEMBER))
    assert marked == tuple(frame + GROUP + MEMBER for frame in plain)
    assert {read_claim(frame) for frame in marked} == {Claim(A4, MAC, False, (GROUP, MEMBER))}
    assert [frame.index(GROUP) for frame in marked] == [*MARK_OFFSETS[0x0806]] * 2
    assert {read_claim(frame.ljust(60, b"\0")) for frame in plain} == {Claim(A4, MAC, False)}


def test_advertisement_bears_the_last_mark_inside_the_packet() -> None:
    (plain,) = announcement(A6, MAC, is_router=False)
    behind, inside = announcement(A6, MAC, is_router=False, marks=(GROUP, MEMBER))
    assert behind == plain + GROUP + MEMBER
    assert (behind.index(GROUP), inside.index(MEMBER)) == MARK_OFFSETS[0x86DD]
    assert read_claim(inside) == Claim(A6, MAC, False, (MEMBER,))
    assert read_claim(inside + GROUP) == read_claim(inside)
    expected = (
        Ether(src=MAC.hex(":"), dst="33:33:00:00:00:01")
        / IPv6(src=str(A6), dst="ff02::1", hlim=255)
        / ICMPv6ND_NA(tgt=str(A6), R=0, S=0, O=1)
        / ICMPv6NDOptDstLLAddr(lladdr=MAC.hex(":"))  # first: some small stacks look at no other option
        / ICMPv6NDOptUnknown(type=253, len=3, data=MEMBER + bytes(6))
    )
    assert inside == bytes(expected)


@pytest.mark.parametrize("address", [A4, A6])
def test_probe_bears_its_mark(address: IPAddress) -> None:
    frame = probe(address, MAC, mark=MEMBER)
    assert read_claim(frame) == Claim(address, MAC, True, (MEMBER,))
    assert frame == bytes(Ether(frame)) or address.version == 4  # its checksum is right


def test_arp_answer_goes_to_the_asker() -> None:
    question = read_question(arp(psrc="192.0.2.1", pdst=str(A4)))
    reply = ARP(op=2, hwsrc=MAC.hex(":"), psrc=str(A4), hwdst=RIVAL.hex(":"), pdst="192.0.2.1")
    assert answer(question, MAC, is_router=False) == bytes(Ether(src=MAC.hex(":"), dst=RIVAL.hex(":")) / reply)


def test_ndp_answer_is_solicited_and_goes_to_the_asker() -> None:
    ethernet = Ether(src=RIVAL.hex(":"), dst="33:33:ff:77:ab:cd")
    question = read_question(bytes(ethernet / IPv6(src="fe80::1", dst="ff02::1:ff77:abcd") / ICMPv6ND_NS(tgt=str(A6))))
    reply = IPv6(src=str(A6), dst="fe80::1") / ICMPv6ND_NA(tgt=str(A6), R=1, S=1, O=1)
    reply /= ICMPv6NDOptDstLLAddr(lladdr=MAC.hex(":"))
    assert answer(question, MAC, is_router=True) == bytes(Ether(src=MAC.hex(":"), dst=RIVAL.hex(":")) / reply)


@pytest.mark.parametrize("address", [A4, A6])
def test_announcements_and_marked_probes_ask_nothing(address: IPAddress) -> None:
    frames = (*announcement(address, RIVAL, is_router=False), probe(address, RIVAL, mark=mark_of("a", "b")))
    assert [read_question(it) for it in frames] == [None] * len(frames)
    assert read_question(probe(address, RIVAL)).address == address


@given(st.sampled_from([probe(A4, RIVAL), probe(A6, RIVAL)]), st.integers(0, 80), st.binary(max_size=8))
def test_any_question_that_is_read_can_be_answered(frame: bytes, at: int, junk: bytes) -> None:
    for broken in (frame[:at] + junk, frame[:at] + junk + frame[at + len(junk) :]):
        if (question := read_question(broken)) is not None:
            assert read_claim(answer(question, MAC, is_router=False)).hardware_address == MAC
