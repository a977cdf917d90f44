"""Regular expressions for bytes that come from the network, with a limit on the time of each search.

Worker processes use them for the patterns that users write in routes and health checks.

Python's `re` backtracks, so one pattern can take hours for a short text. It runs signal handlers while it matches,
which lets a timer end the search. The timer counts CPU time, so a busy machine does not trip it.
"""

from __future__ import annotations

import re
import signal
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from types import FrameType

__all__ = ["MAX_SEARCH_SECONDS", "Pattern", "SearchTimeoutError", "compile_pattern"]

#: An ordinary pattern searches the longest request in under a millisecond. The kernel counts in ticks of up to 10 ms.
MAX_SEARCH_SECONDS = 0.02

_leading_flags = re.compile(rb"\A(?:\(\?[a-zA-Z]+\))+")


class SearchTimeoutError(Exception):
    """A search took longer than `MAX_SEARCH_SECONDS`."""


def compile_pattern(text: str, *, ignores_case: bool = False) -> re.Pattern[bytes]:
    """Return a pattern whose `match` does what `search` does for `text`, with the same numbered groups.

    Before Python 3.11.7 `search` runs no signal handler while its attempts are short, however many there are.

    :raises ValueError: when `text` is no regular expression.
    """
    try:
        source = text.encode()
        flags = re.compile(source, re.IGNORECASE if ignores_case else 0).flags
        end = b"\n)" if flags & re.VERBOSE else b")"
        return re.compile(b"(?s:.*?)(?:" + _leading_flags.sub(b"", source) + end, flags)
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"expected a regular expression, got {text[:80]!r}: {error}") from None


class Pattern:
    """A regular expression with a time limit. For the main thread of a worker, because it handles SIGVTALRM."""

    __slots__ = ("_match",)

    def __init__(self, text: str, *, ignores_case: bool = False) -> None:
        self._match = compile_pattern(text, ignores_case=ignores_case).match
        signal.signal(signal.SIGVTALRM, _end_search)

    def search(self, data: bytes) -> re.Match[bytes] | None:
        """Return the first match in `data`. Its group 0 includes the bytes before the match.

        :raises SearchTimeoutError: when the search takes too long.
        """
        signal.setitimer(signal.ITIMER_VIRTUAL, MAX_SEARCH_SECONDS)
        try:
            return self._match(data)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)


def _end_search(_number: int, frame: FrameType | None) -> None:
    if frame is not None and frame.f_code is Pattern.search.__code__:  # a late signal must not hit other code
        raise SearchTimeoutError
