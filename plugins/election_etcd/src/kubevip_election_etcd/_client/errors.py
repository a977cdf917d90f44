"""Errors of etcd, classified by how the caller should react."""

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
    """The endpoint did not carry out a request; another one, or the same one later, may."""


class LeaseNotFoundError(EtcdError):
    """The lease has ended, and all keys with it."""


class TokenError(EtcdError):
    """The user's token is missing or has expired, or the endpoint has forgotten it."""


class AuthenticationOffError(EtcdError):
    """This etcd asks for no users yet."""


class BrokenOffError(EtcdError):
    """The connection ended in the middle of a call, without a reason."""


class CompactedError(EtcdError):
    """The revision to watch from is forgotten: list again."""


@contextmanager
def translated(endpoint: str) -> Generator[None]:
    """Turn the errors of libraries into an `EtcdError` that names the endpoint and, where known, the remedy."""
    try:
        with _cancellations_taken_back():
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
        raise EtcdError(f"{endpoint}: {_why(error)}") from error
    except (StreamTerminatedError, H2Error) as error:
        raise BrokenOffError(f"{endpoint}: the connection broke: {error}") from error
    except (ProtocolError, DecodeError, AssertionError) as error:  # grpclib asserts that a message is whole
        raise EtcdError(f"{endpoint}: the answer is none of etcd's: {error}") from error


@contextmanager
def _cancellations_taken_back() -> Generator[None]:
    """Leave no cancellation behind that became an error.

    grpclib cancels the task that waits on a connection which breaks, and raises the reason there. asyncio counts that
    cancellation until `uncancel` is called; until then anyio mistakes the cancellations of its own scopes for foreign
    ones.
    """
    task = asyncio.current_task()
    assert task is not None  # nothing is asked of etcd outside a task
    before = task.cancelling()
    try:
        yield
    except Exception:
        if task.cancelling() > before:
            task.uncancel()
        raise


def _why(error: OSError) -> str:
    if isinstance(error, ConnectionResetError):  # a server without https usually resets a handshake
        return "it closed the connection; does it have https?"
    if error.errno is not None and error.errno > 0:  # asyncio's own text repeats the address
        return os.strerror(error.errno)
    return error.strerror or str(error) or "it closed the connection; does it have https?"


def _error_of(endpoint: str, error: GRPCError) -> EtcdError:
    said = (error.message or error.status.name).removeprefix("etcdserver: ")
    match error.status:
        case Status.NOT_FOUND:
            return LeaseNotFoundError(f"{endpoint}: {said}")
        case Status.OUT_OF_RANGE:
            return CompactedError(f"{endpoint}: {said}")
        case Status.UNAUTHENTICATED:
            return TokenError(f"{endpoint}: {said}")
        # etcd has no codes of their own for these two; its client compares the texts, too (api/v3rpc/rpctypes/error.go)
        case Status.INVALID_ARGUMENT if said == "user name is empty":
            return TokenError(f"{endpoint}: {said}; set username and passwordFile")
        case Status.FAILED_PRECONDITION if said == "authentication is not enabled":
            return AuthenticationOffError(f"{endpoint}: {said}")
        case Status.PERMISSION_DENIED:
            return EtcdError(f"{endpoint}: {said}; the user needs to read and write all keys below the prefix")
        case _:
            return EtcdError(f"{endpoint}: {said}")
