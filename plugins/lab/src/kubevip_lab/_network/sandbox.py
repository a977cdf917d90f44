"""Runs a function in a child process with its own namespaces, so that nothing it creates outlives it.

`call(body)` forks twice. The caller waits for a supervisor process, and the supervisor waits for the first process (PID
1) of a new PID namespace. That process runs `body` in new network and mount namespaces. When it exits for any reason,
the kernel kills every process of the PID namespace, including stopped ones. The network namespaces, interfaces, rules
and mounts disappear with the last process. Each child is killed when its parent exits, so SIGKILL of the caller also
removes everything. No namespace has a name in the file system, so a crash leaves nothing to clean up.

Without root, the sandbox uses a user namespace in which the current user is root. If the machine refuses a step, a
`NotPermittedError` names the step and possible remedies.
"""

from __future__ import annotations

import errno
import json
import os
import signal
import sys
import traceback
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, TypeVar

from kubevip.errors import KubevipError, NotPermittedError
from kubevip_lab._network import kernel

if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from types import FrameType

ResultT = TypeVar("ResultT")

INTERRUPTED = 128 + signal.SIGINT
"""Exit status after Ctrl-C, as a shell reports it."""


class Interrupted(KubevipError):
    """The body was ended by Ctrl-C."""


def call(body: Callable[[], ResultT]) -> ResultT:
    """Run `body` in a sandbox and return its result, which must be JSON-compatible.

    The calling process must have only one thread. SIGINT reaches the body as KeyboardInterrupt. SIGTERM and SIGHUP kill
    the sandbox at once, and then this process exits with status 128 + signal number. When this function returns or
    raises, no process of the sandbox is left.

    :raises NotPermittedError: the machine refuses a step; or the body raised it.
    :raises Interrupted: after Ctrl-C.
    :raises KubevipError: the body raised it, or its process was killed.
    """
    if sys.platform != "linux":
        raise NotPermittedError(f"the lab needs network namespaces, which only Linux has; this is {sys.platform}")
    sys.stdout.flush()
    sys.stderr.flush()
    reading, writing = os.pipe()
    supervisor = os.fork()
    if supervisor == 0:
        os.close(reading)
        _run_supervisor(body, writing)
    os.close(writing)
    with os.fdopen(reading, "rb") as reports:
        result: ResultT = _collect_result(supervisor, reports)
    return result


def _collect_result(supervisor: int, reports: IO[bytes]) -> Any:
    """Wait for the supervisor, and turn its JSON reports into a result or an exception."""
    first: int | None = None  # a pidfd, because the pid may be reused after the supervisor has reaped the process
    early: list[int] = []  # signals that arrived before the pidfd was open

    def forward(number: int, frame: FrameType | None) -> None:
        if first is None:
            early.append(number)
            return
        with suppress(ProcessLookupError):
            kernel.signal_pidfd(first, number)

    def end(number: int, frame: FrameType | None) -> None:
        raise SystemExit(128 + number)

    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    signal.signal(signal.SIGINT, forward)
    signal.signal(signal.SIGTERM, end)
    signal.signal(signal.SIGHUP, end)
    outcome: dict[str, Any] = {}
    try:
        for line in reports:
            report = json.loads(line)
            if "first" in report:
                with suppress(ProcessLookupError):
                    first = kernel.open_pidfd(report.pop("first"))
                for number in tuple(early):
                    forward(number, None)
            outcome.update(report)
    finally:
        if not outcome:
            forward(signal.SIGKILL, None)
        _, status = os.waitpid(supervisor, 0)
        if first is not None:
            os.close(first)
        for number, handler in before.items():
            signal.signal(number, handler)
    match outcome:
        case {"result": result}:
            return result
        case {"refused": str(message)}:
            raise NotPermittedError(message)
        case {"interrupted": _}:
            raise Interrupted("interrupted")
        case {"failed": str(message)}:
            raise KubevipError(message)
        case _:
            raise KubevipError(f"the lab's first process ended without a result (wait status {status})")


def _run_supervisor(body: Callable[[], object], writing: int) -> None:
    """Create the namespaces, start their first process and wait for it. Never returns."""
    parent = os.getppid()
    try:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            signal.signal(number, signal.SIG_IGN)
        _enter_namespaces()
        kernel.die_with_parent()  # after the user namespace: a change of credentials clears it
        if os.getppid() != parent:
            os._exit(1)
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})  # stays pending until the child has a handler
        # This pipe closes when the supervisor exits, which covers the time before the child calls prctl.
        parent_pipe, parent_pipe_writer = os.pipe()
        first = os.fork()
        if first == 0:
            os.close(parent_pipe_writer)
            _run_init(body, writing, parent_pipe)
        _report(writing, first=first)
        os.close(writing)
        os.waitpid(first, 0)
    except NotPermittedError as error:
        _report(writing, refused=str(error))
    except BaseException:  # a forked child must never return into its parent's code
        traceback.print_exc()
    os._exit(0)


def _run_init(body: Callable[[], object], writing: int, parent_pipe: int) -> None:
    """Run the body as the first process of the PID namespace; never returns."""
    try:
        kernel.die_with_parent()
        os.set_blocking(parent_pipe, False)
        try:
            if os.read(parent_pipe, 1) == b"":
                os._exit(1)
        except BlockingIOError:
            pass  # the supervisor is still running
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            signal.signal(number, signal.SIG_DFL)
        signal.signal(signal.SIGINT, _interrupt)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
        with _step("give the namespace its own /proc"):
            kernel.make_mounts_private()
            kernel.mount("proc", "/proc")
        _report(writing, result=body())
    except KeyboardInterrupt:
        _report(writing, interrupted=True)
    except NotPermittedError as error:
        _report(writing, refused=str(error))
    except KubevipError as error:
        _report(writing, failed=str(error))
    except BaseException as error:  # as above
        traceback.print_exc()
        _report(writing, failed=f"internal error: {error!r}")
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(0)


def _interrupt(number: int, frame: FrameType | None) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the terminal and the caller both send it
    raise KeyboardInterrupt


def _report(writing: int, **fields: object) -> None:
    os.write(writing, json.dumps(fields).encode() + b"\n")


def _enter_namespaces() -> None:
    namespaces = os.CLONE_NEWNET | os.CLONE_NEWNS | os.CLONE_NEWPID | os.CLONE_NEWUTS
    try:
        os.unshare(namespaces)
    except OSError as error:
        if error.errno != errno.EPERM:
            raise _refused("create network, mount and PID namespaces", error) from error
    else:
        return
    user = os.geteuid()
    group = os.getegid()
    with _step("create a user namespace"):
        os.unshare(os.CLONE_NEWUSER)
    with _step("map this user to root in a user namespace"):
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"0 {user} 1")
        Path("/proc/self/gid_map").write_text(f"0 {group} 1")
    with _step("create network, mount and PID namespaces in a user namespace"):
        os.unshare(namespaces)


@contextmanager
def _step(action: str) -> Generator[None]:
    try:
        yield
    except OSError as error:
        raise _refused(action, error) from error


def _refused(action: str, error: OSError) -> NotPermittedError:
    return NotPermittedError(f"this machine refuses to {action}: {error.strerror}; {', or '.join(remedies())}")


def remedies() -> tuple[str, ...]:
    """Return the remedies for refused namespaces. sudo comes first, because it changes no setting of the machine."""
    found: list[str] = []
    if os.geteuid() != 0:
        # make sets MAKELEVEL. Without make, the program needs its path, because sudo has a PATH of its own.
        command = "make demo" if "MAKELEVEL" in os.environ else f"{_program()} lab demo"
        found.append(f"use sudo, as in `sudo {command}`")
    if _setting("kernel/apparmor_restrict_unprivileged_userns") == "1":
        found.append("run `sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0`")
    if _setting("kernel/unprivileged_userns_clone") == "0":
        found.append("run `sudo sysctl -w kernel.unprivileged_userns_clone=1`")
    if _setting("user/max_user_namespaces") == "0":
        found.append("run `sudo sysctl -w user.max_user_namespaces=10000`")
    if Path("/.dockerenv").exists() or Path("/run/.containerenv").exists():
        found.append("start this container with --privileged")
    if not found:
        found.append("run as root with CAP_SYS_ADMIN and CAP_NET_ADMIN; a container needs --privileged")
    return tuple(found)


def _setting(name: str) -> str:
    try:
        return Path("/proc/sys", name).read_text().strip()
    except OSError:
        return ""


def _program() -> str:
    program = Path(sys.executable).with_name("kubevip")
    try:
        return str(program.relative_to(Path.cwd()))
    except ValueError:
        return str(program)
