"""Sends the first ARP or NDP announcements when this node takes over many virtual IPs at once.

The announcer "arp" (`announcer.py`) calls `Bursts.send` in a failover. An announcement has up to two Ethernet frames.
The first frames leave at once, and the second frames of a large burst follow in the background. A frame is sent only
while its tenure lasts.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from itertools import batched
from typing import TYPE_CHECKING, NamedTuple
from weakref import WeakSet

from anyio import Event, current_time, sleep

from kubevip_announce_arp._sizes import CHUNK_SIZE

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Sequence

    from kubevip import Tenure, VirtualIP
    from kubevip_announce_arp._arp.segment import Segment

_logger = logging.getLogger("kubevip.arp")

#: A large failover arrives in several batches. It counts as finished when no batch has come for this long.
_OVER_SECONDS = 0.05

#: The pause after each chunk of frames that no client waits for, which leaves the CPU to other tasks.
PAUSE_SECONDS = 0.01


class Announcement(NamedTuple):
    """The frames that announce an address, and the tenure in which they may be sent."""

    vip: VirtualIP
    tenure: Tenure
    segment: Segment
    frames: tuple[bytes, ...]


class Bursts:
    """Sends the first frame of every address before the second of any: the first is enough for most neighbours.

    :param is_wanted: returns whether a delayed announcement should still be sent.
    """

    def __init__(self, is_wanted: Callable[[Announcement], bool]) -> None:
        self._is_wanted = is_wanted
        self._unfinished: list[Announcement] = []  # their second frames are still to be sent
        self._has_more = Event()
        self.silenced: WeakSet[Tenure] = WeakSet()
        """Tenures that have ended early. Their frames are not sent, because they would mislead the clients."""

    async def send(self, burst: Sequence[Announcement]) -> set[str]:
        """Announce addresses; return the names of the failed ones. `run` sends the second frames of a large burst."""
        refused = await _send(burst, 0, self.silenced)
        if len(burst) <= CHUNK_SIZE:
            return refused | await _send(burst, 1, self.silenced)
        self._unfinished += burst
        self._has_more.set()
        return refused

    async def run(self) -> None:
        """Send the second frames after each failover, until cancelled."""
        while True:
            await self._has_more.wait()
            while self._has_more.is_set():
                self._has_more = Event()
                await sleep(_OVER_SECONDS)
            while self._unfinished and not self._has_more.is_set():
                chunk = self._unfinished[:CHUNK_SIZE]
                del self._unfinished[:CHUNK_SIZE]
                await _send([each for each in chunk if self._is_wanted(each)], 1, self.silenced)
                await sleep(PAUSE_SECONDS)


async def _send(burst: Sequence[Announcement], number: int, silenced: Container[Tenure]) -> set[str]:
    """Send the frame with this number of each announcement; return the names of the addresses for which that failed."""
    refused: set[str] = set()
    burst = [each for each in burst if number < len(each.frames)]
    for chunk in batched(burst, CHUNK_SIZE, strict=False):
        await sleep(max(segment.delay(count) for segment, count in Counter(each.segment for each in chunk).items()))
        # The event loop's clock is slow to read. A stall between these two readings ends tenures early, never late.
        offset = -time.monotonic() + current_time()
        for vip, tenure, segment, frames in chunk:
            try:
                if tenure not in silenced and tenure.valid_until > time.monotonic() + offset:
                    segment.send(vip.address, frames[number])
            except OSError as error:  # `ArpAnnouncer.announce` tries again, and reports the error
                _logger.debug("not announced vip=%s device=%s: %s", vip.name, segment.device.name, error)
                refused.add(vip.name)
    return refused
