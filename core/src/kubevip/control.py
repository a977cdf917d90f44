"""The client of a running daemon's control socket (a Unix socket in its state directory; one line of JSON each way).

Commands use `Client`. Other programs use `follow` or `holding` to learn when this node holds a group of virtual IPs,
for example to run a job on only one node.
"""

from __future__ import annotations

import contextlib
import errno
import json
import math
import os
import pwd
import socket
import struct
import sys
import time
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, cast

from kubevip.errors import ControlError, NoDaemonError, NotPermittedError
from kubevip.status import read_status
from kubevip_keeper._state.place import instance_name, state_dir_path

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Generator

    from anyio import CancelScope

    from kubevip.status import GroupRow

SOCKET_NAME = "control.sock"  #: The socket's name in the state directory.
OFFLINE_COMMANDS_NAME = "offline-commands.jsonl"  #: The file of `Client.record_offline_command`.
REQUEST_LIMIT = 1 << 16  # bytes of one request
ANSWER_LIMIT = 1 << 24  # bytes of one answer; the status of ten thousand addresses takes some three million
TIMEOUT_SECONDS = 75.0  # longer than a daemon may need for a request
_MIN_SILENCE_SECONDS = 0.1  # the shortest silence after which a daemon counts as hung
_WARN_AFTER_SECONDS = 10.0  # then `follow` warns that the group is missing, because its name may be misspelt
_PATH_LIMIT = 107  # bytes that sockaddr_un has for a path, its end not counted (unix(7))


class HungUpError(ControlError):
    """The daemon ended the connection before it had answered: it stopped, died, or became another version."""


class Client:
    """A blocking client for the daemon of one state directory. Each request uses its own connection."""

    def __init__(self, place: Path | str, *, timeout_seconds: float = TIMEOUT_SECONDS) -> None:
        """Remember the socket's path; only a request opens it.

        :param place: the state directory, or the socket in it.
        :param timeout_seconds: how long each step of a request may take.
        """
        path = Path(place)
        self.path = path if path.name == SOCKET_NAME else path / SOCKET_NAME
        self._timeout_seconds = timeout_seconds

    def request(
        self,
        verb: str,
        args: Mapping[str, object] | None = None,
        target: tuple[str, str] | None = None,
    ) -> object:
        """Ask the daemon to carry out `verb`; return its answer, JSON-compatible values.

        :param target: kind and name of the service that is to answer, ("election", "raft"); None: the daemon itself.
        :raises NoDaemonError: when no daemon answers in time.
        :raises NotPermittedError: when this user may not connect to the daemon.
        :raises ControlError: when the daemon refuses, with its own message, or when its answer is malformed.
        """
        message: dict[str, object] = {"verb": verb, "args": dict(args or {}), "user": _find_user()}
        if target is not None:
            kind, name = target
            message["target"] = {"kind": kind, "name": name}
        line = json.dumps(message, separators=(",", ":")).encode() + b"\n"
        if len(line) > REQUEST_LIMIT:
            raise ControlError(f"the request {verb!r} is larger than {REQUEST_LIMIT} bytes")
        pid = 0
        try:
            with self._connected() as connection:
                pid = _peer_pid(connection)
                connection.sendall(line)
                answer = _read_line(connection)
        except TimeoutError as exc:
            who = f"; its process, pid {pid}, may be stopped (kill -CONT {pid}), hang or be overloaded" if pid else ""
            raise NoDaemonError(
                f"the daemon at {self.path} has not answered within {self._timeout_seconds:g} s{who}"
            ) from exc
        except BlockingIOError as exc:  # the socket's backlog is full (unix(7))
            raise ControlError(f"the daemon at {self.path} is busy: too many clients wait; try again") from exc
        except (ConnectionError, FileNotFoundError, NotADirectoryError) as exc:
            raise NoDaemonError(f"no daemon answers at {self.path}: {exc.strerror}; is `kubevip run` running?") from exc
        except PermissionError as exc:
            raise NotPermittedError(f"{self.path}: {exc.strerror}; run as root or as the daemon's user") from exc
        except OSError as exc:
            raise ControlError(f"{self.path}: {exc.strerror}") from exc
        return _result(answer)

    def record_offline_command(self, command: str) -> None:
        """Note that this user has changed the state of a stopped daemon by `command`; the next daemon logs that."""
        user = _find_user()
        record = {"time": time.time(), "user": user, "message": f"{user} ran `{command}`"}  # noqa: TID251 -- only shown
        path = self.path.with_name(OFFLINE_COMMANDS_NAME)
        with contextlib.suppress(OSError):  # the command itself has succeeded
            descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o644)
            with open(descriptor, "w") as file:
                file.write(f"{json.dumps(record)}\n")

    @contextlib.contextmanager
    def _connected(self) -> Generator[socket.socket]:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection, reachable(self.path) as address:
            connection.settimeout(self._timeout_seconds)
            connection.connect(address)
            yield connection


def follow(place: Path | str, group: str | None = None) -> Generator[Mapping[str, GroupRow]]:
    """Yield the daemon's groups by name, or only `group`: after each change, and at least once a second. Blocks.

    `is_leading` becomes true when this node leads the group and an address of the group is up, or the group has no
    address. It then stays true until this node stops leading, even if the addresses go down meanwhile. No group is
    yielded while the daemon is down, or has not answered within its lease.

    :param place: the state directory.
    :raises NotPermittedError: when this user may not connect to the daemon.
    :raises ControlError: when the daemon is too old for this.
    """
    held = dict[str, int]()  # the term of each group that this node holds
    changes = None
    lease_seconds = 2.0
    warn_at = time.monotonic() + _WARN_AFTER_SECONDS
    while True:
        if time.monotonic() > warn_at:
            warn_at = math.inf
            what = f"the group {group!r}" if group else "any group"
            sys.stderr.write(f"kubevip: still waiting for a daemon at {place} that has {what}\n")
        client = Client(place, timeout_seconds=lease_seconds / 2 + max(lease_seconds / 2, _MIN_SILENCE_SECONDS))
        try:
            answer = client.request("groups", {"group": group, "changes": changes, "seconds": lease_seconds / 2})
            status = read_status(answer)
            changes = cast("dict[str, object]", answer)["changes"]
            led = {it.name: it.term for it in status.groups if it.is_leading and it.lease_seconds_left != 0}
            up = {name for name, term in led.items() if held.get(name) == term}
            if len(up) < len(led):  # the full status is expensive, so read it only until an address is up
                vips = read_status(Client(place, timeout_seconds=5.0).request("status")).vips
                up |= {it.group for it in vips if it.is_held} | (led.keys() - {it.group for it in vips})
        except (NoDaemonError, HungUpError):
            held = {}
            changes = None
            lease_seconds = 2.0
            yield {}
            time.sleep(_MIN_SILENCE_SECONDS)  # noqa: TID251 -- this function blocks
            continue
        held = {name: term for name, term in led.items() if name in up}
        lease_seconds = min([2.0, *(it.lease_seconds_left or 2.0 for it in status.groups if it.name in held)])
        holders = dict.fromkeys(held, status.node)
        warn_at = math.inf if status.groups else warn_at
        yield {
            it.name: it._replace(is_leading=it.name in held, leader=holders.get(it.name, it.leader))
            for it in status.groups
        }


@contextlib.asynccontextmanager
async def holding(group: str, *, state_dir: Path | str | None = None) -> AsyncGenerator[CancelScope]:
    """Wait until this node holds `group`, and cancel the body when that ends, or when the daemon dies or hangs.

    The block then ends without an error; `cancelled_caught` of the yielded scope says that the body was cut short.
    This is no lock: the next holder does not wait for the body, so two bodies can overlap for a moment, or for as long
    as this program is frozen or blocks its event loop. An upgrade of the daemon cancels the body, too.

    :param state_dir: the daemon's; default: as for `kubevip status`.
    :raises KubevipError: as `follow`.
    """
    import anyio  # not at the top: `kubevip status` has to start quickly

    states = follow(state_dir or state_dir_path(None, os.environ, instance_name(None, os.environ)), group)

    async def read_term() -> int | None:
        row = (await anyio.to_thread.run_sync(next, states, abandon_on_cancel=True, limiter=thread)).get(group)
        return row.term if row is not None and row.is_leading else None

    async def cancel_at_the_end(term: int) -> None:
        with contextlib.suppress(ControlError):
            while await read_term() == term:
                pass
        body.cancel()

    thread = anyio.CapacityLimiter(1)
    body = anyio.CancelScope()
    failure = None
    while (term := await read_term()) is None:
        pass
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cancel_at_the_end, term)
        with body:
            try:
                yield body
            except Exception as error:  # the task group would wrap it
                failure = error
        tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure


@contextlib.contextmanager
def reachable(path: Path) -> Generator[str]:
    """Yield an address for the socket at `path` that fits into sockaddr_un; a long path goes through /proc/self/fd.

    :raises OSError: when the directory cannot be opened, or the path is too long for a system without /proc.
    """
    if len(os.fsencode(path)) <= _PATH_LIMIT:
        yield str(path)
        return
    if not os.path.isdir("/proc/self/fd"):
        raise OSError(errno.ENAMETOOLONG, f"{path} is longer than {_PATH_LIMIT} bytes; name a shorter state directory")
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)


@cache
def _find_user() -> str:
    """Return the user of this process for the daemon's log: "root", or after sudo "alice (as root)"."""
    try:
        user = pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        user = f"uid {os.geteuid()}"
    person = os.environ.get("SUDO_USER") or os.environ.get("DOAS_USER") or user
    return user if person == user else f"{person} (as {user})"


def _peer_pid(connection: socket.socket) -> int:
    """Return the process that listens at the other end; 0 where the system does not say (SO_PEERCRED, unix(7))."""
    option: int | None = getattr(socket, "SO_PEERCRED", None)
    if option is None:
        return 0
    pid, _, _ = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, option, struct.calcsize("iII")))
    return int(pid)


def _read_line(connection: socket.socket) -> bytes:
    received = bytearray()
    while not received.endswith(b"\n"):
        data = connection.recv(1 << 16)
        if not data:
            raise HungUpError("the daemon ended the connection before it had answered")
        received += data
        if len(received) > ANSWER_LIMIT:
            raise ControlError(f"the daemon's answer is larger than {ANSWER_LIMIT} bytes")
    return bytes(received)


def _result(line: bytes) -> object:
    try:
        answer: object = json.loads(line)
    except (ValueError, RecursionError) as exc:
        raise ControlError(f"the daemon's answer is not JSON: {exc}") from exc
    if isinstance(answer, dict):
        fields = cast("dict[str, object]", answer)
        text = fields.get("error")
        if isinstance(text, str):
            raise ControlError(text)
        if "result" in fields:
            return fields["result"]
    raise ControlError("the daemon's answer has neither a result nor an error; is it another version?")
