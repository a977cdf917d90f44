from __future__ import annotations

import socket
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

import pytest
from anyio import create_task_group
from tests.support.waiting import until

from kubevip_announce_arp._arp.packet_socket import claims_filter, every_claim_filter
from kubevip_announce_arp._arp.segment import Segment
from kubevip_netfilter.devices import Device
from kubevip_netfilter.frames import ETHERTYPE_ARP

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator

    from kubevip import IPAddress
    from kubevip_announce_arp._arp.packet_socket import Instruction

pytestmark = pytest.mark.anyio

ADDRESS, OTHER = IPv4Address("192.0.2.7"), IPv4Address("192.0.2.8")


class Kernel:
    """Packet sockets that only keep their filter; `refuses` has it take no other one."""

    def __init__(self) -> None:
        self.filters: list[tuple[Instruction, ...]] = []
        self.refuses = False
        self._others: list[socket.socket] = []

    def open(
        self, device: str, ethertype: int, addresses: Collection[IPAddress], *, with_marked: bool
    ) -> socket.socket:
        opened, other = socket.socketpair()
        self._others.append(other)
        return opened

    def close(self) -> None:
        for other in self._others:
            other.close()

    def attach(self, opened: socket.socket, program: Iterable[Instruction]) -> None:
        if self.refuses:
            raise OSError(12, "Cannot allocate memory")
        self.filters.append(tuple(program))


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Iterator[Kernel]:
    kernel = Kernel()
    monkeypatch.setattr("kubevip_announce_arp._arp.segment.open_packet_socket", kernel.open)
    monkeypatch.setattr("kubevip_announce_arp._arp.segment.attach", kernel.attach)
    yield kernel
    kernel.close()


@pytest.fixture
async def segment(kernel: Kernel) -> AsyncIterator[Segment]:
    def keep_open(fd: int) -> Callable[[], None]:
        return lambda: None

    segment = Segment(Device(ifindex=2, name="e0"), 100.0, lambda claim: None, keep_open)
    segment.open()
    async with create_task_group() as tg:
        tg.start_soon(segment.run)
        yield segment
        segment.close()


def arp(*addresses: IPv4Address) -> tuple[Instruction, ...]:
    return claims_filter(ETHERTYPE_ARP, addresses)


async def test_takeover_of_a_prepared_address_needs_no_new_filter(kernel: Kernel, segment: Segment) -> None:
    segment.watch(ADDRESS)  # prepared
    kernel.filters.clear()

    segment.watch(ADDRESS)  # taken over
    segment.unwatch(ADDRESS)  # given away

    assert kernel.filters == []


async def test_segment_watches_until_the_last_watcher_leaves(kernel: Kernel, segment: Segment) -> None:
    segment.watch(ADDRESS)
    segment.watch(OTHER)
    segment.watch(OTHER)
    segment.unwatch(OTHER)
    assert kernel.filters == [arp(ADDRESS), arp(ADDRESS, OTHER)]

    segment.unwatch(OTHER)
    assert kernel.filters[2:] == [arp(ADDRESS)]


async def test_segment_asks_again_when_the_kernel_refused_a_filter(kernel: Kernel, segment: Segment) -> None:
    kernel.refuses = True
    with pytest.raises(OSError, match="Cannot allocate memory"):
        segment.watch(ADDRESS)
    kernel.refuses = False

    segment.watch(ADDRESS)

    assert kernel.filters == [arp(ADDRESS)]


async def test_segment_has_a_filter_for_each_family(kernel: Kernel, segment: Segment) -> None:
    segment.watch(ADDRESS)
    segment.watch(IPv6Address("2001:db8::7"))

    assert len(kernel.filters) == 2
    assert kernel.filters[1] != arp(ADDRESS)


async def test_segment_narrows_its_filter_when_no_more_addresses_come(kernel: Kernel, segment: Segment) -> None:
    crowd = [IPv4Address("198.51.100.0") + number for number in range(200)]
    for address in crowd[:64]:
        segment.watch(address)
    kernel.filters.clear()

    for address in crowd[64:]:
        segment.watch(address)
    assert kernel.filters == [every_claim_filter(ETHERTYPE_ARP)]

    await until(lambda: len(kernel.filters) >= 2)
    assert kernel.filters[1:] == [arp(*crowd)]


async def test_segment_makes_one_filter_when_many_addresses_leave(kernel: Kernel, segment: Segment) -> None:
    crowd = [IPv4Address("198.51.100.0") + number for number in range(200)]
    for address in crowd:
        segment.watch(address)
    kernel.filters.clear()

    for address in crowd[64:]:
        segment.unwatch(address)

    assert kernel.filters == [arp(*crowd[:64])]
