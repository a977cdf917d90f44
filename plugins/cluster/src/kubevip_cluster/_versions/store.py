"""Installs versions on this machine, and remembers the last two. All methods block."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import save_file
from kubevip_cluster._channel.connection import decode, encode
from kubevip_cluster._versions.collection import collect_installed
from kubevip_cluster._versions.document import Document, decode_text, encode_text
from kubevip_cluster._versions.version import COPIES, Version, VersionError

if TYPE_CHECKING:
    from collections.abc import Mapping

#: The plugin's directory in the state directory.
STATE_NAME = "cluster"
#: The suffix under which a local edit is kept when `--force` overwrites it.
EDIT_SUFFIX = ".local"


class Store:
    """The configuration file and its directory, and the record of what was installed there.

    A file that differs from that record has a local edit. All methods raise `OSError`.
    """

    def __init__(self, config_file: Path, state_dir: Path) -> None:
        self.config_file = config_file
        self.directory = config_file.parent
        self._state = state_dir / STATE_NAME
        self.stage = self._state / "stage"

    def load_current(self) -> Version:
        """Return the installed version. Without a record, the present file becomes version 0."""
        current = self._load("current")
        if current is None:
            current = collect_installed(Document(decode_text(self.config_file.read_bytes())), self.directory)
            self._save("current", current)
        return current

    def load_previous(self) -> Version | None:
        """Return the version that was installed before the current one, if there was one."""
        return self._load("previous")

    def find_edits(self, new: Version, source_hash: str = "") -> list[Path]:
        """Return the files whose local edits would be lost if `new` were installed. A symbolic link counts as one.

        :param source_hash: the SHA-256 of the file from which `new` was made. An edit with that content is not lost.
        """
        recorded = self._list_contents(self.load_current())
        edited: list[Path] = []
        for path, content in self._list_contents(new).items():
            present = _read(path)
            if present == content:
                continue
            if path.is_symlink() or (present is not None and _is_edit(present, recorded.get(path), source_hash)):
                edited.append(path)
        return edited

    def write_stage(self, version: Version) -> Path:
        """Write a version to `stage` for validation, and return its configuration file there."""
        self.remove_stage()
        for name, content in version.files.items():
            _write(self.stage / name, content, sync=False)
        file = self.stage / self.config_file.name
        _write(file, version.write_text(self.directory, self.stage), sync=False)
        return file

    def remove_stage(self) -> None:
        """Remove the files of `write_stage`."""
        shutil.rmtree(self.stage, ignore_errors=True)

    def check_writable(self, version: Version) -> None:
        """Check that `install` is permitted to write all files.

        :raises VersionError: otherwise.
        """
        for parent in {path.parent for path in self._list_contents(version)}:
            existing = next(directory for directory in (parent, *parent.parents) if directory.exists())
            if not os.access(existing, os.W_OK):
                raise VersionError(
                    f"the daemon may not write to {existing}: give the directory to the daemon's user, add "
                    f"ReadWritePaths={self.directory} to the unit (systemctl edit kubevip), and restart kubevip"
                )

    def keep_edits(self, edited: list[Path]) -> None:
        """Copy each of these files to a name with `EDIT_SUFFIX`."""
        for path in edited:
            kept = Path(f"{path}{EDIT_SUFFIX}")
            if path.is_symlink():
                kept.unlink(missing_ok=True)
                kept.symlink_to(path.readlink())
            else:
                save_file(kept, path.read_bytes())

    def install(self, version: Version) -> None:
        """Write the version's files, then its configuration, and then the record.

        After a crash in between, each file is either the recorded one or the new one, so nothing looks like a local
        edit, and the member installs the version again.
        """
        old = self._load("current")
        self._record_written(version)
        for path, content in self._list_contents(version).items():
            if _read(path) != content:
                _write(path, content)
        if old is not None:
            self._remove_unused(old, version)
            self._save("previous", old)
        self._save("current", version)

    def remove_files(self) -> None:
        """Remove the files that `install` has created, unless the user has changed them.

        0.4.0 has not recorded its files. They stay, because each of them may be the user's original.
        """
        for name, written in self._load_written().items():
            path = self.directory / name
            if path.is_file() and not path.is_symlink() and sha256(path.read_bytes()).hexdigest() == written:
                path.unlink()

    def _record_written(self, version: Version) -> None:
        """Record the SHA-256 of each file that `install` creates. A file that the user has written stays the user's."""
        written = dict(self._load_written())
        for name, content in version.files.items():
            present = _read(self.directory / name)
            is_ours = present is None or sha256(present).hexdigest() == written.get(name)
            written[name] = sha256(content).hexdigest() if is_ours else ""
        if written:
            _write(self._state / "written.json", encode(written))

    def _load_written(self) -> Mapping[str, object]:
        with suppress(FileNotFoundError, ValueError):
            return decode((self._state / "written.json").read_bytes())
        return {}

    def _remove_unused(self, old: Version, new: Version) -> None:
        """Remove the copies that nothing names any more, and the certificates that have left a named directory."""
        directories = {COPIES, *new.named}
        for name in old.files.keys() - new.files.keys():
            is_managed = not directories.isdisjoint(map(str, Path(name).parents))
            if is_managed and _read(self.directory / name) == old.files[name]:
                (self.directory / name).unlink()

    def _list_contents(self, version: Version) -> Mapping[Path, bytes]:
        """Return the files of a version by their paths on this machine, the configuration last."""
        files = {self.directory / name: content for name, content in version.files.items()}
        return {**files, self.config_file: version.write_text(self.directory)}

    def _load(self, name: str) -> Version | None:
        return load_record(self._state.parent, name)

    def _save(self, name: str, version: Version) -> None:
        _write(self._state / f"{name}.json", encode(version.to_json()))


def load_record(state_dir: Path, name: str) -> Version | None:
    """Return the "current" or the "previous" version, if it is recorded."""
    with suppress(FileNotFoundError, ValueError, VersionError):  # the other members have what a damaged record had
        return Version.from_json(decode((state_dir / STATE_NAME / f"{name}.json").read_bytes()))
    return None


def _is_edit(present: bytes, recorded: bytes | None, source_hash: str) -> bool:
    """Return whether a file is neither the recorded one, in any encoding, nor the source of the new version."""
    return recorded not in (present, encode_text(decode_text(present))) and sha256(present).hexdigest() != source_hash


def _read(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def _write(path: Path, content: bytes, *, sync: bool = True) -> None:
    for directory in reversed(path.parents):
        if not directory.exists():
            directory.mkdir(mode=0o700)
    save_file(path, content, sync=sync)
