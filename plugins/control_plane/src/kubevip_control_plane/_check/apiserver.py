"""The health check `apiserver`: asks this node's Kubernetes API server whether it is ready.

kubevip uses the result to move the control plane's virtual IP away from a node whose API server is down. Each check
opens a new TLS connection.
"""

from __future__ import annotations

import os
import re
import ssl
from typing import TYPE_CHECKING

from anyio import BrokenResourceError, CapacityLimiter, EndOfStream, connect_tcp, to_thread
from anyio.streams.tls import TLSStream

from kubevip import CheckResult
from kubevip.status import list_some
from kubevip_control_plane._check.credentials import Credentials, CredentialsError, candidates
from kubevip_observing.client import get

if TYPE_CHECKING:
    from anyio.abc import ByteStream

    from kubevip import Target
    from kubevip_control_plane._config import ApiServerConfig

#: An answer to `/readyz` that lists every check of the server is 2 KB.
LIMIT_BYTES = 16_384
_FAILED = re.compile(r"^\[-\]([\w./-]{1,64}) ", re.MULTILINE)
#: The message names at most this many failed checks, and counts the rest.
_MAX_NAMED = 4


class ApiServerCheck:
    """Passes if `path` returns status 200 and the server's certificate is valid for the CA and the server name."""

    def __init__(self, config: ApiServerConfig) -> None:
        self._config = config
        self._url = url_of(config)
        self._credentials = Credentials(candidates(config))
        self._disk = CapacityLimiter(1)  # a stalled disk blocks at most one thread

    async def probe(self, target: Target) -> CheckResult:
        """Send one request. `target` is unused: the configuration names this node's server."""
        try:
            problem = await self._send_request()
        except CredentialsError as error:
            return CheckResult(is_good=False, reason=str(error))
        except ssl.SSLCertVerificationError as error:
            return self._fail(f"its certificate is refused: {error.verify_message}")
        except (OSError, BrokenResourceError, EndOfStream) as error:
            return self._fail(_describe_error(error))
        return self._fail(problem) if problem else CheckResult(is_good=True)

    async def _send_request(self) -> str:
        login = await to_thread.run_sync(self._credentials.read, abandon_on_cancel=True, limiter=self._disk)
        async with await connect_tcp(str(self._config.address), self._config.port) as plain:
            stream = await TLSStream.wrap(
                plain, hostname=self._config.server_name, ssl_context=login.context, standard_compatible=False
            )
            return await ask_server(stream, self._config.path, self._config.server_name, login.token)

    def _fail(self, reason: str) -> CheckResult:
        return CheckResult(is_good=False, reason=f"{self._url}: {reason}")


def url_of(config: ApiServerConfig) -> str:
    """Return the URL of the check, for people."""
    host = f"[{config.address}]" if config.address.version == 6 else str(config.address)
    return f"https://{host}:{config.port}{config.path}"


async def ask_server(stream: ByteStream, path: str, server_name: str, token: str = "") -> str:
    """Send one request. Return "" for status 200, or else a description of the problem. Reads at most `LIMIT_BYTES`."""
    headers = [("Host", server_name), ("Accept", "*/*"), *([("Authorization", f"Bearer {token}")] if token else [])]
    try:
        reply = await get(stream, path, headers, most_bytes=LIMIT_BYTES, wants_body=lambda status: status != 200)
    except ValueError:
        return "path or serverName has characters that HTTP does not allow"
    if reply.status is None:
        return (
            f"{reply.beginning!r} is not a response of an API server" if reply.beginning else "it closed the connection"
        )
    return "" if reply.status == 200 else _describe(reply.status, reply.body)  # a cut body may still name the checks


def _describe(status: int, body: bytes) -> str:
    if failed := _FAILED.findall(body.decode("utf-8", "replace")):
        return f"{status}: {list_some(failed, _MAX_NAMED)} failed"
    return f"{status}: it refuses anonymous requests: set certFile and keyFile" if status in (401, 403) else str(status)


def _describe_error(error: Exception) -> str:
    cause: BaseException | None = error
    while cause is not None:  # find the error of the kernel or OpenSSL below the library's own
        if isinstance(cause, ssl.SSLEOFError | ssl.SSLZeroReturnError):  # without or with close_notify
            return "it closed the connection"
        if isinstance(cause, ssl.SSLError):
            return f"it does not answer with TLS: {cause.reason or cause}"
        if isinstance(cause, OSError) and cause.errno:
            return os.strerror(cause.errno).lower()  # the library's text repeats the address
        cause = cause.__cause__ or cause.__context__
    return "it closed the connection"
