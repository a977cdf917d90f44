"""Finds the program of a user's command, and rejects the program if another user could modify it.

kubevip usually runs as root, so a writable health check or hook would let that user run code as root. A command's
"words" are its program and arguments.
"""

from __future__ import annotations

import os
import re
import shutil
import stat
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

#: The search path for commands, the same as systemd's default.
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

#: Interpreters, which run the script in their first argument. The script's permissions are checked as well.
_INTERPRETER = re.compile(r"(ba|da|a|k|z)?sh|(python|perl|ruby)[\d.]*")


class CommandError(KubevipError):
    """A command was not run, or has failed."""


class UnsafeProgramError(CommandError):
    """Another user could change the program of a command."""


def find_program(words: Sequence[str], environment: Mapping[str, str], uid: int | None = None) -> str:
    """Return the path of a command's program. Does blocking file I/O.

    :param uid: the user who will run the program; by default, that of this process.
    :raises CommandError: the program is missing or not executable.
    :raises UnsafeProgramError: another user could modify the program.
    """
    owners = (0, os.geteuid() if uid is None else uid)
    try:
        program = shutil.which(words[0], path=environment.get("PATH", PATH))
        if program is None:
            raise CommandError(
                f"{words[0]} is not executable" if os.path.exists(words[0]) else f"{words[0]} is missing"
            )
        _refuse_writable(Path(program).absolute(), owners)
        script = find_script(program, words)
        if script:
            _refuse_writable(script, owners)
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}") from error
    return program


def find_script(program: str, words: Sequence[str]) -> Path | None:
    """Return the script file if the command runs an interpreter on one, else None."""
    path = Path("/", next((word for word in words[1:] if not word.startswith("-")), ""))
    return path if _INTERPRETER.fullmatch(Path(program).name) and "-c" not in words and os.path.isfile(path) else None


def _refuse_writable(file: Path, owners: tuple[int, int]) -> None:
    """Raise `UnsafeProgramError` if another user could change the file, or any directory or symlink on its path."""
    for path in _steps_to(file):
        status = path.lstat()
        if status.st_uid not in owners:
            raise UnsafeProgramError(f"{file} is refused: user {status.st_uid} owns {path}; run: chown -h root {path}")
        # In a sticky directory such as /tmp, only an entry's owner can replace it. A symlink's mode is irrelevant.
        if path.is_symlink() or (path.is_dir() and status.st_mode & stat.S_ISVTX):
            continue
        if status.st_mode & stat.S_IWOTH or (status.st_mode & stat.S_IWGRP and status.st_gid != 0):
            raise UnsafeProgramError(f"{file} is refused: other users may write {path}; run: chmod go-w {path}")


def _steps_to(file: Path) -> Iterator[Path]:
    """Yield every directory, symlink and file that the kernel visits to resolve `file`, which must exist."""
    for path in (*reversed(file.parents), file):
        yield path
        if path.is_symlink():
            yield from _steps_to(path.parent.resolve() / path.readlink())
