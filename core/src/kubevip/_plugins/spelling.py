"""Suggests the known name that is nearest to a misspelt one, for errors about commands, options and keys."""

from __future__ import annotations

import difflib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_LENGTH_DIFFERENCE = 3


def nearest(word: str, known: Iterable[str]) -> str:
    """Return the name in `known` that looks most like `word`, ignoring case; "" when none does."""
    word = word.lower()
    by_lower = {candidate.lower(): candidate for candidate in known}
    # A much longer or shorter word that only shares some letters is another word: "priority" and "port".
    alike = [it for it in by_lower if abs(len(it) - len(word)) <= MAX_LENGTH_DIFFERENCE or it in word or word in it]
    near = difflib.get_close_matches(word, alike, 1)
    return by_lower[near[0]] if near else ""


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Return ", did you mean "x"?" for the nearest of `known`, else " (known: ...)"; "" when nothing is known."""
    candidates = list(known)
    near = nearest(word, candidates)
    if near:
        return f', did you mean "{near}"?'
    return f" (known: {', '.join(candidates)})" if candidates else ""


class Guesses:
    """Suggests names, with a limit on the total work. Of thousands of wrong names, only the first ones get a hint."""

    def __init__(self, comparisons: int = 20_000) -> None:
        self._left = comparisons  # some 10 us each

    def did_you_mean(self, word: str, known: Iterable[str]) -> str:
        """Return ", did you mean "x"?" for the nearest of `known`; "" when there is none."""
        candidates = list(known)
        self._left -= len(candidates)
        near = nearest(word, candidates) if self._left >= 0 else ""
        return f', did you mean "{near}"?' if near else ""
