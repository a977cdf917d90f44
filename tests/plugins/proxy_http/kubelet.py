"""A kubelet as far as `kubectl exec` needs one: it speaks SPDY/3.1 with the API server, and says back what it hears."""

from __future__ import annotations

import json
import zlib
from contextlib import asynccontextmanager, suppress
from struct import pack, unpack
from typing import TYPE_CHECKING
from urllib.parse import parse_qs, urlsplit

import anyio
from anyio.abc import SocketAttribute
from anyio.streams.buffered import BufferedByteReceiveStream
from anyio.streams.tls import TLSStream

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncGenerator

    from anyio.abc import ByteStream, SocketStream

#: With what every command ends here.
EXIT_CODE = 7

CHANGES = (
    b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
    b"X-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\n"
)
SYN_STREAM, SYN_REPLY, PING = 1, 2, 6  # SPDY/3.1 2.6
FIN = 1


def frame(start: int, flags: int, data: bytes) -> bytes:
    """Return a frame: of control if the highest bit of `start` is set, else data of the stream `start`."""
    return pack("!II", start, flags << 24 | len(data)) + data


async def run_command(stream: ByteStream) -> None:
    """Answer one request to run a command: what comes on its standard input goes back on its standard output."""
    received = BufferedByteReceiveStream(stream)
    head = await received.receive_until(b"\r\n\r\n", 1 << 16)
    method, target, _ = head.split(b"\r\n")[0].decode().split(" ")
    asked = parse_qs(urlsplit(target).query)
    assert method == "POST", head
    assert asked["command"] == ["cat"], head
    await stream.send(CHANGES)
    # The API server opens the streams in this order (client-go, remotecommand/v2.go), those that were asked for.
    names = ["status", *(name for name in ("input", "output", "error") if name in asked)]
    streams: dict[str, int] = {}
    headers = zlib.compressobj()
    while True:
        start, length = unpack("!II", await received.receive_exactly(8))
        data = await received.receive_exactly(length & 0xFFFFFF) if length & 0xFFFFFF else b""
        if start >> 31:
            if start & 0xFFFF == SYN_STREAM:
                number = int.from_bytes(data[:4], "big")
                streams[names[len(streams)]] = number
                none = headers.compress(bytes(4)) + headers.flush(zlib.Z_SYNC_FLUSH)
                await stream.send(frame(0x80030000 | SYN_REPLY, 0, pack("!I", number) + none))
            elif start & 0xFFFF == PING:
                await stream.send(frame(start, 0, data))
        elif start == streams["input"]:
            if data:
                await stream.send(frame(streams["output"], 0, data))
            if length >> 24 & FIN:
                break
    causes = [{"reason": "ExitCode", "message": str(EXIT_CODE)}]
    status = {"metadata": {}, "status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": causes}}
    await stream.send(frame(streams.pop("status"), FIN, json.dumps(status).encode()))
    for number in streams.values():
        await stream.send(frame(number, FIN, b""))
    while True:  # the API server ends the connection
        await received.receive()


@asynccontextmanager
async def open_kubelet(context: ssl.SSLContext) -> AsyncGenerator[int]:
    """Run commands for whoever asks on loopback, while the body runs; yield the port."""

    async def serve(stream: SocketStream) -> None:
        with suppress(anyio.EndOfStream, anyio.IncompleteRead, anyio.BrokenResourceError):
            async with await TLSStream.wrap(stream, server_side=True, ssl_context=context) as encrypted:
                await run_command(encrypted)

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tg:
        tg.start_soon(listener.serve, serve)
        yield listener.extra(SocketAttribute.local_port)
        tg.cancel_scope.cancel()
