"""A minimal HTTP client: sends one GET request over a stream, and reads a response of limited size.

Health checks and the status page use it. The caller opens the connection, with or without TLS, and sets the timeout.
"""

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
    """An HTTP response, which may be incomplete."""

    status: int | None
    """The status code, or None if the server sent no valid status line and headers."""
    body: bytes
    is_whole: bool
    """Whether the body was read to its end."""
    is_cut: bool
    """Whether the server closed the connection too early."""
    beginning: bytes
    """The first bytes received. They help to identify a server that speaks another protocol."""


async def get(
    stream: ByteStream,
    path: str,
    headers: Sequence[tuple[str, str]],
    *,
    most_bytes: int,
    wants_body: Callable[[int], bool],
) -> Reply:
    """Send a GET request with `Connection: close`, and read up to `most_bytes`. The caller sets the timeout.

    :param wants_body: gets the status code, and returns whether to read the body.
    :raises ValueError: when the path or a header has characters that HTTP does not allow.
    """
    http = h11.Connection(h11.CLIENT, max_incomplete_event_size=most_bytes)
    try:
        request = h11.Request(
            method="GET", target=path, headers=[*headers, ("User-Agent", "kubevip"), ("Connection", "close")]
        )
    except h11.LocalProtocolError:
        # H11's error may contain a token.
        raise ValueError("the request has characters that HTTP does not allow") from None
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
                may_be_http = _VERSION.startswith(beginning[: len(_VERSION)])
                if left <= 0 or not may_be_http:
                    break
                data = await stream.receive(min(left, _READ_BYTES))
                beginning = (beginning + data)[:_BEGINNING_BYTES]
                left -= len(data)
                http.receive_data(data)
    except (h11.RemoteProtocolError, EndOfStream) as error:
        is_cut = isinstance(error, EndOfStream)
    return Reply(status=status, body=b"".join(pieces), is_whole=is_whole, is_cut=is_cut, beginning=beginning)
