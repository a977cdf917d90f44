"""Runs a user's command without a shell, and without blocking the event loop.

A command is given as its "words": the program and its arguments. The key `privileged` decides how it runs:

| the command | runs |
|---|---|
| ordinary | as a child without capabilities (`_launcher.py`); one that names ping keeps CAP_NET_RAW |
| privileged, under systemd | as root with all capabilities, in a unit of its own (`_outside.py`) |
| privileged, elsewhere | as a child with the daemon's capabilities |
"""

from __future__ import annotations

import errno
import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from anyio import move_on_after, sleep, to_thread

from kubevip_observing.commands.needs import REMEDY, sends_pings
from kubevip_observing.commands.programs import PATH, CommandError, find_program

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from kubevip import Host, Outlook

_LAUNCHER = (sys.executable, "-I", "-S", str(Path(__file__).with_name("_launcher.py")))

#: systemd-run(1). These options let a command's background processes keep running, and let a hook run during system
#: shutdown.
_SYSTEMD_RUN = (
    *("systemd-run", "--quiet", "--pipe", "--wait", "--collect", "--description=A command of kubevip"),
    *(f"--property={it}" for it in ("KillMode=process", "DefaultDependencies=no", "LogLevelMax=warning")),
    *(sys.executable, "-I", "-m", "kubevip_observing.commands._outside"),
)
_CAP_DAC_OVERRIDE = 1 << 1
_CAP_NET_RAW = 1 << 13
#: Error messages which suggest that a command lacks a privilege.
_DENIALS = tuple(map(os.strerror, (errno.EACCES, errno.EPERM, errno.EROFS)))

#: The output is read at this interval, up to one pipe buffer at a time. A command that floods its output therefore
#: slows down only itself.
POLL_SECONDS = 0.02
PIPE_BYTES = 65536

#: How much of the end of the output is searched for the cause of a failure, and how much of the last line is shown.
KEPT_BYTES = 4096
LINE_CHARACTERS = 200

#: How long to wait for a killed command to exit. A command that is stuck in the kernel is abandoned.
KILL_SECONDS = 1.0


class ExitError(CommandError):
    """A command has ended with a non-zero `status`."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


def make_environment(host: Host | Outlook, configured: Mapping[str, str], **facts: str) -> dict[str, str]:
    """Return a command's full environment. A keyword argument such as `group` becomes KUBEVIP_GROUP."""
    facts |= {"node": host.node_name, "instance": host.instance, "state_dir": str(host.state_dir)}
    described = {f"KUBEVIP_{name.upper()}": value.replace("\0", "") for name, value in facts.items()}
    return {"PATH": PATH, **configured, **described}


def is_under_systemd() -> bool:
    """Return whether this process is a systemd service that may start other units (sd_booted(3))."""
    return "INVOCATION_ID" in os.environ and os.geteuid() == 0 and os.path.isdir("/run/systemd/system")


def without_privileges(words: Sequence[str]) -> list[str]:
    """Return a command line for one of kubevip's own programs, which can use files but cannot change the network."""
    return [*_LAUNCHER, str(_CAP_DAC_OVERRIDE), words[0], *words]


async def run_command(
    words: Sequence[str],
    environment: Mapping[str, str],
    timeout_seconds: float | None,
    *,
    is_privileged: bool = False,
    secrets: Iterable[str] = (),
) -> None:
    """Run a command to completion. A timeout or a cancellation kills its whole process group.

    :param secrets: texts that the error must not repeat from the command's output.
    :raises ExitError: the command exits with a non-zero status.
    :raises CommandError: the command cannot be started, or times out.
    """
    with move_on_after(timeout_seconds):
        if is_privileged and is_under_systemd():
            process = await to_thread.run_sync(_start_in_own_unit, words, environment)
        else:
            launch = await to_thread.run_sync(_plan_launch, words, environment, is_privileged, abandon_on_cancel=True)
            process = await to_thread.run_sync(_start, words[0], launch, environment, subprocess.DEVNULL)
        try:
            output = await _wait(process)
        finally:
            await _clean_up(process)
        status = process.returncode
        if status:
            how = f"exited with status {status}" if status > 0 else f"was ended by signal {-status}"
            hint = f"; {REMEDY}" if not is_privileged and any(it in output for it in _DENIALS) else ""
            line = _last_line(output, secrets)
            raise ExitError(f"{words[0]} {how}: {line}{hint}" if line else f"{words[0]} {how}", status)
        return
    raise CommandError(f"{words[0]} did not end within {timeout_seconds:g} s, and was killed")


def _plan_launch(words: Sequence[str], environment: Mapping[str, str], is_privileged: bool) -> list[str]:
    """Return the launcher's command line for a command. Does blocking file I/O."""
    program = find_program(words, environment)
    kept = "all" if is_privileged else str(_CAP_NET_RAW if sends_pings(program, words) else 0)
    return [*_LAUNCHER, kept, program, *words]


def _start_in_own_unit(words: Sequence[str], environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    """Start `_outside.py` in a transient systemd unit, and send it the command on its standard input."""
    request = json.dumps([words, dict(environment)]).encode() + b"\n"
    if len(request) > PIPE_BYTES:  # a larger write to the pipe could block
        raise CommandError(f"{words[0]} cannot be started: its words and variables have over {PIPE_BYTES:,} bytes")
    process = _start(words[0], _SYSTEMD_RUN, {"PATH": PATH}, subprocess.PIPE)
    assert process.stdin is not None
    with suppress(BrokenPipeError):  # systemd-run has failed, and its output says why
        os.write(process.stdin.fileno(), request)
    return process


def _start(name: str, arguments: Sequence[str], environment: Mapping[str, str], stdin: int) -> subprocess.Popen[bytes]:
    try:
        return subprocess.Popen(
            arguments,
            env=environment,
            cwd="/",
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    except OSError as error:
        raise CommandError(f"{name} cannot be started: {error.strerror}") from error


async def _wait(process: subprocess.Popen[bytes]) -> str:
    """Wait for the process to exit, and return the tail of its output, even if a child keeps the pipe open."""
    assert process.stdout is not None
    os.set_blocking(process.stdout.fileno(), False)
    output = b""
    has_ended = False
    while not has_ended:
        await sleep(POLL_SECONDS)
        has_ended = process.poll() is not None
        with suppress(BlockingIOError):
            output = (output + os.read(process.stdout.fileno(), PIPE_BYTES))[-KEPT_BYTES:]
    return output.decode(errors="replace")


def _last_line(output: str, secrets: Iterable[str]) -> str:
    for secret in sorted(filter(None, secrets), key=len, reverse=True):  # one secret may contain another
        output = output.replace(secret, "***")
    line = output.strip().rpartition("\n")[2][-LINE_CHARACTERS:]
    return "".join(character if character.isprintable() else " " for character in line)


async def _clean_up(process: subprocess.Popen[bytes]) -> None:
    """Close the pipes, and kill the command's process group if the command is still running."""
    assert process.stdout is not None
    process.stdout.close()
    if process.stdin is not None:
        process.stdin.close()  # this kills a command that runs in its own systemd unit
    if process.returncode is None:  # not reaped yet, so the process group ID cannot have been reused
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        with move_on_after(KILL_SECONDS, shield=True):
            while process.poll() is None:
                await sleep(POLL_SECONDS)
