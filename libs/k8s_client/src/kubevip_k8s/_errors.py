"""The errors of a request to the Kubernetes API server.

Callers catch `ApiError` or one of its subclasses, and never see an error of the HTTP library. `Refused` and its
subclasses are responses of the server. The other errors mean that no usable response arrived.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip.errors import KubevipError
from kubevip_k8s.fields import as_mapping, as_text

if TYPE_CHECKING:
    from collections.abc import Mapping

_MAX_MESSAGE_LENGTH = 500


class ApiError(KubevipError):
    """A request to the API failed."""


class NoAccess(ApiError):
    """The API's address or the credentials are unknown: a kubeconfig or a token is missing or broken."""


class Unreachable(ApiError):
    """No server answered: refused, reset, no such name, or a certificate that is not trusted."""


class TimedOut(Unreachable):
    """The answer was not complete in time. The server may have carried out the request."""


class BadAnswer(ApiError):
    """The response is not a valid API response: a proxy's error page, broken JSON, or too large."""


class TooLarge(BadAnswer):
    """The response exceeds the size limit."""


class Refused(ApiError):
    """The API refused, with an HTTP status.

    `status` is HTTP's number, `reason` Kubernetes' word ("AlreadyExists"; "" if it gave none).
    `retry_after_seconds` is the server's Retry-After, None if it sent none.
    """

    retry_after_seconds: float | None = None

    def __init__(self, status: int, reason: str, message: str) -> None:
        self.status = status
        self.reason = reason
        self.message = message
        super().__init__(f"{status} {reason}: {message}" if reason else f"{status}: {message}")


class Unauthorized(Refused):
    """401: the credentials are missing, wrong or no longer valid."""


class Forbidden(Refused):
    """403: the credentials are good, and do not permit this."""


class NotFound(Refused):
    """404: there is no such object, namespace or resource."""


class Conflict(Refused):
    """409: the object was changed since it was read."""


class AlreadyExists(Refused):
    """409 with the reason AlreadyExists: an object of this name is there."""


class Gone(Refused):
    """410: the version or the page asked for is no longer kept; list again."""


class Invalid(Refused):
    """400 or 422: the object, the patch or the query is not accepted; a failed `test` of a JSON Patch, too."""


class TooManyRequests(Refused):
    """429: try again later."""


class ServerError(Refused):
    """5xx: the server or a proxy failed. The request may have been carried out."""


_BY_STATUS: Mapping[int, type[Refused]] = {
    400: Invalid,
    401: Unauthorized,
    403: Forbidden,
    404: NotFound,
    409: Conflict,
    410: Gone,
    422: Invalid,
    429: TooManyRequests,
}


def error_of_status(status: int, answer: object, retry_after_seconds: float | None = None) -> Refused:
    """Return the error for HTTP's `status` and the decoded body, which may be a Status object."""
    reason = ""
    message = ""
    body = as_mapping(answer)
    if body:
        reason = as_text(body.get("reason"))
        message = as_text(body.get("message"))
    elif answer:
        message = str(answer)
    kind = _BY_STATUS.get(status, ServerError if status >= 500 else Refused)
    if reason == "AlreadyExists":
        kind = AlreadyExists
    error = kind(status, reason, message.strip()[:_MAX_MESSAGE_LENGTH] or "no explanation")
    error.retry_after_seconds = retry_after_seconds
    return error


def error_of_event(found: object) -> Refused:
    """Return the error that an ERROR event of a watch carries: a Status, with HTTP's number in `code`."""
    code = as_mapping(found).get("code")
    return error_of_status(code if isinstance(code, int) else 500, found)
