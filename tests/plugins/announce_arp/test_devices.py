from __future__ import annotations

import socket
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

import pytest
from anyio import Event, create_task_group, fail_after

from kubevip_announce_arp._netlink import devices
from kubevip_announce_arp._netlink.devices import Devices
from kubevip_netfilter.devices import AddressEvent
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Generator

    from kubevip_netfilter.devices import Device

pytestmark = pytest.mark.anyio

INDEX, BASE = 2, IPv4Address("192.0.2.0")
GONE = 128


class EventSocket(socket.socket):
    discard_waiting = NetlinkSocket.discard_waiting


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Generator[socket.socket]:
    """Speaks to the devices: a message of one byte is that address, plus GONE where it went."""

    def events(data: bytes) -> list[AddressEvent]:
        return [
            AddressEvent(
                ifindex=INDEX,
                address=BASE + data[0] % GONE,
                prefix_length=32,
                is_gone=data[0] >= GONE,
                is_permanent=False,
                protocol=0,
            )
        ]

    speaks, hears = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    rings, bell = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    hears, bell = (EventSocket(fileno=it.detach()) for it in (hears, bell))
    monkeypatch.setattr(devices, "open_event_socket", lambda links=0: bell if links else hears)
    monkeypatch.setattr(devices, "read_devices", lambda: ((), ()))
    monkeypatch.setattr(devices, "events", events)
    with speaks, hears, rings, bell:
        yield speaks


async def test_devices_apply_all_events_before_listeners_run(kernel: socket.socket) -> None:
    devices, heard = Devices(), list[tuple[bool, bool]]()
    done = Event()

    def hear(event: AddressEvent | Device | None) -> None:
        assert isinstance(event, AddressEvent)
        heard.append((event.is_gone, devices.has(INDEX, event.address)))
        if len(heard) == 3:
            done.set()

    await devices.open()
    devices.listen(hear)
    for byte in (7, GONE + 7, 7):
        kernel.send(bytes((byte,)))
    with fail_after(5):
        async with create_task_group() as tg:
            tg.start_soon(devices.run)
            await done.wait()
            tg.cancel_scope.cancel()

    assert heard == [(False, True), (True, True), (False, True)]
