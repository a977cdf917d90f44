"""The link between the control process and a worker: lines of JSON on a Unix socket, on which neither side blocks.

A message from the control process is called an order. `_protocol/table.py` lists the orders about routes. These are the
remaining orders, and the worker's reports:

    {"do": "ping"}                       answered by {"status": ...}, which also comes unasked after a change
    {"do": "sync", "number": 7}          answered by {"synced": 7} when all orders before it have had their effect
    {"do": "configure", ...}             the worker's own settings
    {"do": "retain", "tenures": [1]}     routers with graceful restart keep these routes as they are: the node stops
    {"do": "stop"}                       the last order; the worker says goodbye to the routers, and ends

A worker ignores orders and keys that it does not know.
"""

from __future__ import annotations

import json
import socket
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping

#: The socket's name in the worker's directory, which only its owner may enter.
SOCKET_NAME = "orders.sock"

#: The version of this protocol. A worker survives an upgrade only if the new release has the same number.
FORMAT = 1

#: Counts compatible additions. An older worker keeps running after an upgrade, until an edit needs an addition.
REVISION = 2

#: How long a worker may take after the order "stop".
GOODBYE_SECONDS = 1.0


class Link:
    """One end of the link. `unsent` waits for room in the socket; `unread` is the beginning of a line."""

    def __init__(self, connected: socket.socket, unread: bytes = b"") -> None:
        connected.setblocking(False)
        self.socket = connected
        self.unsent = bytearray()
        self.unread = unread

    def send(self, message: Mapping[str, object]) -> None:
        """Send a message now, or keep it for `flush`."""
        self.unsent += json.dumps(message, separators=(",", ":")).encode() + b"\n"
        self.flush()

    def flush(self) -> None:
        """Send as much as the socket takes."""
        try:
            del self.unsent[: self.socket.send(self.unsent, socket.MSG_NOSIGNAL)]
        except BlockingIOError:
            pass
        except OSError:  # the other end is gone, which `receive` reports
            self.unsent.clear()

    def receive(self) -> list[dict[str, Any]]:  # Any: JSON
        """Return the messages that have arrived.

        :raises EOFError: when the other end is gone.
        """
        try:
            data = self.socket.recv(1 << 18)
        except BlockingIOError:
            return []
        except OSError as error:
            raise EOFError from error
        if not data:
            raise EOFError
        *lines, self.unread = (self.unread + data).split(b"\n")
        return [json.loads(line) for line in lines]


def connect() -> Link:
    """Return a worker's end of the link."""
    connected = socket.socket(socket.AF_UNIX)
    connected.connect(SOCKET_NAME)
    return Link(connected)
