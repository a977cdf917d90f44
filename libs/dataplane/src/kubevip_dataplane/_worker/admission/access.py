"""Filters accepted connections: reads the PROXY header if one is expected, and applies `sourceRanges`.

A listener in a worker process passes each new connection to `Admission`. A proxy in front of kubevip names the real
client in a PROXY header, which is decoded as an `Origin`. The allowed networks (`sourceRanges`) then apply to that
client instead of the proxy.
"""

from __future__ import annotations

import select
import socket
from typing import TYPE_CHECKING

from kubevip_dataplane._worker.admission.proxy_protocol import MAX_BYTES, decode_header
from kubevip_dataplane._worker.sockets import reset_on_close

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_dataplane._worker.admission.proxy_protocol import Origin
    from kubevip_dataplane._worker.admission.source_ranges import SourceRanges
    from kubevip_dataplane._worker.loop import Loop
    from kubevip_dataplane._worker.sockets import Socket


#: How long a peer may take to send its PROXY header.
HEADER_SECONDS = 5.0


class Admission:
    """Calls `admit` for each connection whose client is in `source_ranges`, and resets all others.

    :param proxies: connections from these networks begin with a PROXY header, which names the client.
    """

    def __init__(
        self,
        loop: Loop,
        source_ranges: SourceRanges,
        proxies: SourceRanges,
        admit: Callable[[Socket, str, Origin | None], None],
    ) -> None:
        self._loop = loop
        self._admit = admit
        self.set_ranges(source_ranges, proxies)
        self.readers: set[HeaderReader] = set()
        """The connections whose header is still to come."""

    def set_ranges(self, source_ranges: SourceRanges, proxies: SourceRanges) -> None:
        """Filter new connections by these networks."""
        self._source_ranges = source_ranges
        self._proxies = proxies
        self.is_open = not source_ranges and not proxies
        """Whether every connection is admitted at once, so that `enter` can be skipped."""

    def enter(self, sock: Socket, host: str) -> None:
        """Admit or reset a connection from the address `host`, now or after its header."""
        if self._proxies and self._proxies.has(host):
            self.readers.add(HeaderReader(self._loop, sock, host, self._on_header))
        else:
            self._admit_or_reset(sock, host, None)

    def _on_header(self, reader: HeaderReader, origin: Origin | None) -> None:
        self.readers.discard(reader)
        if origin is None:
            reader.sock.close()
        elif origin.source is None:
            self._admit_or_reset(reader.sock, reader.host, origin)
        else:
            host, _ = origin.source
            self._admit_or_reset(reader.sock, host, origin)

    def _admit_or_reset(self, sock: Socket, host: str, origin: Origin | None) -> None:
        if self._source_ranges.has(host):
            self._admit(sock, host, origin)
        else:
            reset_on_close(sock)
            sock.close()

    def close(self) -> None:
        """Close the connections whose header is still to come."""
        for reader in tuple(self.readers):
            reader.close()


class HeaderReader:
    """Reads exactly the PROXY header, and then calls `done` with it, or with None if it is invalid."""

    def __init__(
        self, loop: Loop, sock: Socket, host: str, done: Callable[[HeaderReader, Origin | None], None]
    ) -> None:
        self.sock = sock
        self.host = host
        self._loop = loop
        self._fd = sock.fileno()
        self._done = done
        self._is_over = False
        loop.add(self._fd, self, select.EPOLLIN | select.EPOLLRDHUP | select.EPOLLET)
        loop.call_at(loop.now + HEADER_SECONDS, lambda: self._end(None))

    def on_events(self, events: int) -> None:
        """Read the header, if it is complete."""
        try:
            data = self.sock.recv(MAX_BYTES, socket.MSG_PEEK)
            origin = decode_header(data) if data else None
            if origin is not None:
                self.sock.recv(len(origin.header))
                self._end(origin)
            elif not data or events & (select.EPOLLRDHUP | select.EPOLLHUP):
                self._end(None)
        except BlockingIOError:
            return
        except OSError, ValueError:
            self._end(None)

    def _end(self, origin: Origin | None) -> None:
        if not self._is_over:
            self._is_over = True
            self._loop.remove(self._fd)
            self._done(self, origin)

    def close(self) -> None:
        """Stop waiting for the header."""
        self._end(None)
