"""The record that is written before addresses are put up: an instance recognizes its leftovers by it."""

from __future__ import annotations

from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import pytest
from anyio import Event, create_task_group, fail_after

from kubevip import VirtualIP
from kubevip.testing import make_host
from kubevip_announce_arp._address.announcer import AddressAnnouncer
from kubevip_announce_arp._address.assigning import owned
from kubevip_announce_arp._address.assigning.owned import OwnedAddresses
from kubevip_announce_arp._address.assigning.reconciler import AddressReconciler
from kubevip_announce_arp._address.assigning.records import Ownership, read_owned, write_owned
from kubevip_announce_arp._address.local_conflicts import OtherInstances
from kubevip_netfilter.devices import Device

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable
    from pathlib import Path

    from kubevip_announce_arp._address.assigning.kernel import Kernel
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import AddressEvent

pytestmark = pytest.mark.anyio

COUNT = 20


class OneDevice:
    def with_hardware_address(self, hardware_address: bytes) -> str:
        return ""

    async def find(self, vip: VirtualIP) -> Device:
        return Device(ifindex=2, name="e0")

    def device(self, index: int) -> Device:
        return Device(ifindex=2, name="e0")

    def where(self, address: object) -> tuple[AddressEvent, ...]:
        return ()


@asynccontextmanager
async def announcer(state_dir: Path) -> AsyncGenerator[AddressAnnouncer]:
    host = make_host(state_dir)
    devices = cast("Devices", OneDevice())
    reconciler = AddressReconciler(
        devices=devices,
        kernel=cast("Kernel", SimpleNamespace(prepare=lambda place: None)),  # nothing is put up
        owned_addresses=OwnedAddresses(host, ""),
        table="",
        unfenced="not needed here",
        renew_seconds=1.0,
    )
    address = AddressAnnouncer(
        host=host,
        devices=devices,
        reconciler=reconciler,
        conflict_probe=None,
        find_instances=lambda addresses: OtherInstances(frozenset(), {}),
    )
    async with create_task_group() as tg:  # all of `run` that needs no kernel
        tg.start_soon(address._local_conflicts.run)
        tg.start_soon(address._owned_addresses.run)
        yield address
        tg.cancel_scope.cancel()


def vip(number: int) -> VirtualIP:
    return VirtualIP(name=f"v{number}", address=IPv4Address("192.0.2.0") + number, group=f"g{number}", interface="e0")


class Writes:
    """Counts how often the record was written."""

    def __init__(self) -> None:
        self.count = 0

    def __call__(self, directory: Path, owned: Iterable[Ownership]) -> None:
        self.count += 1
        write_owned(directory, owned)


async def test_addresses_prepared_at_once_are_recorded_in_few_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writes = Writes()
    monkeypatch.setattr(owned, "write_owned", writes)
    done, prepared = Event(), list[int]()

    async def prepare(number: int) -> None:
        async with address.prepare(vip(number)):
            prepared.append(number)
            if len(prepared) == COUNT:
                done.set()
            await done.wait()

    with fail_after(10):
        async with announcer(tmp_path) as address, create_task_group() as tg:
            for number in range(COUNT):
                tg.start_soon(prepare, number)

    assert writes.count < COUNT / 4  # one for the first, and one for all that waited meanwhile, whenever that is
    assert read_owned(tmp_path) == {Ownership(str(vip(number).address), "e0") for number in range(COUNT)}


async def test_address_is_prepared_although_the_disk_refuses_it(tmp_path: Path, caplog) -> None:
    directory = tmp_path / "state"

    async with announcer(directory) as address:
        async with address.prepare(vip(1)):
            assert "cannot be written: No such file" in caplog.text
        directory.mkdir()
        async with address.prepare(vip(2)):
            pass

    assert read_owned(directory) == {Ownership(str(vip(number).address), "e0") for number in (1, 2)}
