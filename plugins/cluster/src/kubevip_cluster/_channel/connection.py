"""One TLS connection, which carries messages: a length of four bytes, and then a JSON object.

The connection shares its event loop with the election's heartbeat. It therefore reads only on demand, handles a few
kilobytes in each turn of the loop, and converts JSON in a thread.
"""

from __future__ import annotations

import json
import os
import socket
import ssl
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from anyio import CapacityLimiter, wait_readable, wait_writable
from anyio.lowlevel import checkpoint

from kubevip import in_background
from kubevip.errors import KubevipError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    Message = Mapping[str, object]

T = TypeVar("T")

#: Enough for the largest version of the configuration in Base64, and for the status of 10,000 addresses.
MAX_MESSAGE_BYTES = 32 << 20
_LENGTH_BYTES = 4
_CHUNK_BYTES = 16384  # one TLS record
_SHORT_BYTES = 1024  # decoding this much takes less time than waking a thread


class ChannelError(KubevipError):
    """The other machine cannot be reached, or does not speak this protocol. The message names no machine."""


class Connection:
    """Takes over a connected socket. All methods raise `ChannelError`, and the caller sets their timeouts."""

    def __init__(self, connected: socket.socket, context: ssl.SSLContext, *, is_server: bool) -> None:
        connected.setblocking(False)
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket = context.wrap_socket(connected, server_side=is_server, do_handshake_on_connect=False)
        except OSError as error:
            raise ChannelError(explain(error)) from None
        self._thread = CapacityLimiter(1)

    async def shake_hands(self) -> tuple[str, ...]:
        """Do the handshake. Return the names in the peer's verified certificate; none if it has no certificate."""
        await self._retry(self._socket.do_handshake)
        certificate: Any = self._socket.getpeercert() or {}  # Any: nested tuples of text
        return tuple(name for kind, name in certificate.get("subjectAltName", ()) if kind == "DNS")

    async def send(self, message: Message) -> None:
        """Send a message."""
        data = await in_background(partial(encode, message), self._thread)
        rest = memoryview(len(data).to_bytes(_LENGTH_BYTES, "big") + data)
        while rest:
            sent = await self._retry(partial(self._socket.send, rest[:_CHUNK_BYTES]))
            rest = rest[sent:]

    async def receive(self, max_bytes: int = MAX_MESSAGE_BYTES) -> Message:
        """Return the next message."""
        length = int.from_bytes(await self._read(_LENGTH_BYTES), "big")
        if length > max_bytes:
            raise ChannelError(f"a message is larger than {max_bytes} bytes")
        data = await self._read(length)
        try:
            if length <= _SHORT_BYTES:
                return decode(data)
            return await in_background(partial(decode, data), self._thread)
        except ValueError:
            raise ChannelError("a message is not a JSON object") from None

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    async def _read(self, length: int) -> bytearray:
        data = bytearray()
        while len(data) < length:
            chunk = await self._retry(partial(self._socket.recv, min(length - len(data), _CHUNK_BYTES)))
            if not chunk:
                raise ChannelError("the connection was closed")
            data += chunk
        return data

    async def _retry(self, operation: Callable[[], T]) -> T:
        """Repeat an operation of the socket until it does not have to wait."""
        await checkpoint()
        while True:
            try:
                return operation()
            except ssl.SSLWantReadError:
                await wait_readable(self._socket)
            except ssl.SSLWantWriteError:
                await wait_writable(self._socket)
            except OSError as error:
                raise ChannelError(explain(error)) from None


def encode(message: Message) -> bytes:
    """Return a message as JSON. `json.dumps` would hold the GIL until it has finished; `iterencode` does not."""
    return "".join(json.JSONEncoder(separators=(",", ":")).iterencode(message)).encode()


def decode(data: bytes | bytearray) -> Message:
    """Return the JSON object in `data`.

    :raises ValueError: if there is none.
    """
    try:
        value: object = json.loads(data, object_hook=lambda fields: fields)  # each call can release the GIL
    except RecursionError:
        raise ValueError("nested too deeply") from None
    if not isinstance(value, dict):
        raise ValueError("no JSON object")
    return cast("Message", value)


def explain(error: OSError) -> str:
    """Return an error of a socket or of TLS in a few words."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"TLS failed: {str(getattr(error, 'reason', None) or error).lower().replace('_', ' ')}"
    return os.strerror(error.errno).lower() if error.errno else str(error)
