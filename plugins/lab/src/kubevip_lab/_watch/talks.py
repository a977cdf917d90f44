"""Opens TCP connections through the virtual IP, so that `kubevip lab` can see which survive, fail or hang in a fault.

Both ends of each connection are in this process. A third of the connections are busy, a third are idle, and on a third
only the server sends. Each starts with a WebSocket upgrade, so that an HTTP load balancer relays it too.
"""

from __future__ import annotations

import select
import socket
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING

from attrs import define

if TYPE_CHECKING:
    from ipaddress import IPv4Address, IPv6Address

    from kubevip_lab._network.host import Host

KINDS = ("busy", "idle", "pushed")

#: The periodic traffic of each kind of connection: whether the client (or else the server) sends, the interval in
#: seconds, and the data.
_TRAFFIC = {"busy": (True, 0.2, b"."), "pushed": (False, 0.2, b"."), "download": (False, 0.005, bytes(32_768))}
_UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
_CONNECT_SECONDS = 10.0


@define(eq=False)
class End:
    """One end of a connection; the times are readings of `monotonic`, and 0 for never."""

    socket: socket.socket
    way: str = ""
    """The path that the client uses, such as "tcp" or "direct". Empty at the server's end."""
    kind: str = ""
    heard_at: float = 0.0
    ended_at: float = 0.0
    has_answered: bool = False
    received_bytes: int = 0
    longest_silence: float = 0.0


class Talks:
    """The TCP servers and clients of a test. Call `read` whenever `fileno` is readable, and call `tick` often."""

    def __init__(self) -> None:
        self._poll = select.epoll()
        self._servers: dict[int, socket.socket] = {}
        self._ends: dict[int, End] = {}
        self._ticked_at = dict.fromkeys(_TRAFFIC, 0.0)

    def fileno(self) -> int:
        """Return the descriptor to wait for."""
        return self._poll.fileno()

    def serve(self, host: Host, port: int) -> None:
        """Answer on all addresses of a host."""
        with host.entered():
            has_ipv6 = socket.has_dualstack_ipv6()
            family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
            server = socket.create_server(("", port), family=family, backlog=4096, dualstack_ipv6=has_ipv6)
        server.setblocking(False)
        self._servers[server.fileno()] = server
        self._poll.register(server, select.EPOLLIN)

    def connect(self, host: Host, address: IPv4Address | IPv6Address, port: int, way: str, kind: str) -> End:
        """Open a connection; it is ready once it has `heard_at`.

        :raises OSError: when that fails.
        """
        with host.entered():
            client = socket.create_connection((str(address), port), _CONNECT_SECONDS)
        client.sendall(b"GET /%b HTTP/1.1\r\nHost: lab\r\n%b" % (kind.encode(), _UPGRADE))
        self.read()
        return self._add(End(client, way, kind))

    def ask(self) -> None:
        """Send a request on each client connection. `has_answered` becomes true if the connection still works."""
        for end in [it for it in self._ends.values() if it.way]:
            self._send(end, b"?")

    def tick(self) -> None:
        """Send the periodic traffic that is due."""
        now = monotonic()
        for kind, (is_client, seconds, data) in _TRAFFIC.items():
            if now - self._ticked_at[kind] >= seconds:
                self._ticked_at[kind] = now
                for end in [it for it in self._ends.values() if it.kind == kind and bool(it.way) == is_client]:
                    if end.heard_at:
                        self._send(end, data)

    def read(self) -> None:
        """Handle everything that has arrived."""
        for fd, _ in self._poll.poll(0):
            server = self._servers.get(fd)
            if server is not None:
                with suppress(OSError):
                    while True:
                        self._add(End(server.accept()[0]))
            elif (end := self._ends.get(fd)) is not None:
                self._receive(end)

    def hang_up(self) -> None:
        """End all connections."""
        for end in tuple(self._ends.values()):
            self._end(end)

    def close(self) -> None:
        """End all connections and servers."""
        self.hang_up()
        for server in self._servers.values():
            server.close()
        self._poll.close()

    def _add(self, end: End) -> End:
        end.socket.setblocking(False)
        self._ends[end.socket.fileno()] = end
        self._poll.register(end.socket, select.EPOLLIN)
        return end

    def _receive(self, end: End) -> None:
        try:
            data = end.socket.recv(1 << 20)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._end(end)
            return
        now = monotonic()
        end.longest_silence = max(end.longest_silence, now - (end.heard_at or now))
        end.heard_at = now
        end.received_bytes = end.received_bytes + len(data)
        if end.way:  # a client
            end.has_answered |= b"?" in data
        elif end.kind:  # a server, which echoes
            self._send(end, data)
        else:  # a server that gets the HTTP request
            end.kind = data.partition(b"/")[2].partition(b" ")[0].decode()
            self._send(end, b"HTTP/1.1 101 Switching Protocols\r\n" + _UPGRADE)

    def _send(self, end: End, data: bytes) -> None:
        try:
            end.socket.send(data)
        except BlockingIOError:
            pass
        except OSError:
            self._end(end)

    def _end(self, end: End) -> None:
        del self._ends[end.socket.fileno()]
        end.socket.close()
        end.ended_at = monotonic()
