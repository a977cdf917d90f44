"""Network segments: the device that leads to each, the sockets on it, and the claims that they hear."""

from __future__ import annotations

import errno
import logging
import math
import socket
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, Lock, create_task_group, current_time, sleep, to_thread, wait_readable

from kubevip_announce_arp._arp.packet_socket import (
    attach,
    claims_filter,
    close_sockets,
    ethertype_of,
    every_claim_filter,
    open_packet_socket,
)
from kubevip_announce_arp._arp.schedule import TokenBucket
from kubevip_netfilter.devices import on_link
from kubevip_netfilter.frames import ETHERTYPE_ARP, ETHERTYPE_IPV6, read_claim, read_question

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from anyio.abc import TaskGroup

    from kubevip import IPAddress
    from kubevip_netfilter.devices import Device
    from kubevip_netfilter.frames import Claim

_logger = logging.getLogger("kubevip.arp")

#: So many frames may leave at once, or a tenth of a second's: two for each of a thousand addresses at the default rate.
_BURST_FRAMES, _BURST_SECONDS = 256, 0.1
_READS = 32  # frames in a row before others get a turn
#: More frames than _READS within this time are another node that takes many addresses over. They are left to wait for
#: as long, since this node may have its own share to raise.
_DEFER_SECONDS = 0.4
#: The pause between two turns of such frames, for other real-time work; longer if no task waits for them.
_PAUSE_SECONDS, _IDLE_PAUSE_SECONDS = 0.001, 0.006
_ROOMY_BYTES = 4 << 20  # a socket with less would drop frames meanwhile
_MOST_WAITING = 20_000  # frames; so a flood cannot keep `catch_up` from returning
_FEW = 64  # addresses that the kernel's filter is compiled for at once
_SETTLE_SECONDS = 0.1  # for more, it is compiled when the addresses have not changed for this time


class Segment:
    """Sends finished frames through one device at a limited rate, and hears claims of the addresses that are watched.

    :param heard: called with every claim and every probe of a watched address by another hardware address.
    :param keep_open: as in `Host`, for the sockets: the kernel releases them slowly when a process was killed.
    :param with_marked: hear also all announcements of kubevip on other machines.
    :param hears_questions: hear the questions for the watched addresses instead of their claims.
    :param is_interested: while it returns False, frames are dropped unread.
    """

    def __init__(
        self,
        device: Device,
        rate: float,
        heard: Callable[[Claim], None],
        keep_open: Callable[[int], Callable[[], None]],
        *,
        with_marked: bool = False,
        hears_questions: bool = False,
        is_interested: Callable[[], bool] = lambda: True,
    ) -> None:
        self.device = device
        self._with_marked, self._is_interested = with_marked, is_interested
        self._read = read_question if hears_questions else read_claim
        self._make_filter = partial(claims_filter, with_marked=with_marked, by_target=hears_questions)
        self._on_claim, self._keep_open = heard, keep_open
        self._let_go: list[Callable[[], None]] = []
        self.set_rate(rate)
        self._watched: dict[int, Counter[IPAddress]] = {ETHERTYPE_ARP: Counter(), ETHERTYPE_IPV6: Counter()}
        self._sockets: dict[int, socket.socket] = {}
        self._unsettled: set[int] = set()  # ethertypes of which more is heard than is watched
        self._behind: set[socket.socket] = set()  # sockets in which frames were left to wait
        self._changed = Event()
        self._catching_up = Lock(fast_acquire=True)
        self._scope = CancelScope()

    @property
    def is_open(self) -> bool:
        """Whether all sockets of the segment are open."""
        return len(self._sockets) == len(self._watched)

    def open(self) -> None:
        """Open the sockets.

        :raises OSError: when the device is gone, or raw sockets are not permitted.
        """
        for ethertype, addresses in self._watched.items():
            opened = self._sockets[ethertype] = open_packet_socket(
                self.device.name, ethertype, addresses, with_marked=self._with_marked
            )
            self._let_go.append(self._keep_open(opened.fileno()))

    def close(self) -> None:
        """End `run`, and close the sockets."""
        self._scope.cancel()

    def watch(self, *addresses: IPAddress) -> None:
        """Hear claims of addresses from now on, until each was unwatched as often as it was watched.

        :raises OSError: when the kernel refuses; none of them is watched then.
        """
        try:
            for ethertype in self._count(addresses, 1):
                self._filter(ethertype)
        except OSError:
            self._count(addresses, -1)
            raise

    def unwatch(self, *addresses: IPAddress) -> None:
        """Stop hearing claims of addresses, unless they were watched more often."""
        try:
            for ethertype in self._count(addresses, -1):
                self._filter(ethertype)
        except OSError as error:  # they are heard in vain then
            _logger.debug("device=%s: the filter cannot be changed: %s", self.device.name, error)

    def _count(self, addresses: Iterable[IPAddress], step: int) -> set[int]:
        """Count one watcher more or less for each address; return the ethertypes of the addresses that came or went."""
        changed: set[int] = set()
        for address in addresses:
            watched = self._watched[ethertype := ethertype_of(address)]
            before = watched.pop(address, 0)
            if before + step > 0:
                watched[address] = before + step
            if min(before, before + step) == 0:
                changed.add(ethertype)
        return changed

    def set_rate(self, rate: float) -> None:
        """Let so many frames leave in a second."""
        self._bucket = TokenBucket(rate, max(min(rate, _BURST_FRAMES), rate * _BURST_SECONDS), current_time())

    def delay(self, frames: int) -> float:
        """Reserve a turn for so many frames; return the seconds until it comes."""
        return self._bucket.take_tokens(current_time(), frames)

    def send(self, address: IPAddress, frame: bytes) -> None:
        """Send one frame about `address`.

        :raises OSError: when the device is off or gone.
        """
        opened = self._sockets.get(ethertype_of(address))
        if opened is None:
            raise OSError(errno.ENODEV, f"{self.device.name} is gone")
        opened.send(frame)

    async def run(self) -> None:
        """Hear claims until closed; then close the sockets.

        They are closed in a thread, because the kernel waits some 30 ms until no processor uses them. So a segment also
        stays open when nothing is announced on it any more.
        """
        opened = tuple(self._sockets.values())
        try:
            with self._scope:
                async with create_task_group() as tg:
                    tg.start_soon(self._settle)
                    for each in opened:
                        tg.start_soon(self._listen, each)
        finally:
            self._sockets.clear()
            for let_go in self._let_go:
                let_go()
            with CancelScope(shield=True):
                await to_thread.run_sync(close_sockets, opened)

    async def catch_up(self) -> None:
        """Hear the claims that were left to wait."""
        for opened in tuple(self._behind):
            async with self._catching_up:  # twenty side by side would make each turn of the event loop long
                await self._hear_all(opened, _PAUSE_SECONDS)

    async def _hear_all(self, opened: socket.socket, pause_seconds: float) -> None:
        for _ in range(_MOST_WAITING // _READS):
            if not self.is_open or self._hear_some(opened) < _READS:
                break
            await sleep(pause_seconds)

    async def _listen(self, opened: socket.socket) -> None:
        has_room = opened.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) >= _ROOMY_BYTES
        count, since = 0, -math.inf
        while True:
            await wait_readable(opened)
            if (now := current_time()) > since + _DEFER_SECONDS:
                count, since = 0, now
            count += self._hear_some(opened)
            if count >= _READS:
                self._behind.add(opened)
                await sleep(_DEFER_SECONDS if has_room else 0)
                await self._hear_all(opened, _IDLE_PAUSE_SECONDS if has_room else _PAUSE_SECONDS)
                self._behind.discard(opened)

    def _hear_some(self, opened: socket.socket) -> int:
        """Hear a turn's worth of frames; return how many there were."""
        for count in range(_READS):
            try:
                frame = opened.recv(256)
            except BlockingIOError:
                return count
            except OSError as error:  # the device went down or away; netlink reports that
                _logger.debug("device=%s: %s", self.device.name, error)
                return count
            claim = self._read(frame) if self._is_interested() else None
            if claim is None or claim.hardware_address == self.device.hardware_address:
                continue
            if claim.address.version == 6:
                claim = claim._replace(address=on_link(claim.address, self.device.ifindex))
            if (self._with_marked and claim.marks) or claim.address in self._watched[ethertype_of(claim.address)]:
                self._on_claim(claim)
        return _READS

    def _filter(self, ethertype: int) -> None:
        """Set the kernel's filter to pass the claims of the watched addresses.

        The kernel compiles each new filter, which takes time. So nothing is compiled in a takeover, nor for each of
        many addresses that come or go: meanwhile the kernel passes all claims, and this class ignores the others.
        """
        if ethertype not in self._sockets:
            return
        watched = self._watched[ethertype].keys()
        if len(watched) <= _FEW:
            attach(self._sockets[ethertype], self._make_filter(ethertype, watched))
            self._unsettled.discard(ethertype)
            return
        if ethertype not in self._unsettled:
            attach(self._sockets[ethertype], every_claim_filter(ethertype))
            self._unsettled.add(ethertype)
        self._changed.set()

    async def _settle(self) -> None:
        """Narrow the filter to the watched addresses, when these have not changed for a while."""
        while True:
            await self._changed.wait()
            while self._changed.is_set():
                self._changed = Event()
                await sleep(_SETTLE_SECONDS)
            for ethertype in tuple(self._unsettled):
                self._unsettled.discard(ethertype)
                program = self._make_filter(ethertype, self._watched[ethertype].keys())
                try:
                    attach(self._sockets[ethertype], program)
                except OSError as error:  # more than that is heard then
                    _logger.debug("device=%s: the filter cannot be changed: %s", self.device.name, error)


class Segments(dict[int, Segment]):
    """The segments of one instance, by the indexes of their devices: a name may change, or become another device's.

    :param tasks: the instance's task group, which reads the sockets.
    :param make: makes the segment of a device, not opened.
    """

    def __init__(self, tasks: TaskGroup, make: Callable[[Device], Segment]) -> None:
        super().__init__()
        self._tasks, self._make = tasks, make

    def opened(self, device: Device) -> Segment:
        """Return the opened segment of a device; close the segments of earlier devices with its name.

        :raises OSError: when the device is gone, or raw sockets are not permitted.
        """
        for index, other in tuple(self.items()):
            if not other.is_open if index == device.ifindex else other.device.name == device.name:
                other.close()
                del self[index]
        segment = self.get(device.ifindex)
        if segment is None:
            segment = self[device.ifindex] = self._make(device)
            try:
                segment.open()
            finally:
                self._tasks.start_soon(segment.run)
        segment.device = device
        return segment
