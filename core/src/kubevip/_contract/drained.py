"""Tracks the backends that an operator has drained with `kubevip backend`, and replicates them between nodes.

A drained backend gets no new connections. The state is a counter for each backend that only grows, so nodes can merge
their states in any order. The core owns one `DrainedBackends`, and election plugins carry its text to the other nodes.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from anyio import Event, sleep

from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

#: This many backends are remembered; enabled backends are forgotten first.
MAX_BACKENDS = 2000
MAX_NAME_LENGTH = 260

#: The minimum time between two writes to a store.
WRITE_SECONDS = 0.5


class DrainedBackends:
    """Counts how often `kubevip backend` has drained or enabled each backend; an odd count means drained.

    The higher of two counts is the newer, so nodes agree without a leader or a clock. For example, n1 drains a backend
    (count 1), and n2 later enables it (count 2). Whichever message n3 receives first, it ends with 2: enabled.

    An election sends `text` to its other nodes, passes their texts to `merge`, and sets `is_shared`. An election with a
    shared store calls `keep_in` instead.
    """

    def __init__(self) -> None:
        self.text: Latest[str] = Latest("")
        """All counts as JSON; "" while there is none. Nodes with the same counts have the same text."""
        self.names: frozenset[str] = frozenset()
        """The drained backends, as `str(Backend)` names them."""
        self.is_shared = False  # whether an election replicates the counts
        self._counts: Mapping[str, int] = {}

    def change(self, names: Collection[str], *, is_drained: bool) -> None:
        """Drain or enable backends."""
        self._raise_counts(
            {name: self._counts.get(name, 0) + 1 for name in names if (name in self.names) != is_drained}
        )

    def merge(self, text: str) -> None:
        """Take the newer counts from another node's `text`; ignore malformed entries."""
        if text and text != self.text.value:
            with suppress(ValueError, RecursionError):
                self._raise_counts(_read_counts(json.loads(text)))

    async def keep_in(self, stored: Latest[str | None], write: Callable[[str], Awaitable[object]]) -> None:
        """Share the counts through a store until cancelled; errors of `write` pass through.

        :param stored: the text in the store; "" if there is none, None while that is not known.
        :param write: replaces that text. It needs no lock: a node whose counts were overwritten writes them again.
        """
        self.is_shared = True
        changed = Event()

        def wake(_: object) -> None:
            changed.set()  # the loop's current event: an anyio event cannot be cleared, so each round makes a new one

        stops = [cell.follow(wake) for cell in (stored, self.text)]
        try:
            while True:
                changed = Event()
                self.merge(stored.value or "")
                if self.text.value and stored.value not in (None, self.text.value):
                    await write(self.text.value)
                    await sleep(WRITE_SECONDS)
                else:
                    await changed.wait()
        finally:
            for stop in stops:
                stop()

    def _raise_counts(self, others: Mapping[str, int]) -> None:
        """Keep the higher count of each backend, and publish the result if it has changed."""
        newer = {name: count for name, count in others.items() if count > self._counts.get(name, 0)}
        counts = {**self._counts, **newer}
        drained_first = sorted(counts, key=lambda name: (counts[name] % 2 == 0, name))
        kept = {name: counts[name] for name in drained_first[:MAX_BACKENDS]}
        if kept != self._counts:
            self.names = frozenset(name for name, count in kept.items() if count % 2)
            self._counts = kept
            self.text.set(json.dumps(kept, separators=(",", ":")))


def _read_counts(data: object) -> dict[str, int]:
    items = cast("dict[str, object]", data).items() if isinstance(data, dict) else ()
    return {name: it for name, it in items if type(it) is int and it < 2**53 and len(name) <= MAX_NAME_LENGTH}
