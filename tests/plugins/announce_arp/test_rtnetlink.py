from __future__ import annotations

import struct
from ipaddress import ip_address

from hypothesis import given
from hypothesis import strategies as st
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg

from kubevip_announce_arp._netlink import route as rt
from kubevip_netfilter import netlink
from kubevip_netfilter.devices import AddressEvent, DefaultRoute, Device, default_routes, direct_routes, events
from kubevip_netfilter.netlink import messages, numbered


def decoded(data: bytes) -> ifaddrmsg:
    message = ifaddrmsg(data)
    message.decode()
    return message


def test_ipv4_address_is_encoded_as_a_library_reads_it() -> None:
    data = rt.set_address(ip_address("192.0.2.1"), 7, 32, lifetime_seconds=10, is_new=True)
    message = decoded(numbered([data, data], 8)[len(data) :])
    assert (message["family"], message["prefixlen"], message["index"]) == (2, 32, 7)
    assert message["header"]["type"] == 20
    assert message["header"]["sequence_number"] == 9
    assert message["header"]["flags"] == 0x1 | 0x4 | 0x400 | 0x200  # request, ack, create, exclusive
    assert message.get_attr("IFA_LOCAL") == message.get_attr("IFA_ADDRESS") == "192.0.2.1"
    assert message.get_attr("IFA_LABEL") is None
    assert message.get_attr("IFA_RT_PRIORITY") == 27510
    assert message.get_attr("IFA_PROTO") == 107
    cache = message.get_attr("IFA_CACHEINFO")
    assert (cache["ifa_preferred"], cache["ifa_valid"]) == (0, 10)
    assert message.get_attr("IFA_FLAGS") == 0x200  # no prefix route


def test_ipv6_address_skips_duplicate_detection_and_prefix_route() -> None:
    data = rt.set_address(ip_address("2001:db8::1"), 7, 128, lifetime_seconds=2, is_new=False)
    message = decoded(data)
    assert (message["family"], message["prefixlen"]) == (10, 128)
    assert message["header"]["flags"] == 0x1 | 0x400 | 0x100  # request, create, replace
    assert message.get_attr("IFA_FLAGS") == 0x02 | 0x200
    assert message.get_attr("IFA_LABEL") is None


def test_deletion_names_the_host_address_and_nothing_else() -> None:
    message = decoded(rt.delete_address(ip_address("192.0.2.1"), 7, 32))
    assert message["header"]["type"] == 21
    assert message["prefixlen"] == 32
    assert [(slot[0], slot[1]) for slot in message["attrs"]] == [
        ("IFA_LOCAL", "192.0.2.1"),
        ("IFA_ADDRESS", "192.0.2.1"),
    ]


def test_virtual_ip_is_recognized_without_a_protocol_number() -> None:
    """Linux before 5.18 does not keep IFA_PROTO."""
    (entry,) = events(rt.set_address(ip_address("192.0.2.1"), 7, 24, lifetime_seconds=10, is_new=True))
    assert not entry._replace(protocol=0).has_own_subnet
    assert entry._replace(protocol=0, metric=1024).has_own_subnet  # from DHCP


def test_reader_finds_the_address_in_an_event() -> None:
    data = rt.set_address(ip_address("2001:db8::1"), 7, 128, lifetime_seconds=2, is_new=True)
    gone = rt.delete_address(ip_address("192.0.2.1"), 3, 32)
    assert list(events(data + gone)) == [
        AddressEvent(7, ip_address("2001:db8::1"), 128, False, False, 107, 27510),
        AddressEvent(3, ip_address("192.0.2.1"), 32, True, False, 0),
    ]


def link(family: int = 0, kind: bytes = b"", more: bytes = b"") -> bytes:
    def attribute(number: int, data: bytes) -> bytes:
        return struct.pack("=HH", 4 + len(data), number) + data + bytes(-len(data) % 4)

    body = struct.pack("=BBHiII", family, 0, 1, 4, 0x11043, 0) + attribute(3, b"e0\0")
    body += attribute(1, bytes.fromhex("020000000001")) + attribute(10, struct.pack("=I", 9))
    body += (attribute(18, attribute(1, kind)) if kind else b"") + more
    return struct.pack("=IHHII", 16 + len(body), 16, 0, 0, 0) + body


def test_link_is_read_with_its_master_and_kind() -> None:
    expected = Device(4, "e0", 0x11043, 1, bytes.fromhex("020000000001"), 9, "bond", False)
    assert list(events(link(kind=b"bond\0"))) == [expected]


def test_link_is_read_with_its_other_names() -> None:
    names = netlink.attribute(53, b"enp3s0\0") + netlink.attribute(53, b"lan\0")
    (event,) = events(link(more=netlink.attribute(52 | 0x8000, names)))
    assert isinstance(event, Device)
    assert event.other_names == ("enp3s0", "lan")


def test_reader_ignores_what_a_bridge_says_of_its_port() -> None:
    assert list(events(link(family=7))) == []


def route(*attributes: tuple[int, bytes], prefix_length: int = 0, table: int = 254, kind: int = 1) -> bytes:
    body = struct.pack("=BBBBBBBBI", 2, prefix_length, 0, 0, table, 3, 0, kind, 0)
    for number, data in attributes:
        body += struct.pack("=HH", 4 + len(data), number) + data
    return struct.pack("=IHHII", 16 + len(body), 24, 2, 1, 0) + body


def number(value: int) -> bytes:
    return struct.pack("=I", value)


def test_reader_finds_default_routes_of_the_main_table() -> None:
    two_paths = struct.pack("=HBBi", 8, 0, 0, 5) + struct.pack("=HBBi", 8, 0, 0, 6)
    listed = (
        route((4, number(7)), (6, number(100))),
        route((4, number(7)), prefix_length=24),
        route((4, number(7)), table=255),
        route((4, number(7)), (15, number(1000)), table=0),  # a table whose number the header has no room for
        route((4, number(7)), kind=7),  # unreachable
        route((6, number(5))),
        route((9, two_paths), (15, number(254))),
    )
    assert list(default_routes(messages(b"".join(listed)))) == [DefaultRoute(100, 7), DefaultRoute(0, 5)]


@given(st.binary(max_size=200))
def test_reader_never_raises_for_noise(data: bytes) -> None:
    list(events(data))
    list(default_routes(messages(data)))
    list(default_routes(messages(route()[:16] + data)))
    list(direct_routes(messages(route((1, data[:4]), (4, number(7)), prefix_length=len(data)))))
    [answer.error for answer in messages(data)]


@given(st.data())
def test_reader_never_raises_for_a_damaged_message(data: st.DataObject) -> None:
    whole = bytearray(rt.set_address(ip_address("192.0.2.1"), 7, 32, lifetime_seconds=2, is_new=True) + link())
    for _ in range(data.draw(st.integers(0, 4))):
        whole[data.draw(st.integers(0, len(whole) - 1))] = data.draw(st.integers(0, 255))
    list(events(bytes(whole[: data.draw(st.integers(0, len(whole)))])))
