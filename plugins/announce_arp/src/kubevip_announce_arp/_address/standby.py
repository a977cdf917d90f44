"""Watches whether this node could assign each of its virtual IPs now, because an interface may fail or vanish.

The announcer "address" (`announcer.py`) gives the result to kubevip's core as a `Health` for each address. The core
computes the node's fitness from it: the number by which the election prefers one node to another.

With `interface: auto`, an address follows its subnet to another interface. While no interface has that subnet, the
address's clients are probably not this node's neighbours. So any node that has the subnet is fitter.
"""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import contextmanager
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, sleep

from kubevip import Health, Latest, Level, in_turns
from kubevip.errors import AnnounceError
from kubevip_announce_arp._sizes import CHUNK_SIZE
from kubevip_netfilter.devices import AddressEvent

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from kubevip import VirtualIP
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")

#: The delay from a kernel event to the check. It is shorter than the time after which a holder steps down.
SETTLE_SECONDS = 0.05

#: The pause after a check, for machines whose interfaces come and go all the time.
REST_SECONDS = 0.45


class StandbyWatch:
    """Watches the interfaces of the prepared addresses. In the event-loop thread only.

    :param on_new_device: called with an address and its interface, when that interface was created again.
    """

    def __init__(self, devices: Devices, on_new_device: Callable[[VirtualIP, Device], None]) -> None:
        self._devices = devices
        self._on_new_device = on_new_device
        self._watched: dict[Latest[Health], tuple[VirtualIP, Device]] = {}  # each with the interface that it last had
        self._restarts: dict[Latest[Health], CancelScope] = {}  # cancels the body of `watching`
        self._indexes: set[int] = set()  # of the interfaces whose events matter
        self._has_problem = False  # while True, every interface matters, because any may be the one that comes back
        self._changed = Event()

    @contextmanager
    def watching(self, vip: VirtualIP, device: Device) -> Generator[Latest[Health]]:
        """Yield a health value that says, while the body runs, whether `vip` could be assigned.

        :raises AnnounceError: when it belongs on another interface now, and has to be prepared again.
        """
        standby_health = Latest(self._evaluate_subnet(vip, device))
        self._has_problem |= standby_health.value != Health()
        self._watched[standby_health] = vip, device
        self._indexes.add(device.ifindex)
        current = self._devices.device(device.ifindex)
        if current is None or current.trouble:
            self._changed.set()
        try:
            with CancelScope() as restart:
                self._restarts[standby_health] = restart
                yield standby_health
        finally:
            del self._watched[standby_health], self._restarts[standby_health]
        if restart.cancelled_caught:
            raise AnnounceError(
                f"virtual IP {vip.name}: it leaves {device.name} for the interface that has its subnet now"
            )

    def on_event(self, event: AddressEvent | Device | None) -> None:
        """Schedule a check if an event may matter. Most do not: a Kubernetes node adds and removes many interfaces."""
        if isinstance(event, AddressEvent) and not event.has_own_subnet:
            return
        may_be_better = isinstance(event, AddressEvent) and not event.address.is_link_local  # for `interface: auto`
        if event is None or self._has_problem or may_be_better or event.ifindex in self._indexes:
            self._changed.set()

    async def run(self) -> None:
        """Keep the health of the addresses up to date, until cancelled."""
        while True:
            await self._changed.wait()
            await sleep(SETTLE_SECONDS)
            self._changed = Event()
            self._has_problem = True
            problems = 0
            changes = Counter[bool]()  # True: how many got a new problem; False: how many recovered
            is_any_unhealthy = False
            example = ""
            async for standby_health in in_turns(tuple(self._watched), CHUNK_SIZE):
                problem = await self._find_problem(standby_health)
                problems += bool(problem)
                if problem != standby_health.value.reason:
                    changes[bool(problem)] += 1
                    example = example or problem
                if standby_health in self._watched:
                    failure = Health(level=Level.FAILED, reason=problem)
                    health = failure if problem else self._evaluate_subnet(*self._watched[standby_health])
                    is_any_unhealthy |= health != Health()
                    if health != standby_health.value:
                        standby_health.set(health)
            self._has_problem = is_any_unhealthy
            if changes[True]:
                _logger.warning("this node cannot hold %d of its addresses: %s", problems, example)
            elif changes[False]:
                _logger.info("this node can hold %d of its addresses again", changes[False])
            await sleep(REST_SECONDS)

    def _evaluate_subnet(self, vip: VirtualIP, device: Device) -> Health:
        """Lower the fitness if ARP would announce the address on the default interface, because no subnet matches.

        An optional `arp` does not say that the clients are neighbours, so they may reach the address by a route.
        """
        is_guess = vip.interface == "auto" and "arp" in vip.announcers and "arp" not in vip.optional_announcers
        if is_guess and not self._devices.machine().has_subnet_for(vip.address, device.name):
            return Health(shortfall=1.0)  # all clients would miss this node
        return Health()

    async def _find_problem(self, standby_health: Latest[Health]) -> str:
        """Return why an address cannot be assigned now, or "". If its subnet has moved, cancel its `watching`."""
        if standby_health not in self._watched:
            return ""
        vip, before = self._watched[standby_health]
        try:
            device = await self._devices.find(vip)
        except AnnounceError as error:
            return str(error)
        has_moved = device.ifindex != before.ifindex and device.name != before.name and vip.interface == "auto"
        # Without a matching subnet, `find` has only fallen back to the interface of the default route.
        if has_moved and not self._devices.machine().has_subnet_for(vip.address, device.name):
            return f"{before.name} is gone, or has lost the subnet of {vip.address}"
        if standby_health in self._watched:
            if has_moved and self._devices.device(before.ifindex) is not None:
                self._restarts[standby_health].cancel()
            if device.ifindex != before.ifindex:
                self._on_new_device(vip, device)
            self._watched[standby_health] = vip, device
            self._indexes.add(device.ifindex)
        return device.trouble
