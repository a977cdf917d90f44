"""The interface to the Kubernetes API that the plugins use: of a real server, or of one in memory."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import AsyncIterator, Callable
    from contextlib import AbstractAsyncContextManager

#: An object of the API as JSON decodes it. No field is trusted to have the expected type.
JsonObject = Mapping[str, object]

NO_QUERY: Mapping[str, str] = MappingProxyType({})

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
    """A connection to the API with credentials. Any number of requests at a time."""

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
        """Send one request, whole within `timeout_seconds`, and return the decoded answer.

        The request is never repeated. Cancellation closes its connection; the server may have carried it out by then.

        :param each: takes the objects of a list, one after the other and with pauses, in which other tasks run; the
            answer has no `items` then. Its errors are raised here. It may have received some objects when the request
            fails.
        :raises ApiError: the subclass says why.
        """
        ...

    def watch(
        self, path: str, *, query: Mapping[str, str], idle_seconds: float
    ) -> AbstractAsyncContextManager[AsyncIterator[JsonObject]]:
        """Open a watch; iterating over it yields its events (`type`, `object`), ERROR events included.

        Entered when the server has accepted it. The iteration ends when the server ends the watch, and raises
        `TimedOut` when nothing, not even a bookmark, has come for `idle_seconds`.

        :raises ApiError: on entering and in the iteration.
        """
        ...
