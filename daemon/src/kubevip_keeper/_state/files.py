"""Replaces a file atomically: a reader, or a start after a power cut, finds either the old or the new content."""

from __future__ import annotations

import errno
import os


def save_file(path: str | os.PathLike[str], content: bytes, *, sync: bool = True) -> None:
    """Replace a file atomically with one that only the current user can read. This function blocks.

    :param sync: whether to wait until the content and the directory entry are on the disk.
    :raises OSError: if the file cannot be written, for example on a full disk. The error names the file. A failed
        write leaves the old file as it was.
    """
    path = os.fspath(path)
    new = path + ".new"
    try:
        with open(_create(new), "wb") as file:
            os.fchmod(file.fileno(), 0o600)  # regardless of the umask
            file.write(content)
            file.flush()
            if sync:
                os.fsync(file.fileno())
        os.rename(new, path)
        if sync:
            directory = os.open(os.path.dirname(path) or ".", os.O_RDONLY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
    except OSError as error:
        error.filename = error.filename or path
        raise


def _create(path: str) -> int:
    """Create a file for writing, and refuse a symbolic link. Remove a leftover, which another user may have open."""
    if os.path.islink(path):
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
    if os.path.exists(path):
        os.unlink(path)
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
