"""Keeps the last addresses of names on the disk, for a process that starts while the resolver is away.

Each name has a file of its own, with an address on each line, so several proxies share the folder without a lock.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from hashlib import sha256
from ipaddress import ip_address
from time import time  # noqa: TID251 -- the age of a file
from typing import TYPE_CHECKING, TypeVar

from anyio import CapacityLimiter, to_thread

from kubevip import save_file

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

logger = logging.getLogger("kubevip.dataplane")

#: An unchanged answer is saved again after the first time; a start removes the files that are older than the second.
RENEW_SECONDS, OLDEST_SECONDS = 86_400.0, 30 * 86_400.0

T = TypeVar("T")


class SavedAnswers:
    """The files in `folder`; None: nothing is saved. A disk that fails costs only the saved answers."""

    def __init__(self, folder: Path | None) -> None:
        self._folder, self._limiter = folder, CapacityLimiter(1)
        self._written: dict[str, tuple[Sequence[str], float]] = {}

    async def load(self, name: str) -> Sequence[str]:
        """Return the saved addresses of `name`; none if the file is missing or damaged."""

        def read(folder: Path) -> list[str]:
            return [str(ip_address(line)) for line in _file(folder, name).read_text("ascii").split()]

        return await self._in_thread(read) or ()

    async def save(self, name: str, addresses: Sequence[str]) -> None:
        """Save the addresses of `name`, if they have changed; without any, remove its file."""

        def write(folder: Path) -> None:
            if addresses:
                folder.mkdir(mode=0o700, exist_ok=True)
                save_file(_file(folder, name), "".join(f"{it}\n" for it in addresses).encode(), sync=False)
            else:
                _file(folder, name).unlink(missing_ok=True)

        written, at = self._written.get(name, (None, 0.0))
        if written != addresses or time() - at > RENEW_SECONDS:
            self._written[name] = addresses, time()
            await self._in_thread(write)

    async def remove_old(self) -> None:
        """Remove the files of names that no process has looked up for long."""

        def remove(folder: Path) -> None:
            for file in folder.iterdir():
                with suppress(OSError):
                    if time() - file.stat().st_mtime > OLDEST_SECONDS:
                        file.unlink()

        await self._in_thread(remove)

    async def _in_thread(self, work: Callable[[Path], T]) -> T | None:
        if self._folder is None:
            return None
        try:
            return await to_thread.run_sync(work, self._folder, abandon_on_cancel=True, limiter=self._limiter)
        except (OSError, ValueError) as error:
            logger.debug("saved addresses cannot be used folder=%s reason=%r", self._folder, str(error))
            return None


def _file(folder: Path, name: str) -> Path:
    return folder / sha256(name.encode()).hexdigest()[:32]  # a name is the user's text, and may have a slash
