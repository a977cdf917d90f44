"""Sends one GET request over a stream, and reads a bounded answer."""

from __future__ import annotations

from typing import TYPE_CHECKING

import h11
from anyio import EndOfStream
from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from anyio.abc import ByteStream

_VERSION = b"HTTP/1."
_BEGINNING_BYTES = 32
_READ_BYTES = 65536


@frozen(kw_only=True)
class Reply:
    """The answer to a request, as far as it was read."""

    status: int | None
    """None if the server sent no valid head."""
    body: bytes
    is_whole: bool
    """Whether the body was read to its end."""
    is_cut: bool
    """Whether the server closed the connection too early."""
    beginning: bytes
    """The first bytes, which tell what else the server speaks."""


async def get(
    stream: ByteStream,
    path: str,
    headers: Sequence[tuple[str, str]],
    *,
    most_bytes: int,
    wants_body: Callable[[int], bool],
) -> Reply:
    """Send a request that ends the connection, and read at most `most_bytes` of the answer. The caller bounds the time.

    :param wants_body: says for a status whether to read on after the head.
    :raises ValueError: when the path or a header has characters that HTTP does not allow.
    """
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=most_bytes)
    try:
        request = h11.Request(
            method="GET", target=path, headers=[*headers, ("User-Agent", "kubevip"), ("Connection", "close")]
        )
    except h11.LocalProtocolError:
        raise ValueError("the request has characters that HTTP does not allow") from None  # its text may show a token
    await stream.send(http.send(request))
    status = None
    pieces = list[bytes]()
    is_whole = False
    beginning = b""
    left = most_bytes
    is_cut = False
    try:
        while not is_whole and (status is None or wants_body(status)):
            event = http.next_event()
            if isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                pieces.append(event.data)
            elif isinstance(event, h11.EndOfMessage):
                is_whole = True
            elif event is h11.NEED_DATA:
                if left <= 0 or not _VERSION.startswith(beginning[: len(_VERSION)]):
                    break
                data = await stream.receive(min(left, _READ_BYTES))
                beginning = (beginning + data)[:_BEGINNING_BYTES]
                left = left - len(data)
                http.receive_data(data)
    except (h11.RemoteProtocolError, EndOfStream) as error:
        is_cut = isinstance(error, EndOfStream)
    return Reply(status=status, body=b"".join(pieces), is_whole=is_whole, is_cut=is_cut, beginning=beginning)
