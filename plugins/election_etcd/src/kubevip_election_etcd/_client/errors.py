"""Errors of etcd, classified by how the caller should react.

The etcd client wraps each gRPC call in `translated`, so that its callers see only `EtcdError` and its subclasses, and
never an exception of grpclib, h2 or `ssl`.
"""

from __future__ import annotations

import asyncio  # noqa: TID251 -- grpclib runs on nothing else
import os
import ssl
from collections.abc import Generator
from contextlib import contextmanager

from google.protobuf.message import DecodeError
from grpclib.const import Status
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from h2.exceptions import H2Error

from kubevip.errors import ElectionError


class EtcdError(ElectionError):
    """A request failed. A retry may succeed, later or on another endpoint."""


class LeaseNotFoundError(EtcdError):
    """The lease has expired or was revoked, and etcd has deleted its keys."""


class TokenError(EtcdError):
    """The user's auth token is missing, expired, or unknown to the endpoint."""


class AuthenticationOffError(EtcdError):
    """Authentication is not enabled in this etcd cluster."""


class DisconnectedError(EtcdError):
    """The connection closed during a call, and etcd gave no reason."""


class NoSpaceError(EtcdError):
    """etcd's database has reached its quota. All endpoints refuse puts and new leases until an operator intervenes."""


class CompactedError(EtcdError):
    """etcd has compacted the revision to watch from. The caller must list the keys again."""


@contextmanager
def translated(endpoint: str) -> Generator[None]:
    """Convert library errors into an `EtcdError` that names the endpoint and, if known, the fix."""
    try:
        with _undoing_cancellation():
            yield
    except GRPCError as error:
        raise _error_of(endpoint, error) from error
    except ssl.SSLCertVerificationError as error:
        message = f"{endpoint}: its certificate is refused: {error.verify_message}; check caFile"
        raise EtcdError(message) from error
    except ssl.SSLError as error:
        what = (error.reason or str(error)).lower().replace("_", " ")
        raise EtcdError(f"{endpoint}: no TLS: {what}; check certFile and keyFile") from error
    except TimeoutError as error:
        raise EtcdError(f"{endpoint}: no answer in time") from error
    except OSError as error:
        raise EtcdError(f"{endpoint}: {_describe_os_error(error)}") from error
    except (StreamTerminatedError, H2Error) as error:
        raise DisconnectedError(f"{endpoint}: the connection broke: {error}") from error
    except (ProtocolError, DecodeError, AssertionError) as error:  # grpclib asserts that a message is complete
        raise EtcdError(f"{endpoint}: the response is not from etcd: {error}") from error


@contextmanager
def _undoing_cancellation() -> Generator[None]:
    """Undo a task cancellation that grpclib has converted into an exception.

    When a connection breaks, grpclib cancels the waiting task and raises the cause in that task. asyncio considers the
    task to be cancelling until `uncancel` is called. Until then, anyio mistakes the cancellations of its own scopes for
    external ones.
    """
    task = asyncio.current_task()
    assert task is not None  # etcd requests always run in a task
    before = task.cancelling()
    try:
        yield
    except Exception:
        if task.cancelling() > before:
            task.uncancel()
        raise


def _describe_os_error(error: OSError) -> str:
    if isinstance(error, ConnectionResetError):  # a plain HTTP server usually resets a TLS handshake
        return "it closed the connection; does it use https?"
    if error.errno is not None and error.errno > 0:  # asyncio's own text repeats the address
        return os.strerror(error.errno)
    return error.strerror or str(error) or "it closed the connection; does it use https?"


def _error_of(endpoint: str, error: GRPCError) -> EtcdError:
    """Choose the `EtcdError` subclass for a gRPC status that etcd has returned."""
    reason = (error.message or error.status.name).removeprefix("etcdserver: ")
    match error.status:
        case Status.NOT_FOUND:
            return LeaseNotFoundError(f"{endpoint}: {reason}")
        case Status.OUT_OF_RANGE:
            return CompactedError(f"{endpoint}: {reason}")
        case Status.UNAUTHENTICATED:
            return TokenError(f"{endpoint}: {reason}")
        # The next four errors have no gRPC code of their own. etcd's client also compares the message text
        # (api/v3rpc/rpctypes/error.go).
        case Status.INVALID_ARGUMENT if reason == "user name is empty":
            return TokenError(f"{endpoint}: {reason}; set username and passwordFile")
        case Status.INVALID_ARGUMENT if reason == "revision of auth store is old":  # a user or a role has changed
            return TokenError(f"{endpoint}: {reason}")
        case Status.FAILED_PRECONDITION if reason == "authentication is not enabled":
            return AuthenticationOffError(f"{endpoint}: {reason}")
        case Status.RESOURCE_EXHAUSTED if reason == "mvcc: database space exceeded":
            return NoSpaceError(f"{endpoint}: {reason}")
        case Status.PERMISSION_DENIED:
            return EtcdError(f"{endpoint}: {reason}; the user needs to read and write all keys below the prefix")
        case _:
            return EtcdError(f"{endpoint}: {reason}")
