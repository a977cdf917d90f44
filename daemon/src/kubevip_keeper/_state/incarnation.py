"""Counts the starts of the daemon in a file of the state directory. The number of a start is its "incarnation".

The keeper takes the next number before each start. The number never repeats, even after a crash, so other nodes can
tell a restarted daemon from the one that ran before it.

A full disk must not stop the daemon, because most elections need no disk. The number is then saved without a new block:
in place, or else as the name of an empty file, such as `incarnation.7`.
"""

from __future__ import annotations

import errno
import os

from kubevip_keeper._state.files import save_file

_NAME = "incarnation"
_NO_SPACE = (errno.ENOSPC, errno.EDQUOT)


class IncarnationError(Exception):
    """The file of the incarnation is damaged; no number is known to be new."""


def next_incarnation(state_dir: str) -> int:
    """Return the next number, which is on the disk before this returns.

    :raises IncarnationError: when the file holds something else than a number.
    :raises OSError: when it cannot be read or written.
    """
    path = os.path.join(state_dir, _NAME)
    in_names = _read_names(state_dir)
    incarnation = max([_read(path), *in_names]) + 1
    content = b"%d\n" % incarnation
    try:
        save_file(path, content)
    except OSError as error:
        if error.errno not in _NO_SPACE:
            raise
        if not _overwrite(path, content):
            _create_empty(f"{path}.{incarnation}")
    for number in in_names:
        os.unlink(f"{path}.{number}")
    return incarnation


def _overwrite(path: str, content: bytes) -> bool:
    """Write into the block that the file has. Return False if there is no file, or the file system copies on write."""
    try:
        fd = os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            os.pwrite(fd, content, 0)  # never shorter than the old content, and within one sector
            os.fsync(fd)
        finally:
            os.close(fd)
    except OSError:
        return False
    return True


def _create_empty(path: str) -> None:
    """Create an empty file, and wait until its name is on the disk."""
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    directory = os.open(os.path.dirname(path), os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def _read_names(state_dir: str) -> list[int]:
    """Return the numbers that are saved as the names of empty files."""
    names = (name.partition(".") for name in os.listdir(state_dir))
    return [int(number) for stem, _, number in names if stem == _NAME and number.isdecimal()]


def _read(path: str) -> int:
    """Return the number in the file; 0 if there is no file yet."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return 0
    try:
        text = os.read(fd, 64)
    finally:
        os.close(fd)
    if not (text.endswith(b"\n") and text[:-1].isdigit() and len(text) <= 20):
        raise IncarnationError(
            f"{path} is damaged: write a number into it that is higher than any this node ever used, such as the one "
            "its peers show, plus one"
        )
    return int(text)
