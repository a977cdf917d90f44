"""Upgrades this process to the installed version without downtime: nothing is withdrawn, closed or released.

This is the old version's side of `kubevip reload --upgrade`.

1. The new version is tried in a process of its own. If it does not start, or refuses the file, nothing changes.
2. Each service extends its leases, addresses or sockets for some seconds, in the kernel and in other processes.
3. execve(2): this process runs the new version. Its PID, its children, its cleanup actions and the lock of the state
   directory stay. If the new version dies before it has taken over, the keeper cleans up as after any crash. The
   services' handovers are in a file in memory, whose descriptor `HANDOVER_VARIABLE` names.
4. An alarm, which outlives execve(2), ends a new version that hangs; `_daemon/upgrades.py` cancels it.

That file is one JSON object: {"format": 1, "services": [{"kind", "name", "state", "descriptors"}]}; the core itself is
one of them. The new version says which formats it reads before anything is handed over (`_daemon/node.py:rehearse`).
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import signal
import subprocess
import sys
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, cast

from anyio import current_time, fail_after, run_process, sleep

from kubevip._contract.calls.host import Handover
from kubevip._contract.desired import Kind
from kubevip.abc import SupportsHandover
from kubevip.errors import ControlError
from kubevip_keeper._protocol import HANDOVER_VARIABLE
from kubevip_keeper.memory import open_memory

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, MutableMapping, Sequence

    from kubevip._runtime.service import ServiceTask
    from kubevip_daemon._process.keeper import KeeperLink

logger = logging.getLogger("kubevip.app")

FORMAT = 1
#: The formats that this version reads. All use the same file. A service sets `handover_format = 2` if a version that
#: reads only format 1 cannot use its state. A service that can fall back to an earlier format has a method
#: `note_successor_formats` instead. In format 3, a virtual IP may be assigned with a prefix.
FORMATS = (FORMAT, 2, 3)
LIMIT = 1 << 26  # bytes of the file; ten thousand addresses take some three million

#: How long the trial start of the new version may take. If the trial took 3 s, the real start gets 5 x 3 = 15 s.
TRIAL_SECONDS = 40.0
SECONDS_PER_TRIAL = 5.0
#: The limits of the time for which addresses stay up without this process. If the node loses power during that time,
#: the failover is delayed until its end.
MIN_SECONDS = 8.0
MAX_SECONDS = 40.0

#: How long a service may be too busy to hand over, and how often it is asked again.
BUSY_SECONDS = 1.0
POLL_SECONDS = 0.01

#: The key of the core's own handover, as if the core were a service.
CORE = ("core", "node")

#: The kinds of service whose restart would withdraw an address, or end a connection.
_CRITICAL_KINDS = (Kind.ELECTION, Kind.ANNOUNCER, Kind.PROXY)


def installed_software() -> str:
    """Return a digest of the installed software, which changes when kubevip, a plugin, a library or Python does.

    The request "upgrade" carries it, and a daemon with the same digest stays as it is.
    """
    found = set[str]()
    with suppress(OSError):
        interpreter = Path(sys.executable).stat()
        found.add(f"python {interpreter.st_size} {interpreter.st_mtime_ns}")
    for directory in map(Path, sys.path):
        with suppress(OSError):
            for entry in os.scandir(directory):
                if entry.name.endswith(".dist-info"):
                    found.add(entry.name)
                elif entry.name.startswith("kubevip"):
                    with suppress(OSError):  # a file, or no package
                        code = Path(entry.path, "__init__.py")
                        found.add(f"{code.resolve()} {code.stat().st_mtime_ns}")
    return hashlib.sha256("\n".join(sorted(found)).encode()).hexdigest()[:16]


def read_handed_over(environment: MutableMapping[str, str]) -> dict[tuple[str, str], Handover]:
    """Return the previous version's handover to each service, by kind and name; empty without an upgrade.

    :raises ValueError: when it is of another format. The trial start rules that out.
    """
    fd = environment.pop(HANDOVER_VARIABLE, None)
    if fd is None:
        return {}
    with os.fdopen(int(fd), "rb") as file:
        file.seek(0)
        document: Any = json.loads(file.read(LIMIT))
    if document.get("format") != FORMAT:
        raise ValueError(
            f"the previous version hands over in format {document.get('format')}, and this one reads {FORMAT}"
        )
    handovers: dict[tuple[str, str], Handover] = {}
    for service in document["services"]:
        descriptors = tuple(map(int, service["descriptors"]))
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        handovers[service["kind"], service["name"]] = Handover(state=service["state"], descriptors=descriptors)
    return handovers


def find_handovers(services: Iterable[tuple[Kind, str, ServiceTask]]) -> list[tuple[Kind, str, SupportsHandover]]:
    """Return the open services that support a handover, in the order in which they are asked.

    :raises ControlError: when another service would lose an address or a connection.
    """
    found: list[tuple[Kind, str, SupportsHandover]] = []
    for kind, name, task in services:
        if getattr(task.service, "skips_handover", False):  # it has no state, and the next version may not open it
            continue
        if isinstance(task.service, SupportsHandover):
            found.append((kind, name, task.service))
        elif task.service is not None and kind in _CRITICAL_KINDS:
            raise ControlError(f"{kind.value} {name} cannot be upgraded while it runs: restart the daemon")
    return sorted(found, key=lambda each: _handover_order(each[0]))


class Successor:
    """The version of kubevip that is installed now, as the running version sees it.

    :param program: the interpreter of that installation.
    :param arguments: the command line of this process, without the interpreter.
    """

    def __init__(self, program: str, arguments: Iterable[str]) -> None:
        self.program = program
        self._command = [program, "-P", "-m", "kubevip", *arguments]
        self._start_seconds = 0.0
        self._formats: Sequence[int] = (FORMAT,)

    @property
    def seconds(self) -> float:
        """How long the successor may take to take over."""
        return min(max(SECONDS_PER_TRIAL * self._start_seconds, MIN_SECONDS), MAX_SECONDS)

    async def rehearse(self) -> str:
        """Let the successor read its configuration and plugins without acting; return its version.

        :raises ControlError: when it does not start; the message includes its error output.
        """
        began = current_time()
        try:
            with fail_after(TRIAL_SECONDS):
                done = await run_process(
                    [*self._command, "--rehearse"], check=False, stderr=subprocess.PIPE, stdin=subprocess.DEVNULL
                )
        except TimeoutError:
            raise ControlError(f"the installed version did not start within {TRIAL_SECONDS:g} s") from None
        except OSError as error:
            raise ControlError(f"{self._command[0]} cannot be run: {error.strerror}") from error
        self._start_seconds = current_time() - began
        output = done.stdout.decode(errors="replace").strip().splitlines()
        error_output = done.stderr.decode(errors="replace").strip() or f"exit status {done.returncode}"
        if done.returncode != 0 or not output:
            raise ControlError(f"the installed version does not start:\n{error_output}")
        try:
            answer = cast("dict[str, Any]", json.loads(output[-1]))
            self._formats = answer["formats"]
            return str(answer["version"])
        except ValueError, LookupError, TypeError:
            raise ControlError(f"{self._command[0]} does not answer like kubevip") from None

    def can_read(self, needed_format: int) -> bool:
        """Return whether the successor reads handovers of a format. Call `rehearse` first."""
        return needed_format in self._formats

    async def take_over(
        self,
        services: Sequence[tuple[Kind, str, SupportsHandover]],
        core: Callable[[], Mapping[str, object]],
        link: KeeperLink,
        pause: Callable[[], None],
    ) -> NoReturn:
        """Replace this process by the successor.

        :param core: returns the core's own state for the successor.
        :param pause: gives up the real-time scheduling of this process: the new version asks for it again.
        :raises KubevipError: when a service cannot be handed over now, or the program cannot be run. Nothing changed.
        """
        for _, _, service in services:
            if note_formats := getattr(service, "note_successor_formats", None):
                note_formats(self._formats)
        async with AsyncExitStack() as stack:
            prepared = [
                (kind, name, await stack.enter_async_context(service.hand_over(self.seconds)))
                for kind, name, service in services
            ]
            logger.info("handing over to %s", self._command[0])
            for handler in logging.getLogger().handlers:
                handler.flush()
            began = current_time()
            while True:
                try:
                    variables, inherited = link.pass_on()
                    handovers = [(kind.value, name, describe()) for kind, name, describe in prepared]
                    break
                except BlockingIOError as error:
                    if current_time() > began + BUSY_SECONDS:
                        raise ControlError(f"{error}; try again") from None
                    await sleep(POLL_SECONDS)
            own = Handover(state={**core(), "until": time.monotonic() + self.seconds})
            pause()
            self._execute([*handovers, (*CORE, own)], variables, inherited)
        raise AssertionError  # the line above does not return

    def _execute(
        self, handovers: Sequence[tuple[str, str, Handover]], variables: Mapping[str, str], inherited: Sequence[int]
    ) -> NoReturn:
        """Run the program in this process. Nothing may wait here, or the handovers would be out of date.

        :raises ControlError: when that is refused.
        """
        services = [
            {"kind": kind, "name": name, "state": it.state, "descriptors": it.descriptors}
            for kind, name, it in handovers
        ]
        try:
            file = open_memory()
        except OSError as error:
            raise ControlError(f"this system cannot do that: {error.strerror}") from error
        descriptors = [file, *inherited, *(fd for _, _, it in handovers for fd in it.descriptors)]
        try:
            with os.fdopen(file, "wb", closefd=False) as memory:
                memory.write(json.dumps({"format": FORMAT, "services": services}).encode())
            for descriptor in descriptors:
                os.set_inheritable(descriptor, True)
            signal.alarm(round(2 * self.seconds))
            os.execve(self._command[0], self._command, {**os.environ, **variables, HANDOVER_VARIABLE: str(file)})
        except OSError as error:
            signal.alarm(0)
            for descriptor in descriptors[1:]:
                os.set_inheritable(descriptor, False)
            os.close(file)
            raise ControlError(f"{self._command[0]} cannot be run in this process: {error}") from error


def _handover_order(kind: Kind) -> int:
    """Return a kind's place in the handover: elections come first, because all else depends on their leases."""
    return _CRITICAL_KINDS.index(kind) if kind in _CRITICAL_KINDS else len(_CRITICAL_KINDS)
