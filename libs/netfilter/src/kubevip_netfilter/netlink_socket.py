"""A netlink socket that numbers its requests, and reads the kernel's replies. Standard library only."""

from __future__ import annotations

import errno
import os
import socket
import struct
from contextlib import suppress
from typing import TYPE_CHECKING

from kubevip_netfilter.netlink import DONE, ERROR, Message, messages, numbered, with_numbers

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_AF_NETLINK = 16  # the socket module names it on Linux only
SOL_NETLINK = 270
_NETLINK_CAP_ACK = 10
_FORCED = {socket.SO_SNDBUF: 32, socket.SO_RCVBUF: 33}  # SO_SNDBUFFORCE, SO_RCVBUFFORCE
_LENGTH_AND_KIND = struct.Struct("=IH")
_HEADER = struct.Struct("=IH2xI4x")  # length, kind and sequence number
_ANSWER_BYTES = 1 << 18
_MAX_WAITING = 50_000  # messages: more than a socket holds
_RESTART_AT = 1 << 31  # sequence numbers have 32 bits; the other half is room for the messages of one write


class NetlinkSocket(socket.socket):
    """A socket for one protocol of netlink. Used by one thread at a time.

    :param groups: the multicast groups whose events it receives.
    :param timeout_seconds: how long to wait for a reply. The kernel replies at once, unless it drops the reply because
        the buffer is full. 0: never block.
    :raises OSError: where the kernel lacks the protocol.
    """

    def __init__(self, protocol: int, *, groups: int = 0, timeout_seconds: float = 5.0) -> None:
        super().__init__(_AF_NETLINK, socket.SOCK_RAW, protocol)
        self._sequence = 0
        try:
            self.settimeout(timeout_seconds)
            self.bind((0, groups))
        except OSError:
            self.close()
            raise
        with suppress(OSError):  # an emulator may lack the option; errors then echo the request
            self.setsockopt(SOL_NETLINK, _NETLINK_CAP_ACK, 1)

    def enlarge_buffer(self, option: int, size_bytes: int) -> None:
        """Set SO_SNDBUF or SO_RCVBUF; in a user namespace only up to the machine's limit."""
        try:
            self.setsockopt(socket.SOL_SOCKET, _FORCED[option], size_bytes)
        except PermissionError:
            self.setsockopt(socket.SOL_SOCKET, option, size_bytes)

    def ask(self, request: bytes) -> Iterator[Message]:
        """Send one request, and yield its answers up to the end of the list or the acknowledgement.

        :raises OSError: when the kernel refuses.
        """
        self._sequence = self._next_sequence()
        self.send(with_numbers(request, (0,), self._sequence))
        while received := tuple(messages(self.recv(_ANSWER_BYTES))):
            for answer in received:
                if answer.sequence != self._sequence:
                    continue
                if answer.error:
                    raise OSError(answer.error, os.strerror(answer.error))
                if answer.kind in (DONE, ERROR):
                    return
                yield answer
        raise OSError(errno.EBADMSG, os.strerror(errno.EBADMSG))

    def ask_one(self, request: bytes) -> bytes:
        """Request one object, and return the body of the answer. Several times cheaper than `ask`.

        :raises OSError: when the kernel refuses.
        """
        self._sequence = self._next_sequence()
        self.send(with_numbers(request, (0,), self._sequence))
        while True:
            data = self.recv(1 << 16)  # the answer comes in a datagram of its own
            length, kind, sequence = _HEADER.unpack_from(data)
            if sequence == self._sequence:
                break
        body = data[_HEADER.size : length]
        if kind == ERROR:
            error = Message(kind, sequence, body).error
            raise OSError(error, os.strerror(error))
        return body

    def dump(self, request: bytes) -> Iterator[list[bytes]]:
        """Request a long dump, and yield the message bodies of each read. Several times cheaper than `ask`.

        The caller must consume the whole iterator.

        :raises OSError: when the kernel refuses.
        """
        self.send(request)
        while data := self.recv(1 << 16):
            bodies = list[bytes]()
            at = 0
            while at < len(data):
                length, kind = _LENGTH_AND_KIND.unpack_from(data, at)
                if kind in (DONE, ERROR):
                    if error := Message(kind, 0, data[at + 16 : at + length]).error:
                        raise OSError(error, os.strerror(error))
                    yield bodies
                    return
                bodies.append(data[at + 16 : at + length])
                at += length + 3 & ~3
            yield bodies

    def apply(self, changes: Sequence[bytes], at_once: int = 100) -> list[int]:
        """Send changes, many in one write; return the errno of each, 0 where the kernel has made it.

        :param at_once: messages per write. If the kernel refuses all, each reply takes a kilobyte of the buffer.
        """
        errors: list[int] = []
        for start in range(0, len(changes), at_once):
            chunk = changes[start : start + at_once]
            first = self._next_sequence()
            self._sequence = first + len(chunk) - 1
            answered: dict[int, int] = {}
            unknown = 0  # the result for changes that no answer names
            try:
                self.send(numbered(chunk, first))
                while self._sequence not in answered:
                    answered |= {it.sequence: it.error for it in messages(self.recv(1 << 16))}
            except OSError as error:
                unknown = error.errno or errno.ETIMEDOUT
            errors += (answered.get(first + position, unknown) for position in range(len(chunk)))
        return errors

    def discard_waiting(self) -> bool:
        """Drop the waiting messages of a socket that never blocks; return whether there were any."""
        for count in range(_MAX_WAITING):
            try:
                self.recv(1)
            except BlockingIOError:
                return count > 0
            except OSError as error:
                if error.errno != errno.ENOBUFS:  # an overflow, which reading clears
                    raise
        return True

    def _next_sequence(self) -> int:
        """Return the number for the first message of the next write."""
        return self._sequence + 1 if self._sequence < _RESTART_AT else 1
