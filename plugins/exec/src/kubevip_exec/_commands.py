"""Runs a command, also as a health check: without a shell or privileges, and without blocking the event loop."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from anyio import move_on_after, sleep, to_thread

from kubevip import CheckResult
from kubevip_exec._programs import PATH, CommandError, find_program

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip import Host, Target
    from kubevip_exec._config import CheckConfig

_LAUNCHER = (sys.executable, "-I", "-S", str(Path(__file__).with_name("_launcher.py")))

#: The output is read at this interval, one pipe's worth at most, so a command that floods it only slows itself down.
POLL_SECONDS, PIPE_BYTES = 0.02, 65536

#: So much of the end of the output is kept, for the message of a failure.
KEPT_BYTES = 200

#: How long a killed command is waited for. A command that hangs in the kernel is left behind.
KILL_SECONDS = 1.0


class CommandCheck:
    """Passes while a command exits with status 0."""

    def __init__(self, config: CheckConfig, host: Host) -> None:
        self._words, self._environment = config.command, make_environment(host, config.environment)

    async def probe(self, target: Target) -> CheckResult:
        """Run the command; the core cancels it when its time is over."""
        try:
            await run_command(self._words, self._environment, None)
        except CommandError as error:
            return CheckResult(is_good=False, reason=str(error))
        return CheckResult(is_good=True)


def make_environment(host: Host, configured: Mapping[str, str], **facts: str) -> dict[str, str]:
    """Return a command's whole environment; the fact `group` becomes KUBEVIP_GROUP."""
    facts |= {"node": host.node_name, "instance": host.instance, "state_dir": str(host.state_dir)}
    described = {f"KUBEVIP_{name.upper()}": value.replace("\0", "") for name, value in facts.items()}
    return {"PATH": PATH, **configured, **described}


async def run_command(words: Sequence[str], environment: Mapping[str, str], timeout_seconds: float | None) -> None:
    """Run a command to its end. A timeout or a cancellation kills it together with its process group.

    :raises CommandError: when it is refused, exits with a status other than 0, or takes too long.
    """
    with move_on_after(timeout_seconds):
        program = await to_thread.run_sync(find_program, words, environment, abandon_on_cancel=True)
        process = await to_thread.run_sync(_start, program, words, environment)
        try:
            last_line = await _wait(process)
        finally:
            await _clean_up(process)
        if status := process.returncode:
            how = f"exited with status {status}" if status > 0 else f"was ended by signal {-status}"
            raise CommandError(f"{words[0]} {how}: {last_line}" if last_line else f"{words[0]} {how}")
        return
    raise CommandError(f"{words[0]} did not end within {timeout_seconds:g} s, and was killed")


def _start(program: str, words: Sequence[str], environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    try:
        return subprocess.Popen(
            [*_LAUNCHER, program, *words],
            env=environment,
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    except OSError as error:
        raise CommandError(f"{words[0]} cannot be started: {error.strerror}") from error


async def _wait(process: subprocess.Popen[bytes]) -> str:
    """Return the last line of output when the process has ended, even if a child of it keeps the pipe open."""
    assert process.stdout is not None
    os.set_blocking(process.stdout.fileno(), False)
    output, has_ended = b"", False
    while not has_ended:
        await sleep(POLL_SECONDS)
        has_ended = process.poll() is not None
        with suppress(BlockingIOError):
            output = (output + os.read(process.stdout.fileno(), PIPE_BYTES))[-KEPT_BYTES:]
    line = output.decode(errors="replace").strip().rpartition("\n")[2]
    return "".join(character if character.isprintable() else " " for character in line)


async def _clean_up(process: subprocess.Popen[bytes]) -> None:
    assert process.stdout is not None
    process.stdout.close()
    if process.returncode is None:  # not reaped, so the number of the group is still its own
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        with move_on_after(KILL_SECONDS, shield=True):
            while process.poll() is None:
                await sleep(POLL_SECONDS)
