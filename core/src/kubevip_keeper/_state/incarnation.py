"""Counts the starts of the daemon in a file of the state directory. The number of a start is its "incarnation".

The daemon's parent process takes the next number before each start. The number never repeats, even after a crash, so
other nodes can tell a restarted daemon from the one that ran before it.
"""

from __future__ import annotations

import os

from kubevip_keeper._state.files import save_file


class IncarnationError(Exception):
    """The file of the incarnation is damaged; no number is known to be new."""


def next_incarnation(state_dir: str) -> int:
    """Return the next number, which is on the disk before this returns.

    :raises IncarnationError: when the file holds something else than a number.
    :raises OSError: when it cannot be read or written.
    """
    path = os.path.join(state_dir, "incarnation")
    incarnation = _read(path) + 1
    save_file(path, b"%d\n" % incarnation)
    return incarnation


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
