"""Reports to the core whether each prepared address could be raised now: its device may lose its link, or go."""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import contextmanager
from typing import TYPE_CHECKING

from anyio import Event, sleep

from kubevip import Health, Latest, Level, in_turns
from kubevip.errors import AnnounceError
from kubevip_announce_arp._sizes import PER_TURN
from kubevip_netfilter.devices import AddressEvent

if TYPE_CHECKING:
    from collections.abc import Generator

    from kubevip import VirtualIP
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")

#: The pause between an event of the kernel and the check of the devices. A link that is back by then is not reported.
SETTLE_SECONDS = 0.5


class StandbyWatch:
    """Watches the devices of the prepared addresses. In the event-loop thread only."""

    def __init__(self, devices: Devices) -> None:
        self._devices = devices
        self._watched: dict[Latest[Health], tuple[VirtualIP, Device]] = {}  # each with the device that it last had
        self._indexes: set[int] = set()
        self._has_trouble = False  # then any device may be the one that comes back
        self._changed = Event()

    @contextmanager
    def watching(self, vip: VirtualIP, device: Device) -> Generator[Latest[Health]]:
        """Yield a health that says, while the body runs, whether `vip` could be raised."""
        standby_health = Latest(Health())
        self._watched[standby_health] = vip, device
        self._indexes.add(device.ifindex)
        if (now := self._devices.device(device.ifindex)) is None or now.trouble:
            self._changed.set()
        try:
            yield standby_health
        finally:
            del self._watched[standby_health]

    def working(self, group: str) -> list[tuple[VirtualIP, Device]]:
        """Return the addresses of a group whose devices work, each with its device."""
        return [
            it
            for standby_health, it in self._watched.items()
            if it[0].group == group and not standby_health.value.reason
        ]

    def on_event(self, event: AddressEvent | Device | None) -> None:
        """Check the devices soon if an event may matter: on a node of Kubernetes devices come and go all the time."""
        if isinstance(event, AddressEvent) and event.is_host_address:
            return
        if event is None or self._has_trouble or event.ifindex in self._indexes:
            self._changed.set()

    async def run(self) -> None:
        """Keep the health of the addresses up to date, until cancelled."""
        while True:
            await self._changed.wait()
            await sleep(SETTLE_SECONDS)
            self._changed, self._has_trouble = Event(), True
            troubles, changes = 0, Counter[bool]()
            example = ""
            async for standby_health in in_turns(tuple(self._watched), PER_TURN):
                trouble = await self._find_trouble(standby_health)
                troubles += bool(trouble)
                if trouble != standby_health.value.reason:
                    changes[bool(trouble)] += 1
                    example = example or trouble
                    standby_health.set(Health(level=Level.FAILED, reason=trouble) if trouble else Health())
            self._has_trouble = troubles > 0
            if changes[True]:
                _logger.warning("this node cannot hold %d of its addresses: %s", troubles, example)
            elif changes[False]:
                _logger.info("this node can hold %d of its addresses again", changes[False])

    async def _find_trouble(self, standby_health: Latest[Health]) -> str:
        if standby_health not in self._watched:
            return ""
        vip, before = self._watched[standby_health]
        try:
            device = await self._devices.find(vip)
        except AnnounceError as error:
            return str(error)
        is_other = device.ifindex != before.ifindex and device.name != before.name and vip.interface == "auto"
        if is_other and not self._devices.machine().has_subnet_for(vip.address, device.name):  # the default route's
            return f"{before.name} is gone, or has lost the subnet of {vip.address}"
        if standby_health in self._watched:
            self._watched[standby_health] = vip, device
            self._indexes.add(device.ifindex)
        return device.trouble
