"""The control process's side of the connection to a worker (a child process that relays traffic).

The connection is a Unix socket that carries the messages of `_messages.py`. A message may bring listening sockets along
(SCM_RIGHTS). The owner of a `Link` runs `flush` and `receive` as tasks, and may call `send` at any time.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections import deque
from typing import TYPE_CHECKING

from anyio import Event, wait_readable, wait_writable

from kubevip_dataplane._file_transfer import PART_BYTES, FileSender
from kubevip_dataplane._messages import Decoder, encode

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.pem import Contents

_CHUNK_BYTES = 64 << 10

#: The maximum number of bytes that may wait to be sent to a worker that does not read.
MAX_UNSENT_BYTES = 32 << 20


class LinkError(Exception):
    """The worker sent invalid messages, and has to be replaced."""


class Link:
    """The connection to a worker. Sends messages immediately if possible, and buffers them otherwise. Owns `channel`.

    :param rest: the start of an incomplete message that the previous version of kubevip read before an upgrade.
    """

    def __init__(self, channel: socket.socket, rest: bytes = b"") -> None:
        self.on_files_sent: Callable[[], None] = lambda: None
        """Called when the worker has got some of the files that `offer_files` was given."""
        self._channel = channel
        self._decoder = Decoder(rest)
        self._files = FileSender()
        self._unsent: deque[tuple[memoryview, tuple[int, ...]]] = deque()  # each message with copies of its descriptors
        self._unsent_bytes = 0
        self._wake = Event()
        self._is_closed = False

    @property
    def is_idle(self) -> bool:
        """Whether no message waits to be sent. The rest of a file does not count, because no command relies on it."""
        return not self._unsent

    @property
    def rest(self) -> bytes:
        """The bytes read so far of an incomplete message."""
        return self._decoder.rest

    def fileno(self) -> int:
        """Return the descriptor of the connection."""
        return self._channel.fileno()

    def send(self, message: Message, sockets: Sequence[socket.socket] = ()) -> None:
        """Send `message` with `sockets`, which the caller may close afterwards; never blocks.

        The worker has to have the files in the message's options; see `offer_files`.
        """
        if self._is_closed:
            return
        contents = message.get("options", {}).get("pem")
        if contents:
            message = message | {"options": message["options"] | {"pem": list(contents)}}
        self._send_encoded(memoryview(encode(message)), tuple(opened.fileno() for opened in sockets))

    def _send_encoded(self, data: memoryview, fds: tuple[int, ...]) -> None:
        if not self._unsent:
            sent = self._try_send(data, fds)
            if sent == len(data):
                return
            if sent:
                data = data[sent:]
                fds = ()
        self._unsent.append((data, tuple(map(os.dup, fds))))
        self._unsent_bytes += len(data)
        self._wake.set()
        if self._unsent_bytes > MAX_UNSENT_BYTES:
            self.shut()  # the worker does not read; `receive` returns now, and the pool replaces the worker

    def offer_files(self, contents: Contents) -> bool:
        """Return whether the worker has `contents`. If not, send them while no other message waits; never blocks."""
        has_all = self._files.offer(contents)
        if not has_all:
            self._wake.set()
        return has_all

    def keep_files(self, keys: Collection[str]) -> None:
        """Let the worker forget all other files."""
        message = self._files.keep_only(keys)
        if message is not None:
            self.send(message)

    def _try_send(self, data: memoryview, fds: tuple[int, ...]) -> int:
        """Send as much of `data` as the socket takes, with `fds` if it takes any; return how much that was."""
        try:
            if fds:
                return socket.send_fds(self._channel, [data], fds)
            return self._channel.send(data)
        except BlockingIOError:
            return 0
        except OSError:
            return len(data)  # the worker is gone: `receive` finds out

    async def flush(self) -> None:
        """Send the messages that could not be sent at once, and the files; runs until cancelled."""
        while True:
            await wait_writable(self._channel)
            if self._unsent:
                self._send_first(*self._unsent[0])
            elif not self._send_parts():
                self._wake = Event()
                await self._wake.wait()

    def _send_first(self, data: memoryview, fds: tuple[int, ...]) -> None:
        sent = self._try_send(data, fds)
        if sent:
            _close(fds)
            self._unsent[0] = (data[sent:], ())
            self._unsent_bytes -= sent
            if sent == len(data):
                self._unsent.popleft()

    def _send_parts(self) -> bool:
        """Send so little of the files that the next command waits only milliseconds. Return whether there were any."""
        size = 0
        has_completed = False
        while size < PART_BYTES // 2 and (part := self._files.take_part()) is not None:
            data = encode(part)
            self._send_encoded(memoryview(data), ())
            size += len(data)
            has_completed |= part["isLast"]
        if has_completed:
            self.on_files_sent()
        return size > 0

    async def receive(self, on_message: Callable[[Message], None]) -> None:
        """Give each message to `on_message`; return when the worker closed its end.

        :raises LinkError: when the received bytes are no messages.
        """
        while True:
            await wait_readable(self._channel)
            try:
                data = self._channel.recv(_CHUNK_BYTES)
            except BlockingIOError:
                continue
            except OSError:
                return
            if not data:
                return
            try:
                messages = self._decoder.feed(data)
            except ValueError as error:
                raise LinkError(f"it sent an invalid message: {error}") from error
            for message in messages:
                on_message(message)

    def shut(self) -> None:
        """Shut the connection down, which ends the reading on both sides."""
        with contextlib.suppress(OSError):
            self._channel.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection: the worker resets its clients and ends."""
        if not self._is_closed:
            self._is_closed = True
            for _, fds in self._unsent:
                _close(fds)
            self._unsent.clear()
            self._channel.close()


def _close(fds: tuple[int, ...]) -> None:
    for fd in fds:
        with contextlib.suppress(OSError):
            os.close(fd)
