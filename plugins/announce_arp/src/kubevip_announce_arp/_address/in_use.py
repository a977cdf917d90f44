"""Waits until another machine stops answering for a virtual IP, such as the load balancer that kubevip replaces.

The announcer "address" (`announcer.py`) waits here when this node has won an address, but an ARP or NDP probe found the
address in use. The other machine may stop at any time, and the address is unreachable from then on. So the probes never
slow down, unlike those of RFC 5227 2.1.1. All waiting addresses share one round of probes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from anyio import Event, current_time, sleep_until
from attrs import Factory, define

from kubevip import Latest
from kubevip.errors import AddressInUse

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping

    from kubevip import IPAddress, Tenure, VirtualIP
    from kubevip.errors import AnnounceError
    from kubevip_netfilter.devices import Device

    Wanted = tuple[VirtualIP, Tenure, Device]

#: From the beginning of one round to the next. A round that finds an address free takes 0.8 s with the default probes.
ROUND_SECONDS = 0.8


@define(eq=False)
class _Waiter:
    """A task in `wait_until_free`. `answered` is set when its address is free, or when `refusal` has an error."""

    wanted: Wanted
    answered: Event = Factory(Event)
    refusal: AnnounceError | None = None


class AddressesInUse:
    """Remembers which addresses were in use in each tenure, and keeps probing for those that a task waits for.

    :param ask: probes for addresses, and returns why some are refused.
    """

    def __init__(self, ask: Callable[[Iterable[Wanted]], Awaitable[Mapping[IPAddress, AnnounceError]]]) -> None:
        self._ask = ask
        self._refusals: WeakKeyDictionary[Tenure, dict[IPAddress, str]] = WeakKeyDictionary()
        self._waiters: dict[_Waiter, None] = {}  # an ordered set
        self._has_waiters = Latest(False)

    def note(self, address: IPAddress, tenure: Tenure, refusal: AddressInUse) -> None:
        """Record that another machine answered for an address."""
        self._refusals.setdefault(tenure, {})[address] = str(refusal)

    def why_refused(self, address: IPAddress, tenure: Tenure) -> str:
        """Return the error of an address that was found in use in this tenure; "" if it was not."""
        return self._refusals.get(tenure, {}).get(address, "")

    async def wait_until_free(self, vip: VirtualIP, tenure: Tenure, device: Device) -> None:
        """Return when no machine answers for an address any more.

        :raises AnnounceError: the network cannot be asked, or the tenure is over.
        """
        waiter = _Waiter((vip, tenure, device))
        self._waiters[waiter] = None
        self._has_waiters.set(True)
        try:
            await waiter.answered.wait()
        finally:
            self._waiters.pop(waiter, None)
        self._refusals.get(tenure, {}).pop(vip.address, None)
        if waiter.refusal is not None:
            raise waiter.refusal

    async def run(self) -> None:
        """Probe for the waiting addresses, until cancelled."""
        while True:
            await self._has_waiters.wait_until(bool)
            began = current_time()
            waiters = list(self._waiters)
            refusals = await self._ask(it.wanted for it in waiters)
            for waiter in waiters:
                vip, _, _ = waiter.wanted
                refusal = refusals.get(vip.address)
                if not isinstance(refusal, AddressInUse):
                    waiter.refusal = refusal
                    waiter.answered.set()
            await sleep_until(began + ROUND_SECONDS)
            self._has_waiters.set(bool(self._waiters))
