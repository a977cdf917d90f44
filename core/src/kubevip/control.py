"""The client for the control socket of a running daemon.

The control socket is a Unix socket in the daemon's state directory. Each request and each answer is one line of JSON.

Subcommands of `kubevip` use `Client`. Other programs use `follow` or `holding` to learn when this node holds a group of
virtual IPs, for example to run a job on only one node.
"""

from __future__ import annotations

import contextlib
import errno
import glob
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
from kubevip_keeper._state.place import DEFAULT_CONFIG as _DEFAULT_CONFIG
from kubevip_keeper._state.place import has_systemd_unit, instance_name, state_dir_path

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Generator

    from anyio import CancelScope

    from kubevip.status import GroupRow

SOCKET_NAME = "control.sock"  #: The socket's name in the state directory.
#: The name of the file in the state directory to which `Client.record_offline_command` appends.
OFFLINE_COMMANDS_NAME = "offline-commands.jsonl"
REQUEST_LIMIT = 1 << 16  #: The maximum size of one request, in bytes.
ANSWER_LIMIT = 1 << 24  #: The maximum size of one answer, in bytes. The status of 10,000 addresses is about 3 MB.
TIMEOUT_SECONDS = 75.0  #: The default timeout of `Client`. It is longer than a daemon may need for any request.
_MIN_SILENCE_SECONDS = 0.1  # the shortest silence after which a daemon counts as hung
_WARN_AFTER_SECONDS = 10.0  # then `follow` warns that the group is missing, because its name may be misspelt
_PATH_LIMIT = 107  # bytes that sockaddr_un has for a path, its end not counted (unix(7))


class HungUpError(ControlError):
    """The daemon closed the connection before it answered, because the daemon stopped, crashed or was upgraded."""


class Client:
    """A blocking client for the daemon of one state directory. Each request uses its own connection."""

    def __init__(self, place: Path | str, *, timeout_seconds: float = TIMEOUT_SECONDS) -> None:
        """Create a client. The client does not connect to the daemon until you call `request`.

        :param place: the daemon's state directory, or the path of the control socket in that directory.
        :param timeout_seconds: how long each step of a request (connecting, sending, each read) may take.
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
        """Send the request named `verb` to the daemon, and return the daemon's answer as JSON-compatible values.

        :param target: the kind and the name of the service that should answer, such as ("election", "raft"). With None,
            the daemon itself answers.
        :raises NoDaemonError: when no daemon answers in time.
        :raises NotPermittedError: when this user may not connect to the daemon.
        :raises ControlError: when the daemon refuses the request, or when its answer is malformed. After a refusal, the
            error has the daemon's own message.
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
            who = f"; its process, pid {pid}, may be stopped (kill -CONT {pid}), hung or overloaded" if pid else ""
            raise NoDaemonError(
                f"the daemon at {self.path} has not answered within {self._timeout_seconds:g} s{who}"
            ) from exc
        except BlockingIOError as exc:  # the socket's backlog is full (unix(7))
            raise ControlError(f"the daemon at {self.path} is busy: too many clients wait; try again") from exc
        except (ConnectionError, FileNotFoundError, NotADirectoryError) as exc:
            raise NoDaemonError(f"no daemon answers at {self.path}: {exc.strerror}; {self._how_to_start()}") from exc
        except PermissionError as exc:
            raise NotPermittedError(f"{self.path}: {exc.strerror}; run as root or as the daemon's user") from exc
        except OSError as exc:
            raise ControlError(f"{self.path}: {exc.strerror}") from exc
        return _result(answer)

    def _how_to_start(self) -> str:
        default_dir = state_dir_path(None, {}, instance_name(None, {}))
        is_default = str(self.path.parent) == default_dir  # the unit starts no other
        if is_default and _is_unconfigured(self.path):
            from kubevip._plugins.registry import how_to_configure  # not at the top: this import is slow

            return f"there is no {_DEFAULT_CONFIG} yet; {how_to_configure()}"
        command = "systemctl start kubevip" if is_default and has_systemd_unit() else "kubevip run"
        return f"start it with `{command}`"

    def record_offline_command(self, command: str) -> None:
        """Record that this user has run `command`, which changed the daemon's state while the daemon was stopped.

        The daemon logs the record when it starts the next time.
        """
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
    """Yield the state of the daemon's groups of virtual IPs after each change, and at least once a second.

    Each yielded value maps the names of the groups to their `GroupRow`. The generator blocks the calling thread while
    it waits. It yields an empty mapping in two cases: the daemon is down, or the daemon hangs and has not responded by
    the time this node's lease expires.

    In a yielded row, `is_leading` becomes true when this node leads the group and at least one of the group's addresses
    is up. For a group without addresses, it is enough that this node leads. `is_leading` then stays true until this
    node stops leading, even if the addresses go down meanwhile.

    :param place: the daemon's state directory.
    :param group: the name of the only group to follow. With None, the generator follows all groups.
    :raises NotPermittedError: when this user may not connect to the daemon.
    :raises ControlError: when the daemon's version is too old to support this function.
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
        except NoDaemonError, HungUpError:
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
    """Wait until this node holds the group of virtual IPs `group`, and then run the body of the `async with` block.

    `holding` cancels the body when this node stops holding the group, and when the daemon dies, hangs or is upgraded.
    The `async with` block then ends without an exception. To find out whether the body was cancelled, read the
    attribute `cancelled_caught` of the object that `holding` yields (an anyio `CancelScope`).

    `holding` is not a distributed lock, because the next holder does not wait for the body on this node to end. The
    body can therefore run on two nodes at once for a moment. If your program is frozen or blocks its event loop, the
    overlap lasts as long as the program is stuck.

    :param state_dir: the daemon's state directory. The default is the directory that `kubevip status` uses.
    :raises KubevipError: in the same cases as `follow`.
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
    """Yield a path that a program can use to reach the Unix socket at `path`, even if `path` is too long.

    The address of a Unix socket (`sockaddr_un`) has room for only 107 bytes. If `path` is longer, this context manager
    yields a short path through /proc/self/fd, which is valid until the `with` block ends.

    :raises OSError: when the socket's directory cannot be opened, or when `path` is too long and the system has no
        /proc.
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


def _is_unconfigured(socket_path: Path) -> bool:
    """Return whether a daemon that is started without options would find no configuration."""
    if os.environ.get("KUBEVIP_CONFIG") or os.environ.get("KUBEVIP_PLUGINS"):
        return False
    if os.path.exists(socket_path) or glob.glob("last-good-*.yaml", root_dir=socket_path.parent):
        return False  # a daemon has run here, perhaps with another file
    try:
        os.stat(_DEFAULT_CONFIG)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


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
