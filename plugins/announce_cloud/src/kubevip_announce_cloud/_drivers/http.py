"""The HTTP client of the drivers. It limits the time and the size of each request, and repeats no POST.

No error quotes a header or a body, because a request has secrets and a reply may repeat them.
"""

from __future__ import annotations

import os
import re
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

import aiohttp
from anyio import CancelScope, CapacityLimiter, fail_after

from kubevip import __version__, in_background, make_tls_context
from kubevip_announce_cloud._driver import CloudError
from kubevip_netfilter.http_proxy import proxy_for

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Generator, Mapping

REQUEST_SECONDS = 5.0
MAX_REPLY_BYTES = 8 << 20
MAX_REQUESTS = 32
#: The limit ends a list that never ends.
MAX_PAGES = 200
#: Shorter than servers keep an idle connection, because a request on a connection that the server closes fails.
_IDLE_SECONDS = 4.0


class ApiError(CloudError):
    """The API has refused a request with the error `code`."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message)
        self.code = code


class Reply(NamedTuple):
    """An HTTP response."""

    status: int
    body: bytes


class HttpClient:
    """Sends requests. Hold `limiter` around the check of the tenure and the request, so that no wait separates them."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self.limiter = CapacityLimiter(MAX_REQUESTS)
        self._session = session

    async def send(self, method: str, url: str, headers: Mapping[str, str], body: bytes | None) -> Reply:
        """Send one request, and return the reply with any status.

        :raises CloudError: if there is no complete reply.
        """
        host = urlsplit(url).netloc
        proxy = proxy_for(url, os.environ)
        try:
            with fail_after(REQUEST_SECONDS):
                request = self._session.request(
                    method, url, headers=headers, data=body, proxy=proxy, allow_redirects=False
                )
                async with request as response:
                    received = bytearray()
                    async for chunk in response.content.iter_any():
                        received += chunk
                        if len(received) > MAX_REPLY_BYTES:
                            raise CloudError(f"the API at {host} sends more than {MAX_REPLY_BYTES >> 20} MB")
                    return Reply(response.status, bytes(received))
        except (aiohttp.ClientError, OSError) as error:
            way = " through the proxy" if proxy else ""  # the proxy's URL may contain a password
            raise CloudError(f"the API at {host} does not answer{way}: {_explain(error)}") from None


@asynccontextmanager
async def open_client() -> AsyncGenerator[HttpClient]:
    """Open a client that trusts the CAs of this machine."""
    context = await in_background(make_tls_context)
    session = aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=context, keepalive_timeout=_IDLE_SECONDS),
        cookie_jar=aiohttp.DummyCookieJar(),
        headers={"User-Agent": f"kubevip/{__version__}"},
        auto_decompress=False,  # compression is never asked for, so the limit on the size holds
        skip_auto_headers=("Accept-Encoding",),
    )
    try:
        yield HttpClient(session)
    finally:
        with CancelScope(shield=True):
            await session.close()


@contextmanager
def expecting_replies_of(provider: str) -> Generator[None]:
    """Turn the errors of reading a reply that has an unexpected form into a `CloudError`."""
    try:
        yield
    except LookupError, TypeError, ValueError, AttributeError, SyntaxError, RecursionError:
        raise CloudError(f"the reply is not one of the API of {provider}: check `endpoint`") from None


def read_code(code: object, status: int) -> str:
    """Return an API's error code if it looks like one, and otherwise the HTTP status."""
    if isinstance(code, str) and re.fullmatch(r"[A-Za-z][A-Za-z_.]{0,59}", code):
        return code
    return f"status {status}"


def _explain(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return f"no reply within {REQUEST_SECONDS:g} s"
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return f"status {error.status}; check HTTPS_PROXY and NO_PROXY"
    if isinstance(error, aiohttp.InvalidURL):
        return "the URL is invalid; check HTTPS_PROXY"
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return "its certificate is not trusted"
    if isinstance(error, aiohttp.ClientSSLError):
        return "the TLS handshake has failed"
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return "its name cannot be resolved"
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    return "the connection ended without a valid reply"
