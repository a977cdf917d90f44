"""The interface through which kubevip's plugins talk to the Kubernetes API server.

`HttpApi` implements `Api` for a real server, and the test library's `MemoryApi` implements it for a fake cluster. The
other protocols are optional abilities, which a caller tests for with `isinstance`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import AsyncIterator, Callable
    from contextlib import AbstractAsyncContextManager

#: An object of the API as JSON decodes it. No field is trusted to have the expected type.
JsonObject = Mapping[str, object]

NO_QUERY: Mapping[str, str] = frozendict()

JSON = "application/json"
JSON_PATCH = "application/json-patch+json"
MERGE_PATCH = "application/merge-patch+json"
STRATEGIC_MERGE_PATCH = "application/strategic-merge-patch+json"


@runtime_checkable
class CountsAnswers(Protocol):
    """An API connection that counts its requests by HTTP status; "none" stands for no answer."""

    answers: Counter[str]


@runtime_checkable
class SupportsRecovery(Protocol):
    """An `Api` that knows when its server answers again."""

    async def recovered(self) -> None:
        """Return when the server next answers any request after it had failed to answer one."""
        ...


class Api(Protocol):
    """An authenticated connection to the API server. It can run any number of requests at the same time."""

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
        """Send one request and return the decoded response. `timeout_seconds` limits the whole exchange.

        The request is never retried. Cancellation closes its connection; the server may already have applied the
        request.

        :param each: called with each object of a list, with pauses in which other tasks run. The response then has no
            `items`. Errors from `each` propagate. If the request fails, `each` may already have received some objects.
        :raises ApiError: the subclass says why.
        """
        ...

    def watch(
        self, path: str, *, query: Mapping[str, str], idle_seconds: float
    ) -> AbstractAsyncContextManager[AsyncIterator[JsonObject]]:
        """Open a watch; iterating over it yields its events (`type`, `object`), ERROR events included.

        The `async with` block starts when the server has accepted the watch. The iteration ends when the server ends
        the watch, and raises `TimedOut` when nothing, not even a bookmark, has come for `idle_seconds`.

        :raises ApiError: on entering and in the iteration.
        """
        ...
