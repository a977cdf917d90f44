"""A client that speaks HTTP/3."""

from __future__ import annotations

import asyncio  # noqa: TID251 -- aioquic runs on nothing else
from pathlib import Path
from typing import Any

from aioquic.asyncio.client import connect
from aioquic.asyncio.protocol import QuicConnectionProtocol
from aioquic.h3.connection import H3_ALPN, H3Connection
from aioquic.h3.events import DataReceived, H3Event, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.events import QuicEvent


class Client(QuicConnectionProtocol):
    """Sends one request."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self._http = H3Connection(self._quic)
        self._events: asyncio.Queue[H3Event] = asyncio.Queue()

    def quic_event_received(self, event: QuicEvent) -> None:
        for one in self._http.handle_event(event):
            self._events.put_nowait(one)

    async def get(self, host: str, path: str) -> tuple[int, bytes]:
        """Return the status and the body."""
        fields = {b":method": b"GET", b":scheme": b"https", b":authority": host.encode(), b":path": path.encode()}
        self._http.send_headers(self._quic.get_next_available_stream_id(), [*fields.items()], end_stream=True)
        self.transmit()
        status, body = 0, b""
        while True:
            event = await self._events.get()
            if isinstance(event, HeadersReceived):
                status = int(dict(event.headers)[b":status"])
            elif isinstance(event, DataReceived):
                body += event.data
            if isinstance(event, (HeadersReceived, DataReceived)) and event.stream_ended:
                return status, body


async def get(port: int, host: str, authority: Path, path: str = "/") -> tuple[int, bytes]:
    """Return the status and the body of https://HOST/PATH, asked at that port of this machine."""
    known = QuicConfiguration(alpn_protocols=H3_ALPN, server_name=host)
    known.load_verify_locations(cafile=str(authority))
    async with connect("127.0.0.1", port, configuration=known, create_protocol=Client) as client:
        assert isinstance(client, Client)
        return await client.get(host, path)
