"""A connection between members: a non-blocking TCP socket together with its TLS or plain channel."""

from __future__ import annotations

import socket
from contextlib import suppress

from anyio import wait_readable, wait_writable

from kubevip_election_raft._tls.channel import Channel, ChannelError
from kubevip_election_raft._wire.codec import Decoder, Frame

_CHUNK_BYTES = 64 * 1024


class Connection:
    """One TCP connection, either side. Its owner closes `socket`."""

    def __init__(self, socket: socket.socket, channel: Channel) -> None:
        """Take over a non-blocking socket, connected or connecting."""
        self.socket = socket
        self._channel = channel
        self._unsent = b""  # already encrypted, so it must be sent completely
        self._may_hold = True  # the channel may hold data that arrived together with the handshake

    @property
    def peer_names(self) -> tuple[str, ...] | None:
        """The names that the other side has proven; None where nothing is proven."""
        return self._channel.peer_names

    @property
    def is_clear(self) -> bool:
        """Whether the kernel has accepted all written bytes."""
        return not self._unsent

    async def handshake(self) -> None:
        """Run the handshake, in which both sides prove their names. The caller limits the time.

        :raises ChannelError: when the other side cannot be trusted; it gets an alert.
        :raises OSError: when the connection breaks.
        """
        data = b""
        try:
            while not self._channel.shake(data):
                await self._send(self._channel.outgoing())
                await wait_readable(self.socket)
                data = self.socket.recv(_CHUNK_BYTES)
                if not data:
                    raise ChannelError("refused")  # the other side closed the connection without an alert
        except ChannelError:
            with suppress(OSError):
                self.socket.send(self._channel.outgoing())
            raise
        await self._send(self._channel.outgoing())

    async def send(self, data: bytes) -> None:
        """Send all of `data`, however long that takes. Not for a connection on which `write` is used.

        :raises ChannelError: when the channel has failed.
        :raises OSError: when the connection breaks.
        """
        await self._send(self._channel.seal(data))

    async def _send(self, data: bytes) -> None:
        while data:
            try:
                data = data[self.socket.send(data) :]
            except BlockingIOError:
                await wait_writable(self.socket)

    def write(self, data: bytes) -> bool:
        """Send as much of `data` as the kernel takes, without a task switch, and keep the rest.

        Returns whether the kernel took all. Call it only while `is_clear`. If it fails, the reader of this connection
        sees the error, and the data is lost.
        """
        try:
            self._unsent = self._channel.seal(data)
        except ChannelError:
            return True
        return self.flush()

    def flush(self) -> bool:
        """Send the bytes that were kept; return whether all of it went."""
        try:
            if self._unsent:
                self._unsent = self._unsent[self.socket.send(self._unsent) :]
        except BlockingIOError:
            return False
        except OSError:
            self._unsent = b""
        return not self._unsent

    async def read(self) -> bytes:
        """Return the next bytes from the other side; nothing when it has ended.

        :raises ChannelError: when the bytes are forged, or of another protocol.
        :raises OSError: when the connection breaks.
        """
        if self._may_hold:
            self._may_hold = False
            opened = self._channel.open(b"")
            if opened:
                return opened
        while True:
            await wait_readable(self.socket)
            data = self.receive()
            if data is not None:
                return data

    def receive(self) -> bytes | None:
        """Return the next bytes from the other side, if they are there.

        Returns None when no whole record has arrived yet. Call it only after `read`.

        :raises ChannelError: as `read`.
        :raises OSError: as `read`.
        """
        try:
            data = self.socket.recv(_CHUNK_BYTES)
        except BlockingIOError:
            return None
        if not data:
            return b""
        return self._channel.open(data) or None

    def hang_up(self) -> None:
        """Shut the connection down, so that its reader sees the end. Harmless if the peer has reset it (ENOTCONN)."""
        with suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


async def read_first_frames(connection: Connection, decoder: Decoder) -> list[Frame]:
    """Return the first frame of the other side, and any frames that came with it; nothing when it hung up.

    :raises ChannelError: as `Connection.read`.
    :raises OSError: as `Connection.read`.
    :raises FrameError: when the bytes are no frames.
    """
    while data := await connection.read():
        frames = decoder.feed(data)
        if frames:
            return frames
    return []
