"""Sends probes to a virtual IP at a fixed rate and records the replies. Uses the standard library only.

Usage: `python -m kubevip_lab._programs.probes INTERVAL KIND:SOCKET:EVERY:ADDRESS...`

One process can probe from several hosts. Each argument describes one sender: its protocol (`icmp` or `arp`), the
descriptor of an open socket on its host, the number of ticks between its probes, and the target address. A sender of
the kind `http` takes a port instead of a socket, and runs in its own process on the client host.

Probes are sent at fixed times, whether or not earlier probes were answered. A prober that waited for replies would send
the fewest probes during an outage, and would hide it. Replies are read at the next tick and carry the kernel's receive
timestamp (see `kernel_time`), so reading late does not distort the result. The process therefore wakes only once per
tick, which at 1 ms costs a few per cent of a CPU. Sending late does distort the result, so the process runs at
real-time priority where permitted, and records each late tick.

Each reply becomes a record on standard output (see `record`). The process exits when that pipe is closed.
"""

from __future__ import annotations

import errno
import math
import os
import resource
import select
import socket
import struct
import sys
from time import monotonic
from typing import Protocol

from kubevip_lab._programs.kernel_time import ANCILLARY_BYTES, ask_for_stamps, received_at, wall_clock_ahead
from kubevip_lab._programs.priority import become_punctual
from kubevip_lab._programs.record import ANSWERED, LATE, REFUSED, Records

# linux/icmp.h; not in the socket module
_SOL_RAW = 255
_ICMP_FILTER = 1
_ECHO_REPLY = 0
_ECHO_REQUEST = 8
_GIVE_UP_SECONDS = 1.0


class ProbeSender(Protocol):
    """Sends probes of one protocol from one host."""

    def send_probe(self, number: int) -> None:
        """Send probe `number`. Never blocks, and does not raise if the target is unreachable."""

    def read_answers(self, clock_offset: float) -> None:
        """Record the replies that have arrived. `clock_offset` is the wall clock minus the monotonic clock."""


class IcmpSender:
    """Sends echo requests (RFC 792) from a raw socket, and matches replies by their sequence number."""

    COUNT = 8192  # the number of prebuilt packets; sequence numbers wrap around after that

    def __init__(self, sender_id: int, address: str, sender: socket.socket, records: Records) -> None:
        self._sender_id = sender_id
        self._records = records
        self._socket = sender
        self._address = (address, 0)
        self._id = (os.getpid() + sender_id) & 0xFFFF
        self._packets = [self._packet(sequence) for sequence in range(self.COUNT)]
        self._number = [0] * self.COUNT
        self._sent = [0.0] * self.COUNT
        sender.setsockopt(_SOL_RAW, _ICMP_FILTER, struct.pack("=I", ~(1 << _ECHO_REPLY) & 0xFFFFFFFF))

    def _packet(self, sequence: int) -> bytes:
        total = (_ECHO_REQUEST << 8) + self._id + sequence
        total = (total & 0xFFFF) + (total >> 16)
        total = (total & 0xFFFF) + (total >> 16)
        return struct.pack("!BBHHH", _ECHO_REQUEST, 0, ~total & 0xFFFF, self._id, sequence)

    def send_probe(self, number: int) -> None:
        """Send one echo request."""
        index = number % self.COUNT
        self._number[index] = number
        self._sent[index] = monotonic()
        try:
            self._socket.sendto(self._packets[index], self._address)
        except OSError:
            pass  # an unsent probe counts as unanswered

    def read_answers(self, clock_offset: float) -> None:
        """Record the echo replies."""
        while True:
            try:
                packet, ancillary, _, _ = self._socket.recvmsg(128, ANCILLARY_BYTES)
            except BlockingIOError:
                return
            except OSError:
                continue  # an ICMP error that was queued on the socket
            start = (packet[0] & 0x0F) * 4
            if len(packet) < start + 8:
                continue
            identifier, index = struct.unpack_from("!HH", packet, start + 4)
            if identifier == self._id and index < self.COUNT and (sent := self._sent[index]):
                self._sent[index] = 0.0  # a duplicate is not a second answer
                received = received_at(ancillary, clock_offset)
                self._records.add(ANSWERED, self._sender_id, self._number[index], sent, received)


class ArpSender:
    """Broadcasts ARP requests for the address, and records every host that replies.

    ARP has no sequence number, but a reply repeats the IP address of the requester (RFC 826). To match replies to
    probes, the requests cycle through 64 unused source addresses of the subnet.
    """

    _FIRST = 128
    _COUNT = 64

    def __init__(self, sender_id: int, address: str, sender: socket.socket, records: Records) -> None:
        self._sender_id = sender_id
        self._records = records
        self._socket = sender
        self._target = socket.inet_aton(address)
        _, kind, _, _, self._mac = sender.getsockname()
        header = b"\xff" * 6 + self._mac + struct.pack("!HHHBBH", kind, 1, 0x0800, 6, 4, 1) + self._mac
        sources = (self._target[:3] + bytes((self._FIRST + index,)) for index in range(self._COUNT))
        self._frames = [header + source + bytes(6) + self._target for source in sources]
        self._number = [0] * self._COUNT
        self._sent = [0.0] * self._COUNT

    def send_probe(self, number: int) -> None:
        """Broadcast one request."""
        index = number % self._COUNT
        self._number[index] = number
        self._sent[index] = monotonic()
        try:
            self._socket.send(self._frames[index])
        except OSError:
            pass  # an unsent probe counts as unanswered

    def read_answers(self, clock_offset: float) -> None:
        """Record the replies of all hosts that claim the address."""
        while True:
            try:
                frame, ancillary, _, _ = self._socket.recvmsg(64, ANCILLARY_BYTES)
            except BlockingIOError:
                return
            except OSError:
                continue
            # Accept only an ARP reply about the target that is addressed to this host.
            if len(frame) < 42 or frame[20:22] != b"\0\2" or frame[28:32] != self._target or frame[32:38] != self._mac:
                continue
            index = frame[41] - self._FIRST
            if 0 <= index < self._COUNT and (sent := self._sent[index]):
                received = received_at(ancillary, clock_offset)
                by = frame[22:28].hex().encode()
                self._records.add(ANSWERED, self._sender_id, self._number[index], sent, received, by)


class HttpSender:
    """Opens a new connection and sends one request for each probe. The response body names the backend."""

    def __init__(self, address: str, port: int, records: Records) -> None:
        self._records = records
        self._target = (address, port)
        self._request = f"GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n".encode()
        self._connecting: dict[int, tuple[int, float, socket.socket]] = {}  # in the order of their probes
        self._awaiting_reply: dict[int, tuple[int, float, socket.socket]] = {}
        self.epoll = select.epoll()

    def send_probe(self, number: int) -> None:
        """Open one connection, and close the connections that waited too long."""
        now = monotonic()
        for waiting in (self._connecting, self._awaiting_reply):
            while waiting:
                fd, (_, sent, connection) = next(iter(waiting.items()))
                if now - sent < _GIVE_UP_SECONDS:
                    break
                del waiting[fd]
                connection.close()
        connection = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        ask_for_stamps(connection)
        if connection.connect_ex(self._target) not in (0, errno.EINPROGRESS):
            connection.close()  # an unsent probe counts as unanswered
            return
        probe = (number, now, connection)
        fd = connection.fileno()
        try:
            connection.send(self._request)  # on one machine the handshake is often over by now
        except BlockingIOError:
            self._connecting[fd] = probe
            self.epoll.register(fd, select.EPOLLOUT)
        except OSError as error:
            self._end(probe, error, now)
        else:
            self._awaiting_reply[fd] = probe
            self.epoll.register(fd, select.EPOLLIN)

    def read_answers(self, clock_offset: float) -> None:
        """Send the request of each connection that has opened, and record the answers."""
        for fd, _ in self.epoll.poll(0):
            self._advance(fd, monotonic(), clock_offset)

    def _advance(self, fd: int, now: float, clock_offset: float) -> None:
        probe = self._connecting.pop(fd, None)
        if probe is not None:
            _, _, connection = probe
            try:
                connection.send(self._request)
            except OSError as error:
                self._end(probe, error, now)
            else:
                self._awaiting_reply[fd] = probe
                self.epoll.modify(fd, select.EPOLLIN)
        elif (probe := self._awaiting_reply.pop(fd, None)) is not None:
            number, sent, connection = probe
            try:
                answer, ancillary, _, _ = connection.recvmsg(1024, ANCILLARY_BYTES)
            except OSError as error:
                self._end(probe, error, now)
                return
            body = answer.partition(b"\r\n\r\n")[2].strip()
            if body:
                self._records.add(ANSWERED, 0, number, sent, received_at(ancillary, clock_offset), body[:16])
            connection.close()

    def _end(self, probe: tuple[int, float, socket.socket], error: OSError, now: float) -> None:
        number, sent, connection = probe
        if error.errno in (errno.ECONNREFUSED, errno.ECONNRESET, errno.EPIPE):
            by = b"refused" if error.errno == errno.ECONNREFUSED else b"reset"
            self._records.add(REFUSED, 0, number, sent, now, by)
        connection.close()


def run(senders: list[tuple[ProbeSender, int]], records: Records, interval: float) -> None:
    """Let each sender probe at its own multiple of the tick, until the reader closes the pipe."""
    start = monotonic() + interval
    tick = 0
    sent_counts = [0] * len(senders)
    connecting = [sender for sender, _ in senders if isinstance(sender, HttpSender)]
    while True:
        due = start + tick * interval
        # select() waits with the clock's resolution; epoll_wait() would round up to whole milliseconds.
        while (wait := due - monotonic()) > 0 and select.select([it.epoll for it in connecting], (), (), wait)[0]:
            for each in connecting:
                each.read_answers(wall_clock_ahead())
        now = monotonic()
        clock_offset = wall_clock_ahead()
        for sender, _ in senders:
            sender.read_answers(clock_offset)
        if now - due > interval / 2:
            records.add(LATE, 0, tick, due, now)
            tick = max(tick, math.floor((now - start) / interval))
        for index, (sender, every) in enumerate(senders):
            if tick % every == 0:
                sender.send_probe(sent_counts[index])
                sent_counts[index] += 1
        records.flush(now)
        tick += 1


def main() -> None:
    """Run the senders that the command line describes."""
    interval, *arguments = sys.argv[1:]
    records = Records()
    senders: list[tuple[ProbeSender, int]] = []
    for number, argument in enumerate(arguments):
        kind, descriptor, every, address = argument.split(":")
        if kind == "http":
            _, maximum = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (maximum, maximum))
            senders.append((HttpSender(address, int(descriptor), records), int(every)))
            continue
        sender = socket.socket(fileno=int(descriptor))
        sender.setblocking(False)
        ask_for_stamps(sender)
        make = IcmpSender if kind == "icmp" else ArpSender
        senders.append((make(number, address, sender, records), int(every)))
    become_punctual()
    try:
        run(senders, records, float(interval))
    except BrokenPipeError:
        os._exit(0)


if __name__ == "__main__":
    main()
