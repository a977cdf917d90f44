"""Sends requests to a member. The daemon and the commands both use this client."""

from __future__ import annotations

import errno
import os
import socket
import sys
from contextlib import asynccontextmanager, closing, contextmanager
from typing import TYPE_CHECKING

from anyio import move_on_after, wait_writable
from attrs import frozen

from kubevip.errors import KubevipError
from kubevip.status import part, printable, text
from kubevip_cluster._channel.connection import ChannelError, Connection, explain

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncGenerator, Generator

    from kubevip_cluster._channel.connection import Message

#: The time for connecting and the handshake. It allows for one lost SYN, which Linux repeats after a second.
CONNECT_SECONDS = 2.0
ANSWER_SECONDS = 30.0
#: A busy member may take long to answer, but its kernel acknowledges at once. After this time without that, it is off.
SILENCE_SECONDS = 10


class RefusedError(KubevipError):
    """The member has refused a request; the message is its own."""


@frozen(kw_only=True)
class Endpoint:
    """Where a member listens. Its certificate must have `name`; with "", any member may answer."""

    name: str = ""
    address: str
    port: int

    def __str__(self) -> str:
        """Show as "192.168.0.71 port 10010"."""
        return f"{self.address} port {self.port}"


@frozen
class Session:
    """A connection to a member, for one request after another."""

    _connection: Connection
    endpoint: Endpoint

    async def ask(self, verb: str, args: Message | None = None, seconds: float = ANSWER_SECONDS) -> Message:
        """Return the member's answer.

        :raises RefusedError: when the member refuses.
        :raises ChannelError: when no answer comes within `seconds`.
        """
        with _expecting_answer(self.endpoint, seconds):
            await self._connection.send({"verb": verb, "args": args or {}})
            answer = await self._connection.receive()
        if "error" in answer:
            raise RefusedError("\n".join(map(printable, text(answer, "error").splitlines())))
        return part(answer, "result")

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


def strip_port(endpoint: str) -> str:
    """Return the address in "192.168.0.71:80" or "[fd00::71]:80", as the status shows members and listeners."""
    return endpoint.rpartition(":")[0].strip("[]")


async def open_session(endpoint: Endpoint, context: ssl.SSLContext) -> Session:
    """Open a session with a member. The caller closes it.

    :raises ChannelError: when it does not answer, or another machine does.
    """
    with _expecting_answer(endpoint, CONNECT_SECONDS):
        connection = await _open(endpoint, context)
    return Session(connection, endpoint)


@asynccontextmanager
async def connect(endpoint: Endpoint, context: ssl.SSLContext) -> AsyncGenerator[Session]:
    """Keep a session open while the body runs; see `open_session`."""
    with closing(await open_session(endpoint, context)) as session:
        yield session


async def ask(
    endpoint: Endpoint, context: ssl.SSLContext, verb: str, args: Message | None = None, seconds: float = ANSWER_SECONDS
) -> Message:
    """Send one request in a session of its own; see `Session.ask`."""
    async with connect(endpoint, context) as session:
        return await session.ask(verb, args, seconds)


async def _open(endpoint: Endpoint, context: ssl.SSLContext) -> Connection:
    with socket.socket(socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET) as plain:
        plain.setblocking(False)
        _keep_alive(plain)
        code = plain.connect_ex((endpoint.address, endpoint.port))
        if code == errno.EINPROGRESS:
            await wait_writable(plain)
            code = plain.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))
        connection = Connection(plain, context, is_server=False)  # it detaches the descriptor from `plain`
    try:
        names = await connection.shake_hands()
        if endpoint.name and endpoint.name not in names:
            raise ChannelError(f"the certificate there is that of {printable(', '.join(names)) or 'nobody'}")
    except BaseException:
        connection.close()
        raise
    return connection


def _keep_alive(plain: socket.socket) -> None:
    if sys.platform == "linux":
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 2)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 2)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_SECONDS * 1000)


@contextmanager
def _expecting_answer(endpoint: Endpoint, seconds: float) -> Generator[None]:
    """Limit the time of the body, and add the endpoint to its errors."""
    why = f"timeout after {seconds:g} s"
    try:
        with move_on_after(seconds):
            yield
            return
    except OSError as error:
        why = explain(error)
    except ChannelError as error:
        why = str(error)
    raise ChannelError(f"no answer at {endpoint} ({why})")
