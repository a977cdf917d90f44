"""The base class of HTTP client and backend connections: reads one socket, and relays bodies to the other side.

A *head* is the first line of a message together with its headers. The event loop of the worker process calls
`on_events`. `Wire` gives a head to the subclass (`on_head`), which parses it and says how long the body is. `Wire` then
passes that body to the `other` side, and calls `on_body_end`.

Rules of this module

* Sockets are watched edge-triggered and registered once. An edge is not repeated: `has_more` remembers that there may
  be bytes to read, until a read finds nothing or fills less than the buffer (epoll(7), question 9).
* At most one buffer, or pipe, waits for a socket; while it does, nothing is read that would go there.
* Small pieces are copied through one buffer that all connections share; long bodies go through a pipe (splice(2)),
  where neither side is encrypted. A pipe never outlasts its body, and the bytes in it count as `left`.
* Input that cannot be processed yet, because it is incomplete or pipelined, waits in `rest`.
"""

from __future__ import annotations

import os
import select
from fcntl import ioctl
from termios import FIONREAD
from typing import TYPE_CHECKING, cast

from kubevip_dataplane.worker import BUFFER_BYTES, NOBODY, PIPE_BYTES, SPLICE_FLAGS, reset_on_close
from kubevip_proxy_http._message.bodies import Chunks
from kubevip_proxy_http._message.grammar import Refused

if TYPE_CHECKING:
    from ssl import SSLContext

    from kubevip_dataplane.tls import TlsSocket
    from kubevip_dataplane.worker import Pipe, Socket, Stream, WorkerResources

#: The maximum number of reads in one loop iteration, so that other connections are served too.
MAX_READS = 8
_READS = (None,) * MAX_READS  # cheaper to iterate than a range

#: The read size while a message head is expected. Few heads are longer, and a long body stays in the socket, from where
#: it can be spliced.
HEAD_BYTES = 4 << 10

#: A body is spliced only if at least this many bytes remain.
SPLICE_FROM_BYTES = 32 << 10

#: The value of `Wire.left` in a chunked body, whose length is not known in advance.
CHUNKED = -1

_ZERO = bytes(4)  # a C int, as FIONREAD returns it for an empty socket

_LOST = select.EPOLLERR | select.EPOLLHUP
_READABLE = select.EPOLLIN | select.EPOLLRDHUP | _LOST


class Wire:
    """One side of an exchange. `other` is the other side, while there is one."""

    __slots__ = (
        "_in_pipe",
        "_is_queued",
        "_pipe",
        "_resources",
        "active_at",
        "chunks",
        "counted_for",
        "fd",
        "has_hung_up",
        "has_more",
        "is_closed",
        "left",
        "mask",
        "other",
        "passed",
        "rest",
        "sock",
        "tls",
        "unsent",
    )

    head_bytes: int
    """The bytes that are read at a time where a head is due."""

    def __init__(self, resources: WorkerResources, sock: Stream) -> None:
        self._resources = resources
        self.sock = sock
        self.fd = sock.fileno()
        self.other: Wire | None = None
        self.active_at = resources.loop.now
        """The time of the socket's last event."""
        self.counted_for = NOBODY
        """The backend for which the bytes that are sent here are counted."""
        self.mask = 0
        """The events that the loop watches the socket for; 0: not yet."""
        self.has_more = False
        """Whether the socket may have bytes that were not read yet."""
        self.has_hung_up = False
        """Whether the peer has sent its FIN."""
        self.is_closed = False
        self.unsent: bytes | memoryview = b""
        """The bytes that the socket did not take yet."""
        self.rest = b""
        """The received bytes that are not handled yet."""
        self.left: int | None = 0
        """The remaining bytes of the body, or `CHUNKED`. None: it ends with the connection. 0: a head is next."""
        self.chunks: Chunks | None = None
        """The position in the body, while `left` is `CHUNKED`."""
        self.passed = 0
        """The bytes of the body that were passed on; for a body of known length, that length."""
        self.tls: TlsSocket | None = None
        """`sock`, if it encrypts."""
        self._pipe: Pipe | None = None
        self._in_pipe = 0  # the number of bytes in `_pipe`
        self._is_queued = False  # whether `_resume_queued` is scheduled

    # Methods that each side of an exchange overrides

    def may_read(self) -> bool:
        """Return whether the other side can accept bytes that are read now."""
        raise NotImplementedError

    def on_head(self, data: bytes) -> None:
        """Handle received bytes where a head is due."""
        raise NotImplementedError

    def on_body_end(self) -> None:
        """Note that the body has been passed on as a whole."""
        raise NotImplementedError

    def on_refused(self, error: Refused) -> None:
        """Handle a message that is not well formed, so that no byte behind it can be read."""
        raise NotImplementedError

    def on_end(self) -> None:
        """Handle the end of the received data."""
        raise NotImplementedError

    def on_lost(self) -> None:
        """Note that the connection is broken, while nothing is read from it."""

    def on_hang_up(self) -> None:
        """Note that the peer has sent its FIN, although the connection is still in use."""

    def on_failure(self) -> None:
        """Handle a socket that has failed."""
        raise NotImplementedError

    def on_drained(self) -> None:
        """Note that all bytes were sent."""
        raise NotImplementedError

    # Events

    def watch(self, mask: int) -> None:
        """Let the loop watch the socket for `mask`; pending events are reported, too."""
        if self.mask:
            self._resources.loop.modify(self.fd, mask)
        else:
            self._resources.loop.add(self.fd, self, mask)
        self.mask = mask

    def encrypt(self, context: SSLContext, name: str | None = None) -> None:
        """Begin a TLS handshake; `on_encrypted` or `on_no_encryption` follows.

        :param name: the server name to verify, if this process is the TLS client.
        """
        from kubevip_dataplane.tls import WATCH_TLS, start_handshake

        sock = cast("Socket", self.sock)
        self.sock = self.tls = start_handshake(
            self._resources.loop, sock, context, self, name, is_watched=self.mask != 0
        )
        self.mask = WATCH_TLS

    def on_encrypted(self) -> None:
        """Begin to use the connection: bytes sent after the handshake may have been read with it."""
        self._resources.loop.hand_over(self.fd, self)
        self.on_events(select.EPOLLIN | select.EPOLLOUT)

    def on_no_encryption(self, reason: str) -> None:
        """Close the connection, because the TLS handshake failed. `reason` is a human-readable message."""
        raise NotImplementedError

    def on_events(self, events: int) -> None:
        """Handle the events of the socket."""
        self.active_at = self._resources.loop.now
        if events & select.EPOLLOUT:
            other = self.other
            if self.unsent or (other is not None and other._in_pipe):
                if self._flush() and (other is None or not other._end_splice()):
                    self.on_drained()
                if self.is_closed:
                    return
        if events & _READABLE:
            self.has_more = True
            is_hanging_up = events & select.EPOLLRDHUP and not self.has_hung_up
            if is_hanging_up:
                self.has_hung_up = True
            if not self._in_pipe and self.may_read():
                self.read()
            elif events & _LOST:
                self.on_lost()
            if is_hanging_up and not self.is_closed:
                self._resources.loop.call_soon(self.on_hang_up)  # a request that was just read has its backend then

    def read(self) -> None:
        """Read until the socket is empty, the other side is full, or the read budget is used up."""
        sock = self.sock
        buffer = self._resources.buffer
        data: bytes | memoryview
        for _ in _READS:
            left = self.left
            if left and (left >= SPLICE_FROM_BYTES or self._pipe) and (pipe := self._take_pipe()) is not None:
                if not self._splice(pipe, left):
                    return
            else:
                try:
                    data = sock.recv(self.head_bytes) if left == 0 else buffer[: sock.recv_into(buffer)]
                except BlockingIOError:
                    self.has_more = False
                    return
                except OSError:
                    self.on_failure()
                    return
                if not data:
                    self.on_end()
                    return
                # A short read has emptied the socket, but TLS returns only one record at a time.
                if len(data) < (self.head_bytes if left == 0 else BUFFER_BYTES) and not self.has_hung_up:
                    self.has_more = self.tls is not None and self.tls.has_waiting()
                if self.rest:
                    data = self.rest + data
                try:
                    if left == 0:
                        assert isinstance(data, bytes)
                        self.on_head(data)
                    else:
                        self.pass_body(data)
                except Refused as error:
                    self.on_refused(error)
            if self.is_closed or not self.has_more or not self.may_read():
                return
        self.resume_later()

    def resume(self) -> None:
        """Read again, if there may be bytes and the other side can take them."""
        if self.has_more and not self.is_closed and not self._in_pipe and self.may_read():
            self.read()

    def resume_later(self) -> None:
        """Read again after the other connections had their turn."""
        if not self._is_queued:
            self._is_queued = True
            self._resources.loop.call_soon(self._resume_queued)

    def _resume_queued(self) -> None:
        self._is_queued = False
        self.resume()

    # Bodies

    @property
    def is_in_body(self) -> bool:
        """Whether more of a body is to come from here."""
        return self.left != 0

    def expect_chunks(self, *, is_payload: bool = False, is_response: bool = False) -> None:
        """Read the next bytes as a chunked body. `Chunks` describes the arguments."""
        self.chunks = Chunks(is_payload=is_payload, is_response=is_response)
        self.left = CHUNKED

    def drop_input(self) -> None:
        """Forget the current body, and the received bytes that are not handled yet."""
        self.left = 0
        self.chunks = None
        self.rest = b""

    def pass_body(self, data: bytes | memoryview) -> None:
        """Pass on the part of `data` that belongs to the current body; later bytes wait in `rest`.

        :raises Refused: when a chunk is not well formed.
        """
        self.rest = b""
        piece = self.cut_body(data)
        if piece and self.other is not None:
            self.other.send(piece)
        if self.left == 0 and not self.is_closed:
            self.on_body_end()

    def cut_body(self, data: bytes | memoryview) -> bytes | memoryview:
        """Count the body's part of `data`, and return the bytes to forward; the rest waits in `rest`.

        :raises Refused: when a chunk is not well formed.
        """
        if self.chunks is not None:
            passed, self.rest = self.chunks.cut(bytes(data))
            if self.chunks.is_complete:
                self.left = 0
                self.chunks = None
            self.passed += len(passed)
            return passed
        if self.left is None:
            self.passed += len(data)
            return data
        if len(data) > self.left:
            self.rest = bytes(data[self.left :])
            data = data[: self.left]
        self.left -= len(data)
        return data

    def _take_pipe(self) -> Pipe | None:
        """Return the pipe that the body can go through; None if the body has to be copied."""
        if self.tls is not None or self.other is None or self.other.tls is not None or self.rest:
            return None
        self._pipe = self._pipe or self._resources.pipes.take()
        return self._pipe

    def _splice(self, pipe: Pipe, left: int) -> bool:
        """Move a piece of the body through `pipe`; return whether the other side took all of it."""
        other = self.other
        assert other is not None
        try:
            size = os.splice(self.fd, pipe.write_fd, min(left, PIPE_BYTES), flags=SPLICE_FLAGS)
        except BlockingIOError:
            self._drop_pipe()
            self.has_more = False
            return False
        except OSError:
            self.on_failure()
            return False
        if not size:
            self._drop_pipe()
            self.on_end()
            return False
        self._in_pipe = size
        other.counted_for.transferred_bytes += size
        if not other._flush():
            return False
        self._end_splice()
        return True

    def _end_splice(self) -> bool:
        """Note that the pipe is empty; return whether the body has ended with it."""
        if self._pipe is None or self.left:
            return False
        self._drop_pipe()
        self.has_more = self.has_hung_up or ioctl(self.fd, FIONREAD, _ZERO) != _ZERO  # faster than a failing read
        self.on_body_end()
        return True

    def _drop_pipe(self) -> None:
        """Give the pipe back if it is empty, else close it."""
        if self._pipe is not None:
            self._resources.pipes.give_back(self._pipe, is_empty=not self._in_pipe)
            self._pipe = None
            self._in_pipe = 0

    # Sending

    def send(self, data: bytes | memoryview) -> None:
        """Send `data`, and keep the bytes that the socket does not take now."""
        self.counted_for.transferred_bytes += len(data)
        if self.unsent:
            self.unsent = b"".join((self.unsent, data))
            return
        try:
            sent = self.sock.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            self.on_failure()
            return
        if sent < len(data):
            self.unsent = bytes(data[sent:])
            self.want_out()

    def want_out(self) -> None:
        """Ask the loop for an event when the socket takes bytes again."""
        if not self.mask & select.EPOLLOUT:
            self.watch(self.mask | select.EPOLLOUT)

    def _flush(self) -> bool:
        """Send the bytes that wait here, or in the pipe of the other side; return whether all were sent."""
        other = self.other
        try:
            if self.unsent:
                sent = self.sock.send(self.unsent)
                if sent < len(self.unsent):
                    self.unsent = memoryview(self.unsent)[sent:]
                    return False
                self.unsent = b""
            if other is not None and other._pipe is not None:
                read_fd = other._pipe.read_fd
                while other._in_pipe and other.left:
                    sent = os.splice(read_fd, self.fd, other._in_pipe, flags=SPLICE_FLAGS)
                    other._in_pipe -= sent
                    other.left -= sent
        except BlockingIOError:
            self.want_out()
            return False
        except OSError:
            self.on_failure()
            return False
        return True

    # The end

    def detach(self) -> int:
        """Leave the socket to a tunnel, which gets its events from now on; return the mask of watched events."""
        self._drop_pipe()
        self.is_closed = True
        return self.mask

    def close(self) -> None:
        """Close the socket; no events come any more. Harmless when it is closed."""
        if not self.is_closed:
            self.is_closed = True
            self._drop_pipe()
            self.unsent = self.rest = b""
            self._resources.loop.discard(self.fd, self.sock)

    def reset(self) -> None:
        """Close the socket with a RST, so that the peer learns that undelivered bytes are lost."""
        self.send_reset()
        self.close()

    def send_reset(self) -> None:
        """Let the kernel end the connection with a RST when it is closed."""
        if not self.is_closed:
            reset_on_close(self.sock)
