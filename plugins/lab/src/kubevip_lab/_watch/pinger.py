"""Measures the outages of thousands of virtual IPs for `kubevip lab many`, with packet sockets and prebuilt frames.

The client keeps its own neighbour table, because the kernel's is limited to 1,024 entries. It sends each ping to the
host that last announced the address. Pinging 3,000 addresses every few milliseconds would need more than one CPU. So
the client combines three methods, which send 3,500 probes a second and use a seventh of a CPU:

- When a new host announces an address, the client pings it at once and repeats until it replies. The kernel's receive
  timestamp shows when the new holder began to answer. When thousands of addresses are announced at once, the client
  pings 50 of them per millisecond.
- `SAMPLE` addresses, spread evenly over those that will move, are pinged every 4 ms (a single address every 2 ms). This
  shows when the old holder stopped answering for them, and for their neighbours in the list.
- The client cycles through all addresses with broadcast pings, a thousand a second. Two replies to one ping are a split
  brain. This also finds addresses that were never announced.

An outage is thus accurate to 4 ms. If 1,000 addresses move together, the last outage may appear 20 ms too long; with
3,000 addresses, 60 ms.

A node that shuts down may release its groups in batches. Then one address says nothing about its neighbours, so only
the sample is used: `WIDE_SAMPLE` addresses, each pinged every 10 ms. Their outages appear up to 10 ms too long. The
address that moves last is also included, measured from the old holder's last reply for any address.
"""

from __future__ import annotations

import select
import socket
from collections import deque
from contextlib import contextmanager, suppress
from itertools import cycle, islice, repeat
from time import monotonic
from typing import TYPE_CHECKING

from kubevip_lab._network.host import DEVICE
from kubevip_lab._programs.kernel_time import ANCILLARY_BYTES, ask_for_stamps, received_at, wall_clock_ahead
from kubevip_lab._watch.pings import pings_of

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Sequence
    from ipaddress import IPv4Address, IPv6Address

    from kubevip_lab._network.host import Host

TICK_SECONDS = 0.002
SAMPLE = 10
WIDE_SAMPLE = 25
"""The number of addresses that are pinged all the time."""

SAMPLED = 5
SURVEYED = 2
"""The number of pings in one tick: SAMPLED to the sample, and SURVEYED broadcasts."""

FORGET_SECONDS = 1.0
"""After this time without a reply, the client accepts another holder, as a kernel's neighbour table does."""

_RETRY_TICKS = 3  # ticks before an announced address that did not reply is pinged again
_MAX_RETRIES_AT_ONCE = 50
_FRAME_BYTES = 128
_BUFFER_BYTES = 32 << 20
# socket(7): like SO_SNDBUF and SO_RCVBUF, but they may exceed the machine's limit.
_SO_SNDBUFFORCE = 32
_SO_RCVBUFFORCE = 33
_BROADCAST = b"\xff" * 6
_NO_HOLDER = b""
_BROADCAST_ID = 1  # the ICMP identifier of a broadcast ping; other pings have 0


class Outages:
    """Measures the outages of the addresses that are expected to leave `old_holder`. No I/O.

    :param places: the indexes of those addresses, which are called the watched addresses.
    :param last: when each address answered last. `record_answer` updates this list.
    :param may_move_in_batches: the old holder may release the addresses in batches.
    """

    def __init__(self, old_holder: bytes, places: list[int], last: list[float], *, may_move_in_batches: bool) -> None:
        self._old_holder = old_holder
        self._last = last
        self._may_move_in_batches = may_move_in_batches
        self.places = places
        count = min(len(places), WIDE_SAMPLE if may_move_in_batches else SAMPLE)
        self.sample = [places[number * len(places) // count] for number in range(count)]
        """The watched addresses that are pinged all the time."""
        self.begin(monotonic())

    def begin(self, since: float) -> None:
        """Start measuring at `since`, and forget earlier replies."""
        count = len(self._last)
        self._since = since
        self._left_at = list(self._last)  # the time of each address's last answer from its old holder
        self.due = set(self.places)
        """The watched addresses that have no new holder yet."""
        self.came = [0.0] * count
        """The time of each address's first answer from a new holder."""
        self.gaps = [0.0] * count
        """The longest time between two answers of each address. It is meaningful only for the sample."""

    def record_answer(self, index: int, holder: bytes, at: float) -> None:
        """Record an answer from the holder that the client's neighbour table names."""
        self.gaps[index] = max(self.gaps[index], at - max(self._last[index], self._since))
        self._last[index] = at
        if index in self.due:
            if holder == self._old_holder:
                self._left_at[index] = at
            else:
                self.came[index] = at
                self.due.discard(index)

    def silences(self) -> list[float]:
        """Return the outage of each watched address since `begin`, in seconds.

        The outage of an address that has no new holder lasts until now. If the addresses moved in batches, return only
        the outages of the sample and of the address that moved last.
        """
        if self._may_move_in_batches and not self.due and self._moved_in_batches():
            last = max(self.came) - max(self._left_at[index] for index in self.places)
            return [*(self.gaps[index] for index in self.sample), last]

        # Only sampled addresses are pinged often enough to show when their outage began. Every other address takes
        # that time from the `nearest` sampled address before it in the list.
        now = monotonic()
        found = list[float]()
        sampled = iter([*self.sample, len(self._last)])
        nearest = 0
        following = next(sampled)
        for index in self.places:
            if index == following:
                nearest = index
                following = next(sampled)
            if index == nearest and index not in self.due:
                found.append(self.gaps[index])
            else:
                found.append(max((self.came[index] or now) - max(self._left_at[nearest], self._since), 0.0))
        return found

    def _moved_in_batches(self) -> bool:
        """Return whether the old holder went on answering for one address while another missed two probes."""
        left = [self._left_at[index] for index in self.sample]
        return max(left) - min(left) > 2 * TICK_SECONDS * WIDE_SAMPLE / SAMPLED


class Pinger:
    """Pings many addresses and records their outages. Created by `open_pinger`.

    An address is identified by its index in the list, and a holder by its hardware address.
    """

    def __init__(self, host: Host, addresses: Sequence[IPv4Address | IPv6Address]) -> None:
        count = len(addresses)
        self._pings = pings_of(addresses[0])
        with host.entered():
            self._sockets = [_open_packet_socket(kind) for kind in self._pings.kinds]
        mac = self._sockets[0].getsockname()[4]
        source = (host.address if addresses[0].version == 4 else host.ipv6_address).packed
        self._index_of = {address.packed: index for index, address in enumerate(addresses)}
        heads = [self._pings.head(mac, source, address.packed) for address in addresses]
        self._probes = [head + self._pings.probe(0, 0, base) for head, base in heads]
        self._heads = heads
        self._broadcast_targets = cycle(range(count))
        self._sequence = 0
        self._answered_by: dict[tuple[int, int], bytes] = {}  # who first replied to each recent broadcast ping
        self._tick = 0
        self._next = monotonic()
        self.holders = [_NO_HOLDER] * count
        """The neighbour table: the hardware address to which the pings for each address are sent."""
        self.last = [0.0] * count
        """When each address answered last."""
        self.awaited: set[int] = set()
        """Addresses that were announced and have not answered since."""
        self.watch_over(_NO_HOLDER)

    def watch_over(self, holder: bytes, *, may_move_in_batches: bool = False) -> None:
        """Watch the addresses of one holder from now on: they are expected to move."""
        places = [index for index, each in enumerate(self.holders) if each == holder]
        self.outages = Outages(holder, places, self.last, may_move_in_batches=may_move_in_batches)
        """The measurement of the watched addresses."""
        self._sampled = cycle(self.outages.sample)
        self.begin(monotonic())

    def begin(self, since: float) -> None:
        """Start measuring at `since`, and forget earlier replies."""
        self.outages.begin(since)
        self.doubles: list[float] = []
        """The times at which two nodes answered the same probe."""
        self.open_probes = 0
        """How many of the probes to all nodes have no answer."""
        self.late_seconds = 0.0
        """The longest delay of this client itself."""

    def pump(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Send and receive pings for `seconds`, or until `until()` is true. Return whether it became true."""
        end = monotonic() + seconds
        while not (is_done := until()) and (now := monotonic()) < end:
            self._listen(self._sockets[1:])
            if now >= self._next:
                self.late_seconds = max(self.late_seconds, now - self._next)
                self._next = max(self._next + TICK_SECONDS, now)
                self._listen(self._sockets)
                self._send_pings()
            select.select(self._sockets[1:], (), (), max(self._next - monotonic(), 0.0))
        self._listen(self._sockets)
        return is_done

    def pause(self, seconds: float) -> None:
        """Send no pings for `seconds`."""
        select.select((), (), (), seconds)
        self._drop_unread()

    def unanswered(self) -> int:
        """Return how many addresses have not replied during the last two broadcast cycles and `FORGET_SECONDS`."""
        start = monotonic() - 2 * len(self.last) / SURVEYED * TICK_SECONDS - FORGET_SECONDS
        return sum(last < start for last in self.last)

    def close(self) -> None:
        """Close the sockets."""
        for each in self._sockets:
            each.close()

    def _send_pings(self) -> None:
        self._tick += 1
        for index in islice(self._sampled, min(SAMPLED, len(self.outages.sample))):
            self._send(index)
        for index in islice(self._broadcast_targets, min(SURVEYED, len(self.last))):
            self._sequence = (self._sequence + 1) % 0x4000
            self.open_probes += 1
            head, base = self._heads[index]
            with suppress(OSError):
                self._sockets[0].send(_BROADCAST + head + self._pings.probe(_BROADCAST_ID, self._sequence, base))
        if self._tick % _RETRY_TICKS == 0:
            for index in islice(tuple(self.awaited), _MAX_RETRIES_AT_ONCE):
                self._send(index)

    def _send(self, index: int) -> None:
        if self.holders[index]:
            with suppress(OSError):  # an unsent probe counts as unanswered
                self._sockets[0].send(self.holders[index] + self._probes[index])

    def _listen(self, sockets: Iterable[socket.socket]) -> None:
        """Read answers and announcements."""
        clock_offset = wall_clock_ahead()
        for frame, ancillary, *_ in (each for packets in sockets for each in _receive_all(packets)):
            received = self._pings.read(frame)
            index = None if received is None else self._index_of.get(received.address)
            if received is None or index is None:
                continue
            if received.is_announcement:
                self._learn(index, received.holder)
                continue
            at = received_at(ancillary, clock_offset)
            if received.identifier == _BROADCAST_ID:
                self._record_broadcast_reply(index, received.number, received.holder, at)
            if received.holder == self.holders[index]:
                self.outages.record_answer(index, received.holder, at)
                self.awaited.discard(index)

    def _record_broadcast_reply(self, index: int, sequence: int, holder: bytes, at: float) -> None:
        """Detect a split brain, and learn the holder of an address that moved without an announcement."""
        ping = index, sequence
        if ping not in self._answered_by:
            self._answered_by[ping] = holder
            self.open_probes -= 1
        elif self._answered_by[ping] != holder:
            self.doubles.append(at)
        if len(self._answered_by) > 1000:
            oldest = next(iter(self._answered_by))
            del self._answered_by[oldest]

        if self.holders[index] != holder and at - self.last[index] > FORGET_SECONDS:
            self.holders[index] = holder

    def _learn(self, index: int, holder: bytes) -> None:
        """If a new host announced the address, update the neighbour table and ping the address at once."""
        if self.holders[index] != holder:
            self.holders[index] = holder
            self.awaited.add(index)
            self._send(index)

    def _drop_unread(self) -> None:
        for each in self._sockets:
            _receive_all(each)
        self._next = monotonic()


@contextmanager
def open_pinger(host: Host, addresses: Sequence[IPv4Address | IPv6Address]) -> Generator[Pinger]:
    """Create a pinger for `addresses` on a host. It sends pings only while `pump` runs."""
    pinger = Pinger(host, addresses)
    try:
        yield pinger
    finally:
        pinger.close()


def _open_packet_socket(kind: int) -> socket.socket:
    """Return a socket of this namespace for frames of one kind, with room for an answer of each address."""
    packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
    for option in (socket.SO_RCVBUF, _SO_RCVBUFFORCE, socket.SO_SNDBUF, _SO_SNDBUFFORCE):
        with suppress(PermissionError):
            packets.setsockopt(socket.SOL_SOCKET, option, _BUFFER_BYTES)
    ask_for_stamps(packets)
    packets.bind((DEVICE, kind))
    return packets


def _receive_all(packets: socket.socket) -> deque[tuple[bytes, list[tuple[int, int, bytes]], int, object]]:
    """Return the frames that have arrived. For speed, the receive loop runs in C."""
    inbox: deque[tuple[bytes, list[tuple[int, int, bytes]], int, object]] = deque()
    with suppress(BlockingIOError):
        inbox.extend(map(packets.recvmsg, repeat(_FRAME_BYTES), repeat(ANCILLARY_BYTES)))
    return inbox
