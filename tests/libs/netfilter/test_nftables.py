from __future__ import annotations

import struct

from hypothesis import given
from hypothesis import strategies as st

from kubevip_netfilter import netlink
from kubevip_netfilter import nftables as nft


def test_attribute_is_padded_and_its_length_is_not() -> None:
    assert netlink.attribute(1, b"abc") == struct.pack("=HH", 7, 1) + b"abc\0"
    assert nft.text(2, "alive") == struct.pack("=HH", 10, 2) + b"alive\0\0\0"
    assert nft.number(3, -4) == struct.pack("=HH", 8, 3) + b"\xff\xff\xff\xfc"
    assert nft.nested(4, netlink.attribute(1, b"abcd")) == struct.pack("=HH", 12, 0x8004) + netlink.attribute(
        1, b"abcd"
    )


def test_batch_numbers_its_messages_and_asks_for_one_answer() -> None:
    changes = [nft.Change(nft.ARP, nft.NEWTABLE, nft.CREATE, b""), nft.Change(nft.INET, nft.DELTABLE, 0, b"")]
    data, last = nft.batch(changes, 40)
    heads: list[tuple[int, int, int, int, int]] = []
    while data:
        length, kind, flags, sequence, port = struct.unpack_from("=IHHII", data)
        heads.append((length, kind, flags, sequence, port))
        data = data[length:]
    assert heads == [
        (20, 0x10, netlink.REQUEST, 40, 0),
        (20, 0x0A00, netlink.REQUEST | nft.CREATE, 41, 0),
        (20, 0x0A02, netlink.REQUEST | netlink.ACK, 42, 0),
        (20, 0x11, netlink.REQUEST, 43, 0),
    ]
    assert last == 42


def test_element_bears_its_key_and_verdict() -> None:
    found = netlink.attributes_of(nft.element(b"\x0a\x00\x00\x05", goto="g7")[4:], 0)
    assert netlink.attributes_of(found[1], 0) == {1: b"\x0a\x00\x00\x05"}
    verdict = netlink.attributes_of(found[2], 0)
    assert netlink.attributes_of(verdict[2], 0) == {1: b"\xff\xff\xff\xfc", 2: b"g7\0"}


def test_reader_tells_answers_apart_by_number() -> None:
    good = struct.pack("=IHHII", 20, 2, 0, 7, 0) + struct.pack("=i", 0)
    bad = struct.pack("=IHHII", 20, 2, 0, 8, 0) + struct.pack("=i", -2)
    assert [(answer.sequence, answer.error) for answer in netlink.messages(good + bad)] == [(7, 0), (8, 2)]


@given(st.binary(max_size=200))
def test_reader_never_raises_for_noise(data: bytes) -> None:
    for answer in netlink.messages(data):
        netlink.attributes_of(answer.body, 4)
