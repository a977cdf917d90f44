"""Probers: `python -m kubevip_lab._programs.probes INTERVAL KIND:SOCKET:EVERY:ADDRESS...`. Standard library only.

One process asks from several hosts: each asker is given as an open socket of its host, by the descriptor's number,
with how (`icmp`, `arp`), at every which tick and about which address it asks. Asking happens at fixed times whatever
became of earlier probes (an open loop: a prober that waits for answers would ask least while nothing answers, and
hide the outage). Answers are read at the next tick and bear the time at which the kernel received them
(`kernel_time`): so the process wakes once a tick, which at 1 ms costs a few per cent of a processor, and reading late
falsifies nothing. Asking late does; so it runs at real-time priority where that is permitted, and says when it was late
all the same.

An asker of the kind `http` has a port in the place of the socket, and a process of its own on the client's host.

Each answer is a record on standard output (`record`). The process ends when that pipe is closed.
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

_SOL_RAW, _ICMP_FILTER = 255, 1  # linux/icmp.h; not in the socket module
_ECHO_REPLY, _ECHO_REQUEST = 0, 8
_GIVE_UP_SECONDS = 1.0


class Asker(Protocol):
    """One way of asking, from one host."""

    def ask(self, number: int) -> None:
        """Send probe `number`; never blocks, never raises for a peer that is not there."""

    def read_answers(self, ahead: float) -> None:
        """Record the answers that have arrived; the wall clock is `ahead` seconds before the monotonic one."""


class IcmpAsker:
    """Echo requests (RFC 792) from a raw socket; the sequence number finds the probe of an answer."""

    COUNT = 8192

    def __init__(self, asker: int, address: str, sender: socket.socket, records: Records) -> None:
        self._asker, self._records, self._socket = asker, records, sender
        self._address = (address, 0)
        self._id = (os.getpid() + asker) & 0xFFFF
        self._packets = [self._packet(sequence) for sequence in range(self.COUNT)]
        self._number, self._sent = [0] * self.COUNT, [0.0] * self.COUNT
        sender.setsockopt(_SOL_RAW, _ICMP_FILTER, struct.pack("=I", ~(1 << _ECHO_REPLY) & 0xFFFFFFFF))

    def _packet(self, sequence: int) -> bytes:
        total = (_ECHO_REQUEST << 8) + self._id + sequence
        total = (total & 0xFFFF) + (total >> 16)
        total = (total & 0xFFFF) + (total >> 16)
        return struct.pack("!BBHHH", _ECHO_REQUEST, 0, ~total & 0xFFFF, self._id, sequence)

    def ask(self, number: int) -> None:
        """Send one echo request."""
        index = number % self.COUNT
        self._number[index], self._sent[index] = number, monotonic()
        try:
            self._socket.sendto(self._packets[index], self._address)
        except OSError:
            pass  # not sent is not answered

    def read_answers(self, ahead: float) -> None:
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
                received = received_at(ancillary, ahead)
                self._records.add(ANSWERED, self._asker, self._number[index], sent, received)


class ArpAsker:
    """Broadcast requests for the address; records every host that answers.

    ARP has no field that ties an answer to its probe but the asker's protocol address, which the answer repeats
    (RFC 826). So probes are asked in turn from 64 addresses of the subnet that no host has.
    """

    _FIRST, _COUNT = 128, 64

    def __init__(self, asker: int, address: str, sender: socket.socket, records: Records) -> None:
        self._asker, self._records, self._socket = asker, records, sender
        self._target = socket.inet_aton(address)
        _, kind, _, _, self._mac = sender.getsockname()
        header = b"\xff" * 6 + self._mac + struct.pack("!HHHBBH", kind, 1, 0x0800, 6, 4, 1) + self._mac
        sources = (self._target[:3] + bytes((self._FIRST + index,)) for index in range(self._COUNT))
        self._frames = [header + source + bytes(6) + self._target for source in sources]
        self._number, self._sent = [0] * self._COUNT, [0.0] * self._COUNT

    def ask(self, number: int) -> None:
        """Broadcast one request."""
        index = number % self._COUNT
        self._number[index], self._sent[index] = number, monotonic()
        try:
            self._socket.send(self._frames[index])
        except OSError:
            pass  # not sent is not answered

    def read_answers(self, ahead: float) -> None:
        """Record the replies of all hosts that claim the address."""
        while True:
            try:
                frame, ancillary, _, _ = self._socket.recvmsg(64, ANCILLARY_BYTES)
            except BlockingIOError:
                return
            except OSError:
                continue
            if len(frame) < 42 or frame[20:22] != b"\0\2" or frame[28:32] != self._target or frame[32:38] != self._mac:
                continue
            index = frame[41] - self._FIRST
            if 0 <= index < self._COUNT and (sent := self._sent[index]):
                received = received_at(ancillary, ahead)
                by = frame[22:28].hex().encode()
                self._records.add(ANSWERED, self._asker, self._number[index], sent, received, by)


class HttpAsker:
    """A new connection and one request each time; the answer's body names the backend. `epoll` watches them."""

    def __init__(self, address: str, port: int, records: Records) -> None:
        self._records = records
        self._target = (address, port)
        self._request = f"GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n".encode()
        self._connecting: dict[int, tuple[int, float, socket.socket]] = {}  # in the order of their probes
        self._asked: dict[int, tuple[int, float, socket.socket]] = {}
        self.epoll = select.epoll()

    def ask(self, number: int) -> None:
        """Open one connection, and close the connections that waited too long."""
        now = monotonic()
        for waiting in (self._connecting, self._asked):
            while waiting:
                fd, (_, sent, connection) = next(iter(waiting.items()))
                if now - sent < _GIVE_UP_SECONDS:
                    break
                del waiting[fd]
                connection.close()
        connection = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        ask_for_stamps(connection)
        if connection.connect_ex(self._target) not in (0, errno.EINPROGRESS):
            connection.close()  # not sent is not answered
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
            self._asked[fd] = probe
            self.epoll.register(fd, select.EPOLLIN)

    def read_answers(self, ahead: float) -> None:
        """Send the request of each connection that has opened, and record the answers."""
        for fd, _ in self.epoll.poll(0):
            self._advance(fd, monotonic(), ahead)

    def _advance(self, fd: int, now: float, ahead: float) -> None:
        if (probe := self._connecting.pop(fd, None)) is not None:
            try:
                probe[2].send(self._request)
            except OSError as error:
                self._end(probe, error, now)
            else:
                self._asked[fd] = probe
                self.epoll.modify(fd, select.EPOLLIN)
        elif (probe := self._asked.pop(fd, None)) is not None:
            number, sent, connection = probe
            try:
                answer, ancillary, _, _ = connection.recvmsg(1024, ANCILLARY_BYTES)
            except OSError as error:
                self._end(probe, error, now)
                return
            if body := answer.partition(b"\r\n\r\n")[2].strip():
                self._records.add(ANSWERED, 0, number, sent, received_at(ancillary, ahead), body[:16])
            connection.close()

    def _end(self, probe: tuple[int, float, socket.socket], error: OSError, now: float) -> None:
        number, sent, connection = probe
        if error.errno in (errno.ECONNREFUSED, errno.ECONNRESET, errno.EPIPE):
            by = b"refused" if error.errno == errno.ECONNREFUSED else b"reset"
            self._records.add(REFUSED, 0, number, sent, now, by)
        connection.close()


def run(askers: list[tuple[Asker, int]], records: Records, interval: float) -> None:
    """Let each asker ask at every so many-th tick until the reader of the records has gone."""
    start, tick = monotonic() + interval, 0
    asked = [0] * len(askers)
    connecting = [asker for asker, _ in askers if isinstance(asker, HttpAsker)]
    while True:
        due = start + tick * interval
        # select() waits with the clock's resolution; epoll_wait() would round up to whole milliseconds.
        while (wait := due - monotonic()) > 0 and select.select([it.epoll for it in connecting], (), (), wait)[0]:
            for each in connecting:
                each.read_answers(wall_clock_ahead())
        now = monotonic()
        ahead = wall_clock_ahead()
        for asker, _ in askers:
            asker.read_answers(ahead)
        if now - due > interval / 2:
            records.add(LATE, 0, tick, due, now)
            tick = max(tick, math.floor((now - start) / interval))
        for index, (asker, every) in enumerate(askers):
            if tick % every == 0:
                asker.ask(asked[index])
                asked[index] += 1
        records.flush(now)
        tick += 1


def main() -> None:
    """Run the askers that the command line names."""
    interval, *arguments = sys.argv[1:]
    records = Records()
    askers: list[tuple[Asker, int]] = []
    for number, argument in enumerate(arguments):
        kind, descriptor, every, address = argument.split(":")
        if kind == "http":
            _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
            askers.append((HttpAsker(address, int(descriptor), records), int(every)))
            continue
        sender = socket.socket(fileno=int(descriptor))
        sender.setblocking(False)
        ask_for_stamps(sender)
        make = IcmpAsker if kind == "icmp" else ArpAsker
        askers.append((make(number, address, sender, records), int(every)))
    become_punctual()
    try:
        run(askers, records, float(interval))
    except BrokenPipeError:
        os._exit(0)


if __name__ == "__main__":
    main()
