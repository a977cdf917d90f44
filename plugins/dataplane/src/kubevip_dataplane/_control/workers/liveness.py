"""Whether a worker still does what it is told: it is asked, and replaced when it gives no answer. Pure.

Counted in questions, not in time: when this process or the whole machine was frozen, one question has no answer yet. On
a machine that is overloaded a worker may be well and not have its turn; the kernel says how long it has waited for one.
"""

from __future__ import annotations

#: Pause between two questions, and a longer one while no client can miss the worker, as on a node that stands by.
ASK_SECONDS, REST_SECONDS = 0.25, 5.0

#: So many questions in a row may have no answer. A worker at full load answers within milliseconds.
MOST_UNANSWERED = 2

#: The same while it waits for a processor, and for one that has not answered yet: on an SD card an interpreter takes
#: its time to start.
MOST_WHILE_WAITING = 20
MOST_AT_FIRST = 120


class Liveness:
    """The questions to one worker process and its answers."""

    def __init__(self) -> None:
        self._unanswered = self._unanswered_waiting = 0
        self._most = MOST_AT_FIRST
        self._waited_seconds = 0.0

    def ask(self, waited_seconds: float | None) -> bool:
        """Count a question that is about to be asked; return False when it is no use to ask any more.

        :param waited_seconds: how long the worker has waited for a processor since it began; None: nobody knows.
        """
        if self._unanswered >= self._most or self._unanswered_waiting >= max(self._most, MOST_WHILE_WAITING):
            return False
        if waited_seconds is None or waited_seconds - self._waited_seconds > ASK_SECONDS / 2:
            self._unanswered_waiting += 1
        else:
            self._unanswered += 1
        self._waited_seconds = waited_seconds or 0.0
        return True

    def record_answer(self) -> None:
        """Take note of an answer."""
        self._unanswered = self._unanswered_waiting = 0
        self._most = MOST_UNANSWERED
