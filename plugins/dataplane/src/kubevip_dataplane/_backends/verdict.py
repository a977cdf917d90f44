"""Whether a backend is well, from its answers to health checks. Pure."""

from __future__ import annotations


class Verdict:
    """Decides from the answers so far whether a backend is up.

    The first answer counts by itself; after that it takes `fall` bad ones in a row to be down, and `rise` good ones to
    be up again.

    :param reason: why it is known to be down already; "" when nothing is known.
    """

    __slots__ = ("_against", "_fall", "_is_known", "_rise", "reason")

    def __init__(self, *, rise: int, fall: int, reason: str = "") -> None:
        self._rise, self._fall = rise, fall
        self._is_known = bool(reason)
        self._against = 0
        self.reason = reason
        """Why it is down; "": it is up."""

    def record_answer(self, reason: str) -> bool:
        """Take note of an answer, "" for a good one, else what is wrong; return whether `reason` changed."""
        if bool(reason) == bool(self.reason) and self._is_known:
            self._against = 0
            changed = reason != self.reason
            self.reason = reason
            return changed
        self._against += 1
        if self._is_known and self._against < (self._fall if reason else self._rise):
            return False
        changed = reason != self.reason
        self._is_known, self._against, self.reason = True, 0, reason
        return changed
