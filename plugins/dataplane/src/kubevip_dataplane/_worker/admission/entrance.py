"""Decides which accepted connections become clients: by `sourceRanges`, and after the PROXY header where one is due."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from kubevip_dataplane._worker.admission.greeting import Greeting
from kubevip_dataplane._worker.sockets import LINGER_ZERO

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_dataplane._worker.admission.proxy_protocol import Origin
    from kubevip_dataplane._worker.admission.source_ranges import SourceRanges
    from kubevip_dataplane._worker.loop import Loop
    from kubevip_dataplane._worker.sockets import Socket


class Entrance:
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
        self._loop, self._source_ranges, self._proxies, self._admit = loop, source_ranges, proxies, admit
        self.is_open = not source_ranges and not proxies
        """Whether every connection is admitted at once, so that `enter` can be skipped."""
        self.greetings: set[Greeting] = set()
        """The connections whose header is still to come."""

    def enter(self, sock: Socket, host: str) -> None:
        """Admit or reset a connection from the address `host`, now or after its header."""
        if self._proxies and self._proxies.has(host):
            self.greetings.add(Greeting(self._loop, sock, host, self._on_header))
        else:
            self._judge(sock, host, None)

    def _on_header(self, greeting: Greeting, origin: Origin | None) -> None:
        self.greetings.discard(greeting)
        if origin is None:
            greeting.sock.close()
        else:
            self._judge(greeting.sock, greeting.host if origin.source is None else origin.source[0], origin)

    def _judge(self, sock: Socket, host: str, origin: Origin | None) -> None:
        if self._source_ranges.has(host):
            self._admit(sock, host, origin)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
            sock.close()

    def close(self) -> None:
        """Close the connections whose header is still to come."""
        for greeting in tuple(self.greetings):
            greeting.close()
