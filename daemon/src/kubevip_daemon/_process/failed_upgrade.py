"""Remembers for the status that the installed version cannot start, because the node would not survive a restart.

If the trial start has failed, it is repeated until it succeeds: the user may fix the installation or the configuration.

If the installed version fails while it takes over, the keeper starts this version again. No trial shows such a fault,
so it is reported until the next upgrade.

The file `upgrading` in the state directory passes either failure on to the processes that the same keeper starts later.
"""

from __future__ import annotations

import json
import os
import sys
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

from anyio import Lock, sleep

from kubevip._contract.toolbox.background import in_background
from kubevip._contract.toolbox.latest import Latest
from kubevip.errors import ControlError
from kubevip.status import redact
from kubevip_daemon._process.handover import Successor

if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from pathlib import Path

FIRST_PAUSE_SECONDS = 5.0
MAX_PAUSE_SECONDS = 60.0
_MAX_REASON_LENGTH = 400


class FailedUpgrade:
    """`reason` says why the installed version cannot start; "" if nothing says that it cannot.

    :param software: the digest of the running software.
    :param changed: is called after each change of `reason`.
    """

    def __init__(self, state_dir: Path, software: str, incarnation: int, changed: Callable[[], None]) -> None:
        self.reason = ""
        self._file = state_dir / "upgrading"
        self._owner = f"{software} {os.getppid()}"  # this software below this keeper
        self._incarnation = incarnation
        self._changed = changed
        self._failing = Latest["Successor | None"](None)
        self._trial = Lock()

    async def rehearse(self, successor: Successor) -> str:
        """Call `Successor.rehearse`, and remember the result."""
        async with self._trial:
            return await self._rehearse(successor)

    async def forget(self) -> None:
        """Note that the running version is the installed one."""
        async with self._trial:
            await self._record("", None)

    @contextmanager
    def handing_over(self) -> Generator[None]:
        """Let the next process know of the handover in the body, in case the keeper has to start this version again."""
        self._save("it crashed or hung while it took over", None)
        try:
            yield
        finally:
            self._save("", None)

    async def run(self) -> None:
        """Report the failure that an earlier process has saved, and repeat failed trials, until cancelled."""
        async with self._trial:
            if not self.reason:
                await self._record(*await in_background(self._load))
        pause = FIRST_PAUSE_SECONDS
        while True:
            if self._failing.value is None:
                await self._failing.wait_until(bool)
                pause = FIRST_PAUSE_SECONDS
            await sleep(pause)
            pause = min(2 * pause, MAX_PAUSE_SECONDS)
            async with self._trial:
                if successor := self._failing.value:
                    with suppress(ControlError):
                        await self._rehearse(successor)

    async def _rehearse(self, successor: Successor) -> str:
        try:
            version = await successor.rehearse()
        except ControlError as error:
            await self._record(redact(str(error).splitlines()[-1])[:_MAX_REASON_LENGTH], successor)
            raise
        await self._record("", None)
        return version

    async def _record(self, reason: str, failing: Successor | None) -> None:
        self.reason = reason
        self._failing.set(failing)
        self._changed()
        await in_background(partial(self._save, reason, failing))

    def _save(self, reason: str, failing: Successor | None) -> None:
        with suppress(OSError):  # a full disk must not prevent an upgrade
            if reason:
                self._file.write_text(json.dumps([self._owner, self._incarnation, reason, failing and failing.program]))
            else:
                self._file.unlink()

    def _load(self) -> tuple[str, Successor | None]:
        """Return what an earlier process has saved. A successful upgrade leaves a file of the same incarnation."""
        with suppress(OSError, ValueError, TypeError):
            owner, incarnation, reason, program = json.loads(self._file.read_bytes())
            if owner == self._owner and incarnation < self._incarnation:
                return str(reason), Successor(str(program), sys.argv[1:]) if program else None
        return "", None
