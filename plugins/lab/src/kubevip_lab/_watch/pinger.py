"""A client of many addresses: one process, packet sockets, frames that are prepared.

It has a neighbour table of its own, since the kernel's ends at 1,024 entries: an address is where its last announcement
came from. To ask 3,000 addresses every few milliseconds would take more than a processor. So it asks in three ways,
3,500 probes a second together, which takes a seventh of one:

- An address that is announced from elsewhere is asked at once, and again until it answers. So the moment at which a new
  holder answers is known for each address, by the kernel's time of receipt. When thousands are announced at once, the
  client asks them one after the other, 50 a millisecond.
- `SAMPLE` addresses, spread evenly over those that are to move, are asked every 4 ms; a single one every 2 ms. That
  tells when the old holder fell silent, for them and for their neighbours in the list.
- All addresses in turn, a thousand a second, are asked from every node at once, by a broadcast frame. Two answers to
  one probe are two holders. It also finds an address that was never announced.

So a silence is known to 4 ms; of 1,000 addresses that move together, the last may seem 20 ms longer, of 3,000 60 ms.

A node that stops may give its groups away in parts. Then no address tells when its neighbours fell silent, and only the
sample counts: `WIDE_SAMPLE` addresses, each asked every 10 ms. Their silences seem up to that much longer. The
address that comes last counts as well, from the old holder's last answer for any address.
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
SAMPLE, WIDE_SAMPLE = 10, 25
"""The number of addresses that are pinged all the time."""

SAMPLED, SURVEYED = 5, 2
"""The pings of one tick: to the sample, and to all addresses in turn."""

FORGET_SECONDS = 1.0
"""An address that has not answered for so long is looked for, as a kernel does whose neighbour has failed."""

_AGAIN_TICKS = 3  # until an announced address that did not answer is asked again
_AGAIN = 50
_FRAME_BYTES = 128
_BUFFER_BYTES = 32 << 20
_BROADCAST = b"\xff" * 6
_NOWHERE = b""
_SURVEY = 1  # the identifier of a probe to all nodes; others have 0


class Pinger:
    """Pings many addresses, and records their silences. Made by `open_pinger`.

    An address is known by its place in the list, and a holder by its hardware address.
    """

    def __init__(self, host: Host, addresses: Sequence[IPv4Address | IPv6Address]) -> None:
        count = len(addresses)
        self._pings = pings_of(addresses[0])
        with host.entered():
            self._sockets = [_packets(kind) for kind in self._pings.kinds]
        mac = self._sockets[0].getsockname()[4]
        source = (host.address if addresses[0].version == 4 else host.ipv6_address).packed
        self._place = {address.packed: place for place, address in enumerate(addresses)}
        heads = [self._pings.head(mac, source, address.packed) for address in addresses]
        self._probes = [head + self._pings.probe(0, 0, base) for head, base in heads]
        self._heads = heads
        self._surveyed = cycle(range(count))
        self._sequence = 0
        self._answered_by: dict[tuple[int, int], bytes] = {}  # to the newest probes to all nodes
        self._tick, self._next = 0, monotonic()
        self.holders = [_NOWHERE] * count
        """Where probes for each address go."""
        self.last = [0.0] * count
        """When each address answered last."""
        self.awaited: set[int] = set()
        """Addresses that were announced and have not answered since."""
        self.watch_over(_NOWHERE)

    def watch_over(self, holder: bytes, *, may_be_in_parts: bool = False) -> None:
        """Watch the addresses of one holder from now on: they are expected to move."""
        self.home, self._may_be_in_parts = holder, may_be_in_parts
        self.places = [place for place, each in enumerate(self.holders) if each == holder]
        """The addresses of that holder."""
        count = min(len(self.places), WIDE_SAMPLE if may_be_in_parts else SAMPLE)
        self.sample = [self.places[number * len(self.places) // count] for number in range(count)]
        """The watched addresses that are pinged all the time."""
        self._sampled = cycle(self.sample)
        self.begin(monotonic())

    def begin(self, since: float) -> None:
        """Count from this moment on; forget earlier answers."""
        count = len(self.last)
        self.since = since
        self.due = set(self.places)
        """Addresses that have not come to another holder."""
        self.came = [0.0] * count
        """The time of each address's first answer from a new holder."""
        self.left = list(self.last)
        """The time of each address's last answer from its old holder."""
        self.gaps = [0.0] * count
        """The longest time between two answers of each address; of use for the sample."""
        self.doubles: list[float] = []
        """When two nodes answered one probe."""
        self.open_probes = 0
        """How many of the probes to all nodes have no answer."""
        self.late_seconds = 0.0
        """By how much this client was itself late."""

    def pump(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Ask and listen for some time, or until `until` holds; returns whether it did."""
        end = monotonic() + seconds
        while not (is_done := until()) and (now := monotonic()) < end:
            self._listen(self._sockets[1:])
            if now >= self._next:
                self.late_seconds = max(self.late_seconds, now - self._next)
                self._next = max(self._next + TICK_SECONDS, now)
                self._listen(self._sockets)
                self._ask()
            select.select(self._sockets[1:], (), (), max(self._next - monotonic(), 0.0))
        self._listen(self._sockets)
        return is_done

    def pause(self, seconds: float) -> None:
        """Leave the nodes alone for some time."""
        select.select((), (), (), seconds)
        self._drop_unread()

    def unanswered(self) -> int:
        """Return how many addresses have not answered for two rounds of probes to all."""
        start = monotonic() - 2 * len(self.last) / SURVEYED * TICK_SECONDS - FORGET_SECONDS
        return sum(last < start for last in self.last)

    def silences(self) -> list[float]:
        """Return for how long each of the addresses that are to move was silent since `begin`, in seconds.

        One that has not come to another holder is silent until now. If they went in parts: the sample, and the last.
        """
        if self._may_be_in_parts and not self.due and self._went_in_parts():
            last = max(self.came) - max(self.left[place] for place in self.places)
            return [*(self.gaps[place] for place in self.sample), last]
        now, found = monotonic(), list[float]()
        sampled = iter([*self.sample, len(self.last)])
        nearest, following = 0, next(sampled)
        for place in self.places:
            if place == following:
                nearest, following = place, next(sampled)
            if place == nearest and place not in self.due:
                found.append(self.gaps[place])
            else:
                found.append(max((self.came[place] or now) - max(self.left[nearest], self.since), 0.0))
        return found

    def close(self) -> None:
        """Close the sockets."""
        for each in self._sockets:
            each.close()

    def _went_in_parts(self) -> bool:
        """Return whether the old holder went on answering for one address while another missed two probes."""
        left = [self.left[place] for place in self.sample]
        return max(left) - min(left) > 2 * TICK_SECONDS * WIDE_SAMPLE / SAMPLED

    def _ask(self) -> None:
        self._tick += 1
        for place in islice(self._sampled, min(SAMPLED, len(self.sample))):
            self._send(place)
        for place in islice(self._surveyed, min(SURVEYED, len(self.last))):
            self._sequence = (self._sequence + 1) % 0x4000
            self.open_probes += 1
            head, base = self._heads[place]
            with suppress(OSError):
                self._sockets[0].send(_BROADCAST + head + self._pings.probe(_SURVEY, self._sequence, base))
        if self._tick % _AGAIN_TICKS == 0:
            for place in islice(tuple(self.awaited), _AGAIN):
                self._send(place)

    def _send(self, place: int) -> None:
        if self.holders[place]:
            with suppress(OSError):  # not sent is not answered
                self._sockets[0].send(self.holders[place] + self._probes[place])

    def _listen(self, sockets: Iterable[socket.socket]) -> None:
        """Read answers and announcements."""
        ahead = wall_clock_ahead()
        for frame, ancillary, *_ in (each for packets in sockets for each in _received(packets)):
            heard = self._pings.read(frame)
            place = None if heard is None else self._place.get(heard.address)
            if heard is None or place is None:
                continue
            if heard.is_announcement:
                self._learn(place, heard.holder)
                continue
            at = received_at(ancillary, ahead)
            if heard.identifier == _SURVEY:
                key = place, heard.number
                self.open_probes -= key not in self._answered_by
                if self._answered_by.setdefault(key, heard.holder) != heard.holder:
                    self.doubles.append(at)
                if len(self._answered_by) > 1000:
                    self._answered_by.pop(next(iter(self._answered_by)))
                if self.holders[place] != heard.holder and at - self.last[place] > FORGET_SECONDS:
                    self.holders[place] = heard.holder
            if heard.holder == self.holders[place]:
                self._record_answer(place, heard.holder, at)

    def _learn(self, place: int, holder: bytes) -> None:
        """Ask an address at once where it was announced, if that is elsewhere than before."""
        if self.holders[place] != holder:
            self.holders[place] = holder
            self.awaited.add(place)
            self._send(place)

    def _record_answer(self, place: int, holder: bytes, at: float) -> None:
        """Record an answer from the holder that the client's neighbour table names."""
        self.gaps[place] = max(self.gaps[place], at - max(self.last[place], self.since))
        self.last[place] = at
        self.awaited.discard(place)
        if place in self.due:
            if holder == self.home:
                self.left[place] = at
            else:
                self.came[place] = at
                self.due.discard(place)

    def _drop_unread(self) -> None:
        for each in self._sockets:
            _received(each)
        self._next = monotonic()


@contextmanager
def open_pinger(host: Host, addresses: Sequence[IPv4Address | IPv6Address]) -> Generator[Pinger]:
    """Make a client of `addresses` on a host; it asks while it is pumped."""
    pinger = Pinger(host, addresses)
    try:
        yield pinger
    finally:
        pinger.close()


def _packets(kind: int) -> socket.socket:
    """Return a socket of this namespace for frames of one kind, with room for an answer of each address."""
    packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
    for option in (socket.SO_RCVBUF, 33, socket.SO_SNDBUF, 32):  # 33 and 32: the same, beyond the machine's limit
        with suppress(PermissionError):
            packets.setsockopt(socket.SOL_SOCKET, option, _BUFFER_BYTES)
    ask_for_stamps(packets)
    packets.bind((DEVICE, kind))
    return packets


def _received(packets: socket.socket) -> deque[tuple[bytes, list[tuple[int, int, bytes]], int, object]]:
    """Return the frames that have arrived, without a step of Python for each."""
    inbox: deque[tuple[bytes, list[tuple[int, int, bytes]], int, object]] = deque()
    with suppress(BlockingIOError):
        inbox.extend(map(packets.recvmsg, repeat(_FRAME_BYTES), repeat(ANCILLARY_BYTES)))
    return inbox
