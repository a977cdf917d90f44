"""Finds the program of a command, and refuses it if another user could change it."""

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

#: The search path of commands, as systemd has it.
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

#: These programs run the script that their first argument names, so that file is examined as well.
_INTERPRETER = re.compile(r"(ba|da|a|k|z)?sh|(python|perl|ruby)[\d.]*")


class CommandError(KubevipError):
    """A command was not run, or has failed."""


class UnsafeProgramError(CommandError):
    """Another user could change the program of a command."""


def find_program(words: Sequence[str], environment: Mapping[str, str]) -> str:
    """Return the path of a command's program. Reads the disk, so it may block.

    :raises CommandError: when there is none, or (`UnsafeProgramError`) another user could change it.
    """
    try:
        if (program := shutil.which(words[0], path=environment.get("PATH", PATH))) is None:
            raise CommandError(
                f"{words[0]} is not executable" if os.path.exists(words[0]) else f"{words[0]} is missing"
            )
        _refuse_writable(Path(program).absolute())
        if script := find_script(program, words):
            _refuse_writable(script)
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}") from error
    return program


def find_script(program: str, words: Sequence[str]) -> Path | None:
    """Return the file that a command gives its interpreter to run; None if it has none."""
    path = Path("/", next((word for word in words[1:] if not word.startswith("-")), ""))
    return path if _INTERPRETER.fullmatch(Path(program).name) and "-c" not in words and os.path.isfile(path) else None


def _refuse_writable(file: Path) -> None:
    for path in _steps_to(file):
        status = path.lstat()
        if status.st_uid not in (0, os.geteuid()):
            raise UnsafeProgramError(f"{file} is refused: user {status.st_uid} owns {path}; run: chown -h root {path}")
        # In a sticky folder such as /tmp only the owner of an entry can replace it. The mode of a link means nothing.
        if path.is_symlink() or (path.is_dir() and status.st_mode & stat.S_ISVTX):
            continue
        if status.st_mode & stat.S_IWOTH or (status.st_mode & stat.S_IWGRP and status.st_gid != 0):
            raise UnsafeProgramError(f"{file} is refused: other users may write {path}; run: chmod go-w {path}")


def _steps_to(file: Path) -> Iterator[Path]:
    """Yield every folder, link and file that the kernel passes on its way to `file`, which exists."""
    for path in (*reversed(file.parents), file):
        yield path
        if path.is_symlink():
            yield from _steps_to(path.parent.resolve() / path.readlink())
