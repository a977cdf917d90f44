"""Remembers for the status that the installed version cannot start, because the node would not survive a restart.

If the trial start has failed, it is repeated until it succeeds: the user may fix the installation or the configuration.

If the installed version fails while it takes over, the keeper starts this version again. Only the file `upgrading` in
the state directory tells the new process so. No trial shows such a fault, so it is reported until the next upgrade.
"""

from __future__ import annotations

import os
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from anyio import Lock, sleep

from kubevip._contract.toolbox.background import in_background
from kubevip._contract.toolbox.latest import Latest
from kubevip.errors import ControlError
from kubevip.status import redact

if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from pathlib import Path

    from kubevip_daemon._process.handover import Successor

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
        self._software = software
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
            self._record("", None)

    @contextmanager
    def handing_over(self) -> Generator[None]:
        """Let the next process know of the handover in the body, in case the keeper has to start this version again."""
        with suppress(OSError):  # a full disk must not prevent an upgrade
            self._file.write_text(self._describe_process(self._incarnation))
        try:
            yield
        finally:
            with suppress(OSError):
                self._file.unlink()

    async def run(self) -> None:
        """Report a failed handover, and repeat failed trials, until cancelled."""
        if await in_background(self._take_file) == self._describe_process(self._incarnation - 1):
            self._record("it crashed or hung while it took over", None)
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
            self._record(redact(str(error).splitlines()[-1])[:_MAX_REASON_LENGTH], successor)
            raise
        self._record("", None)
        return version

    def _record(self, reason: str, failing: Successor | None) -> None:
        self.reason = reason
        self._failing.set(failing)
        self._changed()

    def _describe_process(self, incarnation: int) -> str:
        """Name one start of this software by this keeper. A version that does not know the file leaves it behind."""
        return f"{self._software} {os.getppid()} {incarnation}\n"

    def _take_file(self) -> str:
        try:
            content = self._file.read_text(errors="replace")
            self._file.unlink()
        except OSError:
            return ""
        return content
