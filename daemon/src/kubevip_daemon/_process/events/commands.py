"""The audit log: logs each command that changes something, such as `kubevip move`, with the user who gave it.

Each such command is also sent as an event to the observers, one of which keeps the records of `kubevip history`.
"""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import to_thread
from attrs import frozen

from kubevip._contract.names import LOOK, RETRY
from kubevip.control import OFFLINE_COMMANDS_NAME
from kubevip.errors import KubevipError
from kubevip.status import HistoryRow, read_row, text

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    from anyio import Event

    from kubevip._runtime.context import Observers
    from kubevip_daemon._process.control_socket import Request

logger = logging.getLogger("kubevip.command")

#: The verbs that change nothing, a step of a logged move, and "exchange", whose arguments may be secret.
_UNLOGGED_VERBS = frozenset(
    ("status", "groups", "process", "validate", "peers", "list", "report", "exchange", LOOK, RETRY)
)

MAX_LENGTH = 300


@frozen
class CommandLog:
    """Wraps `carry_out`, the function that answers requests of the control socket, and logs the requests."""

    carry_out: Callable[[Request], Awaitable[object]]
    observers: Observers

    async def answer(self, request: Request) -> object:
        """Log the request before it is carried out, because an upgrade never returns; log its failure, too."""
        if request.verb in _UNLOGGED_VERBS:
            return await self.carry_out(request)
        command = describe(request)
        self._log(request, f"{request.user} ran `{command}`")
        try:
            return await self.carry_out(request)
        except KubevipError as error:
            reason = str(error).partition("\n")[0].removesuffix(":")
            self._log(request, f"`{command}` of {request.user} failed: {reason[:MAX_LENGTH]}")
            raise

    async def log_offline_commands(self, state_dir: Path, started: Event) -> None:
        """Log the commands that changed the state while no daemon ran, as soon as the observers are open."""
        await started.wait()
        for it in await to_thread.run_sync(_take_records, state_dir / OFFLINE_COMMANDS_NAME, abandon_on_cancel=True):
            logger.info("before this start, %s", it.message)
            self.observers.notify("command", it.message, time=it.time, user=it.user)

    def _log(self, request: Request, message: str) -> None:
        logger.info("%s", message)
        group = request.args.get("group")
        self.observers.notify("command", message, user=request.user, groups=(group,) if isinstance(group, str) else ())


def _take_records(path: Path) -> list[HistoryRow]:
    """Read and remove the file that `Client.record_offline_command` writes; usually there is none."""
    records: list[HistoryRow] = []
    with suppress(OSError, ValueError):
        lines = path.read_text().splitlines()
        path.unlink()
        records.extend(read_row(HistoryRow, json.loads(line)) for line in lines)
    return records


def describe(request: Request) -> str:
    """Write a request like the command that sends it: "kubevip move web n2"."""
    args = request.args
    match request.name, request.verb:
        case None, "reload":
            words = "reload"
        case None, "upgrade":
            words = "reload --upgrade"
        case None, "move":
            words = f"move {args.get('group')} {args.get('to')}"
        case None, "backend":
            words = f"backend {'drain' if args.get('drain') else 'enable'} {args.get('name')}"
        case None, "drain":
            flags = [f"--{flag}" for flag in ("undo", "persist") if args.get(flag)]
            origin = f"(from {args['via']})" if args.get("via") else ""
            words = " ".join(filter(None, ("drain", text(args, "node"), *flags, origin)))
        case name, verb:
            given = [_write_argument(key, value) for key, value in args.items() if value]
            words = " ".join(filter(None, (name, verb, *given)))
    return f"kubevip {words[:MAX_LENGTH]}"


def _write_argument(key: str, value: object) -> str:
    if key == "name":
        return str(value)
    return f"--{key}" if value is True else f"--{key} {value}"
