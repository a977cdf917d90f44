"""The HTTP client for the Kubernetes API server, based on aiohttp.

Plugins call `open_api` and get an `HttpApi`, which sends requests and opens watches. The client limits the time and the
size of each response, and translates every failure into an `ApiError`. `Sessions` provides the current credentials.
"""

from __future__ import annotations

import json
import ssl
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any, cast

from anyio import CancelScope, create_task_group, fail_after
from anyio.lowlevel import checkpoint

from kubevip.status import redact
from kubevip_k8s._api import JSON, NO_QUERY, JsonObject
from kubevip_k8s._errors import BadAnswer, TimedOut, TooLarge, Unauthorized, Unreachable, error_of_status
from kubevip_k8s._http.listing import Listing
from kubevip_k8s._http.session import Sessions
from kubevip_k8s._login.tls import describe_distrust

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Mapping

    import aiohttp

    from kubevip_k8s._access import Access, Credentials

#: These limits fit the largest object. The server accepts requests of 3 MiB (etcd by default 1.5 MiB), and its JSON
#: encodes a character such as "<" in six bytes. A larger page of a list is requested again in smaller pages.
MAX_ANSWER_BYTES = 24 * 2**20
MAX_EVENT_BYTES = 24 * 2**20
MAX_REFUSAL_BYTES = 2**20
_CHUNK_BYTES = 2**16
#: The timeout for opening a watch. The server may first have to read a list from etcd.
ACCEPT_SECONDS = 30.0


@asynccontextmanager
async def open_api(access: Access) -> AsyncGenerator[HttpApi]:
    """Open the API as `access` says, for the duration of the block. Opening sends no request. Needs asyncio.

    Credentials are read at once, and again when their files change or the server refuses them: while a kubeconfig is
    not there, requests fail with `NoAccess`. A connection is kept for the next request. The API stays open until the
    block has ended, so a clean-up may send requests after a cancellation.
    """
    failure: Exception | None = None
    sessions = Sessions(access)
    following = CancelScope(shield=True)

    async def follow() -> None:
        with following:
            await sessions.follow()

    async with create_task_group() as tg:
        tg.start_soon(follow)
        try:
            yield HttpApi(sessions)
        except Exception as error:  # raised below, because the task group would wrap it in an ExceptionGroup
            failure = error
        finally:
            following.cancel()
    if failure is not None:
        raise failure


class HttpApi:
    """An `Api` over HTTP. Made by `open_api`."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self.answers: Counter[str] = Counter()
        """The number of requests by HTTP status; "none" stands for no answer."""

    @property
    def credentials(self) -> Credentials | None:
        """The credentials in use now; None before they were read."""
        return self._sessions.credentials

    async def recovered(self) -> None:
        """Return when the server answers again; see `SupportsRecovery`."""
        await self._sessions.recovered()

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] = NO_QUERY,
        body: object = None,
        content_type: str = JSON,
        timeout_seconds: float,
        each: Callable[[object], None] | None = None,
    ) -> JsonObject:
        """See `Api.request`."""
        what = f"{method} {path}"
        data = None if body is None else json.dumps(body, separators=(",", ":")).encode()
        try:
            with fail_after(timeout_seconds):
                async with self._send_request(method, path, query, data, content_type) as response:
                    text = await _read_whole(what, response, MAX_ANSWER_BYTES)
                    return _decoded(what, text) if each is None else await _decode_items(what, text, each)
        except TimeoutError:
            self._sessions.record_outcome(is_answered=False)
            why = "" if self.credentials is not None else "; the credentials are still being read"
            raise TimedOut(f"{what}: no complete answer within {round(timeout_seconds, 1):g} s{why}") from None

    @asynccontextmanager
    async def watch(
        self, path: str, *, query: Mapping[str, str], idle_seconds: float
    ) -> AsyncGenerator[AsyncIterator[JsonObject]]:
        """See `Api.watch`."""
        what = f"watch {path}"
        async with AsyncExitStack() as stack:
            try:
                with fail_after(min(idle_seconds, ACCEPT_SECONDS)):
                    response = await stack.enter_async_context(
                        self._send_request("GET", path, {**query, "watch": "true"}, None, JSON)
                    )
            except TimeoutError:
                self._sessions.record_outcome(is_answered=False)
                raise TimedOut(f"{what}: not accepted within {min(idle_seconds, ACCEPT_SECONDS):g} s") from None
            yield _Events(what, response, idle_seconds)

    @asynccontextmanager
    async def _send_request(
        self, method: str, path: str, query: Mapping[str, str], data: bytes | None, content_type: str
    ) -> AsyncGenerator[aiohttp.ClientResponse]:
        """Send a request and yield its response; raise for a refusal. On leaving, the connection is free or closed."""
        session = await self._sessions.current()
        credentials = session.credentials
        headers = [("Accept", JSON), ("Accept-Encoding", "identity"), ("User-Agent", "kubevip"), *credentials.headers]
        if credentials.authorization is not None:
            headers.append(("Authorization", credentials.authorization))
        if data is not None:
            headers.append(("Content-Type", content_type))
        what = f"{method} {credentials.server}{path}"
        async with session.used():
            try:
                with _translated(what, credentials):
                    response = await session.http.request(
                        method,
                        credentials.server + path,
                        params=dict(query),
                        data=data,
                        headers=headers,
                        allow_redirects=False,  # credentials go to no other server
                        server_hostname=credentials.tls_server_name,
                        proxy=credentials.proxy,
                    )
            except Unreachable:
                self.answers["none"] += 1
                self._sessions.record_outcome(is_answered=False)
                raise
            self.answers[str(response.status)] += 1
            self._sessions.record_outcome(is_answered=response.status < 500)
            try:
                if not 200 <= response.status < 300:
                    await self._raise_for_status(what, response)
                yield response
            finally:
                # A response that was read to its end has given its connection back already. Any other connection is
                # aborted, without waiting for the server to end TLS.
                if response.connection is not None and response.connection.transport is not None:
                    response.connection.transport.abort()
                response.close()

    async def _raise_for_status(self, what: str, response: aiohttp.ClientResponse) -> None:
        """Raise the error for the answer's status."""
        try:
            text = await _read_whole(what, response, MAX_REFUSAL_BYTES)
        except TooLarge:  # the refusal of a large object may quote it
            text = b""
        try:
            answer: object = json.loads(text)
        except ValueError, RecursionError:
            answer = text.decode(errors="replace")
        error = error_of_status(response.status, answer, _seconds(response.headers.get("Retry-After")))
        if isinstance(error, Unauthorized):
            self._sessions.note_refusal()
        raise error


class _Events:
    """The events of a watch."""

    def __init__(self, what: str, response: aiohttp.ClientResponse, idle_seconds: float) -> None:
        self._what = what
        self._response = response
        self._idle_seconds = idle_seconds
        self._lines = Lines(MAX_EVENT_BYTES)
        self._ready: list[bytes] = []

    def __aiter__(self) -> AsyncIterator[JsonObject]:
        return self

    async def __anext__(self) -> JsonObject:
        while not self._ready:
            try:
                with fail_after(self._idle_seconds), _translated(self._what):
                    data = await self._response.content.readany()
            except TimeoutError:
                raise TimedOut(f"{self._what}: nothing for {self._idle_seconds:g} s") from None
            if not data:
                raise StopAsyncIteration
            self._ready = self._lines.feed(data)[::-1]
        return _decoded(self._what, self._ready.pop())


@contextmanager
def _translated(what: str, credentials: Credentials | None = None) -> Generator[None]:
    """Translate the errors of aiohttp and sockets; `credentials` are those of the connection."""
    import aiohttp

    try:
        yield
    except aiohttp.ServerTimeoutError as error:
        raise TimedOut(f"{what}: {error}") from error
    except aiohttp.ClientPayloadError as error:
        raise Unreachable(f"{what}: the answer was cut off") from error
    except aiohttp.ClientConnectorCertificateError as error:
        cause = error.certificate_error
        if credentials is None or not isinstance(cause, ssl.SSLCertVerificationError):
            raise Unreachable(f"{what}: {error}") from error
        raise Unreachable(f"{what}: {describe_distrust(cause, credentials)}") from error
    except (aiohttp.ClientError, OSError) as error:
        text = str(error) or type(error).__name__
        if credentials is not None and credentials.proxy and "@" in credentials.proxy:
            text = text.replace(credentials.proxy, f"***@{credentials.proxy.rpartition('@')[2]}")
        raise Unreachable(f"{what}: {redact(text)}") from error


async def _read_whole(what: str, response: aiohttp.ClientResponse, max_bytes: int) -> bytes:
    parts: list[bytes] = []
    size = 0
    with _translated(what):
        async for part in response.content.iter_chunked(_CHUNK_BYTES):
            size += len(part)
            if size > max_bytes:
                raise TooLarge(f"{what}: the answer has more than {max_bytes} bytes")
            parts.append(part)
    return b"".join(parts)


def _decoded(what: str, text: bytes) -> JsonObject:
    try:
        value: Any = json.loads(text)
    except ValueError, RecursionError:
        raise BadAnswer(f"{what}: not JSON: {text[:80].decode(errors='replace')!r}") from None
    if not isinstance(value, dict):
        raise BadAnswer(f"{what}: expected an object, got {text[:80].decode(errors='replace')!r}")
    return cast("JsonObject", value)


async def _decode_items(what: str, text: bytes, each: Callable[[object], None]) -> JsonObject:
    """Decode a list and pass its objects to `each`, with a pause after every few; return its other fields."""
    listing = Listing(what, text)
    while listing.decode(each):
        await checkpoint()
    return listing.rest


def _seconds(text: str | None) -> float | None:
    """Return the seconds that a header Retry-After names; its other form, a date, is not used by Kubernetes."""
    return min(float(text), 3600.0) if text is not None and text.isascii() and text.isdigit() else None


class Lines:
    """Splits the byte stream of a watch into lines. A line may not be longer than `max_bytes`."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._parts: list[bytes] = []
        self._size = 0

    def feed(self, data: bytes) -> list[bytes]:
        """Return the lines that `data` ends, without their ends, and without empty ones.

        :raises BadAnswer: a line is longer than the limit.
        """
        *ended, rest = data.split(b"\n")
        lines: list[bytes] = []
        for piece in ended:
            self._add_piece(piece)
            line = b"".join(self._parts).strip()
            if line:
                lines.append(line)
            self._parts = []
            self._size = 0
        self._add_piece(rest)
        return lines

    def _add_piece(self, piece: bytes) -> None:
        self._size += len(piece)
        if self._size > self._max_bytes:
            raise BadAnswer(f"a watch sent a line of more than {self._max_bytes} bytes")
        if piece:
            self._parts.append(piece)
