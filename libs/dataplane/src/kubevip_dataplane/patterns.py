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


class SearchTimeoutError(Exception):
    """A search took longer than `MAX_SEARCH_SECONDS`."""


def compile_pattern(text: str, *, ignores_case: bool = False) -> re.Pattern[bytes]:
    """Return the pattern `text`, for bytes.

    :raises ValueError: when `text` is no regular expression.
    """
    try:
        return re.compile(text.encode(), re.IGNORECASE if ignores_case else 0)
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"expected a regular expression, got {text[:80]!r}: {error}") from None


class Pattern:
    """A regular expression with a time limit. For the main thread of a worker, because it handles SIGVTALRM."""

    __slots__ = ("_search",)

    def __init__(self, text: str, *, ignores_case: bool = False) -> None:
        self._search = compile_pattern(text, ignores_case=ignores_case).search
        signal.signal(signal.SIGVTALRM, _end_search)

    def search(self, data: bytes) -> re.Match[bytes] | None:
        """Return the first match in `data`.

        :raises SearchTimeoutError: when the search takes too long.
        """
        signal.setitimer(signal.ITIMER_VIRTUAL, MAX_SEARCH_SECONDS)
        try:
            return self._search(data)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)


def _end_search(_number: int, frame: FrameType | None) -> None:
    if frame is not None and frame.f_code is Pattern.search.__code__:  # a late signal must not hit other code
        raise SearchTimeoutError
