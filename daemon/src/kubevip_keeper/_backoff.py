"""Exponential backoff with jitter: how long to wait before trying again."""

from __future__ import annotations


class Backoff:
    """Computes the pauses between retries, by exponential backoff with jitter.

    The pause starts at `first_seconds`, and doubles after each attempt until it reaches `longest_seconds`. Each pause
    is shortened by up to half at random, so that nodes that failed together do not try again together.
    """

    def __init__(self, first_seconds: float = 1.0, longest_seconds: float = 60.0) -> None:
        self._first_seconds = first_seconds
        self._longest_seconds = longest_seconds
        self.next_seconds = first_seconds
        """The longest that the next pause can be."""

    def next(self, chance: float) -> float:
        """Return the seconds to wait now; `chance` is a random number from 0 to 1."""
        seconds = self.next_seconds
        self.next_seconds = min(self.next_seconds * 2, self._longest_seconds)
        return seconds * (1 - chance / 2)

    def reset(self) -> None:
        """Begin with the first pause again, after a success."""
        self.next_seconds = self._first_seconds
