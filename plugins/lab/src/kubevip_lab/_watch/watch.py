"""Starts the probers that test a virtual IP in `kubevip lab`, and collects their results.

A prober sends pings, ARP or HTTP requests at a fixed rate from one host of the test network. Probers run in separate
processes, which write a binary record of each reply to a pipe. There is no event loop: the lab calls `Watch.pump`
whenever it waits, and `pump` reads those pipes.
"""

from __future__ import annotations

import fcntl
import os
import select
import socket
import subprocess
import sys
import termios
from contextlib import AbstractContextManager, contextmanager
from time import monotonic
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip.errors import KubevipError
from kubevip_lab._network.host import DEVICE
from kubevip_lab._network.lab import VIP, VIP_PORT
from kubevip_lab._programs.record import ANSWERED, CLOSED, LATE, OPENED, RECORD, REFUSED
from kubevip_lab._watch.measure import ProbeRecord

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Sequence
    from ipaddress import IPv4Address

    from kubevip_lab._network.host import Host
    from kubevip_lab._network.lab import Lab

_PIPE_BYTES = 1 << 20  # some 20,000 records: a reader may be busy for seconds without making a prober wait
_WAKE_SECONDS = 0.02
_DELIVERY_SECONDS = 0.05  # a prober buffers records for 20 ms, and this process may wait for a CPU
_OPEN_SECONDS = 10.0
_NODE_INTERVAL_SECONDS = 0.01  # the shortest interval of the nodes' probes
ETH_P_ARP = 0x0806


@define
class Prober:
    """One prober's records, by kind and in the order of receipt, and its interval between probes."""

    interval: float
    records: dict[bytes, list[ProbeRecord]] = field(
        factory=lambda: {kind: list[ProbeRecord]() for kind in (ANSWERED, REFUSED, OPENED, CLOSED, LATE)}
    )

    def since(self, moment: float, kind: bytes = ANSWERED) -> list[ProbeRecord]:
        """Return the records received from a moment on."""
        records = self.records[kind]
        first = len(records)
        while first and records[first - 1].received >= moment:
            first -= 1
        return records[first:]

    def forget(self, before: float) -> None:
        """Drop records received before a moment."""
        for kind in self.records:
            self.records[kind] = self.since(before, kind)


@define
class Feed:
    """A prober process and the probers that run in it."""

    process: subprocess.Popen[bytes]
    probers: tuple[Prober, ...]
    _rest: bytes = b""

    def read_records(self) -> None:
        """Read the records in the pipe.

        :raises KubevipError: when the process has ended.
        """
        read = os.read(self.pipe, _PIPE_BYTES)
        if not read:
            raise KubevipError(f"a prober ended with status {self.process.wait()}: {self.process.args!r}")
        data = self._rest + read
        complete_bytes = len(data) - len(data) % RECORD.size
        for kind, sender_id, number, sent, received, by in RECORD.iter_unpack(data[:complete_bytes]):
            answer = ProbeRecord(number=number, sent=sent, received=received, by=by.rstrip(b"\0").decode())
            self.probers[int(sender_id)].records[kind].append(answer)
        self._rest = data[complete_bytes:]

    @property
    def pipe(self) -> int:
        """The descriptor of the process's pipe."""
        if self.process.stdout is None:
            raise ValueError("a prober has its output piped")
        return self.process.stdout.fileno()


@define
class Watch:
    """The running probers by name. Created by `open_watch`.

    "icmp" and "http" probe from the client, and "arp" from a separate host. "icmp n1" and so on probe from the nodes,
    because a node that does not hold the address is a client too. `interval` is the time between two probes in seconds;
    the nodes probe at most every 10 ms.
    """

    client: Host
    address: IPv4Address
    port: int
    interval: float
    probers: dict[str, Prober] = field(factory=dict[str, Prober])
    _poll: select.epoll = field(factory=select.epoll)
    _readers: dict[int, Callable[[], None]] = field(factory=dict[int, "Callable[[], None]"])
    _feeds: set[int] = field(factory=set[int])  # the pipes of the probers among them

    def pump(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Collect records for `seconds`, or until `until()` is true. Return whether it became true.

        :raises KubevipError: when a prober has ended.
        """
        end = monotonic() + seconds
        while not (is_done := until()) and (left := end - monotonic()) > 0:
            self._read(min(left, _WAKE_SECONDS))
        self._read(0.0)  # answers that came while this process was kept from running
        return is_done

    def _read(self, seconds: float) -> None:
        for fd, _ in self._poll.poll(seconds):
            self._readers[fd]()

    @property
    def unread(self) -> int:
        """The number of records that this process has not read yet. Several hundred mean that it is falling behind."""
        return sum(_unread_bytes(fd) for fd in self._feeds) // RECORD.size

    def macs(self, seconds: float) -> set[str]:
        """Return the hardware addresses (in hex, without colons) that answered ARP within the last `seconds`."""
        return {answer.by for answer in self.probers["arp"].since(monotonic() - seconds)}

    def unanswered(self, seconds: float, nodes: Iterable[str] = ()) -> tuple[str, ...]:
        """Return the probers of the client and of `nodes` that missed over a fifth of their replies in `seconds`.

        The period ends shortly before now, because the newest records may not have reached this process yet.
        """
        end = monotonic() - _DELIVERY_SECONDS
        names = ("icmp", "http", *(f"icmp {node}" for node in nodes))

        def is_unanswered(prober: Prober) -> bool:
            count = sum(answer.received <= end for answer in prober.since(end - seconds))
            return count < 0.8 * seconds / prober.interval

        return tuple(name for name in names if is_unanswered(self.probers[name]))

    def forget(self, before: float) -> None:
        """Drop records received before a moment."""
        for prober in self.probers.values():
            prober.forget(before)

    @contextmanager
    def held(self, count: int) -> Generator[Prober]:
        """Keep `count` connections of the client open inside the block; they are open when it begins."""
        prober = Prober(interval=self.interval)
        with self.running("hold", (self.address, self.port, count), {"held": prober}):
            if not self.pump(_OPEN_SECONDS, lambda: len(prober.records[OPENED]) == count):
                raise KubevipError(f"{len(prober.records[OPENED])} of {count} connections opened in {_OPEN_SECONDS} s")
            yield prober

    def running(
        self, program: str, arguments: Iterable[object], probers: dict[str, Prober]
    ) -> AbstractContextManager[None]:
        """Run a program of `_programs` on the client inside the block, and collect its records for `probers`."""
        command = [sys.executable, "-P", "-m", f"kubevip_lab._programs.{program}", *map(str, arguments)]
        return self.fed(self.client.start(command, output=subprocess.PIPE, errors=sys.stderr.buffer), probers)

    @contextmanager
    def fed(self, process: subprocess.Popen[bytes], probers: dict[str, Prober]) -> Generator[None]:
        """Collect the records of a process for `probers`, in their order, inside the block; then kill the process."""
        feed = Feed(process, tuple(probers.values()))
        fcntl.fcntl(feed.pipe, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
        with process:
            self.probers.update(probers)
            self._feeds.add(feed.pipe)
            try:
                with self.reading(feed.pipe, feed.read_records):
                    yield
            finally:
                self._feeds.discard(feed.pipe)
                for name in probers:
                    del self.probers[name]
                process.kill()

    @contextmanager
    def reading(self, fd: int, read: Callable[[], None]) -> Generator[None]:
        """Call `read` whenever `fd` can be read, inside the block."""
        self._readers[fd] = read
        self._poll.register(fd, select.EPOLLIN)
        try:
            yield
        finally:
            self._poll.unregister(fd)
            del self._readers[fd]


@define
class ProbeSpec:
    """The settings of one probe sender: name, kind ("icmp", "arp"), socket, ticks between probes, and target."""

    name: str
    kind: str
    socket: socket.socket
    every: int
    address: IPv4Address


@contextmanager
def open_watch(lab: Lab, interval: float) -> Generator[Watch]:
    """Start the probers of the virtual IP and of the TCP port on it; they are killed when left."""
    watch = Watch(client=lab.client, address=VIP, port=VIP_PORT, interval=interval)
    node_every = max(round(_NODE_INTERVAL_SECONDS / interval), 1)
    specs = [
        ProbeSpec("icmp", "icmp", icmp_socket(lab.client), 1, VIP),
        ProbeSpec("arp", "arp", arp_socket(lab.arp_probe_host), 1, VIP),
    ]
    for node in lab.nodes:
        specs.append(ProbeSpec(f"icmp {node}", "icmp", icmp_socket(lab.network.hosts[node]), node_every, VIP))
    http = (interval, f"http:{VIP_PORT}:1:{VIP}")
    with start_probers(watch, specs), watch.running("probes", http, {"http": Prober(interval=interval)}):
        yield watch


@contextmanager
def start_probers(watch: Watch, specs: Sequence[ProbeSpec]) -> Generator[None]:
    """Run the senders in one process during the block, at the watch's interval. The process takes their sockets."""
    descriptors = [each.socket.fileno() for each in specs]
    arguments = [f"{each.kind}:{each.socket.fileno()}:{each.every}:{each.address}" for each in specs]
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "kubevip_lab._programs.probes", str(watch.interval), *arguments],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        pass_fds=descriptors,
        start_new_session=True,
    )
    for each in specs:
        each.socket.close()
    with watch.fed(process, {each.name: Prober(interval=watch.interval * each.every) for each in specs}):
        yield


def _unread_bytes(pipe: int) -> int:
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)


def icmp_socket(host: Host) -> socket.socket:
    """Return a socket of `host` for echo requests."""
    with host.entered():
        return socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)


def arp_socket(host: Host, device: str = DEVICE) -> socket.socket:
    """Return a socket of `host` for ARP on an interface."""
    return packet_socket(host, ETH_P_ARP, device)


def packet_socket(host: Host, kind: int, device: str = DEVICE) -> socket.socket:
    """Return a socket of `host` for frames of one kind (an EtherType) on an interface."""
    with host.entered():
        packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        packets.bind((device, kind))
        return packets
