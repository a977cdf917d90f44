"""Formats durations and timestamps for the status page."""

from __future__ import annotations

from datetime import UTC, datetime
from math import isfinite

_UNITS = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))


def format_duration(seconds: float | None) -> str:
    """Format a duration in its two largest units, such as "3 d 4 h" or "12 s". Return "" if it is unknown."""
    if seconds is None or not isfinite(seconds):
        return ""
    left = max(0, int(seconds))
    for number, (unit, size) in enumerate(_UNITS):
        if left >= size:
            rest = "".join(f" {left % size // smaller} {name}" for name, smaller in _UNITS[number + 1 : number + 2])
            return f"{left // size} {unit}" + ("" if rest.startswith(" 0") else rest)
    return "0 s"


def format_milliseconds(milliseconds: float | None) -> str:
    """Format milliseconds, such as "0.3 ms", "171 ms" or "12 s". Return "" if the value is unknown."""
    if milliseconds is None or not isfinite(milliseconds):
        return ""
    if milliseconds < 10:
        return f"{milliseconds:.1f} ms"
    return f"{milliseconds:,.0f} ms" if milliseconds < 10_000 else format_duration(milliseconds / 1000)


def format_time(seconds: float | None) -> str:
    """Format a wall-clock time as "2026-11-22 10:14:58 UTC". Return "" if it is unknown or out of range."""
    try:
        return "" if seconds is None else f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S} UTC"
    except OverflowError, ValueError, OSError:
        return ""


def format_count(count: int, noun: str) -> str:
    """Return a count with its noun: "1 request", "1,200 requests"."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"
