"""The files that listeners name: reads each again when it changes, and keeps its last good content."""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, move_on_after

from kubevip import in_background
from kubevip_dataplane.pem import FOLDER, PLAIN, PemError, key_of, list_folder, read_pem

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from kubevip_dataplane.pem import Contents, PemFiles

logger = logging.getLogger("kubevip.dataplane")

#: How often the files are looked at.
LOOK_SECONDS = 1.0


class _Reading(NamedTuple):
    """The last look at some files. `stamp` changes with them; `texts` is None if they never were usable."""

    stamp: object
    texts: list[str] | None
    problem: str = ""


class Files:
    """The content of files, kept fresh while a listener follows them.

    :param inherited: the content that the previous version of kubevip had, for files that are broken now.
    """

    def __init__(self, inherited: Contents | None = None) -> None:
        self._inherited = inherited or {}
        self._followers: dict[object, tuple[frozenset[PemFiles], Callable[[], None]]] = {}
        self._readings: Mapping[PemFiles, _Reading] = {}
        self._wake = Event()

    def follow(self, owner: object, wanted: Iterable[PemFiles], changed: Callable[[], None]) -> None:
        """Read `wanted` instead of `owner`'s previous files, and call `changed` for new results."""
        if files := frozenset(wanted):
            self._followers[owner] = files, changed
            if not self.has_read(files):
                self._wake.set()
        else:
            self.forget(owner)

    def forget(self, owner: object) -> None:
        """Read nothing more for `owner`."""
        self._followers.pop(owner, None)

    def has_read(self, wanted: Iterable[PemFiles]) -> bool:
        """Return whether each of `wanted` was read or tried."""
        return all(files in self._readings for files in wanted)

    def contents(self, wanted: Iterable[PemFiles] | None = None) -> Contents:
        """Return the last good content of `wanted`, or of all files; files that never were usable are left out."""
        readings = ((files, self._readings.get(files)) for files in (self._readings if wanted is None else wanted))
        return {key_of(files): it.texts for files, it in readings if it is not None and it.texts is not None}

    def find_problem(self, wanted: Iterable[PemFiles]) -> str:
        """Return why the first broken one of `wanted` cannot be used; "" if all can."""
        return next((it.problem for files in wanted if (it := self._readings.get(files)) and it.problem), "")

    def find_unusable(self, wanted: Iterable[PemFiles]) -> str:
        """Return why the first of the files of TLS in `wanted` never was usable; "" if each has a content."""
        readings = (self._readings.get(files) for files in wanted if files[0] != PLAIN)
        return next((it.problem for it in readings if it is not None and it.texts is None), "")

    async def run(self) -> None:
        """Look at the files until cancelled."""
        limiter = CapacityLimiter(1)
        while True:
            self._wake = Event()
            before, wanted = self._readings, {files for some, _ in self._followers.values() for files in some}
            self._readings = await in_background(lambda: self._read_all(wanted), limiter) if wanted else {}  # noqa: B023
            changed = {files for files, it in self._readings.items() if files not in before or before[files] is not it}
            for files in changed & before.keys():
                if not self._readings[files].problem:
                    logger.info("read again file=%s", files[-1])
            for some, callback in tuple(self._followers.values()) if changed else ():
                if not some.isdisjoint(changed):
                    callback()
            with move_on_after(LOOK_SECONDS if self._followers else None):
                await self._wake.wait()

    def _read_all(self, wanted: Iterable[PemFiles]) -> dict[PemFiles, _Reading]:
        return {files: self._read(files) for files in wanted}

    def _read(self, files: PemFiles) -> _Reading:
        """Return the known reading itself if the files are as they were. Blocks."""
        known = self._readings.get(files) or _Reading(None, self._inherited.pop(key_of(files), None))
        stamp = _stamps(files)  # first: a change during the reading is seen at the next look
        if stamp == known.stamp and not known.problem:  # a failure may be this process's own, and pass
            return known
        try:
            return _Reading(stamp, read_pem(files))
        except OSError as error:
            texts = known.texts or (error.usable if isinstance(error, PemError) else None)
            kept = ": its old content stays in use" if texts else ""
            problem = f"{error.filename or files[-1]} cannot be used ({error.strerror}){kept}"
            if problem == known.problem and stamp == known.stamp:
                return known
            return _Reading(stamp, texts, problem)


def _stamps(files: PemFiles) -> list[tuple[int, ...]]:
    """Return a value that changes with the content of `files`, and with the right to read them."""
    within: list[PemFiles] = []
    with suppress(OSError):
        within = list_folder(files[1]) if files[0] == FOLDER else []
    return [_stamp(file) for some in (files, *within) for file in some]


def _stamp(file: str) -> tuple[int, ...]:
    try:
        status = os.stat(file)
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
