"""One end of a relayed connection: its socket, and the received bytes on their way to the other end.

A TCP connection through the proxy, or an HTTP tunnel, has two `End` objects: one for the client and one for the
backend. The event loop of the worker process calls `on_events`, and each end passes what it reads to the other end.

Rules of this module

* Sockets are registered once, edge-triggered. An edge is not repeated, so an end that stops reading before its socket
  is empty needs another wake-up. That is either EPOLLOUT of the other end, if that end did not take all bytes, or a
  callback in the loop's queue, if the read budget of this iteration is used up.
* A read that does not fill the buffer has emptied the socket (epoll(7), question 9). If the FIN was already reported,
  the stream has ended too. This saves one failing read per iteration. It does not hold before an urgent byte or with a
  pending error; in those cases reading continues until the kernel has no more data.
* At most one buffer, or one pipe, of bytes waits between the two ends; while it does, nothing is read.
* Small messages are copied through one buffer that all connections share. After `SPLICE_AFTER` full buffers in a row a
  direction is spliced through a pipe, until one loop iteration moves less than `SMALL_BYTES`.
* End of stream is forwarded as a FIN after all earlier bytes were sent. Any error resets both ends, so that no peer
  mistakes truncated data for complete data. A FIN that arrived with the last bytes is sent in the same packet.
"""

from __future__ import annotations

import os
import select
import socket
from typing import TYPE_CHECKING, Protocol, cast

from kubevip_dataplane._backends.backends import NOBODY
from kubevip_dataplane._worker.resources import BUFFER_BYTES, PIPE_BYTES, SPLICE_FLAGS
from kubevip_dataplane._worker.sockets import reset_on_close

if TYPE_CHECKING:
    from kubevip_dataplane._worker.resources import Pipe, WorkerResources
    from kubevip_dataplane._worker.sockets import Socket, Stream

#: A direction switches to splice(2) after SPLICE_AFTER full buffers in a row. It switches back to copying when one loop
#: iteration moves less than SMALL_BYTES.
SPLICE_AFTER = 3
SMALL_BYTES = 16 << 10

#: The maximum number of reads per direction in one loop iteration, so that other connections are served too.
MAX_READS = 8

_READABLE = select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR | select.EPOLLPRI
_SHORT_READ_UNRELIABLE = select.EPOLLPRI | select.EPOLLERR | select.EPOLLHUP

_IN = select.EPOLLIN
_OUT = select.EPOLLOUT
_READS = range(MAX_READS)

#: The events that a client is watched for; EPOLLOUT is added when a send to it first blocks.
WATCH = select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLPRI | select.EPOLLET
#: The events that a backend is watched for: EPOLLOUT signals that it is connected.
WATCH_ALL = WATCH | select.EPOLLOUT


class Pair(Protocol):
    """The connection that two ends make up."""

    active_at: float
    """The time of the last event, by the loop's clock."""

    is_up: bool
    """Whether both ends are connected."""

    is_over: bool
    """Whether both ends are closed."""

    def on_connecting(self, end: End, events: int) -> None:
        """Handle events of an end before both are connected."""

    def close(self) -> None:
        """Close the connection: both directions have come to their end."""

    def reset(self) -> None:
        """End the connection with a RST to both sides."""


class _ClosedPair:
    """Replaces a closed connection in its ends. This breaks the reference cycle, so the connection is freed at once."""

    active_at = 0.0
    is_up = is_over = True

    def on_connecting(self, end: End, events: int) -> None:
        """Do nothing: the connection is closed."""

    def close(self) -> None:
        """Do nothing: the connection is closed."""

    def reset(self) -> None:
        """Do nothing: the connection is closed."""


_CLOSED = _ClosedPair()


class End:
    """One end of a connection; bytes go from here to `other`."""

    __slots__ = (
        "_can_splice",
        "_full_reads",
        "_has_hung_up",
        "_in_pipe",
        "_is_at_eof",
        "_is_holding",
        "_is_queued",
        "_is_shut",
        "_must_read_until_empty",
        "_pending",
        "_pipe",
        "_resources",
        "connection",
        "delays_acks",
        "fd",
        "mask",
        "other",
        "sock",
        "target",
    )

    def __init__(self, connection: Pair, sock: Stream, shop: WorkerResources, can_splice: bool = True) -> None:
        self.connection: Pair = connection
        self.sock = sock
        self.fd = sock.fileno()
        self._resources = shop
        self.other: End | None = None
        self.target = NOBODY
        """The backend for which the bytes that are sent on from here are counted."""
        self.delays_acks = False
        """Whether TCP_QUICKACK is off until the first bytes arrive. This saves an ACK if they are also the last
        bytes."""
        self.mask = 0
        """The events that the loop watches the socket for; 0: not yet."""
        self._is_holding = False  # bytes wait here that the other end did not take
        self._pending: memoryview | None = None  # the waiting bytes, if they were copied
        self._pipe: Pipe | None = None  # the waiting bytes, if they are spliced
        self._in_pipe = 0  # the number of bytes in `_pipe`
        self._full_reads = 0  # reads in a row that filled the whole buffer
        self._is_at_eof = False  # everything was read, and then the FIN
        self._is_shut = False  # a FIN was sent here
        self._has_hung_up = False  # the FIN is in the socket's queue
        self._can_splice = can_splice  # False if this process encrypts either side
        self._must_read_until_empty = not can_splice  # a short read does not prove the socket empty
        self._is_queued = False  # whether `_resume` is scheduled

    def watch(self, mask: int) -> None:
        """Let the loop watch the socket for `mask`; pending events are reported, too."""
        if self.mask:
            self._resources.loop.modify(self.fd, mask)
        else:
            self._resources.loop.add(self.fd, self, mask)
        self.mask = mask

    def take_over(self, mask: int, received: bytes) -> None:
        """Take over a socket that the loop already watches for `mask`. `received` was already read from the socket."""
        self._resources.loop.hand_over(self.fd, self)
        self.mask = mask
        if received:
            self._hold(received)

    def send_first(self, data: bytes) -> None:
        """Send `data` to the other end before any bytes that are received here."""
        assert self.other is not None
        self._hold(data)
        try:
            self._flush(self.other)
        except OSError:
            self.connection.reset()

    def _hold(self, data: bytes) -> None:
        self._pending = memoryview(data)
        self._is_holding = True

    def begin(self) -> None:
        """Start to relay. This includes bytes that were already read or are buffered by TLS, which cause no event."""
        self.watch(WATCH_ALL)
        self._pump_later()

    def on_events(self, events: int) -> None:
        """Handle the events of the socket."""
        connection = self.connection
        if not connection.is_up:
            connection.on_connecting(self, events)
            return
        connection.active_at = self._resources.loop.now
        other = self.other
        if other is None:
            return
        if events & ~_OUT == _IN and not (self._is_holding or other._is_holding or self._full_reads):
            try:  # the usual case: a small message, and nothing waits
                self._copy(other)
            except OSError:
                connection.reset()
            return
        if events & _OUT and other._is_holding:
            other.pump()
            if connection.is_over:
                return
        if events & _READABLE:
            if events & select.EPOLLRDHUP:
                self._has_hung_up = True
            if events & _SHORT_READ_UNRELIABLE:
                self._must_read_until_empty = True
            if not self._is_holding:
                self.pump()
            elif events & select.EPOLLERR:
                connection.reset()  # the peer reset it, and its earlier bytes cannot be delivered

    def pump(self) -> None:
        """Move bytes to the other end until either socket would block or the read budget is used up."""
        other = self.other
        if other is None:
            return
        try:
            if not self._is_holding or self._flush(other):
                if self._is_at_eof:
                    self._finish(other)
                elif self._full_reads < SPLICE_AFTER or not self._can_splice:
                    self._copy(other)
                else:
                    self._splice(other)
        except OSError:
            self.connection.reset()

    def _copy(self, other: End) -> None:
        """Move bytes to `other` through the shared buffer."""
        buffer = self._resources.buffer
        for _ in _READS:
            try:
                size = self.sock.recv_into(buffer)
            except BlockingIOError:
                return
            if size == 0:
                self._finish(other)
                return
            is_empty = size < BUFFER_BYTES and not self._must_read_until_empty
            try:
                if is_empty and self._has_hung_up:
                    sent = cast("Socket", other.sock).send(buffer[:size], socket.MSG_MORE)
                else:
                    sent = other.sock.send(buffer[:size])
            except BlockingIOError:
                sent = 0
            self.target.transferred_bytes += sent
            # The peer may be waiting for this ACK before it sends more (Nagle, RFC 896).
            if self.delays_acks and not self._has_hung_up:
                self.delays_acks = False
                cast("Socket", self.sock).setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
            if size == BUFFER_BYTES:
                self._full_reads += 1
            else:
                self._full_reads = 0
            if sent < size:
                self._hold(bytes(buffer[sent:size]))
                other._want_out()
                return
            if is_empty:
                if self._has_hung_up:
                    self._finish(other)
                return
            if self._full_reads >= SPLICE_AFTER and self._can_splice:
                break
        self._pump_later()

    def _splice(self, other: End) -> None:
        """Move bytes to `other` through a pipe, without copying them into this process."""
        pipe = self._pipe = self._pipe or self._resources.pipes.take()
        if pipe is None:  # no descriptors left: copying needs none
            self._full_reads = 0
            self._copy(other)
            return
        moved = 0
        for _ in _READS:
            try:
                size = os.splice(self.fd, pipe.write_fd, PIPE_BYTES, flags=SPLICE_FLAGS)
            except BlockingIOError:
                self._drop_pipe()
                if 0 < moved < SMALL_BYTES:  # with 0 the event was for bytes that the previous iteration moved
                    self._full_reads = 0
                return
            if size == 0:
                self._drop_pipe()
                self._finish(other)
                return
            moved += size
            self.target.transferred_bytes += size
            self._in_pipe = size
            self._is_holding = True
            if not self._flush(other):
                return
        self._drop_pipe()
        self._pump_later()

    def _flush(self, other: End) -> bool:
        """Send the waiting bytes; return whether all were sent."""
        try:
            if self._pending is not None:
                sent = other.sock.send(self._pending)
                self.target.transferred_bytes += sent
                if sent < len(self._pending):
                    self._pending = self._pending[sent:]
                    other._want_out()
                    return False
                self._pending = None
            elif self._pipe is not None:
                read_fd = self._pipe.read_fd
                write_to = other.fd
                while self._in_pipe:
                    self._in_pipe -= os.splice(read_fd, write_to, self._in_pipe, flags=SPLICE_FLAGS)
        except BlockingIOError:
            other._want_out()
            return False
        self._is_holding = False
        return True

    def _want_out(self) -> None:
        """Ask the loop for an event when the socket takes bytes again."""
        if not self.mask & select.EPOLLOUT:
            self.watch(self.mask | select.EPOLLOUT)

    def _finish(self, other: End) -> None:
        """Pass the end of data on; when both directions have ended, close the connection."""
        self._is_at_eof = True
        if self._is_shut:
            self.connection.close()
        elif not other._is_shut:
            other._is_shut = True
            other.sock.shutdown(socket.SHUT_WR)

    def _pump_later(self) -> None:
        """Continue after the other connections have been served."""
        if not self._is_queued:
            self._is_queued = True
            self._resources.loop.call_soon(self._resume)

    def _resume(self) -> None:
        self._is_queued = False
        if not self.connection.is_over and not self._is_holding:
            self.pump()

    def _drop_pipe(self) -> None:
        """Give the pipe back if it is empty, else close it."""
        if self._pipe is not None:
            self._resources.pipes.give_back(self._pipe, is_empty=not self._in_pipe)
            self._pipe = None
            self._in_pipe = 0

    def close(self) -> None:
        """Close the socket and drop the waiting bytes; no events come any more. Harmless when it is closed."""
        if self.connection is _CLOSED:
            return
        if self._pipe is not None:
            self._drop_pipe()
        self._pending = None
        self._is_holding = False
        self.other = None
        self.connection = _CLOSED
        self._resources.loop.discard(self.fd, self.sock)

    def reset(self) -> None:
        """Close the socket with a RST, so that the peer learns that undelivered bytes are lost."""
        reset_on_close(self.sock)
        self.close()
