"""Reads the files that listeners need, such as certificates, and reloads them when they change.

The control process has one `Files` for each proxy. A listener or a health check *follows* the files that it needs, and
is called back when their content changes. The worker processes get the content in messages.

If a file becomes invalid, its last valid content stays in use.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, move_on_after

from kubevip import in_background
from kubevip_dataplane.pem import (
    AUTOMATIC,
    DIRECTORY,
    PLAIN,
    PemError,
    key_of,
    list_directory,
    pair_up,
    read_directory,
    read_pem,
)
from kubevip_keeper.tls import AUTOMATIC_DIRECTORY

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from pathlib import Path

    from kubevip_dataplane.pem import Contents, PemFiles

logger = logging.getLogger("kubevip.dataplane")

#: How often the files are polled for changes.
POLL_SECONDS = 1.0


class _Snapshot(NamedTuple):
    """The result of the last poll of some files. `stamp` changes when they change; `texts` is None if never valid."""

    stamp: object
    texts: list[str] | None
    problem: str = ""


class Files:
    """Caches the content of files, and keeps it up to date while any listener follows them.

    :param inherited: the content that the previous version of kubevip had. It is used for files that are invalid now.
    :param state_dir: has the automatic certificates.
    """

    def __init__(self, inherited: Contents | None = None, state_dir: Path | None = None) -> None:
        self._automatic_directory = "" if state_dir is None else str(state_dir / AUTOMATIC_DIRECTORY)
        self._inherited = inherited or {}
        # By owner: its files, and its callback.
        self._followers: dict[object, tuple[frozenset[PemFiles], Callable[[], None]]] = {}
        self._snapshots: Mapping[PemFiles, _Snapshot] = {}
        self._wake = Event()

    def follow(self, owner: object, wanted: Iterable[PemFiles], changed: Callable[[], None]) -> None:
        """Replace the files that `owner` follows by `wanted`, and call `changed` when they change."""
        files = frozenset(wanted)
        if files:
            self._followers[owner] = files, changed
            if not self.has_read(files):
                self._wake.set()
        else:
            self.forget(owner)

    def forget(self, owner: object) -> None:
        """Stop reading files for `owner`."""
        self._followers.pop(owner, None)

    def has_read(self, wanted: Iterable[PemFiles]) -> bool:
        """Return whether every entry of `wanted` has been read, successfully or not."""
        return all(files in self._snapshots for files in wanted)

    def contents(self, wanted: Iterable[PemFiles] | None = None) -> Contents:
        """Return the last good content of `wanted`, or of all files; files that never were usable are left out."""
        snapshots = ((files, self._snapshots.get(files)) for files in (self._snapshots if wanted is None else wanted))
        return {key_of(files): it.texts for files, it in snapshots if it is not None and it.texts is not None}

    def find_problem(self, wanted: Iterable[PemFiles]) -> str:
        """Return the error of the first invalid entry of `wanted`; "" if all are valid."""
        return next((it.problem for files in wanted if (it := self._snapshots.get(files)) and it.problem), "")

    def find_unusable(self, wanted: Iterable[PemFiles]) -> str:
        """Return the error of the first TLS file in `wanted` that has never been valid; "" if there is none."""
        snapshots = (self._snapshots.get(files) for files in wanted if files[0] != PLAIN)
        return next((it.problem for it in snapshots if it is not None and it.texts is None), "")

    async def run(self) -> None:
        """Poll the files until cancelled."""
        limiter = CapacityLimiter(1)
        while True:
            self._wake = Event()
            before = self._snapshots
            wanted = {files for followed, _ in self._followers.values() for files in followed}
            self._snapshots = await in_background(lambda: self._read_all(wanted), limiter) if wanted else {}  # noqa: B023

            changed = {files for files, it in self._snapshots.items() if files not in before or before[files] is not it}
            for files in changed & before.keys():
                now = self._snapshots[files]
                if not now.problem and (before[files].problem or now.texts != before[files].texts):
                    logger.info("read again file=%s", files[-1])
            if changed:
                for followed, callback in tuple(self._followers.values()):
                    if not followed.isdisjoint(changed):
                        callback()

            with move_on_after(POLL_SECONDS if self._followers else None):
                await self._wake.wait()

    def _read_all(self, wanted: Iterable[PemFiles]) -> dict[PemFiles, _Snapshot]:
        return {files: self._read(files) for files in wanted}

    def _read(self, files: PemFiles) -> _Snapshot:
        """Read `files`. Return the previous snapshot object if they have not changed. Blocks."""
        known = self._snapshots.get(files) or _Snapshot(None, self._inherited.pop(key_of(files), None))
        is_automatic = files == AUTOMATIC
        # The stamp is taken first, so that the next poll sees a change during the read.
        stamp = _stamp_automatic(self._automatic_directory) if is_automatic else _stamps(files)
        if stamp == known.stamp and not known.problem:  # retry after an error, which may be temporary
            return known
        if is_automatic:
            texts, problem = _read_automatic(self._automatic_directory, known.texts or [])
        else:
            texts, problem = _read_named(files, known.texts)
        if problem and problem == known.problem and stamp == known.stamp:
            return known
        return _Snapshot(stamp, texts, problem)


def _read_named(files: PemFiles, previous: list[str] | None) -> tuple[list[str] | None, str]:
    """Return the texts to use for files that the configuration names, and their problem."""
    try:
        return read_pem(files), ""
    except OSError as error:
        texts = previous or _find_usable(error)
        kept = ": its old content stays in use" if texts else ""
        return texts, f"{error.filename or files[-1]} cannot be used ({error.strerror}){kept}"


def _read_automatic(directory: str, previous: list[str]) -> tuple[list[str] | None, str]:
    """Return the texts of the automatic certificates, and their problem. One bad file does not hold up the others."""
    if not os.path.isdir(directory):  # there is no certificate yet
        return [], ""
    try:
        return read_directory(directory, set(pair_up(previous))), ""
    except OSError as error:
        return _find_usable(error) or previous, f"{error.filename} cannot be used ({error.strerror})"


def _find_usable(error: OSError) -> list[str] | None:
    return error.usable if isinstance(error, PemError) else None


def _stamp_automatic(directory: str) -> object:
    """Return a value that changes with the automatic certificates, without a `stat` for each of 1,000 files.

    An agent writes each file by renaming a new one (see `CertifiedName`), which changes the inodes and the directory's
    time. Both are needed: two changes can fall into one tick of the clock, and an inode's number can be used again.
    """
    try:
        with os.scandir(directory) as entries:
            return _stamp(directory), [entry.inode() for entry in entries if entry.name.endswith(".pem")]
    except OSError:
        return _stamp(directory)


def _stamps(files: PemFiles) -> list[tuple[int, ...]]:
    """Return a value that changes when the content or the permissions of `files` change."""
    within: list[PemFiles] = []
    with suppress(OSError):
        within = list_directory(files[1]) if files[0] == DIRECTORY else []
    # `files` is a tuple of paths, or a marker (DIRECTORY or PLAIN) and a path.
    return [_stamp(file) for some in (files, *within) for file in dict.fromkeys(some)]


def _stamp(file: str) -> tuple[int, ...]:
    try:
        status = os.stat(file)
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
