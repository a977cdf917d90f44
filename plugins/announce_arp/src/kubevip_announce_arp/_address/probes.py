"""Sends ARP and NDP probes that ask whether another machine uses an address (RFC 5227 2.1.1, RFC 4862 5.4).

`conflict_probe.py` calls `ask` before this node assigns virtual IPs, and passes each reply to `Probe.answer`. All
addresses share the waits, so probing for many takes as long as probing for one. Probing stops when the tenure is over.
"""

from __future__ import annotations

import errno
from collections import defaultdict
from itertools import batched
from typing import TYPE_CHECKING

from anyio import current_time, move_on_at, sleep
from attrs import define

from kubevip import Latest
from kubevip.errors import AddressInUse, AnnounceError
from kubevip_announce_arp._sizes import CHUNK_SIZE
from kubevip_netfilter.frames import show

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from anyio import Lock

    from kubevip import Tenure, VirtualIP
    from kubevip_announce_arp._arp.segment import Segment, Segments
    from kubevip_netfilter.devices import Device
    from kubevip_netfilter.frames import Claim

#: The pause after each chunk of probes, which lets other tasks run.
_PAUSE_SECONDS = 0.001


@define(eq=False)
class Probe:
    """A probe for the address of a virtual IP on the network of an interface.

    `refusal` says why this node cannot have the address, once that is known; `refused` is called then.
    """

    vip: VirtualIP
    tenure: Tenure
    device: Device
    frame: bytes
    refusal: AnnounceError | None = None
    refused: Callable[[], None] | None = None

    def answer(self, claim: Claim) -> None:
        """Note that a machine has the address, or wants it at the same time."""
        self._refuse(
            f"{self.vip.address} is in use on the network of {self.device.name} by {show(claim.hardware_address)}; "
            "free it there, or choose another virtual IP",
            AddressInUse,
        )

    def fail(self, error: OSError) -> None:
        """Note that the probe cannot be sent."""
        remedy = " (CAP_NET_RAW is needed)" if error.errno == errno.EPERM else ""
        self._refuse(f"{self.device.name} cannot probe whether {self.vip.address} is free: {error.strerror}{remedy}")

    def give_up(self) -> None:
        """Stop probing, because the tenure is over. The next holder would mistake further probes for a conflict."""
        self._refuse("this node lost the leadership in the meantime")

    def _refuse(self, why: str, kind: type[AnnounceError] = AnnounceError) -> None:
        if self.refusal is None:
            self.refusal = kind(f"virtual IP {self.vip.name}: {why}")
            if self.refused is not None:
                self.refused()


async def ask(probes: Collection[Probe], segments: Segments, send_lock: Lock, *, pauses: Collection[float]) -> None:
    """Send all probes once for each of `pauses`, and wait that many seconds. Return early if all are answered.

    :param segments: the raw sockets of each interface.
    :param send_lock: held while sending, because many concurrent senders would stall the event loop.
    """
    asked: list[tuple[Segment, list[Probe]]] = []
    by_device: defaultdict[Device, list[Probe]] = defaultdict(list)
    unanswered = Latest(sum(each.refusal is None for each in probes))

    def count_refusal() -> None:
        unanswered.set(unanswered.value - 1)

    for each in probes:
        each.refused = count_refusal
        by_device[each.device].append(each)
    try:
        for device, batch in by_device.items():
            try:
                segment = segments.opened(device)
                segment.watch(*(each.vip.address for each in batch))
            except OSError as error:
                for each in batch:
                    each.fail(error)
            else:
                asked.append((segment, batch))
        for number, seconds in enumerate(pauses, start=1):
            async with send_lock:
                began = current_time()
                for segment, batch in asked:
                    await _send(segment, [each for each in batch if each.refusal is None])
            # The time spent sending counts toward the pause between two probes, but not toward the final wait.
            with move_on_at((began if number < len(pauses) else current_time()) + seconds):
                await unanswered.wait_until(lambda count: count == 0)
        for segment, _ in asked:
            await segment.catch_up()
    finally:
        for segment, batch in asked:
            segment.unwatch(*(each.vip.address for each in batch))


async def _send(segment: Segment, probes: list[Probe]) -> None:
    """Send each probe once, in chunks, within the interface's rate limit."""
    for batch in batched(probes, CHUNK_SIZE, strict=False):
        await sleep(max(segment.delay(len(batch)), _PAUSE_SECONDS))
        for each in batch:
            try:
                if each.tenure.remaining_seconds <= 0:
                    each.give_up()
                elif each.refusal is None:
                    segment.send(each.vip.address, each.frame)
            except OSError as error:
                each.fail(error)
