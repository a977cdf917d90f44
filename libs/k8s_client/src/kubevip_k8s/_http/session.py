"""Keeps an HTTP session to the Kubernetes API server supplied with current credentials.

Tokens and certificates are rotated while kubevip runs. `Sessions.follow` reads them again when a file changes, when
they are about to expire, or when the server refuses them. New credentials get a new aiohttp session. The old session is
closed after its last request has ended, so that an open watch is not interrupted.
"""

from __future__ import annotations

import logging
import socket
import sys
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from anyio import CancelScope, Event, current_time, move_on_after, sleep, sleep_forever
from anyio.lowlevel import checkpoint
from attrs import define

from kubevip_k8s._errors import NoAccess
from kubevip_k8s._login.credentials import read_credentials
from kubevip_k8s._login.kubeconfig import file_states

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncGenerator

    import aiohttp

    from kubevip_k8s._access import Access, Credentials

logger = logging.getLogger("kubevip.k8s")

CONNECT_SECONDS = 5.0
#: The kernel probes a connection after this much silence, and ends it after DEAD_SECONDS without an answer.
KEEPALIVE_SECONDS = 3
DEAD_SECONDS = 8
#: The interval at which the files are checked, and the pause after a failed reading.
POLL_SECONDS = 5.0
RETRY_SECONDS = 1.0
#: Without a change of files credentials are read again after this time.
STALE_SECONDS = 300.0


class Reachability:
    """Whether one server responds. Shared within the process, so that all clients resume as soon as an outage ends.

    Each plugin has its own connection and its own backoff. An election retries quickly. A watch may wait
    for half a minute, but resumes as soon as the election gets a response. Use it only on the event loop's thread.
    """

    def __init__(self) -> None:
        self._answers = True
        self._recovered = Event()

    def record_outcome(self, *, is_answered: bool) -> None:
        """Record whether the server answered a request; any status below 500 counts as an answer."""
        has_recovered = is_answered and not self._answers
        self._answers = is_answered
        if has_recovered:
            self._recovered.set()
            self._recovered = Event()

    async def recovered(self) -> None:
        """See `SupportsRecovery`."""
        await self._recovered.wait()


#: By the address of the server.
_reachabilities: WeakValueDictionary[str, Reachability] = WeakValueDictionary()


@define(eq=False)
class Session:
    """A session of aiohttp and the credentials that it was made with."""

    credentials: Credentials
    http: aiohttp.ClientSession
    reachability: Reachability
    _users: int = 0  # the number of requests in progress
    _is_replaced: bool = False

    @asynccontextmanager
    async def used(self) -> AsyncGenerator[None]:
        """Keep the session open inside the block, even when it is replaced meanwhile."""
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            await self._close_if_idle()

    async def replace(self) -> None:
        """Close the session as soon as no request uses it."""
        self._is_replaced = True
        await self._close_if_idle()

    async def _close_if_idle(self) -> None:
        if self._is_replaced and not self._users:
            with move_on_after(1.0, shield=True):
                await self.http.close()
                for _ in range(3):  # asyncio closes the sockets of aborted connections in later loop iterations
                    await checkpoint()


class Sessions:
    """Provides the current session, while `follow` runs."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._session: Session | None = None
        self._error: NoAccess | None = None  # why the last attempt to read the credentials failed
        self._first_read_done = Event()
        self._is_refused = Event()  # set when the server answers 401
        self._read_at = -STALE_SECONDS
        self._renew_at: datetime | None = None

    async def current(self) -> Session:
        """Return the session for one request; waits while the credentials are read for the first time.

        :raises NoAccess: the credentials could not be read. `follow` tries again.
        """
        await self._first_read_done.wait()
        if self._session is None:
            assert self._error is not None
            raise NoAccess(*self._error.args)
        return self._session

    async def recovered(self) -> None:
        """Return when the server answers again; see `SupportsRecovery`. Without credentials it never returns."""
        if self._session is None:
            await sleep_forever()
        else:
            await self._session.reachability.recovered()

    @property
    def credentials(self) -> Credentials | None:
        """The credentials in use now; None before they were read."""
        return self._session.credentials if self._session is not None else None

    def record_outcome(self, *, is_answered: bool) -> None:
        """Record whether the server answered a request."""
        if self._session is not None:
            self._session.reachability.record_outcome(is_answered=is_answered)

    def note_refusal(self) -> None:
        """Ask for a new reading of the credentials: a server has refused them."""
        self._is_refused.set()

    async def follow(self) -> None:
        """Read the credentials whenever that is due, until cancelled; then close."""
        try:
            while True:
                await self._read()
                self._first_read_done.set()
                await self._wait_until_due()
        finally:
            if self._session is not None:
                with CancelScope(shield=True):
                    await self._session.replace()

    async def _read(self) -> None:
        before = self._session
        refused = None
        if before is not None and self._is_refused.is_set():
            refused = before.credentials.authorization or ""
        self._is_refused = Event()
        try:
            credentials, context = await read_credentials(self._access, refused)
        except NoAccess as error:
            if self._error is None or error.args != self._error.args:
                kept = "" if self._session is None else "; kubevip keeps using the previous ones"
                is_quiet = self._access.is_optional and self._session is None
                logger.log(logging.DEBUG if is_quiet else logging.WARNING, "no access to Kubernetes: %s%s", error, kept)
            self._error = error
            return
        self._error = None
        self._read_at = current_time()
        self._renew_at = credentials.renew_at
        if before is not None and before.credentials == credentials:
            return
        reachability = _reachabilities.setdefault(credentials.server, Reachability())
        self._session = Session(credentials, _open(context), reachability)
        if before is not None:
            logger.info("read new credentials: %s", self._access)
            await before.replace()

    async def _wait_until_due(self) -> None:
        """Wait until a file has changed, a server has refused the credentials, or they are due for renewal."""
        seen = file_states(self._session.credentials.files) if self._session is not None else ()
        await sleep(RETRY_SECONDS)  # also when every request is refused
        if self._session is None:
            return
        while (
            not self._is_refused.is_set()
            and current_time() - self._read_at < STALE_SECONDS
            and (self._renew_at is None or datetime.now(UTC) < self._renew_at)
            and file_states(self._session.credentials.files) == seen
        ):
            with move_on_after(POLL_SECONDS):
                await self._is_refused.wait()


def _make_socket(address: tuple[Any, ...]) -> socket.socket:  # Any: a result of getaddrinfo
    """Return a socket whose kernel notices a dead server, because a quiet watch gives no sign of that."""
    family, kind, protocol, *_ = address
    made = socket.socket(family, kind, protocol)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if sys.platform == "linux":
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1000 * DEAD_SECONDS)
    return made


def _open(context: ssl.SSLContext) -> aiohttp.ClientSession:
    import aiohttp

    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=context, limit=0, keepalive_timeout=30.0, socket_factory=_make_socket),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_SECONDS),
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,  # compression is never asked for, so the bounds on size hold
        skip_auto_headers=("Accept-Encoding", "User-Agent"),
    )
