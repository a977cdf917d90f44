"""The server of the control socket, the Unix socket through which commands such as `kubevip status` reach the daemon.

Each request and each response is one line of JSON:

    {"target": {"kind": "election", "name": "raft"}, "verb": "add", "args": {...}}    target: null or absent = the core
    {..., "user": "alice"}    optional: the person behind the client, for the log
    {"result": ...} or {"error": "text for people"}

Only root and the daemon's own user may send requests; the kernel reports the client's user. The length of a request,
the number of connections and the time of each step are limited.
"""

from __future__ import annotations

import errno
import json
import logging
import os
import socket
import stat
import struct
import sys
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, cast

from anyio import CapacityLimiter, create_task_group, fail_after, move_on_after, sleep, wait_readable, wait_writable
from attrs import field, frozen

from kubevip._contract.toolbox.turns import in_turns
from kubevip.control import REQUEST_LIMIT, reachable
from kubevip.errors import ControlError, KubevipError
from kubevip_keeper._lines import LineBuffer, LineError, decode

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
    from pathlib import Path

CONNECTION_LIMIT = 64  # each program that waits for changes of a group uses one connection
BACKLOG = 128  # clients that wait for a connection; the kernel refuses more
IDLE_SECONDS = 10.0  # a connected client has this long to send its request, and to read the answer
ANSWER_SECONDS = 60.0  # the longest that a request may take
EXHAUSTED_SECONDS = 0.25  # pause after an accept that failed for lack of descriptors or memory
MAX_USER_LENGTH = 80

_ROWS_AT_ONCE = 20
_to_json = json.JSONEncoder(separators=(",", ":")).encode

_logger = logging.getLogger("kubevip.control")


@frozen(kw_only=True)
class Request:
    """A client's request. `kind` and `name` name the plugin service to ask; both None: the core itself.

    `user` is the name that the client gave, or else the user ID that the kernel reports.
    """

    verb: str
    args: Mapping[str, object] = field(factory=dict[str, object])
    kind: str | None = None
    name: str | None = None
    user: str = field(default="", eq=False)


def parse_request(line: bytes, uid: int = 0) -> Request:
    """Return the request of one line, which a client with the user ID `uid` has sent.

    :raises ControlError: naming the fault of the request.
    """
    try:
        message = decode(line)
    except LineError as exc:
        raise ControlError(f"the request is refused: {exc}") from exc
    verb = message.get("verb")
    given = message.get("args")
    if not isinstance(verb, str) or not verb:
        raise ControlError("the request is refused: it has no verb")
    if given is not None and not isinstance(given, dict):
        raise ControlError(f"the request {verb!r} is refused: its args are not an object")
    args = cast("dict[str, object]", given or {})  # JSON knows string keys only
    named = message.get("user")
    user = named[:MAX_USER_LENGTH] if isinstance(named, str) and named else f"uid {uid}"
    match message.get("target"):
        case None:
            return Request(verb=verb, args=args, user=user)
        case {"kind": str(kind), "name": str(name)}:
            return Request(verb=verb, args=args, kind=kind, name=name, user=user)
        case _:
            raise ControlError(f"the request {verb!r} is refused: its target is not {{kind, name}}")


@asynccontextmanager
async def serve(
    path: Path,
    answer: Callable[[Request], Awaitable[object]],
    *,
    idle_seconds: float = IDLE_SECONDS,
    answer_seconds: float = ANSWER_SECONDS,
) -> AsyncGenerator[None]:
    """Serve the control socket at `path` while the body runs; different clients are served concurrently.

    Clients can connect as soon as the context is entered. On exit, even after a cancellation, all requests have ended
    and the socket file is removed.

    :param answer: returns JSON-compatible values; a KubevipError that it raises is the client's answer; any other
        exception is logged and answered with "internal error".
    :raises ControlError: when the socket cannot be opened, or another daemon answers at it.
    """
    with _open_listener(path) as listening:
        identity = _identity(path)
        try:
            async with create_task_group() as tg:
                tg.start_soon(_accept, listening, answer, idle_seconds, answer_seconds)
                yield
                tg.cancel_scope.cancel()
        finally:
            _remove_own(path, identity)


def _open_listener(path: Path) -> socket.socket:
    """Return a listening socket at `path` that only this user can open."""
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listening.setblocking(False)
    try:
        with suppress(OSError):  # before bind: the file never has a wider mode. Linux only; the directory is private
            os.fchmod(listening.fileno(), 0o600)
        with reachable(path) as address:
            _remove_stale(path, address)
            listening.bind(address)
        path.chmod(0o600)
        listening.listen(BACKLOG)
    except OSError as exc:
        listening.close()
        raise ControlError(f"control socket {path}: {exc.strerror}") from exc
    except ControlError:
        listening.close()
        raise
    return listening


def _remove_stale(path: Path, address: str) -> None:
    """Remove the socket of a dead daemon; leave a live socket, or a file of another type."""
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise ControlError(f"control socket {path}: the path exists and is not a socket; remove it")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        result = probe.connect_ex(address)
    if result != errno.ECONNREFUSED:
        raise ControlError(f"control socket {path}: another daemon is listening on it")
    path.unlink()


def _remove_own(path: Path, identity: tuple[int, int] | None) -> None:
    if _identity(path) == identity:  # a new daemon may have replaced the file
        path.unlink(missing_ok=True)


def _identity(path: Path) -> tuple[int, int] | None:
    """Return the device and inode of the file at `path`, to recognize it later; None if it is missing."""
    try:
        status = path.lstat()
    except OSError:
        return None
    return status.st_dev, status.st_ino


async def _accept(
    listening: socket.socket,
    answer: Callable[[Request], Awaitable[object]],
    idle_seconds: float,
    answer_seconds: float,
) -> None:
    """Accept clients until cancelled, and serve at most `CONNECTION_LIMIT` of them at a time."""
    limiter = CapacityLimiter(CONNECTION_LIMIT)

    async def serve_one(connection: socket.socket) -> None:
        try:
            with connection:
                await _serve_client(connection, answer, idle_seconds, answer_seconds)
        finally:
            limiter.release_on_behalf_of(connection)

    async with create_task_group() as tg:
        while True:
            await wait_readable(listening)
            try:
                connection, _ = listening.accept()
            except BlockingIOError, ConnectionError:
                continue
            except OSError as exc:  # out of descriptors or memory (accept(2)): that must not end the daemon
                _logger.warning("a client of the control socket has to wait: %s", exc.strerror)
                await sleep(EXHAUSTED_SECONDS)
                continue
            connection.setblocking(False)
            try:
                await limiter.acquire_on_behalf_of(connection)
            except BaseException:
                connection.close()
                raise
            tg.start_soon(serve_one, connection)


async def _serve_client(
    connection: socket.socket,
    answer: Callable[[Request], Awaitable[object]],
    idle_seconds: float,
    answer_seconds: float,
) -> None:
    """Answer the requests of one client until it ends or breaks the rules."""
    uid = _uid_of(connection)
    if uid not in (0, os.geteuid()):
        await _send(
            connection, {"error": "only root and the daemon's own user may use the control socket"}, idle_seconds
        )
        return
    lines = LineBuffer(REQUEST_LIMIT)
    try:
        while True:
            with fail_after(idle_seconds):
                data = await _receive(connection)
            if not data:
                return
            try:
                requests = lines.feed(data)
            except LineError as exc:
                await _send(connection, {"error": f"the request is refused: {exc}"}, idle_seconds)
                return
            for line in requests:
                await _send(connection, await _handle_request(line, uid, answer, answer_seconds), idle_seconds)
    except TimeoutError, OSError:  # only this client is affected
        return


async def _handle_request(
    line: bytes, uid: int, answer: Callable[[Request], Awaitable[object]], answer_seconds: float
) -> dict[str, object]:
    """Return the response to one request. Every failure becomes an error response."""
    try:
        request = parse_request(line, uid)
    except ControlError as exc:
        return {"error": str(exc)}
    try:
        with move_on_after(answer_seconds):
            return {"result": await answer(request)}
        return {"error": f"{request.verb}: not done within {answer_seconds:g} s"}
    except KubevipError as exc:
        return {"error": str(exc)}
    except Exception:  # a plugin may answer, and one broken request must not end the daemon
        _logger.exception("a request failed verb=%s kind=%s name=%s", request.verb, request.kind, request.name)
        return {"error": f"{request.verb}: internal error; see the daemon's log"}


def _uid_of(connection: socket.socket) -> int:
    """Return the user ID of the process at the other end, as the kernel reports it (unix(7))."""
    if sys.platform == "linux":
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
        _, uid, _ = struct.unpack("3i", credentials)
        return int(uid)
    else:
        return os.geteuid()  # the mode of the file decides


async def _receive(connection: socket.socket) -> bytes:
    while True:
        await wait_readable(connection)
        try:
            return connection.recv(1 << 16)
        except BlockingIOError:
            continue


def _encode(value: object) -> Iterator[str]:
    """Yield JSON in pieces: the status of thousands of addresses in one piece would hold up the election."""
    kind = type(value)
    fields = cast("dict[object, object]", value) if kind is dict else {}
    rows = cast("list[object]", value) if kind is list else []
    if fields and all(isinstance(key, str) for key in fields):
        for number, (key, inner) in enumerate(tuple(fields.items())):
            yield f"{',' if number else '{'}{_to_json(key)}:"
            yield from _encode(inner)
        yield "}"
    elif rows:
        for start in range(0, len(rows), _ROWS_AT_ONCE):
            yield ("," if start else "[") + _to_json(rows[start : start + _ROWS_AT_ONCE])[1:-1]
        yield "]"
    else:
        yield _to_json(value)


async def _send(connection: socket.socket, message: Mapping[str, object], seconds: float) -> None:
    """Send a message as one line of JSON, within `seconds`."""
    try:
        line = "".join([piece async for piece in in_turns(_encode(message))]).encode() + b"\n"
    except TypeError, ValueError, RecursionError:
        _logger.exception("an answer is not JSON-compatible")
        line = b'{"error":"internal error; the daemon\'s log has it"}\n'
    view = memoryview(line)
    with fail_after(seconds):
        while view:
            await wait_writable(connection)
            try:
                view = view[connection.send(view) :]
            except BlockingIOError:
                continue
