"""Writes texts, tables, times and durations of the status for a terminal."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence

_UNITS = (("d", 86400), ("h", 3600), ("m", 60), ("s", 1))

#: The caveat for an election that cannot rule out split brain (`Provider.is_exclusive`).
NOT_EXCLUSIVE = (
    "not exclusive: a network partition can cause split brain. To prevent that, use raft; two machines need a witness"
)


#: The user and password of a URL, and of a quoted URL that lacks its scheme. Both may contain "@", the password "/".
_CREDENTIALS = re.compile(
    r"""(?<=://)[^\s/:]{0,256}(?::\S{0,1024})?@|(?<=["'])[^\s/:"']{1,256}:(?!//)\S{0,1024}@""",
)


def redact(text: str) -> str:
    """Return `text` with the user name and password of each URL replaced by "***".

    Use this function on the error messages of libraries, which often quote a whole URL.
    """
    return _CREDENTIALS.sub("***@", text) if "@" in text else text


def printable(value: object) -> str:
    """Return `value` as one line of text that is safe to print on a terminal.

    The function replaces unprintable characters with "?", so that text from a peer or a backend cannot control the
    terminal. It also hides the credentials in URLs, as `redact` does.
    """
    line = redact(str(value))
    return line if line.isprintable() else "".join(char if char.isprintable() else "?" for char in line)


def list_some(items: Sequence[object], most: int = 3, *, separator: str = ", ") -> str:
    """Return a text that names the first `most` items and counts the others, such as "a, b, c and 4 more"."""
    named = separator.join(map(str, items[:most]))
    more = len(items) - most
    return f"{named}{separator.removeprefix(',')}and {more:,} more" if more > 0 else named


def aligned(table: Sequence[Sequence[str]]) -> list[str]:
    """Return the rows of a table as lines, with each column as wide as its widest cell."""
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in table]


def span(seconds: float | None, *, units: int = 2) -> str:
    """Write a duration in its `units` largest units: "3d 4h", "4m"."""
    if seconds is None:
        return "-"
    left = max(0, int(seconds))
    parts = list[str]()
    for unit, size in _UNITS:
        count, left = divmod(left, size)
        if count or parts or unit == "s":
            parts.append(f"{count}{unit}")
    return " ".join(parts[:units])


def millis(milliseconds: float | None) -> str:
    """Write milliseconds: "0.3 ms", "171 ms", "12 s", "4m 3s"."""
    if milliseconds is None:
        return "-"
    if milliseconds < 10:
        shown = f"{milliseconds:.1f}"
        return f"{shown.removesuffix('.0')} ms"
    if milliseconds < 10_000:
        return f"{milliseconds:.0f} ms"
    return f"{milliseconds / 1000:.0f} s" if milliseconds < 60_000 else span(milliseconds / 1000)


def clock(seconds: float | None, now: float | None) -> str:
    """Write a moment of the same day (UTC) as "10:15:02", another one with its date."""
    if seconds is None:
        return "-"
    if now is not None and int(now // 86400) == int(seconds // 86400):
        return date(seconds)[6:-1]
    return date(seconds)


def date(seconds: float | None) -> str:
    """Format a time, given in seconds since 1970, as a UTC date and time such as "11-22 10:14:58Z"."""
    if seconds is None:
        return "-"
    try:
        return time.strftime("%m-%d %H:%M:%SZ", time.gmtime(seconds))
    except OverflowError, ValueError, OSError:  # a year that the calendar does not have
        return "?"
