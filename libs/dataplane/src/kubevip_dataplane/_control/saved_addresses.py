"""Saves resolved addresses on disk, for a process that starts while the DNS server is unreachable.

`Names`, which resolves the host names of backends, saves each result here, and loads it if its first lookup fails or is
slow.

Each name has a file of its own, with an address on each line, so several proxies share the directory without a lock.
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

#: An unchanged result is saved again after RENEW_SECONDS. At startup, files older than MAX_AGE_SECONDS are removed.
RENEW_SECONDS = 86_400.0
MAX_AGE_SECONDS = 30 * 86_400.0

T = TypeVar("T")


class SavedAddresses:
    """The saved addresses in `directory`; with None, nothing is saved. Disk errors are logged and otherwise ignored."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._limiter = CapacityLimiter(1)
        # By name: the saved addresses, and when they were saved.
        self._written: dict[str, tuple[Sequence[str], float]] = {}

    async def load(self, name: str) -> Sequence[str]:
        """Return the saved addresses of `name`; none if the file is missing or damaged."""

        def read(directory: Path) -> list[str]:
            return [str(ip_address(line)) for line in _file(directory, name).read_text("ascii").split()]

        return await self._in_thread(read) or ()

    async def save(self, name: str, addresses: Sequence[str]) -> None:
        """Save the addresses of `name`, if they have changed; without any, remove its file."""

        def write(directory: Path) -> None:
            if addresses:
                directory.mkdir(mode=0o700, exist_ok=True)
                save_file(_file(directory, name), "".join(f"{it}\n" for it in addresses).encode(), sync=False)
            else:
                _file(directory, name).unlink(missing_ok=True)

        written, at = self._written.get(name, (None, 0.0))
        if written != addresses or time() - at > RENEW_SECONDS:
            self._written[name] = addresses, time()
            await self._in_thread(write)

    async def remove_old(self) -> None:
        """Remove the files of names that no process has looked up for a long time."""

        def remove(directory: Path) -> None:
            for file in directory.iterdir():
                with suppress(OSError):
                    if time() - file.stat().st_mtime > MAX_AGE_SECONDS:
                        file.unlink()

        await self._in_thread(remove)

    async def _in_thread(self, work: Callable[[Path], T]) -> T | None:
        """Run `work` on the directory in a thread; return None if there is no directory, or `work` fails."""
        if self._directory is None:
            return None
        try:
            return await to_thread.run_sync(work, self._directory, abandon_on_cancel=True, limiter=self._limiter)
        except (OSError, ValueError) as error:
            logger.debug("saved addresses cannot be used directory=%s reason=%r", self._directory, str(error))
            return None


def _file(directory: Path, name: str) -> Path:
    return directory / sha256(name.encode()).hexdigest()[:32]  # a name is the user's text, and may have a slash
