"""Asking a network whether its machines have some addresses (RFC 5227 2.1.1, RFC 4862 5.4): thousands as one."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_at, sleep
from attrs import define, field

from kubevip.errors import AnnounceError
from kubevip_announce_arp._arp.frames import show

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from kubevip import Tenure, VirtualIP
    from kubevip_announce_arp._arp.frames import Claim
    from kubevip_announce_arp._arp.segment import Segment, Segments
    from kubevip_announce_arp._netlink.devices import Device

#: So many questions are sent before others have their turn: each takes some ten microseconds.
_ASKED_PER_TURN = 64


@define(eq=False)
class Question:
    """Whether a machine has the address of a virtual IP, as a frame for the network of a device.

    `refusal` says why this node cannot have it, once that is known.
    """

    vip: VirtualIP
    tenure: Tenure
    device: Device
    frame: bytes
    refusal: AnnounceError | None = None
    settled: Event = field(factory=Event)

    def answer(self, claim: Claim) -> None:
        """Take note that a machine has the address, or wants it at the same time."""
        self._refuse(
            f"{self.vip.address} is in use on the network of {self.device.name} by {show(claim.hardware_address)}; "
            "free it there, or choose another virtual IP"
        )

    def fail(self, error: OSError) -> None:
        """Take note that it cannot be asked."""
        remedy = " (CAP_NET_RAW is needed)" if error.errno == errno.EPERM else ""
        self._refuse(f"{self.device.name} cannot be asked whether {self.vip.address} is free: {error.strerror}{remedy}")

    def give_up(self) -> None:
        """Ask no more, as the tenure is over: the next holder would take the probes for those of a rival."""
        self._refuse("the leadership ended meanwhile")

    def _refuse(self, why: str) -> None:
        self.refusal = self.refusal or AnnounceError(f"virtual IP {self.vip.name}: {why}")
        self.settled.set()


async def ask(questions: Collection[Question], segments: Segments, *, pauses: Collection[float]) -> None:
    """Ask all of them before each of `pauses`, in seconds; return after the last, or when none is open any more."""
    asked: dict[Question, Segment] = {}
    try:
        for each in questions:
            try:
                segment = segments.opened(each.device)
                segment.watch(each.vip.address)
            except OSError as error:
                each.fail(error)
            else:
                asked[each] = segment
        for number, seconds in enumerate(pauses, start=1):
            began = current_time()
            await _send(asked)
            # Sending thousands is a part of the pause between two questions for one address; not of the last wait.
            with move_on_at((began if number < len(pauses) else current_time()) + seconds):
                for each in questions:
                    await each.settled.wait()
        for segment in set(asked.values()):
            await segment.catch_up()
    finally:
        for each, segment in asked.items():
            segment.unwatch(each.vip.address)


async def _send(asked: Mapping[Question, Segment]) -> None:
    for number, (each, segment) in enumerate(asked.items()):
        if each.tenure.remaining_seconds <= 0:
            each.give_up()
        if each.refusal is not None:
            continue
        if (delay := segment.delay(1)) > 0 or number % _ASKED_PER_TURN == 0:
            await sleep(delay)
        try:
            segment.send(each.vip.address, each.frame)
        except OSError as error:
            each.fail(error)
