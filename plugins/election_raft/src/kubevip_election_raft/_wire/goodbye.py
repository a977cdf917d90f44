"""The cleanup action that sends a goodbye: the keeper tells the peers of a dead member that its addresses are down.

The keeper runs this only after it has taken the addresses down, so a peer need not wait for its promises to expire. The
goodbye contains a secret that the peers verify (see `death_notices`). It uses no TLS handshake, which would take longer
than the rest of the failover. This module imports only the standard library, because the keeper may have nothing else.

The member registers `FUNCTION` and the payload from `make` with its keeper.
"""

from __future__ import annotations

import errno
import json
import select
import socket
import time

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

FUNCTION = "kubevip_election_raft._wire.goodbye:say"
ORDER = 110  # the keeper runs this after the actions that clean up, whose numbers are below 100

#: A goodbye consists of this and the secret.
MAGIC = b"\xffbye"
SECRET_BYTES = 32
#: A peer's answer when it has accepted the goodbye.
HEARD = b"+"

#: The time limit for sending the goodbye to all peers in parallel. A peer that misses it lets its promise expire.
SECONDS = 0.1


def make(own: str, secret: bytes, peers: Sequence[tuple[str, str, int]]) -> bytes:
    """Return the payload for `say`.

    :param own: the source address of the connections.
    :param peers: the name, address and port of each peer.
    """
    return json.dumps({"own": own, "secret": secret.hex(), "peers": [list(peer) for peer in peers]}).encode()


def say(payload: bytes) -> Iterator[None]:
    """Send the goodbye to every peer; return when each has answered, or the time is over.

    The connections are opened before the `yield`, so that they are ready when the addresses are down.

    :raises OSError: when no peer has confirmed it; the message has the reasons.
    """
    will = json.loads(payload)
    message = MAGIC + bytes.fromhex(will["secret"])
    calls = [_Call(name, address, port, will["own"], message) for name, address, port in will["peers"]]
    try:
        for call in calls:
            call.begin()
        yield
        _drive_calls(calls)
    finally:
        for call in calls:
            call.close()
    if not any(call.is_heard for call in calls):
        raise OSError("no peer heard it: " + ", ".join(f"{call.name} ({call.problem})" for call in calls[:8]))


def _drive_calls(calls: Sequence[_Call]) -> None:
    """Drive all calls, until each has been answered or has failed, or the time is over."""
    deadline = time.monotonic() + SECONDS
    waiting = [call for call in calls if not call.advance()]
    while waiting and (left := deadline - time.monotonic()) > 0:
        poll = select.poll()
        for call in waiting:
            poll.register(call.fileno(), call.wanted)
        poll.poll(left * 1000)
        waiting = [call for call in waiting if not call.advance()]
    for call in waiting:
        call.problem = "no answer"


class _Call:
    """One connection to one peer. `problem` says why it failed; `wanted` is the event to wait for."""

    def __init__(self, name: str, address: str, port: int, own: str, message: bytes) -> None:
        self.name = name
        self.problem = ""
        self.is_heard = False
        self.wanted = select.POLLOUT
        self._endpoint = (address, port)
        self._own = own
        self._message = message
        self._unsent = message
        self._tries = 0
        self._socket: socket.socket | None = None

    def fileno(self) -> int:
        """Return the descriptor to wait for."""
        return -1 if self._socket is None else self._socket.fileno()

    def close(self) -> None:
        """Close the connection."""
        if self._socket is not None:
            self._socket.close()

    def begin(self) -> None:
        """Begin to connect."""
        self.close()
        self._tries = self._tries + 1
        self._unsent = self._message
        self.wanted = select.POLLOUT
        family = socket.AF_INET6 if ":" in self._endpoint[0] else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket.bind((self._own, 0))
            self._socket.connect(self._endpoint)
        except BlockingIOError:
            pass
        except OSError as error:
            self.problem = str(error.strerror)

    def advance(self) -> bool:
        """Take the next steps that need no waiting; return whether there is nothing more to do, or it failed."""
        while not self.problem:
            try:
                return self._send_goodbye()
            except BlockingIOError:
                return False
            except OSError as failure:
                self.problem = _why(failure)
            if self._tries == 1:  # the peer may have hung up during the cleanups
                self.problem = ""
                self.begin()
        return True

    def _send_goodbye(self) -> bool:
        assert self._socket is not None  # it has begun
        failed = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if failed:
            raise OSError(failed, "")
        while self._unsent:
            try:
                self._unsent = self._unsent[self._socket.send(self._unsent) :]
            except OSError as error:
                if error.errno == errno.ENOTCONN:
                    raise BlockingIOError from None  # still connecting
                raise
        self.wanted = select.POLLIN
        if self._socket.recv(len(HEARD)) != HEARD:
            raise ConnectionRefusedError
        self.is_heard = True
        return True


def _why(error: OSError) -> str:
    if isinstance(error, ConnectionError) or error.errno in (errno.ECONNREFUSED, errno.ECONNRESET, errno.EPIPE):
        return "refused"
    return "no answer"
