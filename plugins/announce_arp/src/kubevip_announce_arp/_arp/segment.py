"""Sends and receives ARP and NDP frames on one network interface, through two raw sockets (IPv4 and IPv6).

kubevip uses a `Segment` to announce virtual IPs, to probe for them, and to detect conflicts. A "claim" is a frame by
which another machine says that it has an address, or probes for it. A BPF filter in the kernel passes only the claims
for the watched addresses. When thousands of frames arrive at once, reading them is postponed so that a failover is not
delayed. A caller that needs all claims so far calls `catch_up`.
"""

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

#: The size of a burst: this many frames, or those of _BURST_SECONDS if that is more. At the default rate, a burst
#: covers two frames for each of a thousand addresses.
_BURST_FRAMES = 256
_BURST_SECONDS = 0.1
_READS_PER_TURN = 32  # frames to read before other tasks get to run
#: More than _READS_PER_TURN frames within this time mean that another node is taking over many addresses. Reading is
#: then postponed by the same time, because this node may have to add its own share of the addresses.
_DEFER_SECONDS = 0.4
#: The pause between two chunks of postponed frames, for other real-time work. It is longer if no task waits.
_PAUSE_SECONDS = 0.001
_IDLE_PAUSE_SECONDS = 0.006
_MIN_BUFFER_BYTES = 4 << 20  # a smaller buffer would overflow while reading is postponed
_MAX_WAITING = 20_000  # frames; so a flood cannot keep `catch_up` from returning
_FEW = 64  # up to this many watched addresses, each change gets a new filter immediately
_SETTLE_SECONDS = 0.1  # with more addresses, the filter waits until they have not changed for this long


class Segment:
    """Sends prebuilt frames on one interface at a limited rate, and receives claims for the watched addresses.

    :param heard: called with every claim and every probe of a watched address by another hardware address.
    :param keep_open: as in `Host`, for the sockets: the kernel releases them slowly when a process was killed.
    :param with_marked: also receive all announcements of kubevip on other machines.
    :param hears_questions: receive ARP requests and neighbour solicitations instead of claims.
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
        self._with_marked = with_marked
        self._is_interested = is_interested
        self._read = read_question if hears_questions else read_claim
        self._make_filter = partial(claims_filter, with_marked=with_marked, by_target=hears_questions)
        self._on_claim = heard
        self._keep_open = keep_open
        self._releases: list[Callable[[], None]] = []  # each undoes one call of `keep_open`
        self.set_rate(rate)
        self._watched: dict[int, Counter[IPAddress]] = {ETHERTYPE_ARP: Counter(), ETHERTYPE_IPV6: Counter()}
        self._sockets: dict[int, socket.socket] = {}
        self._wide_filters: set[int] = set()  # ethertypes whose filter passes more than the watched addresses
        self._postponed: set[socket.socket] = set()  # sockets in which frames were left to wait
        self._changed = Event()
        self._catching_up = Lock(fast_acquire=True)
        self._scope = CancelScope()

    @property
    def is_open(self) -> bool:
        """Whether all sockets of the segment are open."""
        return len(self._sockets) == len(self._watched)

    def open(self) -> None:
        """Open the sockets.

        :raises OSError: when the interface is gone, or raw sockets are not permitted.
        """
        for ethertype, addresses in self._watched.items():
            opened = self._sockets[ethertype] = open_packet_socket(
                self.device.name, ethertype, addresses, with_marked=self._with_marked
            )
            self._releases.append(self._keep_open(opened.fileno()))

    def close(self) -> None:
        """End `run`, and close the sockets."""
        self._scope.cancel()

    def watch(self, *addresses: IPAddress) -> None:
        """Receive claims for these addresses, until `unwatch` was called for each as often as `watch`.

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
        except OSError as error:  # harmless: the filter passes too much
            _logger.debug("device=%s: the filter cannot be changed: %s", self.device.name, error)

    def _count(self, addresses: Iterable[IPAddress], step: int) -> set[int]:
        """Count one watcher more or less for each address; return the ethertypes of the addresses that came or went."""
        changed: set[int] = set()
        for address in addresses:
            ethertype = ethertype_of(address)
            watched = self._watched[ethertype]
            before = watched.pop(address, 0)
            if before + step > 0:
                watched[address] = before + step
            if min(before, before + step) == 0:
                changed.add(ethertype)
        return changed

    def set_rate(self, rate: float) -> None:
        """Limit sending to `rate` frames per second."""
        self._bucket = TokenBucket(rate, max(min(rate, _BURST_FRAMES), rate * _BURST_SECONDS), current_time())

    def delay(self, frames: int) -> float:
        """Reserve `frames` from the rate limit; return how many seconds to wait before sending them."""
        return self._bucket.take_tokens(current_time(), frames)

    def send(self, address: IPAddress, frame: bytes) -> None:
        """Send one frame about `address`.

        :raises OSError: when the interface is off or gone.
        """
        opened = self._sockets.get(ethertype_of(address))
        if opened is None:
            raise OSError(errno.ENODEV, f"{self.device.name} is gone")
        opened.send(frame)

    async def run(self) -> None:
        """Receive claims until `close` is called; then close the sockets.

        They are closed in a thread, because the kernel waits some 30 ms until no CPU uses them. So a segment also
        stays open when nothing is announced on it any more.
        """
        opened = tuple(self._sockets.values())
        try:
            with self._scope:
                async with create_task_group() as tg:
                    tg.start_soon(self._narrow_filters)
                    for each in opened:
                        tg.start_soon(self._listen, each)
        finally:
            self._sockets.clear()
            for release in self._releases:
                release()
            with CancelScope(shield=True):
                await to_thread.run_sync(close_sockets, opened)

    async def catch_up(self) -> None:
        """Process the claims whose reading was postponed."""
        for opened in tuple(self._postponed):
            async with self._catching_up:  # many concurrent readers would stall the event loop
                await self._read_all(opened, _PAUSE_SECONDS)

    async def _read_all(self, opened: socket.socket, pause_seconds: float) -> None:
        for _ in range(_MAX_WAITING // _READS_PER_TURN):
            if not self.is_open or self._read_some(opened) < _READS_PER_TURN:
                break
            await sleep(pause_seconds)

    async def _listen(self, opened: socket.socket) -> None:
        """Read a socket until cancelled, and postpone the reading when many frames arrive within a short time."""
        has_room = opened.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) >= _MIN_BUFFER_BYTES
        count = 0
        since = -math.inf
        while True:
            await wait_readable(opened)
            now = current_time()
            if now > since + _DEFER_SECONDS:
                count = 0
                since = now
            count += self._read_some(opened)
            if count >= _READS_PER_TURN:
                self._postponed.add(opened)
                await sleep(_DEFER_SECONDS if has_room else 0)
                await self._read_all(opened, _IDLE_PAUSE_SECONDS if has_room else _PAUSE_SECONDS)
                self._postponed.discard(opened)

    def _read_some(self, opened: socket.socket) -> int:
        """Read and process up to _READS_PER_TURN frames; return how many there were."""
        for count in range(_READS_PER_TURN):
            try:
                frame = opened.recv(256)
            except BlockingIOError:
                return count
            except OSError as error:  # the interface went down or away; netlink reports that
                _logger.debug("device=%s: %s", self.device.name, error)
                return count
            claim = self._read(frame) if self._is_interested() else None
            if claim is None or claim.hardware_address == self.device.hardware_address:
                continue
            if claim.address.version == 6:
                claim = claim._replace(address=on_link(claim.address, self.device.ifindex))
            if (self._with_marked and claim.marks) or claim.address in self._watched[ethertype_of(claim.address)]:
                self._on_claim(claim)
        return _READS_PER_TURN

    def _filter(self, ethertype: int) -> None:
        """Set the kernel's filter to pass the claims of the watched addresses.

        The kernel compiles each new filter, which takes time. So nothing is compiled in a failover, nor for each of
        many addresses that come or go: meanwhile the kernel passes all claims, and this class ignores the others.
        """
        if ethertype not in self._sockets:
            return
        watched = self._watched[ethertype].keys()
        if len(watched) <= _FEW:
            attach(self._sockets[ethertype], self._make_filter(ethertype, watched))
            self._wide_filters.discard(ethertype)
            return
        if ethertype not in self._wide_filters:
            attach(self._sockets[ethertype], every_claim_filter(ethertype))
            self._wide_filters.add(ethertype)
        self._changed.set()

    async def _narrow_filters(self) -> None:
        """Narrow the filter to the watched addresses, when these have not changed for a while."""
        while True:
            await self._changed.wait()
            while self._changed.is_set():
                self._changed = Event()
                await sleep(_SETTLE_SECONDS)
            for ethertype in tuple(self._wide_filters):
                self._wide_filters.discard(ethertype)
                program = self._make_filter(ethertype, self._watched[ethertype].keys())
                try:
                    attach(self._sockets[ethertype], program)
                except OSError as error:  # harmless: the filter passes too much
                    _logger.debug("device=%s: the filter cannot be changed: %s", self.device.name, error)


class Segments(dict[int, Segment]):
    """The open segments, by interface index, because a name may change or pass to another interface.

    :param tasks: the task group that reads the sockets.
    :param make: makes the segment of an interface, not opened.
    """

    def __init__(self, tasks: TaskGroup, make: Callable[[Device], Segment]) -> None:
        super().__init__()
        self._tasks = tasks
        self._make = make

    def opened(self, device: Device) -> Segment:
        """Return the opened segment of an interface; close the segments of earlier interfaces with its name.

        :raises OSError: when the interface is gone, or raw sockets are not permitted.
        """
        for index, other in tuple(self.items()):
            is_closed = index == device.ifindex and not other.is_open
            is_replaced = index != device.ifindex and other.device.name == device.name
            if is_closed or is_replaced:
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
