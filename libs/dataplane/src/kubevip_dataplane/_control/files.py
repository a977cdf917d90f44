"""Reads the files that listeners need, such as certificates, and reloads them when they change.

The control process has one `Files` for each proxy. A listener or a health check *follows* the files that it needs, and
is called back when their content changes. The worker processes get the content in messages.

If a file becomes invalid, its last valid content stays in use.
"""

from __future__ import annotations

import logging
import os
import time
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, move_on_after

from kubevip import in_background
from kubevip_dataplane.pem import (
    AUTOMATIC,
    DIRECTORY,
    PLAIN,
    CertificateDirectory,
    key_of,
    read_pem,
    split_ciphers,
    stamp_file,
)
from kubevip_keeper.tls import AUTOMATIC_DIRECTORY

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from pathlib import Path

    from kubevip import Latest
    from kubevip_dataplane.pem import Contents, PemFiles

logger = logging.getLogger("kubevip.dataplane")

#: How often the files are polled for changes.
POLL_SECONDS = 1.0

#: The files in a directory are polled less often if there are thousands, unless one is added, renamed or deleted.
POLL_SECONDS_PER_CERTIFICATE = 0.001

#: How much content an upgrade passes on. All services together have 64 MiB.
MAX_HANDED_OVER_BYTES = 12 << 20


class _Snapshot(NamedTuple):
    """The result of the last poll of some files. `stamp` changes when they change; `texts` is None if never valid."""

    stamp: object
    texts: list[str] | None
    problem: str = ""


class Files:
    """Caches the content of files, and keeps it up to date while any listener follows them.

    :param inherited: the content that the previous version of kubevip had. It is used for files that are invalid now.
    :param state_dir: has the automatic certificates.
    :param self_signed: the value of `SHARED_SELF_SIGNED`.
    """

    def __init__(
        self,
        inherited: Contents | None = None,
        state_dir: Path | None = None,
        self_signed: Latest[Mapping[str, object]] | None = None,
    ) -> None:
        self.on_dropped: Callable[[], None] = lambda: None
        """Called when files have been dropped, because nobody follows them any more."""
        self._self_signed = self_signed
        self._directories: dict[PemFiles, _Directory] = {}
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

    def hand_over(self) -> Contents:
        """Return the content for the next version of kubevip, without large directories."""
        passed: Contents = {}
        room = MAX_HANDED_OVER_BYTES
        for key, texts in self.contents().items():
            size = sum(map(len, texts))
            if size <= room:
                passed[key] = texts
                room -= size
        return passed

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
            self._directories = {files: it for files, it in self._directories.items() if files in wanted}

            changed = {files for files, it in self._snapshots.items() if files not in before or before[files] is not it}
            for files in changed & before.keys():
                now = self._snapshots[files]
                if not now.problem and (before[files].problem or now.texts != before[files].texts):
                    logger.info("read again file=%s", files[-1])
            if changed:
                for followed, callback in tuple(self._followers.values()):
                    if not followed.isdisjoint(changed):
                        callback()
            if before.keys() - wanted:
                self.on_dropped()

            with move_on_after(POLL_SECONDS if self._snapshots else None):
                await self._wake.wait()

    def _read_all(self, wanted: Iterable[PemFiles]) -> dict[PemFiles, _Snapshot]:
        return {files: self._read(files) for files in wanted}

    def _read(self, files: PemFiles) -> _Snapshot:
        """Read `files`. Return the previous snapshot object if they have not changed. Blocks."""
        known = self._snapshots.get(files) or _Snapshot(None, self._inherited.pop(key_of(files), None))
        paths, ciphers = split_ciphers(files)
        if paths != AUTOMATIC and paths[0] != DIRECTORY:
            return _read_named(files, known)
        if files not in self._directories:
            is_automatic = paths == AUTOMATIC
            path = self._automatic_directory if is_automatic else paths[1]
            self._directories[files] = _Directory(path, ciphers, known.texts or [], is_automatic=is_automatic)
        texts, problem = self._directories[files].poll()
        fallback = self._list_self_signed() if paths == AUTOMATIC else None
        snapshot = _Snapshot(None, texts or fallback, problem)
        return known if snapshot == known and files in self._snapshots else snapshot

    def _list_self_signed(self) -> list[str]:
        pem = None if self._self_signed is None else self._self_signed.value.get("pem")
        return [pem, pem] if isinstance(pem, str) else []


def _read_named(files: PemFiles, known: _Snapshot) -> _Snapshot:
    """Read files that the configuration names one by one. Return `known` if they have not changed."""
    # The stamp is taken first, so that the next poll sees a change during the read.
    stamp = [stamp_file(file) for file in dict.fromkeys(split_ciphers(files)[0])]
    if stamp == known.stamp and not known.problem:  # retry after an error, which may be temporary
        return known
    try:
        return _Snapshot(stamp, read_pem(files))
    except OSError as error:
        kept = ": its old content stays in use" if known.texts else ""
        snapshot = _Snapshot(
            stamp, known.texts, f"{error.filename or files[-1]} cannot be used ({error.strerror}){kept}"
        )
        return known if snapshot == known else snapshot


class _Directory:
    """Polls a directory of certificates.

    :param inherited: the texts that the previous version of kubevip had. They fill in for invalid files.
    """

    def __init__(self, path: str, ciphers: str | None, inherited: list[str], *, is_automatic: bool) -> None:
        self._path = path
        self._reader = CertificateDirectory(path, ciphers, inherited)
        self._is_automatic = is_automatic
        self._stamp: object = None
        self._read_again_at = 0.0
        self._texts: list[str] = []
        self._problem = ""

    def poll(self) -> tuple[list[str], str]:
        """Return the texts to use, and the problem. Blocks."""
        stamp = _stamp_automatic(self._path) if self._is_automatic else stamp_file(self._path)
        may_have_changed = bool(self._problem) or not self._is_automatic
        if stamp != self._stamp or (may_have_changed and time.monotonic() >= self._read_again_at):
            self._read()
            self._stamp = stamp if self._reader.is_validated else None
            self._read_again_at = time.monotonic() + POLL_SECONDS_PER_CERTIFICATE * len(self._texts) / 2
        return self._texts, self._problem

    def _read(self) -> None:
        texts, error = self._reader.read(may_be_empty=self._is_automatic)
        if self._is_automatic and not os.path.isdir(self._path):  # there is no certificate yet
            texts = []
            error = None
        self._texts = texts
        self._problem = "" if error is None else f"{error.filename} cannot be used ({error.strerror})"


def _stamp_automatic(directory: str) -> object:
    """Return a value that changes with the automatic certificates, without a `stat` for each of 1,000 files.

    An agent writes each file by renaming a new one (see `CertifiedName`), which changes the inodes and the directory's
    time. Both are needed: two changes can fall into one tick of the clock, and an inode's number can be used again.
    """
    try:
        with os.scandir(directory) as entries:
            return stamp_file(directory), [entry.inode() for entry in entries if entry.name.endswith(".pem")]
    except OSError:
        return stamp_file(directory)
